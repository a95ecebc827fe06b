//! The files of simulated state machines that keep their state on disk. A crash loses whatever was
//! not synced.

use core::future::poll_fn;
use core::task::Poll;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::{ReplicaId, Slot};
use paxos_core::snapshot::SnapshotMeta;

use crate::runtime::snapshot::mark::Mark;

/// A sync takes fewer polls than this. Each may wait for a turn of the apply task.
const POLLS_MAX: u64 = 8;

/// The synced states of one group's replicas. Clones share them.
#[derive(Clone, Debug)]
pub(super) struct StateDisks(Arc<Mutex<Files>>);

#[derive(Debug, Default)]
struct Files {
    seed: u64,
    /// The replicas whose state is marked as incomplete.
    marks: BTreeMap<ReplicaId, Slot>,
    /// Earlier states are kept for a directory that is rolled back.
    synced: BTreeMap<ReplicaId, BTreeMap<Slot, Vec<Bytes>>>,
    /// The first snapshot of each slot, by whether it is shallow.
    snapshots: BTreeMap<(Slot, bool), SnapshotMeta>,
}

impl StateDisks {
    pub(super) fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Files { seed, ..Files::default() })))
    }

    /// By the seed, no replica streams its copies, all but the first do, or all do.
    pub(super) fn streams(&self, id: ReplicaId) -> bool {
        match self.files().seed % 3 {
            0 => false,
            1 => id.number() > 1,
            _ => true,
        }
    }

    /// Returns a replica's mark. Like the state, it is rolled back with the log.
    pub(super) fn mark(&self, id: ReplicaId, stored: Slot) -> Mark {
        let mut files = self.files();
        files.marks.retain(|marked, slot| *marked != id || *slot <= stored);

        let disks = self.clone();
        let write = move |slot: Option<Slot>| -> BoxFuture<'static, io::Result<()>> {
            match slot {
                Some(slot) => disks.files().marks.insert(id, slot),
                None => disks.files().marks.remove(&id),
            };
            Box::pin(core::future::ready(Ok(())))
        };
        Mark { found: files.marks.get(&id).copied(), floor: Slot::ZERO, write: Arc::new(write) }
    }

    pub(super) fn is_marked(&self, id: ReplicaId) -> bool {
        self.files().marks.contains_key(&id)
    }

    fn files(&self) -> MutexGuard<'_, Files> {
        self.0.lock()
    }

    /// Returns a future at whose end `state` is durable.
    pub(super) fn sync(
        &self,
        id: ReplicaId,
        slot: Slot,
        state: Vec<Bytes>,
    ) -> BoxFuture<'static, io::Result<()>> {
        let disks = self.clone();
        let mut polls = 0..(slot.number() + u64::from(id.number())) % POLLS_MAX;
        Box::pin(poll_fn(move |cx| {
            if polls.next().is_some() {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            disks.files().synced.entry(id).or_default().insert(slot, state.clone());
            Poll::Ready(Ok(()))
        }))
    }

    /// Returns the state that a replica starts with. It is wiped or rolled back together with the
    /// log, which ends at `stored`.
    pub(super) fn recover(&self, id: ReplicaId, stored: Slot) -> Option<(Slot, Vec<Bytes>)> {
        let mut files = self.files();
        let states = files.synced.get_mut(&id)?;
        states.retain(|slot, _| *slot <= stored);
        states.last_key_value().map(|(slot, state)| (*slot, state.clone()))
    }

    /// Asserts rules N2 and N9 for a snapshot that has become durable.
    pub(super) fn check(&self, id: ReplicaId, meta: &SnapshotMeta, is_shallow: bool) {
        let mut files = self.files();
        let slot = meta.slot;
        let synced = files.synced.get(&id).and_then(|states| states.keys().next_back());
        assert!(!is_shallow || synced >= Some(&slot), "{id} has not synced {slot} (N9)");

        let first = files.snapshots.entry((slot, is_shallow)).or_insert_with(|| meta.clone());
        assert_eq!(first, meta, "the snapshot of {id} differs from its peers' (N2)");
    }
}
