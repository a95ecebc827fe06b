//! Tests for checks in the log that mutation testing showed to be uncovered. Each test fails under
//! the mutant named in its comment.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use paxos_core::durable::Write;
use paxos_core::ids::{ClusterId, ReplicaId};
use paxos_core::port::{Format, StorageError};
use paxos_storage::Wal;
use paxos_storage::fs::FileSystem;
use paxos_storage::sim::SimFs;
use testkit::few_or_all;

use crate::support::{
    DIR, Open, accepted, ballot, facts, format, newest_segment, open, small, value,
};

/// Mutant `successor-that-disagrees-followed`: files from two diverged copies of a directory are
/// mixed. Each file is valid by itself.
#[test]
fn a_segment_of_another_history_is_refused() {
    let history = |round| {
        let fs = SimFs::new();
        let mut log = open(&fs).unwrap();
        log.write(vec![accepted(1, round, value(round, 9))]).unwrap();
        // The next start does not move records that a later write proves durable.
        log.write(vec![accepted(2, round, value(round, 9))]).unwrap();
        let voted_in = newest_segment(&fs);
        fs.kill();
        drop(open(&fs).unwrap());
        (fs, voted_in)
    };
    let ((fs, path), (other, _)) = (history(1), history(2));
    fs.replace(&path, other.contents(&path).unwrap());
    let Err(error) = open(&fs) else { panic!("recovered a vote that was never cast") };
    assert!(error.to_string().contains("disagrees about where this one ends"), "{error}");
}

/// When a later incarnation takes over a segment, nothing in it proves that its last records were
/// durable. Only the next segment's header says where they end.
#[test]
fn no_flip_in_a_segment_that_was_taken_over_goes_unnoticed() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    for slot in 1..4 {
        log.write(vec![Write::Promised(ballot(slot)), accepted(slot, slot, value(slot, 9))])
            .unwrap();
    }
    fs.kill();
    let whole = facts(&open(&fs).unwrap().recovered);
    let is_segment = |path: &std::path::PathBuf| path.extension().is_some_and(|e| e == "wal");
    let mut segments: Vec<_> = fs.files().into_iter().filter(is_segment).collect();
    segments.pop();
    let older = segments.pop().unwrap();
    let bytes = fs.contents(&older).unwrap();
    assert!(bytes.len() > 4096 + 4 * 104, "the file holds the first run's records");
    let mut noticed = 0;
    for place in (4096..bytes.len()).step_by(few_or_all(23, 1)) {
        let copy = SimFs::new();
        copy.create_dir("/data/wal".as_ref()).unwrap();
        for path in fs.files() {
            let mut contents = fs.contents(&path).unwrap();
            if path == older {
                contents[place] ^= 1;
            }
            copy.replace(&path, contents);
        }
        let found = facts(&open(&copy).unwrap().recovered);
        noticed += found.lost.len();
        let mut known = whole.clone();
        known.votes.retain(|vote| !found.lost.contains(&vote.slot));
        known.lost.clone_from(&found.lost);
        assert_eq!(found, known, "byte {place}");
        assert!(found.lost.len() <= 1, "byte {place}: {:?}", found.lost);
    }
    assert!(noticed > few_or_all(13, 300), "{noticed}");
}

/// Mutant `new-directory-not-synced`: after a power failure, the replica would find no directory
/// and start again without its votes.
#[test]
fn formatted_directory_survives_a_power_failure() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    log.write(vec![Write::Promised(ballot(3))]).unwrap();
    fs.crash_keeping(|_| false);
    let wal = Wal::open_on(fs, DIR, &format(), small()).unwrap();
    assert_eq!(Open::recover(wal).unwrap().recovered.promised, Some(ballot(3)));
}

/// Mutant `foreign-segment-read`: META belongs to this replica, but one segment belongs to another.
#[test]
fn a_segment_of_another_replica_or_cluster_is_refused() {
    let mut replica = format();
    replica.replica = ReplicaId::new(3);
    let mut cluster = format();
    cluster.cluster = ClusterId::new(0xd00f);
    for (elsewhere, named) in [(replica, "replica 3"), (cluster, "d00f")] {
        let write = |fs: &SimFs, format: &Format| {
            let wal = Wal::open_or_format_on(fs.clone(), DIR, format, small()).unwrap();
            let mut log = Open::recover(wal).unwrap();
            log.write(vec![accepted(1, 1, value(1, 9))]).unwrap();
        };
        let (own, foreign) = (SimFs::new(), SimFs::new());
        write(&own, &format());
        write(&foreign, &elsewhere);
        let path = newest_segment(&own);
        assert_eq!(path, newest_segment(&foreign));
        own.replace(&path, foreign.contents(&path).unwrap());
        let Err(error) = open(&own) else {
            panic!("the segment of {named} was read");
        };
        assert!(matches!(error, StorageError::Mismatch { .. }), "{error}");
        let text = error.to_string();
        assert!(text.contains(path.to_str().unwrap()) && text.contains(named), "{text}");
    }
}

/// Mutant `value-of-another-slot-read`: a valid record is found at another record's offset.
#[test]
fn record_of_another_slot_is_reported_as_corrupt() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    let writes = [1, 2].map(|slot| accepted(slot, 1, value(0x70 + slot, 200)));
    log.write(writes.into()).unwrap();
    let path = newest_segment(&fs);
    let mut bytes = fs.contents(&path).unwrap();
    let payload_of = |seed: u8| bytes.windows(200).position(|window| window == [seed; 200]);
    let (first, second) = (payload_of(0x71).unwrap(), payload_of(0x72).unwrap());
    // The two records are adjacent and have the same length.
    let len = second - first;
    bytes.copy_within(first + 200..second + 200, first + 200 - len);
    fs.replace(&path, bytes);
    let error = log.try_load(1, 1).unwrap_err();
    assert!(matches!(error, StorageError::Corrupt { .. }), "{error}");
    assert!(error.to_string().contains("belongs to another slot"), "{error}");
}
