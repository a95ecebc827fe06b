//! The `Watch` service: many watches multiplexed on one stream (the State Watch pattern).
//!
//! A watch is a cursor into the member's history. The stream's session reads from the cursors
//! whenever there are new revisions, and buffers only one page. A slow client therefore uses no
//! extra memory and delays no other client. It resumes where it stopped, or learns that its
//! revision was compacted.
//!
//! # Invariants
//!
//! - A watch receives every revision from its start revision on, in order.
//! - The events of one revision are never split across messages.
//! - A cursor is a revision, so it is valid on every member.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tonic::{Status, Streaming};

use crate::api::keys::unexpected_reply;
use crate::api::messages::{
    Event as WireEvent, ResponseHeader, WatchCreateRequest, WatchRequest, WatchRequestUnion,
    WatchResponse,
};
use crate::api::{convert, fault};
use crate::machine::{Answer, ChangesQuery, Event, Page, Query};
use crate::member::{Freshness, Member};
use crate::store::Refusal;
use crate::store::entry::{Change, Revision};
use crate::store::span::Span;
use crate::store::txn::Previous;

/// Capacity of the channel from a session to its connection.
const CHANNEL_CAPACITY: usize = 4;
/// Maximum number of watches per stream.
const WATCHES_MAX: usize = 10_000;
/// The session stops reading requests while this many responses are queued.
const READY_MAX: usize = 64;
/// Idle time after which a watch with `progress_notify` gets a notification.
const PROGRESS: Duration = Duration::from_secs(600);
/// A stream that requires a leader ends after this long without one.
const LEADERLESS_MAX: Duration = Duration::from_secs(3);
const TICK: Duration = Duration::from_millis(500);
/// Delay before retrying a read on a busy member.
const BUSY: Duration = Duration::from_millis(50);

type Answers = BoxStream<'static, Result<WatchResponse, Status>>;

/// Whether a stream requires its member to know a leader.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Needs {
    Leader,
    Nothing,
}

/// Serves a stream until the client disconnects.
#[allow(clippy::unused_async, reason = "all handlers have the same signature")]
pub(crate) async fn watch(
    member: Member,
    requests: Streaming<WatchRequest>,
    needs: Needs,
) -> Result<Answers, Status> {
    let (answers, mut taken) = mpsc::channel(CHANNEL_CAPACITY);
    let session = Session {
        member,
        needs,
        watches: BTreeMap::new(),
        spans: None,
        next_id: 0,
        ready: VecDeque::new(),
        page: None,
        leader_seen: Instant::now(),
    };
    tokio::spawn(session.run(requests, answers));
    Ok(stream::poll_fn(move |context| taken.poll_recv(context)).boxed())
}

#[derive(Debug)]
struct Watch {
    span: Span,
    /// The first revision not yet delivered.
    next: Revision,
    puts: bool,
    deletes: bool,
    previous: Previous,
    /// Time of the last response, if the watch asked for progress notifications.
    progress: Option<Instant>,
}

impl Watch {
    fn wants(&self, event: &Event) -> bool {
        let kind = match event.change {
            Change::Put(_) => self.puts,
            Change::Delete { .. } => self.deletes,
        };
        kind && event.change.revision() >= self.next && self.span.contains(event.change.key())
    }
}

struct Session {
    member: Member,
    needs: Needs,
    watches: BTreeMap<i64, Watch>,
    /// Cached spans of all watches. Cleared when a watch is added or removed.
    spans: Option<Arc<[Span]>>,
    next_id: i64,
    /// Responses to send before more history is read.
    ready: VecDeque<WatchResponse>,
    /// The current page, and the watches that have not yet received their part of it.
    page: Option<(Page, BTreeSet<i64>)>,
    /// The last time that this member knew a leader.
    leader_seen: Instant,
}

