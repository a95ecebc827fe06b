//! The watches of one stream, and the queue of notices to its client.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use tokio::sync::Notify;

use crate::store::Store;
use crate::store::entry::{Change, Revision};
use crate::store::span::Span;

/// Maximum number of watches per stream.
const WATCHES_MAX: usize = 10_000;
/// A queue of this size takes no more events. A notice is larger only if one revision is.
const QUEUE_BYTES: usize = 1 << 20;
/// Counted for each entry and each notice, besides keys and values. It exceeds the size of an
/// entry's other fields on the wire.
const OVERHEAD_BYTES: usize = 80;
/// Catching up pauses after scanning this many changes, so that commands do not wait for long.
const SCAN_CHANGES_MAX: usize = 8192;

/// Identifies a watch within its stream.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct WatchId(pub(crate) i64);

impl WatchId {
    /// Addresses the stream as a whole.
    pub(crate) const NONE: Self = Self(-1);
}

/// The changes that a watch selects, and the form in which it wants them.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent options of the request")]
pub(crate) struct Interest {
    pub(crate) span: Span,
    /// `None` starts after the latest revision.
    pub(crate) start: Option<Revision>,
    pub(crate) puts: bool,
    pub(crate) deletes: bool,
    /// Whether events carry the entry that they replaced.
    pub(crate) previous: bool,
    /// Whether the watch gets progress notices while it is idle.
    pub(crate) progress: bool,
    /// Whether the client can join a response that was split.
    pub(crate) fragment: bool,
}

impl Interest {
    fn select(&self, changes: &[Arc<Change>], store: &Store) -> impl Iterator<Item = Event> {
        let wanted = changes.iter().filter(|change| {
            let kind = if change.entry().is_some() { self.puts } else { self.deletes };
            kind && self.span.contains(change.key())
        });
        wanted.map(|change| Event {
            change: Arc::clone(change),
            previous: self.previous.then(|| store.replaced_by(change).cloned()).flatten(),
        })
    }
}

/// A change, with the put that it replaced if that was requested and is not compacted.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub(crate) change: Arc<Change>,
    pub(crate) previous: Option<Arc<Change>>,
}

fn size(events: &[Event]) -> usize {
    let changes = events.iter().flat_map(|event| event.previous.iter().chain([&event.change]));
    changes.map(|change| change.len() + OVERHEAD_BYTES).sum()
}

/// A message to the client.
#[derive(Debug)]
pub(crate) struct Notice {
    pub(crate) watch: WatchId,
    pub(crate) revision: Revision,
    pub(crate) kind: Kind,
}

#[derive(Debug)]
pub(crate) enum Kind {
    Created,
    Rejected(Rejected),
    Canceled,
    /// The watch ended because it needs revisions before this one, the oldest available.
    Compacted(Revision),
    Progress,
    Events {
        events: Vec<Event>,
        fragment: bool,
    },
}

/// The reason why a watch was not created.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Rejected {
    DuplicateId,
    TooMany,
    EmptyRange,
    NegativeRevision,
}

/// What a stream has to do next.
#[derive(Debug)]
pub(crate) enum Next {
    Send(Notice),
    /// The queue is empty, but some watch is behind.
    CatchUp,
    Idle,
}

#[derive(Debug)]
struct Watch {
    interest: Interest,
    /// Earlier revisions are not delivered. If the watch is behind, this is its cursor.
    next: Revision,
    /// Whether it had no event since the last round of progress notices.
    is_idle: bool,
}

#[derive(Debug)]
pub(super) struct Stream {
    watches: BTreeMap<WatchId, Watch>,
    /// The watches that read from the history, each with its cursor.
    behind: BTreeSet<(Revision, WatchId)>,
    /// Each notice with the size of its events.
    queue: VecDeque<(Notice, usize)>,
    queued_bytes: usize,
    /// Whether a progress request is waiting for watches that are behind.
    owes_progress: bool,
    next_id: WatchId,
    wake: Arc<Notify>,
}

