//! Implements the library's `StateMachine` for the store (the Consistent Core pattern).
//!
//! The published [`Summary`] always describes the state between two slots, never a partly applied
//! one.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use paxos::types::cluster::Slot;
use paxos::types::machine::{Batch, SnapshotError, SnapshotStream, StateDigest};
use paxos::{StateMachine, async_trait};
use tokio::sync::watch;

use crate::hub::{Hub, StreamId};
use crate::member::clocks::Clocks;
use crate::memory::calls::Reservation;
use crate::store::attributes::CORRUPT;
use crate::store::entry::{LeaseId, Revision};
use crate::store::image::{Reader, Writer};
use crate::store::leases::Lease;
use crate::store::txn::{Txn, TxnResult};
use crate::store::{self, Command, Refusal, Reply, Store};

/// A request that leaves the replicated state unchanged.
#[derive(Debug)]
pub(crate) enum Query {
    /// A read-only transaction, with the memory for its reply.
    Read(Txn, Reservation),
    Lease(LeaseId),
    Leases,
    /// The attributes whose names have this prefix.
    Attributes(&'static str),
    /// A copy of the whole store.
    Store,
    /// Delivers some history to the watches of a stream that are behind.
    CatchUp(StreamId),
    /// Frees some compacted history.
    Sweep,
}

#[derive(Debug)]
pub(crate) enum Answer {
    Read(Result<TxnResult, Refusal>, Reservation),
    /// The read must wait until this much memory is free.
    Deferred(Txn, usize),
    Lease(Option<Lease>),
    Leases(Vec<LeaseId>),
    Attributes(Vec<(String, Bytes)>),
    Store(Store),
    Done,
}

/// Statistics of the store, readable without a query.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Summary {
    pub(crate) revision: Revision,
    pub(crate) trimmed: Revision,
    /// The oldest revision that is kept, which may be from before a restore.
    pub(crate) oldest: Revision,
    pub(crate) keys: u64,
    /// Total size of keys and values.
    pub(crate) bytes: u64,
    /// The size of everything retained, history included: etcd's `dbSize`.
    pub(crate) db_bytes: u64,
    /// Whether some compacted history has not been freed yet.
    pub(crate) has_garbage: bool,
    /// Whether a `NOSPACE` alarm is active.
    pub(crate) no_space: bool,
    /// Whether a `CORRUPT` alarm is active.
    pub(crate) is_corrupt: bool,
    pub(crate) leases: u64,
    /// The last applied slot. `digest` is the state digest after it.
    pub(crate) applied: Slot,
    pub(crate) digest: u128,
}

impl Summary {
    /// Returns the approximate memory of the store: `db_bytes` leaves out the index of the keys.
    pub(crate) fn memory_bytes(&self) -> u64 {
        const INDEX_BYTES_PER_KEY: u64 = 128;
        self.db_bytes + self.keys * INDEX_BYTES_PER_KEY
    }
}

#[derive(Debug)]
pub(crate) struct Machine {
    /// Never contended. The lock lets a query free compacted history when no commands arrive.
    store: Mutex<Store>,
    summary: watch::Sender<Summary>,
    clocks: Arc<Clocks>,
    hub: Arc<Hub>,
}

impl Machine {
    /// Creates an empty store. The node rebuilds it from the latest snapshot and the log.
    pub(crate) fn new(clocks: Arc<Clocks>) -> Self {
        let store = Mutex::default();
        let summary = watch::Sender::default();
        let machine = Self { store, summary, clocks, hub: Arc::default() };
        machine.hub.reset(&machine.store());
        machine.publish(&machine.store(), Slot::ZERO);
        machine
    }

    /// Subscribes to the summary, which is updated after every state change.
    pub(crate) fn summary(&self) -> watch::Receiver<Summary> {
        self.summary.subscribe()
    }

    /// Returns the hub to which this machine delivers its changes.
    pub(crate) fn hub(&self) -> Arc<Hub> {
        Arc::clone(&self.hub)
    }

