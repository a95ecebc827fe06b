//! Trimming frees disk space and keeps everything that is still needed.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use paxos_core::durable::Write;
use paxos_core::ids::{GroupId, Incarnation, LogClock, ReplicaId, Slot};
use paxos_core::membership::{Change, Member};
use paxos_core::port::Storage;
use paxos_core::snapshot::EffectiveMembership;
use paxos_storage::sim::SimFs;
use paxos_storage::{MemoryStorage, Wal};

use crate::support::deferred_disk::DeferredDisk;
use crate::support::{DIR, GROUP, Open, accepted, ballot, format, open, second, small, value};

/// A log that freed segments based only on their slots would delete the one that holds the promise.
#[test]
fn t21_seg_3_a_trim_never_loses_a_promise() {
    for seed in 0..20 {
        let fs = SimFs::new();
        let mut log = open(&fs).unwrap();
        let peer = (ReplicaId::new(1), Incarnation::new(4, 4));
        log.write(vec![
            Write::Promised(ballot(1_000)),
            Write::Peer { peer: peer.0, incarnation: peer.1 },
            accepted(1, 1, value(255, 10)),
        ])
        .unwrap();
        let first_files = fs.files();
        for slot in 2..400 {
            log.write(vec![accepted(slot, 1, value(slot % 200, 1000))]).unwrap();
        }
        let through = Slot::new(390);
        log.write(vec![Write::Committed(through), Write::Trimmed(through)]).unwrap();
        let segment = |path: &&std::path::PathBuf| path.extension().is_some_and(|e| e == "wal");
        for old in first_files.iter().filter(segment) {
            assert!(fs.contents(old).is_none(), "{} was freed", old.display());
        }
        fs.crash(seed);
        let mut log = open(&fs).unwrap();
        assert_eq!(log.recovered.promised, Some(ballot(1_000)));
        assert_eq!(log.recovered.peers, [peer]);
        assert_eq!(log.recovered.clock, LogClock::from_millis(255));
        assert_eq!(log.recovered.committed, through);
        assert_eq!(log.recovered.trimmed, through);
        assert_eq!(log.recovered.votes.len(), 9);
        assert!(log.load(390, 400).values.is_empty(), "it is trimmed");
        assert_eq!(log.load(391, 400).values.len(), 9);
    }
}

/// Every checkpoint includes the memberships that are still needed, regardless of trims.
/// Long-replaced ones are dropped (protocol.md M7).
#[test]
fn memberships_survive_every_trim_and_crash() {
    for seed in 0..20 {
        let fs = SimFs::new();
        let mut log = open(&fs).unwrap();
        let mut all = vec![EffectiveMembership { from: Slot::new(10), membership: second() }];
        for (from, observer) in [(20, 5), (500, 6)] {
            let member = Member::new(ReplicaId::new(observer));
            let before = &all.last().unwrap().membership;
            let membership = before.changed(Change::AddObserver(member)).unwrap();
            all.push(EffectiveMembership { from: Slot::new(from), membership });
        }
        for EffectiveMembership { from, membership } in &all {
            let membership = std::sync::Arc::new(membership.clone());
            log.write(vec![Write::Governs { from: *from, membership }]).unwrap();
        }
        for slot in 1..400 {
            log.write(vec![accepted(slot, 1, value(slot % 200, 1000))]).unwrap();
        }
        fs.crash(seed);
        let mut log = open(&fs).unwrap();
        assert_eq!(log.recovered.governs, all, "nothing is trimmed");
        let through = Slot::new(390);
        log.write(vec![Write::Committed(through), Write::Trimmed(through)]).unwrap();
        fs.crash(seed + 100);
        let mut log = open(&fs).unwrap();
        assert_eq!(log.recovered.governs, all, "all three memberships are still needed");
        for slot in 400..600 {
            log.write(vec![accepted(slot, 1, value(slot % 200, 1000))]).unwrap();
        }
        let through = Slot::new(520);
        log.write(vec![Write::Committed(through), Write::Trimmed(through)]).unwrap();
        fs.crash(seed + 200);
        assert_eq!(open(&fs).unwrap().recovered.governs, all[1..]);
    }
}