impl Session {
    async fn run(
        mut self,
        mut requests: Streaming<WatchRequest>,
        answers: mpsc::Sender<Result<WatchResponse, Status>>,
    ) {
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut summary = self.member.summary.clone();
        let mut is_receiving = true;
        loop {
            let now = summary.borrow_and_update().revision;
            if self.ready.is_empty() && !self.queue_next() {
                if let Err(status) = self.read_page(now).await {
                    // The client may have disconnected.
                    let _sent = answers.send(Err(status)).await;
                    return;
                }
                self.queue_next();
            }
            let more = self.first().is_some_and(|first| first <= now) && self.ready.is_empty();
            tokio::select! {
                permit = answers.reserve(), if !self.ready.is_empty() => match permit {
                    Ok(permit) => permit.send(Ok(self.ready.pop_front().expect("the branch requires a queued response"))),
                    Err(_) => return,
                },
                request = requests.message(), if is_receiving && self.ready.len() < READY_MAX => match request {
                    Ok(Some(request)) => self.on_request(request),
                    // The client closed its sending side, but may still be listening.
                    Ok(None) => is_receiving = false,
                    Err(_) => return,
                },
                () = answers.closed() => return,
                changed = summary.changed() => if changed.is_err() { return },
                _ = tick.tick() => if let Err(status) = self.on_tick() {
                    let _sent = answers.send(Err(status)).await;
                    return;
                },
                // The page had no matching events, and more pages follow.
                () = std::future::ready(()), if more => {}
            }
        }
    }

    /// Returns the earliest revision that some watch has not received.
    fn first(&self) -> Option<Revision> {
        self.watches.values().map(|watch| watch.next).min()
    }

    /// Reads the next page, starting at the watch that is furthest behind.
    async fn read_page(&mut self, now: Revision) -> Result<(), Status> {
        let Some(from) = self.first().filter(|from| *from <= now) else { return Ok(()) };
        let all = || self.watches.values().map(|watch| watch.span.clone()).collect();
        let spans = Arc::clone(self.spans.get_or_insert_with(all));
        let wanted = self.watches.values().any(|watch| watch.previous == Previous::Wanted);
        let previous = convert::previous(wanted);
        let query = Query::Changes(ChangesQuery { from, spans, previous });
        match self.member.ask(Freshness::Serializable, query).await {
            Ok(Answer::Changes(Ok(page))) => {
                self.page = Some((page, self.watches.keys().copied().collect()));
            }
            Ok(Answer::Changes(Err(Refusal::Trimmed(trimmed)))) => self.cancel_compacted(trimmed),
            Ok(Answer::Changes(Err(why))) => return Err(fault::refused(why)),
            Ok(_) => return Err(unexpected_reply()),
            // Waiting loses no events, whereas an error would end the watch.
            Err(busy) if fault::is_transient(&busy) => sleep(BUSY).await,
            Err(status) => return Err(status),
        }
        Ok(())
    }

    /// Queues the next response from the current page. Returns false once the page is exhausted.
    fn queue_next(&mut self) -> bool {
        let Some((page, pending)) = &mut self.page else { return false };
        let header = self.member.header(page.through);
        while let Some(id) = pending.pop_first() {
            let Some(watch) = self.watches.get_mut(&id) else { continue };
            let wanted = page.events.iter().filter(|event| watch.wants(event));
            let events: Vec<_> = wanted
                .map(|event| {
                    let mut event = event.clone();
                    if watch.previous == Previous::Unwanted {
                        event.previous = None;
                    }
                    WireEvent::from(event)
                })
                .collect();
            watch.next = watch.next.max(page.through.next());
            if !events.is_empty() {
                watch.progress = watch.progress.map(|_| Instant::now());
                let answer = WatchResponse { header: Some(header), watch_id: id, events, ..none() };
                self.ready.push_back(answer);
                return true;
            }
        }
        self.page = None;
        false
    }

