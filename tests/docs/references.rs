//! Resolves references of the form `path/to/file.rs::name` to tests.
//!
//! The name is a test function in that file, `compile_fail` for its doctests that must not compile,
//! `lint` for a configuration file that forbids something, or an id in the name of a script.

use serde::Deserialize;

use crate::source::{read, root};

/// The folders of the scenario scripts, which each crate's `tests/it/scripts.rs` runs.
const SCRIPTS: [&str; 2] = ["paxos-core/tests/scripts/", "paxos-storage/tests/scripts/"];

/// Returns the bug ids at the start of a script's file name.
fn ids_of(path: &str) -> impl Iterator<Item = &str> {
    let name = path.rsplit('/').next().unwrap_or_default();
    name.split('_').take_while(|word| word.len() == 3 && word[1..].parse::<u8>().is_ok())
}

/// Returns a reference to every script, one for each id in its name.
pub(crate) fn scripts() -> Vec<String> {
    let mut references = Vec::new();
    for folder in SCRIPTS {
        for entry in std::fs::read_dir(root().join(folder)).unwrap() {
            let path = format!("{folder}{}", entry.unwrap().file_name().to_string_lossy());
            references.extend(ids_of(&path).map(|id| format!("{path}::{id}")));
        }
    }
    references.sort();
    references
}

/// Returns an error message if `reference` does not resolve.
fn broken(reference: &str) -> Option<String> {
    let Some((path, name)) = reference.split_once("::") else {
        return Some(format!("`{reference}` is not path::name"));
    };
    if !root().join(path).is_file() {
        return Some(format!("`{reference}`: there is no file {path}"));
    }
    let text = read(path);
    if std::path::Path::new(path).extension().is_some_and(|kind| kind == "txt") {
        let exists = SCRIPTS.iter().any(|folder| path.starts_with(folder))
            && ids_of(path).any(|id| id == name);
        return (!exists).then(|| format!("`{reference}`: not a script with this id in its name"));
    }
    let found = match name {
        "compile_fail" => text.contains("```compile_fail"),
        "lint" => std::path::Path::new(path).extension().is_some_and(|kind| kind == "toml"),
        name => is_test(&text, name),
    };
    (!found).then(|| format!("`{reference}`: {path} has no test of this name"))
}

/// Returns whether `text` defines a function `name` that has a test attribute.
fn is_test(text: &str, name: &str) -> bool {
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let start = format!("fn {name}(");
    lines.iter().enumerate().any(|(at, line)| {
        line.trim_start_matches("async ").starts_with(&start)
            && lines[..at]
                .iter()
                .rev()
                .take_while(|line| !line.is_empty() && **line != "}")
                .any(|line| line.starts_with("#[") && line.contains("test"))
    })
}

/// The tests that cover an entry of a data file, or the reason why there are none.
#[derive(Debug, Deserialize)]
pub(crate) struct Evidence {
    #[serde(default)]
    pub(crate) tests: Vec<String>,
    /// The reason why the design rules the scenario out.
    pub(crate) not_applicable: Option<String>,
    /// The part that is not implemented.
    pub(crate) missing: Option<String>,
}

impl Evidence {
    /// Returns a message for each broken reference and each missing or contradictory reason.
    pub(crate) fn faults(&self) -> Vec<String> {
        let mut faults: Vec<_> = self.tests.iter().filter_map(|test| broken(test)).collect();
        let reasons: Vec<_> = self.not_applicable.iter().chain(&self.missing).collect();
        if self.tests.is_empty() && reasons.is_empty() {
            faults.push("needs `tests`, `not_applicable` or `missing`".into());
        }
        if reasons.iter().any(|reason| reason.len() < 10) {
            faults.push("the reason is too short".into());
        }
        if self.not_applicable.is_some() && (!self.tests.is_empty() || self.missing.is_some()) {
            faults.push("`not_applicable` excludes `tests` and `missing`".into());
        }
        faults
    }
}

/// A reference that resolves.
const VALID: &str = "tests/docs/references.rs::accepts_only_references_that_resolve";

#[test]
fn accepts_only_references_that_resolve() {
    for reference in [
        VALID,
        "paxos-core/tests/scripts/p07_r10_figure_8.txt::p07",
        "paxos-core/tests/scripts/p07_r10_figure_8.txt::r10",
    ] {
        assert_eq!(broken(reference), None);
    }
    for reference in [
        "",
        "-",
        "tests/docs/references.rs::is_test",
        "tests/docs/references.rs::absent",
        "tests/docs/absent.rs::absent",
        "tests/docs/main.rs::compile_fail",
        "paxos-core/tests/scripts/absent.txt::p07",
        "paxos-core/tests/scripts/p07_r10_figure_8.txt::p08",
        "paxos-core/tests/golden/walkthrough.txt::p07",
    ] {
        assert!(broken(reference).is_some(), "{reference}");
    }
}

#[test]
fn evidence_needs_tests_or_a_reason() {
    let tests = format!("tests = ['{VALID}']\n");
    let missing = "missing = 'there is no sharded store'\n";
    let not_applicable = "not_applicable = 'nothing is ever truncated'\n";
    for (entry, is_valid) in [
        (tests.as_str(), true),
        (missing, true),
        (not_applicable, true),
        (&format!("{tests}{missing}"), true),
        ("", false),
        ("tests = ['tests/docs/absent.rs::absent']", false),
        ("missing = 'rain'", false),
        ("not_applicable = 'no'", false),
        (&format!("{tests}{not_applicable}"), false),
        (&format!("{missing}{not_applicable}"), false),
    ] {
        let evidence: Evidence = toml::from_str(entry).unwrap();
        assert_eq!(evidence.faults().is_empty(), is_valid, "{entry}");
    }
}
