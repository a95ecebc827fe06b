//! Checks that the node's modules import only from lower layers, as ARCHITECTURE.md lists them.

use std::collections::BTreeSet;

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

/// Returns the first segment of each path that starts with `crate::` or is in `crate::{..}`.
fn imported_names(code: &str) -> impl Iterator<Item = &str> {
    code.split("crate::").skip(1).flat_map(|rest| {
        let paths = match rest.strip_prefix('{') {
            Some(group) => group.split(';').next().unwrap().split(',').collect(),
            None => vec![rest],
        };
        paths.into_iter().filter_map(|path| identifiers(path).next())
    })
}

#[test]
fn transport_modules_have_no_import_cycle() {
    let mut imports = BTreeSet::new();
    for source in all() {
        let Some(path) = source.path.strip_prefix("paxos-transport-quic/src/") else { continue };
        let module = path.split(['/', '.']).next().unwrap();
        let lines = source.code().map(|(_, line)| line);
        let code: String = lines.take_while(|line| line != "mod tests {").collect();
        // In a file at the top level, `super` is the crate.
        let code = if path.contains('/') { code } else { code.replace("super::", "crate::") };

        for name in imported_names(&code).filter(|name| *name != module) {
            assert!(name.starts_with(char::is_lowercase), "{path}: import {name} from its module");
            imports.insert((module.to_owned(), name.to_owned()));
        }
    }
    assert!(imports.len() > 100, "found only {} imports", imports.len());

    // Within a cycle, every module both imports and is imported.
    loop {
        let before = imports.len();
        let (importers, imported): (BTreeSet<_>, BTreeSet<_>) = imports.iter().cloned().unzip();
        imports.retain(|(from, to)| imported.contains(from) && importers.contains(to));
        if imports.len() == before {
            break;
        }
    }

    let faults: Vec<_> = imports.iter().map(|(from, to)| format!("{from} imports {to}")).collect();
    assert_none(&faults, "the transport's modules import each other");
}
