//! Runs the storage conformance suite on each storage.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::io::ErrorKind;

use paxos_core::ids::GroupId;
use paxos_core::port::{Format, Storage, StorageError};
use paxos_core::sim::suite::storage::{Passed, Rule, Testbed, run, run_one};
use paxos_storage::sim::{SimFs, SimOp};
use paxos_storage::{MemoryStorage, SharedLog, Wal};
use testkit::few_or_all;

use crate::support::{DIR, small};

/// The rules that this run checks.
pub(crate) fn rules() -> &'static [Rule] {
    few_or_all(
        &[
            Rule::Lives,
            Rule::Proofs,
            Rule::Loads,
            Rule::Trims,
            Rule::Failure,
            Rule::Refusal,
            Rule::Space,
        ],
        &Rule::ALL,
    )
}

/// Checks [`rules`] on testbeds from `make`, and panics if one is broken.
pub(crate) fn check_rules<T: Testbed + 'static>(make: fn() -> T) -> Passed {
    if rules() == Rule::ALL {
        return run(make).unwrap();
    }

    let mut total = Passed::default();
    for rule in rules() {
        let passed = run_one(*rule, make).unwrap();
        total.kept.extend(passed.kept);
        total.unchecked.extend(passed.unchecked);
        total.unchecked_clauses.extend(passed.unchecked_clauses);
    }
    total
}

/// The real log on a simulated device.
#[derive(Default)]
struct Device(SimFs);

impl Testbed for Device {
    fn open(&mut self, format: &Format) -> Result<Box<dyn Storage>, StorageError> {
        Ok(Box::new(Wal::open_or_format_on(self.0.clone(), DIR, format, small())?))
    }

    fn crash(&mut self, seed: u64) {
        self.0.crash(seed);
    }

    fn cut_power_after(&mut self, changes: u64) -> bool {
        self.0.cut_power_after(changes);
        true
    }

    fn fail_once(&mut self) -> bool {
        self.0.fail(SimOp::Sync, 0, ErrorKind::Other);
        true
    }

    fn fill(&mut self) -> bool {
        self.0.set_capacity(Some(self.0.used() + 4096));
        true
    }

    fn make_space(&mut self) {
        self.0.set_capacity(None);
    }

    fn damage(&mut self, bytes: &[u8]) -> bool {
        let mut is_found = false;
        for path in self.0.files() {
            let contents = self.0.contents(&path).unwrap();
            for (at, _) in contents.windows(bytes.len()).enumerate().filter(|(_, at)| *at == bytes)
            {
                self.0.rot(&path, at, 0);
                is_found = true;
            }
        }
        is_found
    }
}

#[test]
fn wal_passes_the_conformance_suite() {
    let passed = check_rules(Device::default);
    assert!(passed.unchecked_clauses.iter().all(|clause| clause.contains("a review")), "{passed}");
    assert_eq!((passed.kept, passed.unchecked), (rules().to_vec(), Vec::new()));
}

/// Without `ALL_CASES`, the test above checks only some rules.
#[test]
#[ignore = "slow"]
fn wal_keeps_every_rule_of_the_conformance_suite() {
    assert_eq!(run(Device::default).unwrap().kept, Rule::ALL);
}

/// A shared log in which the suite uses one of two groups.
#[derive(Default)]
struct Shared(Device);

impl Testbed for Shared {
    fn open(&mut self, format: &Format) -> Result<Box<dyn Storage>, StorageError> {
        let Device(fs) = &self.0;
        let mut wal = Wal::open_or_format_on(fs.clone(), DIR, format, small())?;
        wal.add(&Format { group: GroupId::new(1), ..format.clone() })?;
        Ok(Box::new(SharedLog::new(wal).group(format.group)))
    }

    fn crash(&mut self, seed: u64) {
        self.0.crash(seed);
    }

    fn cut_power_after(&mut self, changes: u64) -> bool {
        self.0.cut_power_after(changes)
    }

    fn fail_once(&mut self) -> bool {
        self.0.fail_once()
    }

    fn fill(&mut self) -> bool {
        self.0.fill()
    }

    fn make_space(&mut self) {
        self.0.make_space();
    }
}

#[test]
#[ignore = "slow"]
fn shared_log_group_passes_the_conformance_suite() {
    let passed = check_rules(Shared::default);
    assert_eq!((passed.kept, passed.unchecked), (rules().to_vec(), Vec::new()));
}

/// The in-memory storage, which can fail but cannot run out of space.
#[derive(Default)]
struct Memory(Option<MemoryStorage>);

impl Testbed for Memory {
    fn open(&mut self, format: &Format) -> Result<Box<dyn Storage>, StorageError> {
        let storage = self.0.get_or_insert_with(|| MemoryStorage::formatted(format.clone()));
        Ok(Box::new(storage.clone()))
    }

    fn crash(&mut self, _seed: u64) {
        self.0.iter().for_each(MemoryStorage::crash);
    }

    fn cut_power_after(&mut self, changes: u64) -> bool {
        self.0.iter().for_each(|storage| storage.lose_next(changes as usize));
        true
    }

    fn fail_once(&mut self) -> bool {
        self.cut_power_after(0)
    }
}

#[test]
#[ignore = "slow"]
fn memory_storage_passes_the_conformance_suite_except_disk_space() {
    let passed = check_rules(Memory::default);
    assert_eq!(passed.unchecked, [Rule::Space]);
}
