//! Bugs of ordered stores, which the storage suite must catch.
#![allow(clippy::wildcard_enum_match_arm, reason = "each match names only its own bugs")]

use paxos_core::port::{Format, Storage, StorageError};
use paxos_core::sim::suite::storage::{Rule, Testbed, run_one};
use paxos_storage::ordered::{Change, Entry, OrderedStorage, OrderedStore, StoreError};

use super::Map;

const SCAN: &str = "OrderedStore::scan returns the first `limit` entries";
const WRITE: &str = "OrderedStore::write durably makes every change";
const ATOMIC: &str = "OrderedStore::write makes all changes or none";

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Bug {
    IncludesEnd,
    ExcludesStart,
    CutsBounds,
    IgnoresLimit,
    ShortPages,
    LastEntries,
    SortsAsText,
    SortsSigned,
    IgnoresCase,
    KeepsFirstValue,
    EmptyValueDeletes,
    DeletionLeavesEmptyValue,
    DeletesRange,
    RefusesAbsentKey,
    ValuesAsText,
    CutsLargeValues,
    CapsChanges,
    ForgetsAtRestart,
    SplitsInHalves,
    SplitsLargeWrites,
    /// One change at a time, the last one first. Only a power loss shows that.
    WritesSingly,
}

const CATALOGUE: &[(Bug, &str, &str)] = &[
    (Bug::IncludesEnd, SCAN, "out of range"),
    (Bug::ExcludesStart, SCAN, "omits"),
    (Bug::CutsBounds, SCAN, "omits"),
    (Bug::IgnoresLimit, SCAN, "exceeds its limit"),
    (Bug::ShortPages, SCAN, "omits"),
    (Bug::LastEntries, SCAN, "omits"),
    (Bug::SortsAsText, SCAN, "not in bytewise order"),
    (Bug::SortsSigned, SCAN, "not in bytewise order"),
    (Bug::IgnoresCase, SCAN, "omits"),
    (Bug::KeepsFirstValue, WRITE, "after replacements"),
    (Bug::EmptyValueDeletes, WRITE, "after an empty value"),
    (Bug::DeletionLeavesEmptyValue, WRITE, "was deleted"),
    (Bug::DeletesRange, WRITE, "after deletions"),
    (Bug::RefusesAbsentKey, WRITE, "no such key"),
    (Bug::ValuesAsText, WRITE, "alters"),
    (Bug::CutsLargeValues, WRITE, "after large values"),
    (Bug::CapsChanges, WRITE, "33000 values"),
    (Bug::ForgetsAtRestart, WRITE, "a restart"),
    (Bug::SplitsInHalves, ATOMIC, "4 changes"),
    (Bug::SplitsLargeWrites, ATOMIC, "33000 changes"),
    (Bug::WritesSingly, ATOMIC, "4 changes"),
];

#[derive(Clone)]
struct Faulty {
    map: Map,
    bug: Bug,
    cuts_power: bool,
}

impl OrderedStore for Faulty {
    fn write(&mut self, changes: &[Change]) -> Result<(), StoreError> {
        let mut changes = changes.to_vec();
        for (key, value) in &mut changes {
            let old = || self.map.device().entries.get(key).cloned();
            match (self.bug, &mut *value) {
                (Bug::IgnoresCase, _) => key.make_ascii_uppercase(),
                (Bug::KeepsFirstValue, Some(_)) => *value = old().or(value.take()),
                (Bug::EmptyValueDeletes, Some(bytes)) if bytes.is_empty() => *value = None,
                (Bug::DeletionLeavesEmptyValue, None) => *value = Some(Vec::new()),
                (Bug::RefusesAbsentKey, None) if old().is_none() => {
                    return Err("no such key".into());
                }
                (Bug::ValuesAsText, Some(bytes)) => {
                    *bytes = String::from_utf8_lossy(bytes).as_bytes().to_vec();
                }
                (Bug::CutsLargeValues, Some(bytes)) => bytes.truncate(4 << 20),
                _ => {}
            }
        }

        let mut part_len = changes.len();
        match (self.bug, &changes[..]) {
            (Bug::DeletesRange, [(first, None), .., (last, None)]) => {
                self.map.device().entries.retain(|key, _| key < first || key > last);
            }
            (Bug::CapsChanges, _) => changes.truncate(10_000),
            (Bug::SplitsInHalves, _) => part_len = part_len.div_ceil(2),
            (Bug::SplitsLargeWrites, _) => part_len = 10_000,
            (Bug::WritesSingly | Bug::IgnoresCase, _) => part_len = 1,
            _ => {}
        }
        changes.chunks(part_len).rev().try_for_each(|part| self.map.write(part))
    }

    fn scan(&mut self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Entry>, StoreError> {
        let mut entries = match self.bug {
            Bug::IncludesEnd => self.map.scan(from, &[to, &[0]].concat(), limit),
            Bug::ExcludesStart => self.map.scan(&[from, &[0]].concat(), to, limit),
            Bug::CutsBounds => self.map.scan(from, &to[..to.len().min(17)], limit),
            Bug::IgnoresLimit | Bug::LastEntries => self.map.scan(from, to, usize::MAX),
            Bug::ShortPages => self.map.scan(from, to, limit.min(10)),
            _ => self.map.scan(from, to, limit),
        }?;
        match self.bug {
            Bug::LastEntries => drop(entries.drain(..entries.len().saturating_sub(limit))),
            Bug::SortsAsText => entries.sort_by_key(|(key, _)| format!("{key:?}")),
            Bug::SortsSigned => {
                entries
                    .sort_by_key(|(key, _)| key.iter().map(|byte| byte ^ 0x80).collect::<Vec<_>>());
            }
            _ => {}
        }
        Ok(entries)
    }
}

impl Testbed for Faulty {
    fn open(&mut self, format: &Format) -> Result<Box<dyn Storage>, StorageError> {
        Ok(Box::new(OrderedStorage::open(format, || Ok(self.clone()))?))
    }

    fn crash(&mut self, seed: u64) {
        self.map.crash(seed);
        if self.bug == Bug::ForgetsAtRestart {
            self.map.device().entries.pop_last();
        }
    }

    fn cut_power_after(&mut self, changes: u64) -> bool {
        self.cuts_power && self.map.cut_power_after(changes)
    }
}

#[test]
fn each_bug_of_a_store_is_caught_with_a_message_that_names_its_clause() {
    for &(bug, clause, detail) in CATALOGUE {
        let cuts_power = clause == ATOMIC;
        let outcome = run_one(Rule::Memory, || Faulty { map: Map::default(), bug, cuts_power });
        let text = outcome.err().map_or_default(|broken| broken.what);
        assert!(text.contains(clause) && text.contains(detail), "{bug:?}: {text}");
    }
}

#[test]
fn without_power_cuts_any_order_of_changes_passes_and_atomicity_is_listed_as_unchecked() {
    let testbed = || Faulty { map: Map::default(), bug: Bug::WritesSingly, cuts_power: false };
    let passed = run_one(Rule::Memory, testbed).unwrap();
    assert!(passed.unchecked_clauses.iter().any(|clause| clause.contains(ATOMIC)), "{passed}");
}
