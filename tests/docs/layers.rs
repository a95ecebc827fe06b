//! Checks that the node's modules import only from lower layers, as ARCHITECTURE.md lists them.

use crate::source::{all, assert_none, identifiers, quoted, read, table_rows};

/// Returns the top-level modules of `src/`, lowest first.
fn modules() -> Vec<String> {
    let text = read("ARCHITECTURE.md");
    let (_, table) = text.split_once("| Layer | Modules |").expect("the layers are listed");
    let rows = table_rows(table);
    rows.iter().filter_map(|row| row.get(1)).flat_map(|cell| quoted(cell)).map(Into::into).collect()
}

#[test]
fn node_modules_import_only_from_lower_layers() {
    let modules = modules();
    let rank = |name: &str| modules.iter().position(|module| module == name);
    let mut faults = Vec::new();
    for source in all() {
        let Some(path) = source.path.strip_prefix("src/") else { continue };
        let module = path.split(['/', '.']).next().unwrap();
        if ["bin", "fuzzing", "lib", "manual"].contains(&module) || path.ends_with("tests.rs") {
            continue;
        }
        let own = rank(module).unwrap_or_else(|| panic!("ARCHITECTURE.md lacks {module}"));
        for (number, line) in source.code() {
            let imports = line.split("crate::").skip(1).filter_map(|rest| identifiers(rest).next());
            if imports.filter_map(rank).any(|imported| imported > own) {
                faults.push(format!("{}:{number}: {}", source.path, line.trim()));
            }
        }
    }
    assert_none(&faults, "a module imports from a higher layer");
}
