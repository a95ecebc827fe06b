//! Checks docs/patterns.md against `patterns.toml`, and both against the code.

use std::collections::BTreeSet;

use serde::Deserialize;

use crate::coverage;
use crate::references::Evidence;
use crate::source::{assert_none, quoted, read, root, table_rows};

/// The number of patterns in "Patterns of Distributed Systems".
const PATTERNS_IN_BOOK: usize = 30;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Patterns {
    pattern: Vec<Pattern>,
}

#[derive(Deserialize)]
struct Pattern {
    name: String,
    prefix: Option<String>,
    #[serde(default)]
    modules: Vec<String>,
    #[serde(flatten)]
    evidence: Evidence,
}

fn patterns() -> Vec<Pattern> {
    let patterns: Patterns = toml::from_str(&read("tests/docs/patterns.toml")).unwrap();
    patterns.pattern
}

#[test]
fn page_has_a_matching_row_for_each_pattern() {
    let patterns = patterns();
    let rows = table_rows(&read("docs/patterns.md")).split_off(1);
    assert_eq!((patterns.len(), rows.len()), (PATTERNS_IN_BOOK, PATTERNS_IN_BOOK));
    for (pattern, row) in patterns.iter().zip(&rows) {
        let [name, used, description, module] = row.as_slice() else {
            panic!("{}: expected four cells", row[0]);
        };
        assert_eq!(*name, pattern.name);
        assert!(!description.is_empty(), "{name} has no description");
        let allowed: &[&str] = match &pattern.evidence {
            Evidence { tests, .. } if tests.is_empty() => &["no"],
            Evidence { missing: Some(_), .. } => &["partly"],
            Evidence { .. } => &["yes", "partly", "example"],
        };
        assert!(allowed.contains(&used.as_str()), "{name}: expected one of {allowed:?}");
        for module in quoted(module) {
            let is_listed = pattern.modules.iter().any(|listed| listed == module);
            assert!(is_listed, "{name}: {module} is not in patterns.toml");
        }
    }
}

#[test]
fn every_pattern_names_existing_modules_and_tests() {
    let mut faults = Vec::new();
    for Pattern { name, modules, evidence, .. } in patterns() {
        if modules.is_empty() && !evidence.tests.is_empty() {
            faults.push(format!("{name}: no module is listed"));
        }
        let absent = modules.iter().filter(|module| !root().join(module).exists());
        faults.extend(absent.map(|module| format!("{name}: {module} does not exist")));
        faults.extend(evidence.faults().into_iter().map(|fault| format!("{name}: {fault}")));
    }
    assert_none(&faults, "tests/docs/patterns.toml is out of date");
}

#[test]
fn requirement_ids_match_the_pattern_prefixes() {
    let declared: BTreeSet<String> =
        patterns().into_iter().filter_map(|pattern| pattern.prefix).collect();
    let used: BTreeSet<String> = coverage::cases()
        .iter()
        .filter_map(|case| Some(case.id.split_once('-')?.0.to_owned()))
        .filter(|prefix| prefix != "INV" && prefix != "INTRO")
        .collect();
    assert_eq!(used, declared);
}