/// Continuous writes with regular trims use a limited amount of disk space.
#[test]
fn lwm_1_the_disk_is_bounded_under_endless_writes() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    for slot in 1..5_000 {
        let mut writes = vec![accepted(slot, 1, value(1, 1000))];
        if slot % 50 == 0 {
            writes.push(Write::Committed(Slot::new(slot)));
            writes.push(Write::Trimmed(Slot::new(slot - 10)));
        }
        log.write(writes).unwrap();
        let most = 5 * small().segment_bytes;
        assert!(fs.used() < most, "{} bytes at slot {slot}", fs.used());
    }
}

/// Regression (r36 at full size): deleting a gibibyte of trimmed segments takes seconds, and a
/// leader whose log waited for that stepped down.
#[test]
fn r36_writes_do_not_wait_for_deletion_of_trimmed_segments() {
    let deferred = DeferredDisk::new();
    let wal = Wal::open_or_format_on(deferred.clone(), DIR, &format(), small()).unwrap();
    let mut log = Open::recover(wal).unwrap();
    for slot in 1..400 {
        log.write(vec![accepted(slot, 1, value(slot % 200, 1000))]).unwrap();
    }
    let before = deferred.fs.used();
    deferred.hold();
    let through = Slot::new(390);
    log.write(vec![Write::Committed(through), Write::Trimmed(through)]).unwrap();
    log.write(vec![accepted(400, 1, value(1, 1000))]).unwrap();
    assert!(deferred.fs.used() > before / 2, "the files are still there");
    assert_eq!(deferred.go_on(), 1, "one job removes them all");
    assert!(deferred.fs.used() < before / 2, "that job must free the space");
    log.write(vec![accepted(401, 1, value(1, 1000))]).unwrap();
    drop(log);
    assert_eq!(open(&deferred.fs).unwrap().recovered.votes.len(), 11);
}

/// A vote above the committed prefix keeps its segment, however old.
#[test]
fn an_undecided_vote_pins_its_segment() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    log.write(vec![accepted(500, 1, value(7, 10))]).unwrap();
    for slot in 1..300 {
        log.write(vec![accepted(slot, 1, value(1, 1000))]).unwrap();
    }
    let through = Slot::new(299);
    log.write(vec![Write::Committed(through), Write::Trimmed(through)]).unwrap();
    drop(log);
    let log = open(&fs).unwrap();
    assert_eq!(log.recovered.votes.len(), 1);
    assert_eq!(log.recovered.votes[0].value, value(7, 10));
}

/// After a restart the log reports its size by slot, for hosts that limit the retained log by
/// bytes.
#[test]
fn lwm_1_log_size_is_known_after_a_restart() {
    let len = 1000;
    let write = |log: &mut dyn FnMut(Vec<Write>)| {
        for slot in 1..=600 {
            log(vec![accepted(slot, 1, value(slot % 200, len))]);
        }
        log(vec![Write::Committed(Slot::new(590)), Write::Trimmed(Slot::new(100))]);
    };
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    write(&mut |writes| log.write(writes).unwrap());
    drop(log);
    let log = open(&fs).unwrap();
    let memory = MemoryStorage::formatted(format());
    let mut first = Open::recover(memory.clone()).unwrap();
    write(&mut |writes| first.write(writes).unwrap());
    let second = Open::recover(memory).unwrap();
    let step = 10_000;
    for marks in [log.storage.log_bytes(GROUP, step), second.storage.log_bytes(GROUP, step)] {
        let last = marks.last().unwrap();
        assert_eq!(last.0, Slot::new(590));
        assert!((40..60).contains(&marks.len()), "{}", marks.len());
        let rise = |pair: &[(Slot, u64)]| pair[0].0 < pair[1].0 && pair[0].1 <= pair[1].1;
        assert!(marks.windows(2).all(rise), "{marks:?}");
        let (all, _) = marks.split_at(marks.len() - 1);
        assert!(all.windows(2).all(|pair| pair[1].1 >= pair[0].1 + step), "{all:?}");
        for (slot, bytes) in &marks {
            let exact = (slot.number() - 100) * len as u64;
            // Allow for record headers and per-segment overhead.
            let range = exact.saturating_sub(2 * len as u64)..=exact + exact / 4 + 20_000;
            assert!(range.contains(bytes), "{slot}: {bytes}, not about {exact}");
        }
        assert!(log.storage.log_bytes(GroupId::new(77), step).is_empty());
    }
}
