//! Implements the library's `StateMachine` for the map.
//!
//! # Invariants
//!
//! - The encoding of a logged command never changes. New variants go at the end of [`Command`].
//! - The published slot and hash describe the same state.

use std::sync::{Arc, Mutex, PoisonError};

use futures::stream::{self, StreamExt};
use kv_server::backend::Executed;
use kv_server::image::Reader;
use kv_server::store::{Op, Read, Store};
use paxos::{Batch, Slot, SnapshotError, SnapshotStream, StateDigest, StateMachine, async_trait};
use serde::{Deserialize, Serialize};

/// A command in the replicated log.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Command {
    /// One client's operations, executed in order without interleaving others.
    Many(Vec<Op>),
}

/// Statistics of the map as of one slot.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Summary {
    /// The last applied slot.
    pub(crate) applied: Slot,
    /// [`Store::hash`] after that slot.
    pub(crate) hash: u128,
    pub(crate) keys: u64,
    /// Total size of keys and values.
    pub(crate) bytes: u64,
}

/// The latest [`Summary`], which `INFO` reads without waiting for the state machine.
#[derive(Clone, Debug, Default)]
pub(crate) struct Published(Arc<Mutex<Summary>>);

impl Published {
    pub(crate) fn summary(&self) -> Summary {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, summary: Summary) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = summary;
    }
}

#[derive(Debug, Default)]
pub(crate) struct Machine {
    store: Store,
    published: Published,
}

impl Machine {
    /// Creates an empty map. The node rebuilds it from the latest snapshot and the log.
    pub(crate) fn new(published: Published) -> Self {
        let machine = Self { store: Store::default(), published };
        machine.publish(Slot::ZERO);
        machine
    }

    fn publish(&self, applied: Slot) {
        self.published.set(Summary {
            applied,
            hash: self.store.hash(),
            keys: self.store.keys(),
            bytes: self.store.bytes(),
        });
    }
}

#[async_trait]
impl StateMachine for Machine {
    type Command = Command;
    type Reply = Executed<Op>;
    type Query = Vec<Read>;
    type Answer = Executed<Read>;

    async fn apply(&mut self, batch: Batch<Command>) -> Vec<Executed<Op>> {
        let replies =
            batch.commands.into_iter().map(|Command::Many(ops)| self.store.execute(ops)).collect();
        self.publish(batch.slot);
        replies
    }

    fn is_in_memory(&self) -> bool {
        true
    }

    async fn query(&self, reads: Vec<Read>) -> Executed<Read> {
        self.store.execute_reads(reads)
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        Ok(stream::iter(self.store.image().map(Ok)).boxed())
    }

    async fn restore(&mut self, slot: Slot, mut from: SnapshotStream) -> Result<(), SnapshotError> {
        let mut store = Store::default();
        let mut reader = Reader::default();
        while let Some(piece) = from.next().await {
            let piece = piece.map_err(SnapshotError::Io)?;
            let taken = reader.take(&piece, |key, value| store.restore_entry(&key, value));
            taken.map_err(SnapshotError::Io)?;
        }

        store.restore_write_count(reader.finish().map_err(SnapshotError::Io)?);
        let old = core::mem::replace(&mut self.store, store);
        // Freeing a GiB of entries takes about a second, so do it on another thread.
        std::thread::spawn(move || old.drop_gradually());
        self.publish(slot);
        Ok(())
    }

    fn digest(&self) -> Option<StateDigest> {
        Some(StateDigest(self.store.hash()))
    }

    fn skipped(&mut self, through: Slot) {
        self.publish(through);
    }
}
