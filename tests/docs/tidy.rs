//! Style rules that no lint covers. CONTRIBUTING.md gives the reasons.

use std::collections::BTreeSet;

use crate::source::{Source, all, assert_none, identifiers, libraries};

/// Longer files fail the check. Those above `FILE_LINES_WARN` get a warning.
const FILE_LINES_MAX: usize = 800;
const FILE_LINES_WARN: usize = 500;

/// Banned identifiers, each with the term to use instead.
const BANNED: [(&str, &str); 21] = [
    ("AppendEntries", "Accept"),
    ("NodeId", "ReplicaId"),
    ("Nack", "Reject"),
    ("PeerId", "ReplicaId"),
    ("Preempted", "Reject"),
    ("Primary", "leader"),
    ("RequestVote", "Prepare"),
    ("ServerId", "ReplicaId"),
    ("Term", "Ballot"),
    ("ViewNumber", "Ballot"),
    ("commit_index", "committed"),
    ("compact", "trim"),
    ("current_term", "ballot"),
    ("decided_index", "committed"),
    ("decree", "value"),
    ("last_applied", "applied"),
    ("log_index", "slot"),
    ("nack", "reject"),
    ("pid", "replica"),
    ("purge", "trim"),
    ("term", "ballot"),
];

/// Returns the location and text of each line of code that matches `is_fault`.
fn lines_where(sources: &[Source], is_fault: impl Fn(&Source, &str) -> bool) -> Vec<String> {
    let mut faults = Vec::new();
    for source in sources {
        for (number, line) in source.code() {
            if is_fault(source, &line) {
                faults.push(format!("{}:{number}: {}", source.path, line.trim()));
            }
        }
    }
    faults
}

fn within(dir: &str) -> Vec<Source> {
    let mut sources = libraries();
    sources.retain(|source| source.path.starts_with(dir));
    assert!(!sources.is_empty(), "no source files in {dir}");
    sources
}

/// Removes the unit tests at the end of each file, which are exempt from some rules.
fn without_tests(mut sources: Vec<Source>) -> Vec<Source> {
    for source in &mut sources {
        let end = source.text.find("\n#[cfg(test)]\n").unwrap_or(source.text.len());
        source.text.truncate(end);
    }
    sources
}

/// Counts the lines that are neither blank nor comments.
fn count_code_lines<'a>(lines: impl Iterator<Item = &'a str>) -> usize {
    lines.map(str::trim_start).filter(|line| !line.is_empty() && !line.starts_with("//")).count()
}

fn mentions(line: &str, word: &str) -> bool {
    line.contains(word) && identifiers(line).any(|identifier| identifier == word)
}

#[test]
fn tidy_one_word_per_concept() {
    let banned = BTreeSet::from(BANNED.map(|(word, _)| word));
    let faults = lines_where(&libraries(), |_, line| {
        let getter = line.contains("fn get_") && !line.contains("fn get_mut(");
        // That name is redb's, and concerns its file, not the log.
        let line = &line.replace("redb.compact(", "");
        getter || identifiers(line).any(|identifier| banned.contains(identifier))
    });
    assert_none(&faults, "use the terms of docs/glossary.md, and no `get_` prefix");
}

#[test]
fn tidy_no_catch_all_module_names() {
    let nameless = ["common", "helpers", "misc", "util", "utils"];
    let faults: Vec<String> = all()
        .into_iter()
        .map(|source| source.path)
        .filter(|path| path.split(['/', '.']).any(|part| nameless.contains(&part)))
        .collect();
    assert_none(&faults, "name each module after its job");
}

#[test]
fn tidy_protocol_modules_do_not_import_ports() {
    let mut protocol = within("paxos-core/src/");
    protocol.retain(|source| {
        source.path != "paxos-core/src/port.rs" && !source.path.contains("/src/sim/")
    });
    let faults = lines_where(&protocol, |_, line| {
        let imports = line.contains("port::") && mentions(line, "port");
        imports || mentions(line, "Storage") || mentions(line, "Transport")
    });
    assert_none(&faults, "protocol modules must not import the ports");
}

#[test]
fn tidy_safety_modules_never_see_time() {
    let names = ["acceptor", "learner", "quorum", "ballot"];
    let mut sources = within("paxos-core/src/");
    sources.retain(|source| {
        names.iter().any(|name| {
            source.path == format!("paxos-core/src/{name}.rs")
                || source.path.starts_with(&format!("paxos-core/src/{name}/"))
        })
    });
    assert!(sources.len() >= 2, "found too few safety modules");
    let faults = lines_where(&without_tests(sources), |_, line| {
        ["Time", "Duration", "Instant", "LogClock"].iter().any(|word| mentions(line, word))
    });
    assert_none(&faults, "acceptor, learner, quorum and ballot must not use time");
}

#[test]
fn tidy_the_core_does_no_io_and_has_no_threads() {
    let mut sources = within("paxos-core/src/");
    sources.retain(|source| !source.path.contains("/src/sim/"));
    let faults = lines_where(&sources, |_, line| {
        let std_io = ["std::net", "std::fs", "std::thread", "std::env", "std::process"];
        std_io.iter().any(|path| line.contains(path))
            || ["HashMap", "HashSet", "async", "await", "Instant", "SystemTime"]
                .iter()
                .any(|word| mentions(line, word))
    });
    assert_none(&faults, "the core must be sans-IO and deterministic");
}