    fn store(&self) -> MutexGuard<'_, Store> {
        self.store.lock()
    }

    fn publish(&self, store: &Store, applied: Slot) {
        let (keys, bytes) = store.size();
        self.summary.send_replace(Summary {
            revision: store.revision(),
            trimmed: store.trimmed(),
            oldest: store.oldest(),
            keys,
            bytes,
            db_bytes: store.db_bytes(),
            has_garbage: store.has_garbage(),
            no_space: store.is_out_of_space(),
            is_corrupt: store.attributes().under(CORRUPT).next().is_some(),
            leases: store.leases_len(),
            applied,
            digest: store.digest(),
        });
    }
}

#[async_trait]
impl StateMachine for Machine {
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = Answer;

    async fn apply(&mut self, batch: Batch<Command>) -> Vec<Reply> {
        let mut store = self.store();
        let execute = |command: Command| {
            let reply = store.execute(&command);
            if let Some(id) = command.lease() {
                self.clocks.update(id, store.lease(id));
            }
            self.hub.deliver(&store);
            reply
        };

        let replies = batch.commands.into_iter().map(execute).collect();
        self.publish(&store, batch.slot);
        replies
    }

    fn level(&self) -> u32 {
        store::LEVEL
    }

    fn level_of(command: &Command) -> u32 {
        command.level()
    }

    fn adds_data(command: &Command) -> bool {
        command.cost() > 0
    }

    fn raise_floor(&mut self, floor: u64) {
        let mut store = self.store();
        store.raise_revision(Revision(floor.cast_signed()));
        self.hub.reset(&store);
    }

    fn is_in_memory(&self) -> bool {
        true
    }

    async fn query(&self, query: Query) -> Answer {
        let mut store = self.store();
        match query {
            Query::Read(txn, mut reservation) => {
                // Deciding here keeps the results of concurrent reads from piling up.
                let result = store.read_within(&txn, reservation.limits(store.db_bytes()));
                let bytes = result.as_ref().map_or(0, TxnResult::reply_bytes);
                if reservation.try_cover(bytes) {
                    Answer::Read(result, reservation)
                } else {
                    Answer::Deferred(txn, bytes)
                }
            }
            Query::Lease(id) => Answer::Lease(store.lease(id).cloned()),
            Query::Leases => Answer::Leases(store.leases().map(|(id, _)| id).collect()),
            Query::Attributes(prefix) => {
                let found = store.attributes().under(prefix);
                let found = found.map(|(name, value)| (name.to_owned(), value.clone()));
                Answer::Attributes(found.collect())
            }
            Query::Store => Answer::Store(store.clone()),
            Query::CatchUp(stream) => {
                self.hub.catch_up(stream, &store);
                Answer::Done
            }
            Query::Sweep => {
                store.sweep();
                let applied = self.summary.borrow().applied;
                self.publish(&store, applied);
                Answer::Done
            }
        }
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        Ok(stream::iter(Writer::new(&self.store())).boxed())
    }

    async fn restore(&mut self, slot: Slot, mut from: SnapshotStream) -> Result<(), SnapshotError> {
        let mut reader = Reader::default();
        while let Some(piece) = from.next().await {
            let piece = piece.map_err(SnapshotError::Io)?;
            reader.take(&piece).map_err(SnapshotError::Io)?;
        }

        let restored = reader.finish().map_err(SnapshotError::Io)?;
        let mut store = self.store();
        let old = std::mem::replace(&mut *store, restored);
        // Freeing many entries is slow, so do it on another thread.
        std::thread::spawn(move || drop(old));
        self.clocks.replace(store.leases());
        self.hub.reset(&store);
        self.publish(&store, slot);
        Ok(())
    }

    fn digest(&self) -> Option<StateDigest> {
        Some(StateDigest(self.store().digest()))
    }

    fn skipped(&mut self, through: Slot) {
        self.publish(&self.store(), through);
    }
}
