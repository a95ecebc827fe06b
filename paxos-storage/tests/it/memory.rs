//! The in-memory storage.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use paxos_core::durable::Write;
use paxos_core::port::{Blocking, Start, Storage, StorageError};
use paxos_storage::MemoryStorage;

use crate::support::{Open, accepted, ballot, format, value};

#[test]
fn crash_keeps_acknowledged_writes_and_poisons_old_handles() {
    let kept = MemoryStorage::formatted(format());
    let mut first = Open::recover(kept.clone()).unwrap();
    assert_eq!(first.recovered.start, Start::First);
    assert_eq!(first.storage.blocking(), Blocking::Never);
    first.write(vec![accepted(1, 2, value(1, 1)), Write::Promised(ballot(3))]).unwrap();
    kept.crash();
    let dead = first.write(vec![accepted(2, 3, value(2, 2))]);
    assert!(matches!(dead, Err(StorageError::Poisoned)));
    let mut again = Open::recover(kept).unwrap();
    assert_eq!(again.recovered.incarnation.boot(), 2);
    assert_eq!(again.recovered.promised, Some(ballot(3)));
    assert_eq!(again.recovered.votes.len(), 1);
    assert_eq!(again.load(1, 9).values, [value(1, 1)]);
    let dead = first.write(vec![accepted(2, 3, value(2, 2))]);
    assert!(matches!(dead, Err(StorageError::Poisoned)));
}

/// The storage can simulate losing writes that were not acknowledged.
#[test]
fn wal_5_interrupted_write_keeps_a_prefix_and_returns_no_proof() {
    let kept = MemoryStorage::formatted(format());
    let mut log = Open::recover(kept.clone()).unwrap();
    kept.lose_next(1);
    let writes = vec![Write::Promised(ballot(1)), accepted(1, 1, value(1, 1))];
    assert!(matches!(log.write(writes), Err(StorageError::Io { .. })));
    assert!(matches!(log.try_load(1, 1), Err(StorageError::Poisoned)));
    let recovered = Open::recover(kept).unwrap().recovered;
    assert_eq!(recovered.promised, Some(ballot(1)));
    assert_eq!(recovered.votes, []);
}