#[test]
fn tidy_adapters_depend_only_on_the_core() {
    let storage = lines_where(&within("paxos-storage/src/"), |_, line| {
        ["tokio", "quinn", "paxos", "paxos_transport_quic", "async"]
            .iter()
            .any(|word| mentions(line, word))
    });
    assert_none(&storage, "the storage must be synchronous and depend only on the core");
    // A transport moves opaque frames: it neither decodes nor builds a message.
    let transport = lines_where(&within("paxos-transport-quic/src/"), |_, line| {
        ["paxos", "paxos_storage", "Ballot", "Slot", "Message"]
            .iter()
            .any(|word| mentions(line, word))
    });
    assert_none(&transport, "the transport must not use protocol types");
}

#[test]
fn tidy_only_storages_make_durability_proofs() {
    let mut sources = libraries();
    sources.retain(|source| {
        !source.path.starts_with("paxos-storage/")
            && !source.path.contains("/src/sim/")
            && !source.path.ends_with("/tests.rs")
            && source.path != "paxos-core/src/durable.rs"
            && source.path != "paxos-core/src/single/gate.rs"
    });
    let faults = lines_where(&without_tests(sources), |_, line| mentions(line, "into_durable"));
    assert_none(&faults, "only a storage may call `into_durable`");
}

#[test]
fn tidy_no_unfinished_work_markers() {
    let markers =
        [concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X"), concat!("HA", "CK")];
    let is_unfinished = |text: &str| {
        markers.iter().any(|marker| mentions(text, marker))
            || text.contains(concat!("todo", "!("))
            || text.contains(concat!("unimplemented", "!("))
    };

    let mut faults = Vec::new();
    for source in all().iter().filter(|source| is_unfinished(&source.text)) {
        for (number, line) in (1..).zip(source.text.lines()) {
            if is_unfinished(line) {
                faults.push(format!("{}:{number}: {}", source.path, line.trim()));
            }
        }
    }
    assert_none(&faults, "finish or remove this code");
}

#[test]
fn tidy_code_is_ascii() {
    let mut sources = all();
    sources.retain(|source| !source.text.is_ascii());

    let faults = lines_where(&sources, |_, line| !line.is_ascii());
    assert_none(&faults, "code must be ASCII outside comments and strings");
}

#[test]
#[expect(clippy::print_stderr, reason = "warns about long files without failing")]
fn tidy_files_are_short() {
    let mut faults = Vec::new();
    for source in all() {
        let lines = count_code_lines(source.text.lines());
        if lines > FILE_LINES_MAX {
            faults.push(format!("{}: {lines} lines", source.path));
        } else if lines > FILE_LINES_WARN {
            eprintln!("warning: {} has {lines} lines; 250 is normal", source.path);
        }
    }
    assert_none(&faults, "files may have at most 800 lines of code");
}

/// Returns what follows the parenthesized text at the start of `code`.
fn after_parentheses(code: &str) -> Option<&str> {
    let inside = code.trim_start().strip_prefix('(')?;
    let mut depth = 1;
    let (_, rest) = inside.split_once(|char| {
        depth += i32::from(char == '(') - i32::from(char == ')');
        depth == 0
    })?;
    Some(rest.trim_start())
}

/// Returns whether `code` starts with `let (a, b) = (x, y);` or `(a, b) = (x, y);`.
fn starts_with_tuple_binding(code: &str) -> bool {
    after_parentheses(code.trim_start().trim_start_matches("let "))
        .and_then(|rest| rest.strip_prefix(':').map_or(Some(rest), after_parentheses))
        .and_then(|rest| after_parentheses(rest.strip_prefix('=')?))
        .is_some_and(|rest| rest.starts_with(';'))
}

#[test]
fn tidy_one_value_per_binding() {
    for (code, is_fault) in [
        ("let (a, mut b) = (f(x), y);", true),
        ("let (a, b): (u8, _) =\n    (x, y);", true),
        ("(self.a, *b) = (x, y);", true),
        ("let (a, b) = (self.split)(x);", false),
        ("let (Some(a), Some(b)) = (x, y) else { return };", false),
        ("(a, b) => (x, y),", false),
    ] {
        assert_eq!(starts_with_tuple_binding(code), is_fault, "{code}");
    }

    let kv = all().into_iter().filter(|source| source.path.starts_with("servers/kv/"));
    let mut faults = Vec::new();
    for source in libraries().into_iter().chain(kv) {
        let code: String = source.code().map(|(_, line)| line).collect();
        let mut offset = 0;
        for (number, line) in source.code() {
            if starts_with_tuple_binding(&code[offset..]) {
                faults.push(format!("{}:{number}: {}", source.path, line.trim()));
            }
            offset += line.len();
        }
    }
    assert_none(&faults, "bind or assign one value per statement");
}
