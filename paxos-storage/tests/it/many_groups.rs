//! Thousands of groups in one log: its limits, and the space that idle groups pin.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use paxos_core::durable::Write;
use paxos_core::ids::Slot;
use paxos_core::port::Storage;
use paxos_storage::sim::SimFs;
use paxos_storage::{MemoryStorage, Wal, WalOptions, report};

use crate::lifecycle::{Running, format_of, id, meta_version, open, refusal, segments};
use crate::support::images::files;
use crate::support::{DIR, accepted, small, value};

#[test]
#[ignore = "slow"]
fn ten_thousand_groups_fit_the_released_format_and_more_raise_it() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    let groups: Vec<_> = (1..10_000).collect();
    log.create(&groups).unwrap();
    log.write(&groups, &[accepted(1, 1, value(1, 10))]).unwrap();
    assert_eq!(meta_version(&fs), 7);
    let changes = fs.changes();
    log.storage.persist(Vec::new()).unwrap();
    assert_eq!(fs.changes(), changes, "an idle log writes nothing");
    log.create(&(10_000..13_000).collect::<Vec<_>>()).unwrap();
    assert_eq!(meta_version(&fs), 8);
    fs.crash(1);
    let log = open(&fs).unwrap();
    assert_eq!(log.groups().len(), 13_000);
    assert!(groups.iter().all(|group| log.recovered[group].votes.len() == 1));
    drop(log);
    assert!(report::verify_on(fs, DIR).unwrap().is_whole());
}

#[test]
#[ignore = "slow"]
fn meta_has_a_limit_that_consecutive_retired_ids_do_not_approach() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    log.retire(&(1..=300_000).collect::<Vec<_>>()).unwrap();
    assert!(fs.contents("/data/META").unwrap().len() < 512);
    let scattered: Vec<_> = (1_000_000..1_600_000).step_by(2).collect();
    assert!(refusal(log.retire(&scattered)).contains("META cannot hold more"));
    assert!(refusal(log.create(&scattered[..100_000])).contains("META cannot hold more"));
    log.create(&scattered[..1]).unwrap();
}

#[test]
fn idle_groups_do_not_keep_the_log_from_shrinking() {
    let fs = SimFs::new();
    let options = WalOptions { segment_bytes: 2 << 20, ..small() };
    let wal = Wal::open_or_format_on(fs.clone(), DIR, &format_of(0), options).unwrap();
    let mut log = Running::recover(wal).unwrap();
    let idle: Vec<_> = (1..=1000).collect();
    log.create(&idle).unwrap();
    log.write(&idle, &[accepted(1, 1, value(1, 10)), Write::Committed(Slot::FIRST)]).unwrap();
    for slot in 1..=40 {
        let writes = [accepted(slot, 1, value(slot, 600_000)), Write::Trimmed(Slot::new(slot))];
        log.write(&[0], &writes).unwrap();
        assert!(segments(&fs) <= 6, "{slot}");
    }
    assert!(idle.iter().all(|group| log.values(*group) == [value(1, 10)]));
}

#[test]
fn groups_in_the_segments_beyond_the_budget_are_named() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    log.create(&[1, 2, 3]).unwrap();
    // One segment each.
    for group in [1, 2, 3] {
        log.write(&[group], &[accepted(1, 1, value(1, 40_000))]).unwrap();
    }
    let segment = small().segment_bytes;
    assert_eq!(log.storage.groups_to_trim(3 * segment), []);
    assert_eq!(log.storage.groups_to_trim(2 * segment), [id(1)]);
    assert_eq!(log.storage.groups_to_trim(1), [1, 2].map(id), "the open segment stays");
    assert_eq!(log.storage.groups_to_trim(0), [1, 2, 3].map(id));
    log.write(&[1], &[Write::Trimmed(Slot::FIRST)]).unwrap();
    assert_eq!(log.storage.groups_to_trim(2 * segment), []);
}

#[test]
fn memory_names_the_largest_groups_beyond_the_budget() {
    let mut log = Running::recover(MemoryStorage::formatted(format_of(0))).unwrap();
    log.create(&[1, 2]).unwrap();
    for (group, bytes) in [(0, 1000), (1, 9000), (1, 3000), (2, 2000)] {
        log.write(&[group], &[accepted(1, 1, value(1, bytes))]).unwrap();
    }
    assert_eq!(log.storage.groups_to_trim(7000), []);
    assert_eq!(log.storage.groups_to_trim(2000), [1, 2].map(id));
    log.write(&[1], &[Write::Trimmed(Slot::FIRST)]).unwrap();
    assert_eq!(log.storage.groups_to_trim(2000), [id(2)]);
}

#[test]
fn snapshots_of_many_groups_are_kept_and_removed_independently() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    let groups: Vec<_> = (1..=300).collect();
    log.create(&groups).unwrap();
    // The second snapshot of a slot replaces the first.
    for group in groups.iter().chain(&groups[..10]) {
        log.snapshot(*group);
    }
    assert_eq!(files(&fs).len(), 3 * 300);
    log.retire(&groups[100..]).unwrap();
    assert_eq!(files(&fs).len(), 3 * 100);
    fs.crash(1);
    let log = open(&fs).unwrap();
    assert_eq!(log.recovered.values().filter(|group| group.snapshot.is_some()).count(), 100);
    assert_eq!(files(&fs).len(), 3 * 100);
}
