//! Implements the library's `StateMachine` for the map.
//!
//! Invariant: the published slot and hash describe the same state.

use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use futures::stream::{self, StreamExt};
use parking_lot::Mutex;
use paxos::types::cluster::Slot;
use paxos::types::machine::{Batch, SnapshotError, SnapshotStream, StateDigest};
use paxos::{StateMachine, async_trait};
use resp_server::expiry::wall_clock;

use crate::replica::memory;
use crate::server::backend::Executed;
use crate::store::image::Reader;
use crate::store::{Command, Moment, Op, Query, Read, Store};

/// Level 1 has expiry, `WATCH`, scripts and flushes. Level 2 has scripts that list keys and write.
const LEVEL: u32 = 2;

/// The store's clock, and when this replica saw it change.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Clock {
    pub(crate) moment: Moment,
    seen: Instant,
}

impl Clock {
    /// Returns the range in which log time probably is now.
    pub(crate) fn estimate(&self) -> Range<u64> {
        let earliest = self.moment.clock.saturating_add(self.seen.elapsed().as_millis() as u64);
        earliest..earliest.max(wall_clock().saturating_add(self.moment.ahead))
    }
}

/// Statistics of the map as of one slot.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Summary {
    /// The last applied slot.
    pub(crate) applied: Slot,
    /// [`Store::hash`] after that slot.
    pub(crate) hash: u128,
    pub(crate) keys: u64,
    pub(crate) expiring_keys: u64,
    pub(crate) next_deadline: Option<u64>,
    /// `None` until the first command of level 1.
    pub(crate) clock: Option<Clock>,
    /// Total size of keys and values.
    pub(crate) bytes: u64,
}

/// The latest [`Summary`], which `INFO` reads without waiting for the state machine.
#[derive(Clone, Debug, Default)]
pub(crate) struct Published(Arc<Mutex<Summary>>);

impl Published {
    pub(crate) fn summary(&self) -> Summary {
        *self.0.lock()
    }

    fn set(&self, summary: Summary) {
        *self.0.lock() = summary;
    }
}

#[derive(Debug, Default)]
pub(crate) struct Machine {
    store: Store,
    clock: Option<Clock>,
    published: Published,
}

impl Machine {
    /// Creates an empty map. The node rebuilds it from the latest snapshot and the log.
    pub(crate) fn new(published: Published) -> Self {
        let mut machine = Self { store: Store::default(), clock: None, published };
        machine.publish(Slot::ZERO);
        machine
    }

    fn publish(&mut self, applied: Slot) {
        let moment = self.store.moment();
        if moment.clock > 0 && self.clock.is_none_or(|clock| clock.moment != moment) {
            self.clock = Some(Clock { moment, seen: Instant::now() });
        }

        self.published.set(Summary {
            applied,
            hash: self.store.hash(),
            keys: self.store.keys(),
            expiring_keys: self.store.expiring_keys(),
            next_deadline: self.store.next_deadline(),
            clock: self.clock,
            bytes: self.store.bytes(),
        });
    }
}

#[async_trait]
impl StateMachine for Machine {
    type Command = Command;
    type Reply = Executed<Op>;
    type Query = Query;
    type Answer = Executed<Read>;

    async fn apply(&mut self, batch: Batch<Command>) -> Vec<Executed<Op>> {
        let clock = batch.clock.millis();
        let replies =
            batch.commands.into_iter().map(|command| self.store.apply(command, clock)).collect();
        self.publish(batch.slot);
        replies
    }

    fn level(&self) -> u32 {
        LEVEL
    }

    fn level_of(command: &Command) -> u32 {
        command.level()
    }

    fn adds_data(command: &Command) -> bool {
        command.adds_data()
    }

    fn memory_bytes(&self) -> u64 {
        memory::data_bytes(self.store.keys(), self.store.bytes())
    }

    fn is_in_memory(&self) -> bool {
        true
    }

    async fn query(&self, query: Query) -> Executed<Read> {
        self.store.query(query, self.clock.map_or(0..0, |clock| clock.estimate()))
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        Ok(stream::iter(self.store.image().map(Ok)).boxed())
    }

    async fn restore(&mut self, slot: Slot, mut from: SnapshotStream) -> Result<(), SnapshotError> {
        let mut reader = Reader::default();
        while let Some(piece) = from.next().await {
            piece.and_then(|piece| reader.take(&piece)).map_err(SnapshotError::Io)?;
        }

        let store = reader.finish().map_err(SnapshotError::Io)?;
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