impl Stream {
    pub(super) fn new(wake: Arc<Notify>) -> Self {
        Self {
            watches: BTreeMap::new(),
            behind: BTreeSet::new(),
            queue: VecDeque::new(),
            queued_bytes: 0,
            owes_progress: false,
            next_id: WatchId::default(),
            wake,
        }
    }

    pub(super) fn into_spans(self) -> impl Iterator<Item = (WatchId, Span)> {
        self.watches.into_iter().map(|(id, watch)| (id, watch.interest.span))
    }

    fn is_full(&self) -> bool {
        self.queued_bytes >= QUEUE_BYTES
    }

    /// Queues a notice. Events join the last notice if it is for the same watch and has room.
    fn push(&mut self, watch: WatchId, revision: Revision, mut kind: Kind) {
        let mut bytes = 0;
        if let Kind::Events { events, .. } = &mut kind {
            bytes = size(events);
            if let Some((last, last_bytes)) = self.queue.back_mut()
                && let Kind::Events { events: earlier, .. } = &mut last.kind
                && last.watch == watch
                && *last_bytes + bytes <= QUEUE_BYTES
            {
                earlier.append(events);
                last.revision = revision;
                *last_bytes += bytes;
                self.queued_bytes += bytes;
                return;
            }
        }

        if self.queue.is_empty() {
            self.wake.notify_one();
        }

        self.queued_bytes += bytes + OVERHEAD_BYTES;
        self.queue.push_back((Notice { watch, revision, kind }, bytes));
    }

    pub(super) fn next(&mut self, now: Revision) -> Next {
        self.settle_progress(now);
        match self.queue.pop_front() {
            Some((notice, bytes)) => {
                self.queued_bytes -= bytes + OVERHEAD_BYTES;
                Next::Send(notice)
            }
            None if self.behind.is_empty() => Next::Idle,
            None => Next::CatchUp,
        }
    }

    /// Returns the id of the new watch, unless it is rejected.
    pub(super) fn create(
        &mut self,
        id: Option<WatchId>,
        interest: Interest,
        now: Revision,
    ) -> Option<WatchId> {
        let is_taken = id.is_some_and(|id| self.watches.contains_key(&id));
        if is_taken || self.watches.len() >= WATCHES_MAX {
            self.reject(if is_taken { Rejected::DuplicateId } else { Rejected::TooMany }, now);
            return None;
        }

        let id = id.unwrap_or_else(|| self.unused_id());
        let next = interest.start.unwrap_or(now.next());
        if next <= now {
            self.behind.insert((next, id));
        }

        self.watches.insert(id, Watch { interest, next, is_idle: true });
        self.push(id, now, Kind::Created);
        Some(id)
    }

    fn unused_id(&mut self) -> WatchId {
        loop {
            let id = self.next_id;
            self.next_id.0 += 1;
            if !self.watches.contains_key(&id) {
                return id;
            }
        }
    }

    pub(super) fn reject(&mut self, why: Rejected, now: Revision) {
        self.push(WatchId::NONE, now, Kind::Rejected(why));
    }

    /// Returns the span of the watch, if it existed.
    pub(super) fn cancel(&mut self, id: WatchId, now: Revision) -> Option<Span> {
        let watch = self.watches.remove(&id)?;
        self.behind.remove(&(watch.next, id));
        self.push(id, now, Kind::Canceled);
        Some(watch.interest.span)
    }

    /// Offers a watch some changes of the latest revision, including all that it matches.
    pub(super) fn offer(&mut self, id: WatchId, changes: &[Arc<Change>], store: &Store) {
        let now = store.revision();
        let is_full = self.is_full();
        let Some(watch) = self.watches.get_mut(&id) else { return };
        if now < watch.next || self.behind.contains(&(watch.next, id)) {
            return;
        }

        if is_full {
            watch.next = now;
            self.behind.insert((now, id));
            return;
        }

        let events: Vec<_> = watch.interest.select(changes, store).collect();
        if !events.is_empty() {
            watch.is_idle = false;
            let fragment = watch.interest.fragment;
            self.push(id, now, Kind::Events { events, fragment });
        }
    }

