//! Delivers the store's changes to the watches of this member (the State Watch pattern).
//!
//! The state machine calls the hub after each command. An index of spans finds the watches that
//! match, so a write costs nothing for the others. Their events go into the queue of their stream.
//! When that queue is full, a watch falls behind: it becomes a cursor into the history, and catches
//! up as its client reads. A slow client therefore holds little memory and delays nobody.
//! Watches also fall behind on a large revision that many of them match, so that other commands can
//! run between their reads.
//!
//! # Invariants
//!
//! - A watch receives every matching change from its start revision on, in order and once.
//! - The events of one revision are never split across notices.
//! - A progress notice names the latest revision, and follows every event up to it in the queue.

mod spans;
mod stream;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::hub::spans::SpanIndex;
use crate::hub::stream::Stream;
pub(crate) use crate::hub::stream::{Event, Interest, Kind, Next, Notice, Rejected, WatchId};
use crate::store::Store;
use crate::store::entry::{Change, Revision};

/// Delivering a revision may scan each of its changes this many times, plus [`SCANS_EXTRA`].
const SCANS_PER_CHANGE: usize = 4;
const SCANS_EXTRA: usize = 1 << 16;

/// Identifies a stream among those of this member.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct StreamId(u64);

/// The watches of one member.
#[derive(Debug, Default)]
pub(crate) struct Hub {
    state: Mutex<State>,
    /// Number of watches on all streams.
    pub(crate) watches: Arc<AtomicU64>,
}

#[derive(Debug, Default)]
struct State {
    /// The latest revision. Every watch that is not behind has been offered its changes.
    revision: Revision,
    streams: BTreeMap<StreamId, Stream>,
    spans: SpanIndex<(StreamId, WatchId)>,
    last_stream: StreamId,
}

impl State {
    /// Returns, for each watch, the first and the last change that it matches, or `None` if
    /// scanning all those ranges would take too long.
    fn matches(
        &self,
        changes: &[Arc<Change>],
    ) -> Option<BTreeMap<(StreamId, WatchId), (usize, usize)>> {
        let mut budget = changes.len() * SCANS_PER_CHANGE + SCANS_EXTRA;
        let mut matched = BTreeMap::new();
        for (at, change) in changes.iter().enumerate() {
            for watch in self.spans.containing(change.key()) {
                let (_, last) = matched.entry(watch).or_insert((at, at));
                budget = budget.checked_sub(at - *last)?;
                *last = at;
            }
        }
        Some(matched)
    }
}

impl Hub {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Opens a stream without watches.
    pub(crate) fn subscribe(self: &Arc<Self>) -> Subscription {
        let mut state = self.state();
        let wake = Arc::new(Notify::new());
        state.last_stream.0 += 1;
        let id = state.last_stream;
        state.streams.insert(id, Stream::new(Arc::clone(&wake)));
        Subscription { hub: Arc::clone(self), id, wake }
    }

    /// Offers the latest revision to the watches, if the last command created it.
    pub(crate) fn deliver(&self, store: &Store) {
        let state = &mut *self.state();
        let before = std::mem::replace(&mut state.revision, store.revision());
        if before == state.revision || state.spans.is_empty() {
            return;
        }

        let changes = store.latest_changes();
        let Some(matched) = state.matches(changes) else {
            let keys: BTreeSet<_> = changes.iter().map(|change| &change.key()[..]).collect();
            state.streams.values_mut().for_each(|stream| stream.defer(&keys, store.revision()));
            return;
        };

        for ((stream, id), (first, last)) in matched {
            if let Some(stream) = state.streams.get_mut(&stream) {
                stream.offer(id, &changes[first..=last], store);
            }
        }
    }

    /// Makes the watches read what they missed from the history, after a snapshot was restored.
    pub(crate) fn reset(&self, store: &Store) {
        let mut state = self.state();
        let before = std::mem::replace(&mut state.revision, store.revision());
        state.streams.values_mut().for_each(|stream| stream.skip(before, store.revision()));
    }

    /// Delivers a bounded amount of history to the watches of a stream that are behind.
    pub(crate) fn catch_up(&self, id: StreamId, store: &Store) {
        let state = &mut *self.state();
        let Some(stream) = state.streams.get_mut(&id) else { return };
        for (watch, span) in stream.catch_up(store) {
            state.spans.remove(&span, (id, watch));
            self.watches.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// One stream of watches. Dropping it cancels them all.
#[derive(Debug)]
pub(crate) struct Subscription {
    hub: Arc<Hub>,
    pub(crate) id: StreamId,
    wake: Arc<Notify>,
}

impl Subscription {
    fn with<T>(
        &self,
        act: impl FnOnce(&mut Stream, &mut SpanIndex<(StreamId, WatchId)>, Revision) -> T,
    ) -> T {
        let state = &mut *self.hub.state();
        let stream = state.streams.get_mut(&self.id).expect("only `drop` removes the stream");
        act(stream, &mut state.spans, state.revision)
    }

    /// Creates a watch, under an unused id unless one is given.
    pub(crate) fn create(&self, id: Option<WatchId>, interest: Interest) {
        self.with(|stream, spans, now| {
            let span = interest.span.clone();
            if let Some(id) = stream.create(id, interest, now) {
                spans.insert(span, (self.id, id));
                self.hub.watches.fetch_add(1, Ordering::Relaxed);
            }
        });
    }

    /// Answers a request for a watch with a rejection, in order with the other answers.
    pub(crate) fn reject(&self, why: Rejected) {
        self.with(|stream, _, now| stream.reject(why, now));
    }

    /// Cancels a watch. As in etcd, an unknown id gets no answer.
    pub(crate) fn cancel(&self, id: WatchId) {
        self.with(|stream, spans, now| {
            if let Some(span) = stream.cancel(id, now) {
                spans.remove(&span, (self.id, id));
                self.hub.watches.fetch_sub(1, Ordering::Relaxed);
            }
        });
    }

    /// Asks for a progress notice for the whole stream, which comes once no watch is behind.
    pub(crate) fn request_progress(&self) {
        self.with(|stream, _, now| stream.request_progress(now));
    }

    /// Queues a progress notice for each watch that wants them and had no event since the last
    /// call.
    pub(crate) fn notify_idle(&self) {
        self.with(|stream, _, now| stream.notify_idle(now));
    }

    /// Takes the next notice from the queue.
    pub(crate) fn next(&self) -> Next {
        self.with(|stream, _, now| stream.next(now))
    }

    /// Waits until [`Subscription::next`] may have something after it returned [`Next::Idle`].
    pub(crate) async fn changed(&self) {
        self.wake.notified().await;
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = self.hub.state();
        for (id, span) in state.streams.remove(&self.id).into_iter().flat_map(Stream::into_spans) {
            state.spans.remove(&span, (self.id, id));
            self.hub.watches.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
