//! Implements the library's `StateMachine` for the store (the Consistent Core pattern).
//!
//! The published [`Summary`] always describes the state between two slots, never a partly applied
//! one.

use std::sync::Arc;

use futures::stream::{self, StreamExt};
use paxos::{Batch, Slot, SnapshotError, SnapshotStream, StateDigest, StateMachine, async_trait};
use tokio::sync::watch;

use crate::clocks::Clocks;
use crate::store::entry::{Change, KeyValue, LeaseId, Revision};
use crate::store::image::{Reader, Writer};
use crate::store::leases::Lease;
use crate::store::span::Span;
use crate::store::txn::{Previous, Txn, TxnResult};
use crate::store::{Command, Refusal, Reply, Store};

/// A query stops at the first revision boundary after scanning this many changes, so that it does
/// not delay applying commands for long.
const SCAN_CHANGES_MAX: usize = 4096;
/// A page ends once its keys and values reach this size.
const PAGE_BYTES: usize = 1 << 20;

/// A read-only request.
#[derive(Debug)]
pub(crate) enum Query {
    /// A read-only transaction.
    Read(Txn),
    /// The changes since a revision.
    Changes(ChangesQuery),
    Lease(LeaseId),
    Leases,
}

/// Selects the changes to return.
#[derive(Clone, Debug)]
pub(crate) struct ChangesQuery {
    pub(crate) from: Revision,
    /// A change matches if its key is in any of these spans.
    pub(crate) spans: Arc<[Span]>,
    pub(crate) previous: Previous,
}

#[derive(Debug)]
pub(crate) enum Answer {
    Read(Result<TxnResult, Refusal>),
    Changes(Result<Page, Refusal>),
    Lease(Option<Lease>),
    Leases(Vec<LeaseId>),
}

/// The events of consecutive, complete revisions.
#[derive(Debug, Default)]
pub(crate) struct Page {
    /// The last revision that the page covers.
    pub(crate) through: Revision,
    pub(crate) events: Vec<Event>,
}

/// A change, with the key's previous entry if it was requested and is not compacted.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub(crate) change: Change,
    pub(crate) previous: Option<KeyValue>,
}

/// Statistics of the store, readable without a query.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Summary {
    pub(crate) revision: Revision,
    pub(crate) trimmed: Revision,
    pub(crate) keys: u64,
    /// Total size of keys and values.
    pub(crate) bytes: u64,
    pub(crate) leases: u64,
    /// The last applied slot. `digest` is the state digest after it.
    pub(crate) applied: Slot,
    pub(crate) digest: u128,
}

#[derive(Debug)]
pub(crate) struct Machine {
    store: Store,
    summary: watch::Sender<Summary>,
    clocks: Arc<Clocks>,
}

impl Machine {
    /// Creates an empty store. The node rebuilds it from the latest snapshot and the log.
    pub(crate) fn new(clocks: Arc<Clocks>) -> Self {
        let machine = Self { store: Store::default(), summary: watch::Sender::default(), clocks };
        machine.publish(Slot::ZERO);
        machine
    }

    /// Subscribes to the summary, which is updated after every state change.
    pub(crate) fn summary(&self) -> watch::Receiver<Summary> {
        self.summary.subscribe()
    }

    fn publish(&self, applied: Slot) {
        let (keys, bytes) = self.store.size();
        self.summary.send_replace(Summary {
            revision: self.store.revision(),
            trimmed: self.store.trimmed(),
            keys,
            bytes,
            leases: self.store.leases_len(),
            applied,
            digest: self.store.digest(),
        });
    }

    fn changes(&self, query: &ChangesQuery) -> Result<Page, Refusal> {
        let mut page = Page { through: Revision(query.from.0 - 1), events: Vec::new() };
        let (mut looked, mut bytes) = (0, 0);
        for (revision, changes) in self.store.changes(query.from)? {
            if looked >= SCAN_CHANGES_MAX || bytes >= PAGE_BYTES {
                return Ok(page);
            }
            looked += changes.len();
            for change in changes.iter() {
                if !query.spans.iter().any(|span| span.contains(change.key())) {
                    continue;
                }
                let previous = match query.previous {
                    Previous::Wanted => self.store.before(change.key(), revision).cloned(),
                    Previous::Unwanted => None,
                };
                let len = |entry: &KeyValue| entry.key.len() + entry.value.len();
                bytes += change.entry().map_or(0, len) + previous.as_ref().map_or(0, len);
                page.events.push(Event { change: change.clone(), previous });
            }
            page.through = revision;
        }
        // The scan reached the end of the history, so the page is up to date.
        page.through = page.through.max(self.store.revision());
        Ok(page)
    }
}

#[async_trait]
impl StateMachine for Machine {
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = Answer;

    async fn apply(&mut self, batch: Batch<Command>) -> Vec<Reply> {
        let execute = |command: Command| {
            let reply = self.store.execute(&command);
            if let Some(id) = command.lease() {
                self.clocks.update(id, self.store.lease(id));
            }
            reply
        };
        let replies = batch.commands.into_iter().map(execute).collect();
        self.publish(batch.slot);
        replies
    }

    async fn query(&self, query: Query) -> Answer {
        match query {
            Query::Read(txn) => Answer::Read(self.store.read(&txn)),
            Query::Changes(changes) => Answer::Changes(self.changes(&changes)),
            Query::Lease(id) => Answer::Lease(self.store.lease(id).cloned()),
            Query::Leases => Answer::Leases(self.store.leases().map(|(id, _)| id).collect()),
        }
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        Ok(stream::iter(Writer::new(&self.store)).boxed())
    }

    async fn restore(&mut self, slot: Slot, mut from: SnapshotStream) -> Result<(), SnapshotError> {
        let mut reader = Reader::default();
        while let Some(piece) = from.next().await {
            let piece = piece.map_err(SnapshotError::Io)?;
            reader.take(&piece).map_err(SnapshotError::Io)?;
        }
        let store = reader.finish().map_err(SnapshotError::Io)?;
        let old = std::mem::replace(&mut self.store, store);
        // Freeing many entries is slow, so do it on another thread.
        std::thread::spawn(move || drop(old));
        self.clocks.replace(self.store.leases());
        self.publish(slot);
        Ok(())
    }

    fn digest(&self) -> Option<StateDigest> {
        Some(StateDigest(self.store.digest()))
    }

    fn skipped(&mut self, through: Slot) {
        self.publish(through);
    }
}
