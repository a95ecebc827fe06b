//! Tests of the store, on a storage whose calls the test observes and releases one at a time.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod budget;
mod journal;
mod permits;
mod snapshots;

use std::collections::BTreeSet;
use std::sync::mpsc as std_mpsc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use paxos_core::agreement::MembershipDigest;
use paxos_core::durable::{Durable, Write, WriteBatch};
use paxos_core::ids::{ClientId, Epoch, LogClock, RequestNumber, Slot};
use paxos_core::membership::Membership;
use paxos_core::message::Origin;
use paxos_core::port::{Blocking, DiskSpace, LoadRange, Loaded, Recovered};
use paxos_core::sim::Batches;
use paxos_core::value::{Batch, Command, Value};

use super::*;
use crate::base::clock::SystemClock;
#[cfg(feature = "service")]
use crate::service::tests::simulate;

const PATIENCE: Duration = Duration::from_secs(20);

fn id(group: u64) -> GroupId {
    GroupId::new(group)
}

fn format(group: u64) -> Format {
    let membership = Membership::voters_only([1, 2, 3].map(ReplicaId::new)).unwrap();
    Format { cluster: ClusterId::new(7), group: id(group), replica: ReplicaId::new(1), membership }
}

async fn open(storage: impl Storage + 'static, options: &NodeOptions, log_bytes_max: u64) -> Store {
    let clock = Arc::new(SystemClock::start());
    let meters = Arc::new(Meters::new());
    Store::open(Box::new(storage), clock, meters, options, log_bytes_max).await.unwrap()
}

async fn next<T>(channel: &mut mpsc::UnboundedReceiver<T>) -> T {
    timeout(PATIENCE, channel.recv()).await.unwrap().unwrap()
}

/// A call of the storage, with the group of each batch or item.
#[derive(Debug, Eq, PartialEq)]
enum Call {
    Persist(Vec<u64>),
    Load(u64),
    Create(Vec<u64>),
    Retire(Vec<u64>),
}

/// Holds groups 1 to 3. It refuses to create group 13.
struct Gated {
    calls: mpsc::UnboundedSender<Call>,
    results: std_mpsc::Receiver<Result<(), StorageError>>,
    retired: BTreeSet<GroupId>,
    pinning: Arc<Mutex<Vec<GroupId>>>,
}

/// The test's end of a [`Gated`] storage.
struct Gate {
    calls: mpsc::UnboundedReceiver<Call>,
    results: std_mpsc::Sender<Result<(), StorageError>>,
    pinning: Arc<Mutex<Vec<GroupId>>>,
}

impl Gate {
    async fn open(log_bytes_max: u64) -> (Store, Self) {
        let (called, calls) = mpsc::unbounded_channel();
        let (results, waiting) = std_mpsc::channel();
        let pinning = Arc::default();
        let storage = Gated {
            calls: called,
            results: waiting,
            retired: BTreeSet::new(),
            pinning: Arc::clone(&pinning),
        };
        let store = open(storage, &NodeOptions::default(), log_bytes_max).await;
        (store, Self { calls, results, pinning })
    }

    /// Waits until the storage is blocked in a call.
    async fn blocked(&mut self) -> Call {
        next(&mut self.calls).await
    }

    fn release(&self) {
        self.results.send(Ok(())).unwrap();
    }

    /// Lets the next call succeed.
    async fn pass(&mut self) -> Call {
        let call = self.blocked().await;
        self.release();
        call
    }
}

impl Gated {
    fn wait(&self, call: Call) -> Result<(), StorageError> {
        self.calls.send(call).map_err(|_| StorageError::Poisoned)?;
        self.results.recv().unwrap_or(Err(StorageError::Poisoned))
    }
}

fn value(bytes: usize) -> Value {
    let payload = Bytes::from(vec![0; bytes]);
    let command = Command::apply(ClientId::new(1), RequestNumber::default(), payload);
    Value::Batch(Batch::new(LogClock::default(), vec![command]))
}

fn recovered(format: &Format) -> Recovered {
    Recovered::formatted(format.clone(), Incarnation::first(1))
}

impl Storage for Gated {
    fn recover(&mut self, _: u32) -> Result<Vec<Recovered>, StorageError> {
        Ok((1..=3).map(|group| recovered(&format(group))).collect())
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        self.wait(Call::Persist(batches.iter().map(|one| one.origin().group.number()).collect()))?;
        Ok(batches.into_iter().map(WriteBatch::into_durable).collect())
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        self.wait(Call::Load(range.group.number()))?;
        Ok(Loaded { values: vec![value(1 << 20)], trimmed: Slot::ZERO })
    }

    fn room(&self) -> DiskSpace {
        DiskSpace::Ample
    }

    fn blocking(&self) -> Blocking {
        Blocking::Device
    }

    fn create_groups(&mut self, formats: &[Format]) -> Result<Vec<Recovered>, StorageError> {
        let groups: Vec<_> = formats.iter().map(|format| format.group.number()).collect();
        if groups.contains(&13) {
            return Err(StorageError::Mismatch { what: "not group 13".to_owned() });
        }
        self.wait(Call::Create(groups))?;
        Ok(formats.iter().map(recovered).collect())
    }

    fn retire_groups(&mut self, groups: &[GroupId]) -> Result<(), StorageError> {
        self.wait(Call::Retire(groups.iter().map(|group| group.number()).collect()))?;
        self.retired.extend(groups);
        Ok(())
    }

    fn is_retired(&self, group: GroupId) -> bool {
        self.retired.contains(&group)
    }

    fn groups_to_trim(&self, _: u64) -> Vec<GroupId> {
        self.pinning.lock().clone()
    }
}

/// Plays the driver of one group.
struct Attached {
    journal: Journal,
    batches: Batches,
    events: mpsc::UnboundedReceiver<WorkerEvent>,
    end: oneshot::Receiver<()>,
}

impl Attached {
    async fn to(store: &Store, group: u64) -> Self {
        let (done, events) = mpsc::unbounded_channel();
        let Recovery { journal, end, .. } = store.attach(id(group), done).await.unwrap();
        let (cluster, replica, incarnation) = store.identity();
        let batches = Batches::new(Origin {
            cluster,
            group: id(group),
            epoch: Epoch::FIRST,
            membership: MembershipDigest::default(),
            replica,
            incarnation,
        });
        Self { journal, batches, events, end: end.unwrap() }
    }

    fn submit(&mut self, write: Write) {
        let mut jobs = vec![Job::Persist([self.batches.batch(vec![write])].into())];
        self.journal.submit(&mut jobs, &mut Vec::new());
    }

    /// Submits a batch with a value of this size.
    fn write(&mut self, bytes: usize) {
        self.submit(Write::Chosen { slot: Slot::FIRST, value: value(bytes) });
    }

    /// Returns the group and batch number of each proof in the next event.
    async fn proofs(&mut self) -> Vec<(u64, u64)> {
        let event = next(&mut self.events).await;
        let WorkerEvent::Durable(proofs, _) = event else { panic!("{event:?}") };
        proofs.iter().map(|one| (one.origin().group.number(), one.through().number())).collect()
    }
}
