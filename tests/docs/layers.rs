//! Checks that the node's modules import only from lower layers, as ARCHITECTURE.md lists them.

use std::collections::BTreeSet;

use crate::source::{Source, all, assert_none, identifiers, quoted, read, table_rows};

/// Returns the modules in one column of a table of layers, lowest first.
fn listed_modules(header: &str, column: usize) -> Vec<String> {
    let text = read("ARCHITECTURE.md");
    let (_, rest) = text.split_once(header).expect("the layers are listed");
    let (table, _) = rest.split_once("\n\n").expect("text follows the table");

    table_rows(table).iter().flat_map(|row| quoted(&row[column])).map(Into::into).collect()
}

/// Returns a file's code before its unit tests, as one line.
fn code_without_tests(source: &Source) -> String {
    source.code().map(|(_, line)| line).take_while(|line| line != "mod tests {").collect()
}

#[test]
fn node_modules_import_only_from_lower_layers() {
    let modules = listed_modules("| Layer | Modules |", 1);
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
        let code = code_without_tests(&source);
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

#[test]
fn service_folders_import_only_from_lower_layers() {
    let modules = listed_modules("| Service modules |", 0);
    let rank = |name: &str| modules.iter().position(|module| module == name);
    let mut count = 0;
    let mut faults = Vec::new();

    for source in all().iter().filter(|source| !source.path.contains("tests")) {
        let Some(path) = source.path.strip_prefix("src/service/") else { continue };
        let module = path.split(['/', '.']).next().unwrap();
        if module == "mod" {
            continue;
        }
        let own = rank(module).unwrap_or_else(|| panic!("ARCHITECTURE.md lacks {module}"));

        let code = code_without_tests(source);
        let depth = path.trim_end_matches("/mod.rs").split('/').count();
        let within_service = code
            .replace("crate::", "root::")
            .replace("root::service::", "crate::")
            .replace(&"super::".repeat(depth), "crate::");
        let from_root = imported_names(&code).filter(|name| name.starts_with(char::is_uppercase));

        // A re-export hides where an item is defined, so it counts as one of the handles.
        for name in imported_names(&within_service).chain(from_root) {
            count += 1;
            if rank(name).or(rank("handles")) > Some(own) {
                faults.push(format!("{} imports {name}", source.path));
            }
        }
    }

    assert!(count > 200, "found only {count} imports");
    assert_none(&faults, "a folder of the service imports from a higher layer");
}

#[test]
fn service_decisions_do_no_io() {
    let mut sources = all();
    sources.retain(|source| {
        let is_decision =
            source.text.lines().next().is_some_and(|line| line.contains("without I/O"));
        source.path.starts_with("src/service/")
            && (is_decision || source.path.contains("/protocol/"))
    });
    assert!(sources.len() > 10, "found only {} files", sources.len());

    let mut faults = Vec::new();
    for source in sources {
        let code = code_without_tests(&source);
        let found = [
            ".await",
            "tokio::",
            "::fs",
            "::thread",
            "fs::",
            "::now()",
            "system_now()",
            "time::since",
            ".elapsed()",
        ];
        for text in found.into_iter().filter(|text| code.contains(text)) {
            faults.push(format!("{}: {text}", source.path));
        }
    }
    assert_none(&faults, "a decision waits, or uses a file or a clock");
}

#[test]
fn few_files_are_outside_a_folder() {
    let sources = all();
    for folder in ["src/", "src/service/"] {
        let paths = sources.iter().filter_map(|source| source.path.strip_prefix(folder));
        let loose: Vec<_> = paths.filter(|path| !path.contains('/')).collect();
        assert!((1..=16).contains(&loose.len()), "{folder} has {loose:?}");
    }
}
