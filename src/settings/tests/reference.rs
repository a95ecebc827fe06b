//! Checks docs/settings.md against the table of keys.

use std::collections::BTreeSet;

use super::{SECRET, vars, write};
use crate::settings::{Settings, keys};

const REFERENCE: &str = include_str!("../../../docs/settings.md");

/// Returns each documented key, with its default if that is a literal.
fn rows() -> Vec<(&'static str, Option<&'static str>)> {
    let literal = |cell: &'static str| cell.trim().strip_prefix('`')?.strip_suffix('`');
    let row = |line: &'static str| {
        let mut cells = line.strip_prefix('|')?.split('|');
        Some((literal(cells.next()?)?, literal(cells.next()?)))
    };
    REFERENCE.lines().filter_map(row).collect()
}

#[test]
fn reference_lists_every_key_once() {
    let mut documented: Vec<_> = rows().into_iter().map(|(name, _)| name).collect();
    let mut known: Vec<_> = keys::all().map(|key| key.name).collect();
    documented.sort_unstable();
    known.sort_unstable();
    assert_eq!(documented, known);
    let variables: BTreeSet<_> = known.iter().map(|name| keys::variable_of(name)).collect();
    assert_eq!(variables.len(), known.len());
}

#[test]
fn documented_defaults_change_nothing_in_a_file_or_a_variable() {
    let defaults = format!("{:?}", Settings::default());
    for (name, default) in rows() {
        let Some(default) = default else {
            assert_eq!(Settings::default().tunable(keys::find(name).unwrap()), None, "{name}");
            continue;
        };
        let from_file = Settings::from_toml(&format!("{name} = \"{default}\"")).unwrap();
        assert_eq!(format!("{from_file:?}"), defaults, "{name}");
        let from_variable = vars(&[(&keys::variable_of(name), default)]).unwrap();
        assert_eq!(format!("{from_variable:?}"), defaults, "{name}");
    }
}

#[test]
fn example_file_is_valid() {
    let (_, rest) = REFERENCE.split_once("```toml\n").unwrap();
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), "secret", SECRET);
    let path = write(dir.path(), "paxos.toml", rest.split_once("```").unwrap().0);
    let settings = Settings::from_file(path).unwrap();
    settings.check().unwrap();
    assert_eq!(settings.wal.segment_bytes, 64 << 20);
}
