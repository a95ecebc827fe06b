//! Of two ballots of one round, a storage keeps the promise to the higher leader.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use paxos_core::ballot::Ballot;
use paxos_core::durable::Write;
use paxos_core::ids::{ReplicaId, Slot};
use paxos_core::port::Storage;
use paxos_core::sim::SimDisk;
use paxos_storage::MemoryStorage;
use paxos_storage::inspect::Inspection;
use paxos_storage::report::inspection;
use paxos_storage::sim::SimFs;

use crate::support::{DIR, Open, format, open, open_wal, value};

const LOW: Ballot = Ballot::new(1, ReplicaId::new(2));
const HIGH: Ballot = Ballot::new(1, ReplicaId::new(3));

fn vote(slot: u64, ballot: Ballot) -> Write {
    Write::Accepted { slot: Slot::new(slot), ballot, value: value(slot, 8) }
}

/// Returns the promise that a storage recovers after `writes`. `restart` reopens the storage.
fn promised<S: Storage>(
    storage: S,
    writes: &[Write],
    restart: impl FnOnce(S) -> S,
) -> Option<Ballot> {
    let mut log = Open::recover(storage).unwrap();
    for write in writes {
        log.write(vec![write.clone()]).unwrap();
    }
    Open::recover(restart(log.storage)).unwrap().recovered.promised
}

#[test]
fn every_storage_recovers_the_promise_to_the_higher_leader() {
    for writes in [
        [Write::Promised(LOW), Write::Promised(HIGH)],
        [Write::Promised(HIGH), Write::Promised(LOW)],
        [Write::Promised(LOW), vote(1, HIGH)],
        [Write::Promised(HIGH), vote(1, LOW)],
    ] {
        let fs = SimFs::new();
        let wal = promised(open_wal(&fs).unwrap(), &writes, |wal| {
            drop(wal);
            open_wal(&fs).unwrap()
        });
        let memory = promised(MemoryStorage::formatted(format()), &writes, |memory| {
            memory.crash();
            memory
        });
        let simulated = promised(SimDisk::new(format()), &writes, |disk| disk);
        assert_eq!([wal, memory, simulated], [Some(HIGH); 3], "{writes:?}");
    }
}

#[test]
fn an_inspection_reports_the_higher_leader_as_the_highest_vote() {
    for writes in [[vote(1, LOW), vote(2, HIGH)], [vote(2, LOW), vote(1, HIGH)]] {
        let fs = SimFs::new();
        open(&fs).unwrap().write(writes.to_vec()).unwrap();
        let report = inspection(&mut Inspection::open_on(fs, DIR).unwrap()).unwrap();
        assert!(report.contains(&format!("ballots up to {HIGH}")), "{report}");
    }
}