    /// Leaves the latest revision, which changed `keys`, for the watches that match to read from
    /// the history.
    pub(super) fn defer(&mut self, keys: &BTreeSet<&[u8]>, now: Revision) {
        for (id, watch) in &mut self.watches {
            if watch.next <= now
                && !self.behind.contains(&(watch.next, *id))
                && keys.range::<[u8], _>(watch.interest.span.bounds()).next().is_some()
            {
                watch.next = now;
                self.behind.insert((now, *id));
                self.wake.notify_one();
            }
        }
    }

    /// Records that the revisions after `before`, up to `now`, were not offered.
    pub(super) fn skip(&mut self, before: Revision, now: Revision) {
        for (id, watch) in &mut self.watches {
            if !self.behind.contains(&(watch.next, *id)) {
                watch.next = watch.next.max(before.next());
                if watch.next <= now {
                    self.behind.insert((watch.next, *id));
                }
            }
        }
        self.wake.notify_one();
    }

    /// Reads history for the watches that are furthest behind. Returns those that have ended
    /// because it is compacted.
    pub(super) fn catch_up(&mut self, store: &Store) -> Vec<(WatchId, Span)> {
        let mut budget = SCAN_CHANGES_MAX;
        let mut ended = Vec::new();
        while budget > 0
            && !self.is_full()
            && let Some((from, id)) = self.behind.pop_first()
        {
            let readable = store.first_readable(from);
            if readable == from {
                self.read_page(id, store, &mut budget);
            } else if let Some(watch) = self.watches.remove(&id) {
                ended.push((id, watch.interest.span));
                self.push(id, store.revision(), Kind::Compacted(readable));
            }
        }

        self.settle_progress(store.revision());
        ended
    }

    /// Queues one notice of complete revisions from a watch's cursor on, and advances the cursor.
    fn read_page(&mut self, id: WatchId, store: &Store, budget: &mut usize) {
        let Some(watch) = self.watches.get_mut(&id) else { return };
        let mut events = Vec::new();
        let mut bytes = 0;
        let mut next = watch.next;
        for changes in store.changes(watch.next) {
            // No watch crosses the gap of a restore. Its client may have listed the keys in another
            // history, such as that of a cluster which had come up empty.
            if next < store.trimmed() && changes[0].revision() > next.next() {
                break;
            }

            let earlier = events.len();
            events.extend(watch.interest.select(changes, store));
            bytes += size(&events[earlier..]);
            if *budget == 0 || (earlier > 0 && bytes > QUEUE_BYTES) {
                events.truncate(earlier);
                break;
            }
            next = changes[0].revision().next();
            *budget = budget.saturating_sub(changes.len());
        }

        if next >= store.trimmed() && store.changes(next).next().is_none() {
            next = store.revision().next();
        } else {
            self.behind.insert((next, id));
        }

        watch.next = next;
        if !events.is_empty() {
            watch.is_idle = false;
            let fragment = watch.interest.fragment;
            self.push(id, Revision(next.0 - 1), Kind::Events { events, fragment });
        }
    }

    pub(super) fn request_progress(&mut self, now: Revision) {
        self.owes_progress = true;
        self.settle_progress(now);
    }

    /// Answers a progress request once no watch is behind.
    ///
    /// The Go client resumes every watch of the stream after the revision that it is told. As in
    /// etcd, the request is therefore dropped if some watch starts at a later one.
    fn settle_progress(&mut self, now: Revision) {
        if self.owes_progress && self.behind.is_empty() {
            self.owes_progress = false;
            if self.watches.values().all(|watch| watch.interest.start <= Some(now)) {
                self.push(WatchId::NONE, now, Kind::Progress);
            }
        }
    }

    pub(super) fn notify_idle(&mut self, now: Revision) {
        if self.is_full() {
            return;
        }

        let mut due = Vec::new();
        for (id, watch) in self.watches.iter_mut().filter(|(_, watch)| watch.interest.progress) {
            let is_current = !self.behind.contains(&(watch.next, *id));
            if watch.is_idle && is_current && watch.interest.start <= Some(now) {
                due.push(*id);
            }
            watch.is_idle = true;
        }

        for id in due {
            self.push(id, now, Kind::Progress);
        }
    }
}
