//! Tests group commit against a storage whose writes finish on command.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::{Duration, Instant};

use paxos_core::ids::{ClusterId, Epoch, Incarnation, ReplicaId};
use paxos_core::message::Origin;
use paxos_core::sim::Batches;

use super::*;

/// The outcome of one `persist` call.
enum Outcome {
    Write,
    Fail,
    Panic,
}

/// Reports each call's batch count, then blocks until it is given an outcome.
struct Blocked {
    calls: Sender<usize>,
    orders: Receiver<Outcome>,
}

impl Storage for Blocked {
    fn recover(&mut self, _nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        Ok(Vec::new())
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        self.calls.send(batches.len()).unwrap();
        match self.orders.recv().unwrap() {
            Outcome::Write => Ok(batches.into_iter().map(WriteBatch::into_durable).collect()),
            Outcome::Fail => Err(StorageError::Poisoned),
            Outcome::Panic => panic!("injected panic"),
        }
    }

    fn load(&mut self, _range: LoadRange) -> Result<Loaded, StorageError> {
        Ok(Loaded { values: Vec::new(), trimmed: Slot::ZERO })
    }

    fn room(&self) -> DiskSpace {
        DiskSpace::Full
    }

    fn blocking(&self) -> Blocking {
        Blocking::Device
    }
}

type Caller = JoinHandle<Result<Vec<(GroupId, u64)>, StorageError>>;

/// Spawns a thread that persists `count` batches and returns the group and number of each proof.
fn caller(log: &SharedLog, group: u64, count: usize) -> Caller {
    let mut storage = log.group(GroupId::new(group));
    let origin = Origin {
        cluster: ClusterId::new(1),
        group: GroupId::new(group),
        epoch: Epoch::FIRST,
        membership: paxos_core::agreement::MembershipDigest::default(),
        replica: ReplicaId::new(1),
        incarnation: Incarnation::new(1, 1),
    };

    spawn(move || {
        let mut batches = Batches::new(origin);
        let proofs = storage.persist((0..count).map(|_| batches.batch(Vec::new())).collect())?;
        assert_eq!(storage.room(), DiskSpace::Full, "disk space is refreshed after a write");
        Ok(proofs.iter().map(|p| (p.origin().group, p.through().number())).collect())
    })
}

/// Starts three callers: one is writing and two are waiting.
fn three() -> (SharedLog, Sender<Outcome>, Receiver<usize>, [Caller; 3]) {
    let (calls, called) = channel();
    let (order, orders) = channel();
    let log = SharedLog::new(Blocked { calls, orders });
    let first = caller(&log, 1, 1);
    assert_eq!(called.recv().unwrap(), 1);

    let others = [caller(&log, 2, 2), caller(&log, 3, 3)];
    let deadline = Instant::now() + Duration::from_secs(60);
    while log.state.queue().waiting.len() < 2 {
        assert!(Instant::now() < deadline, "the others never came");
        sleep(Duration::from_millis(1));
    }

    let [second, third] = others;
    (log, order, called, [first, second, third])
}

#[test]
fn callers_arriving_during_a_write_share_the_next() {
    let (log, order, called, callers) = three();
    order.send(Outcome::Write).unwrap();
    assert_eq!(called.recv().unwrap(), 5, "both of them are written with one call");
    order.send(Outcome::Write).unwrap();

    for (group, caller) in (1..).zip(callers) {
        let own: Vec<_> = (1..=group).map(|batch| (GroupId::new(group), batch)).collect();
        assert_eq!(caller.join().unwrap().unwrap(), own);
    }

    assert!(called.try_recv().is_err(), "there was no third call");
    assert!(log.state.queue().written.is_empty(), "every caller took its proofs");
}

#[test]
fn failed_write_poisons_all_callers() {
    let (log, order, called, [first, second, third]) = three();
    order.send(Outcome::Write).unwrap();
    assert_eq!(called.recv().unwrap(), 5);

    order.send(Outcome::Fail).unwrap();
    // Another call to the storage would now panic.
    drop(order);
    assert!(first.join().unwrap().is_ok(), "the earlier write still succeeds");

    for caller in [second, third, caller(&log, 1, 1)] {
        assert!(matches!(caller.join().unwrap(), Err(StorageError::Poisoned)));
    }
    assert!(log.state.queue().waiting.is_empty(), "waiting calls are discarded");
}

#[test]
fn panicking_writer_fails_waiting_callers() {
    let (log, order, _called, [first, second, third]) = three();
    order.send(Outcome::Panic).unwrap();
    // Another call to the storage would now panic.
    drop(order);
    assert!(first.join().is_err());

    for caller in [second, third] {
        assert!(matches!(caller.join().unwrap(), Err(StorageError::Poisoned)));
    }

    let range =
        LoadRange { group: GroupId::new(2), from: Slot::FIRST, through: Slot::FIRST, bytes_max: 1 };
    let loaded = log.group(GroupId::new(2)).load(range);
    assert!(matches!(loaded, Err(StorageError::Poisoned)));
}
