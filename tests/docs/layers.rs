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

/// Returns the listed module that `path`, such as `runtime::driver::Driver`, starts with.
fn rank_of(modules: &[String], path: &str) -> Option<usize> {
    let is_in = |module: &String| {
        let rest = path.strip_prefix(module.as_str());
        rest.is_some_and(|rest| !rest.starts_with(|c: char| c.is_alphanumeric() || c == '_'))
    };
    modules.iter().position(is_in)
}

#[test]
fn node_modules_import_only_from_lower_layers() {
    let modules = listed_modules("| Layer | Modules |", 1);
    let mut count = 0;
    let mut faults = Vec::new();
    for source in all() {
        let Some(path) = source.path.strip_prefix("src/") else { continue };
        let folder = path.split(['/', '.']).next().unwrap();
        let is_list = modules.iter().any(|module| module.starts_with(&format!("{folder}::")))
            && path == format!("{folder}/mod.rs");
        if ["fuzzing", "lib", "manual"].contains(&folder) || is_list || path.ends_with("tests.rs") {
            continue;
        }

        let own = rank_of(&modules, &path.replace('/', "::"));
        let own = own.unwrap_or_else(|| panic!("ARCHITECTURE.md lacks the module of {path}"));
        for (number, line) in source.code() {
            // A restricted visibility imports nothing.
            for imported in line.replace("pub(in crate::", "").split("crate::").skip(1) {
                // A path that names no layer would escape the check.
                let is_module = imported.trim_start_matches('{').starts_with(char::is_lowercase);
                let rank = rank_of(&modules, imported);
                count += usize::from(rank.is_some());
                if rank.map_or(is_module && !path.contains("tests"), |rank| rank > own) {
                    faults.push(format!("{}:{number}: {}", source.path, line.trim()));
                }
            }
        }
    }

    assert!(count > 1000, "found only {count} imports");
    assert_none(&faults, "a module imports from a higher layer, or not by a listed module's path");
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
fn driver_parts_import_only_from_earlier_parts() {
    let parts = listed_modules("| Driver part |", 0);
    let root = read("src/runtime/driver/mod.rs");
    // A part's type is imported through the driver's own `use self::part::Type`.
    let rank = |name: &str| {
        parts
            .iter()
            .position(|part| part == name || root.contains(&format!("use self::{part}::{name};")))
    };
    let mut count = 0;
    let mut faults = Vec::new();

    for source in all().iter().filter(|source| !source.path.ends_with("tests.rs")) {
        let Some(path) = source.path.strip_prefix("src/runtime/driver/") else { continue };
        let Some((part, _)) = path.split_once('/') else { continue };
        let own = rank(part).unwrap_or_else(|| panic!("ARCHITECTURE.md lacks {part}"));

        let code = code_without_tests(source).replace("crate::", "root::");
        for name in imported_names(&code.replace("root::runtime::driver::", "crate::")) {
            count += 1;
            if name == "Driver" || rank(name) > Some(own) {
                faults.push(format!("{} imports {name}", source.path));
            }
        }
    }

    assert!(count > 50, "found only {count} imports");
    assert_none(&faults, "a part of the driver imports the driver or a later part");
}

/// Returns each use of one of these texts in the library's code, apart from the paths that `is_exempt` accepts.
fn uses_of(texts: &[&str], is_exempt: impl Fn(&str) -> bool) -> Vec<String> {
    let mut sources = all();
    sources.retain(|source| source.path.starts_with("src/") && !source.path.contains("tests"));
    let is_used = |text: &&str| sources.iter().any(|source| source.text.contains(text));
    assert!(texts.iter().all(is_used), "the library no longer has one of {texts:?}");

    let mut faults = Vec::new();
    for source in sources.iter().filter(|source| !is_exempt(&source.path)) {
        let code = code_without_tests(source);
        let found = texts.iter().filter(|text| code.contains(**text));
        faults.extend(found.map(|text| format!("{}: {text}", source.path)));
    }
    faults
}

#[test]
fn service_reaches_a_node_only_through_its_access() {
    let texts =
        ["runtime::shared", "runtime::driver", ".shared()", "node::control", "host.started()"];
    let faults = uses_of(&texts, |path| !path.starts_with("src/service/"));
    assert_none(&faults, "add what the service needs to src/low_level/node/access.rs");
}

#[test]
fn only_the_guard_of_the_apply_task_knows_audits_and_skips() {
    let texts = [".audit()", ".skips()", "SharedAudit", "SharedSkips", "AuditStatus"];
    let is_other_part = |path: &str| path.contains("/worker/apply/") && !path.contains("/guard/");
    let faults = uses_of(&texts, |path| !is_other_part(path));
    assert_none(&faults, "ask the guard, or the rule on showing state");
}

#[test]
fn no_way_out_reads_a_finding_of_the_audit() {
    // The audits themselves, the tables that feed them, and the operator's commands on them.
    let owners =
        ["src/equal_states/", "src/tables/replica/audit.rs", "admin/alarm.rs", "admin/dispute.rs"];
    let texts =
        ["is_diverged", "is_unverified", "unconfirmed_panic", "is_replay_in_doubt", "AuditFacts"];
    let faults = uses_of(&texts, |path| owners.iter().any(|owner| path.contains(owner)));
    assert_none(&faults, "ask the rule in src/equal_states/visibility/, with a `Use`");
}

#[test]
fn decisions_do_no_io() {
    let mut sources = all();
    sources.retain(|source| {
        let is_decision =
            source.text.lines().next().is_some_and(|line| line.contains("without I/O"));
        source.path.starts_with("src/service/")
            && (is_decision || source.path.contains("/protocol/"))
            || source.path.starts_with("src/equal_states/audit/rules/")
            || source.path.starts_with("src/equal_states/") && is_decision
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
