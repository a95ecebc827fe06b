//! Checks `coverage.toml`, which maps invariants, known bugs and requirements to tests.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::references::{self, Evidence};
use crate::source::{assert_none, read};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Coverage {
    case: Vec<Case>,
}

#[derive(Deserialize)]
pub(crate) struct Case {
    pub(crate) id: String,
    description: String,
    #[serde(default)]
    reports: Vec<String>,
    #[serde(flatten)]
    evidence: Evidence,
}

pub(crate) fn cases() -> Vec<Case> {
    let coverage: Coverage = toml::from_str(&read("tests/docs/coverage.toml")).unwrap();
    coverage.case
}

#[test]
fn ids_are_unique_and_numbered_without_gaps() {
    let cases = cases();
    let mut seen = BTreeSet::new();
    let mut series = BTreeMap::<&str, Vec<usize>>::new();
    for Case { id, .. } in &cases {
        assert!(seen.insert(id), "{id} appears twice");
        let prefix = id.trim_end_matches(|char: char| char.is_ascii_digit());
        match id[prefix.len()..].parse() {
            Ok(number) => series.entry(prefix).or_default().push(number),
            Err(_) => assert!(id.starts_with("INV-"), "{id} has no number"),
        }
    }
    for (prefix, numbers) in series {
        assert_eq!(
            numbers,
            (1..=numbers.len()).collect::<Vec<_>>(),
            "ids that start with {prefix}"
        );
    }
}

#[test]
fn every_case_has_a_description_and_existing_tests() {
    let mut faults = Vec::new();
    for Case { id, description, reports, evidence } in cases() {
        assert!(!description.is_empty(), "{id} has no description");
        assert!(reports.iter().all(|url| url.starts_with("https://")), "{id}: cite reports by URL");
        faults.extend(evidence.faults().into_iter().map(|fault| format!("{id}: {fault}")));
    }
    assert_none(&faults, "tests/docs/coverage.toml is out of date");
}

#[test]
fn every_script_is_listed_under_each_id_in_its_name() {
    let cases = cases();
    let mut unlisted = references::scripts();
    unlisted.retain(|reference| {
        let (_, id) = reference.split_once("::").unwrap();
        !cases.iter().any(|case| case.id == id && case.evidence.tests.contains(reference))
    });
    assert_none(&unlisted, "scripts are missing from tests/docs/coverage.toml");
}