    /// Cancels the watches whose cursor was compacted, reporting the oldest available revision.
    fn cancel_compacted(&mut self, trimmed: Revision) {
        let header = Some(self.member.header_now());
        let lost = self.watches.iter().filter(|(_, watch)| watch.next < trimmed);
        for watch_id in lost.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.remove(watch_id);
            let (canceled, compact_revision) = (true, trimmed.0);
            let answer = WatchResponse { header, watch_id, canceled, compact_revision, ..none() };
            self.ready.push_back(answer);
        }
    }

    fn remove(&mut self, id: i64) -> Option<Watch> {
        self.spans = None;
        let watch = self.watches.remove(&id)?;
        self.member.watches.fetch_sub(1, Ordering::Relaxed);
        Some(watch)
    }

    fn on_request(&mut self, request: WatchRequest) {
        let header = Some(self.member.header_now());
        let answer = match request.request_union {
            None => return,
            Some(WatchRequestUnion::CreateRequest(request)) => self.create(request),
            Some(WatchRequestUnion::CancelRequest(request)) => {
                if self.remove(request.watch_id).is_none() {
                    return;
                }
                WatchResponse { header, watch_id: request.watch_id, canceled: true, ..none() }
            }
            // Progress applies to the whole stream, not to one watch.
            Some(WatchRequestUnion::ProgressRequest(_)) => {
                WatchResponse { header: Some(self.reached()), watch_id: -1, ..none() }
            }
        };
        self.ready.push_back(answer);
    }

    /// Returns a header with the revision through which all watches are up to date.
    fn reached(&self) -> ResponseHeader {
        let now = self.member.summary.borrow().revision;
        let delivered = self.first().map_or(now, |first| Revision(first.0 - 1).min(now));
        self.member.header(delivered)
    }

    fn create(&mut self, request: WatchCreateRequest) -> WatchResponse {
        let now = self.member.summary.borrow().revision;
        let header = Some(self.member.header(now));
        let refused = |watch_id, why: &str| WatchResponse {
            header,
            watch_id,
            created: true,
            canceled: true,
            cancel_reason: why.to_owned(),
            ..none()
        };
        let id = match request.watch_id {
            0 => {
                while self.watches.contains_key(&self.next_id) {
                    self.next_id += 1;
                }
                self.next_id
            }
            given if self.watches.contains_key(&given) => {
                return refused(-1, "mvcc: duplicate watch ID provided on the WatchStream");
            }
            given => given,
        };
        if self.watches.len() >= WATCHES_MAX {
            return refused(-1, "etcdserver: too many watches on one stream");
        }
        // Treat an empty key as `\0`, the smallest valid key.
        let key = if request.key.is_empty() { vec![0].into() } else { request.key };
        let next =
            if request.start_revision > 0 { Revision(request.start_revision) } else { now.next() };
        let watch = Watch {
            span: Span::new(key, request.range_end),
            next,
            puts: !request.filters.contains(&0),
            deletes: !request.filters.contains(&1),
            previous: convert::previous(request.prev_kv),
            progress: request.progress_notify.then(Instant::now),
        };
        self.watches.insert(id, watch);
        if let Some((_, pending)) = &mut self.page {
            // The current page was not read for this watch.
            pending.remove(&id);
        }
        self.member.watches.fetch_add(1, Ordering::Relaxed);
        self.spans = None;
        self.next_id = self.next_id.max(id.saturating_add(1));
        WatchResponse { header, watch_id: id, created: true, ..none() }
    }

    /// Queues progress notifications, and fails a stream that requires a leader and has none.
    fn on_tick(&mut self) -> Result<(), Status> {
        if self.member.leader().is_some() {
            self.leader_seen = Instant::now();
        } else if self.needs == Needs::Leader && self.leader_seen.elapsed() >= LEADERLESS_MAX {
            return Err(fault::no_leader());
        }
        let now = self.member.summary.borrow().revision;
        let header = Some(self.member.header(now));
        for (watch_id, watch) in &mut self.watches {
            let silent = watch.progress.is_some_and(|delivered| delivered.elapsed() >= PROGRESS);
            if silent && watch.next > now {
                watch.progress = Some(Instant::now());
                self.ready.push_back(WatchResponse { header, watch_id: *watch_id, ..none() });
            }
        }
        Ok(())
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.member.watches.fetch_sub(self.watches.len() as u64, Ordering::Relaxed);
    }
}

fn none() -> WatchResponse {
    WatchResponse::default()
}
