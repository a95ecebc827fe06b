//! The `Watch` service: translates between etcd's messages and one stream of the
//! [hub](crate::hub).
//!
//! The session runs only while the connection asks for a response, so a client that does not read
//! gets backpressure on its requests too.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use etcd_api::messages::{WatchCreateRequest, WatchRequest, WatchRequestUnion, WatchResponse};
use futures::stream::{self, BoxStream, Stream, StreamExt};
use prost::Message;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep};
use tonic::Status;

use crate::api::fault;
use crate::hub::{Interest, Kind, Next, Notice, Rejected, Subscription, WatchId};
use crate::member::machine::Query;
use crate::member::{Freshness, Member};
use crate::store::entry::Revision;
use crate::store::span::Span;

/// A stream that requires a leader ends after this long without one.
const LEADERLESS_MAX: Duration = Duration::from_secs(3);
const TICK: Duration = Duration::from_millis(500);
/// Delay before retrying a read on a busy member.
const BUSY: Duration = Duration::from_millis(50);
/// The values of `WatchCreateRequest::filters`.
const NO_PUT: i32 = 0;
const NO_DELETE: i32 = 1;

type Answers = BoxStream<'static, Result<WatchResponse, Status>>;

/// Whether a stream requires its member to know a leader.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Needs {
    Leader,
    Nothing,
}

/// Serves a stream until the client disconnects or an error ends it.
pub(crate) fn watch(
    member: Member,
    requests: impl Stream<Item = Result<WatchRequest, Status>> + Send + 'static,
    needs: Needs,
) -> Answers {
    let leaderless = leaderless(member.clone(), needs);
    let session = Session {
        subscription: member.hub.subscribe(),
        // A client that closes its sending side may still be listening.
        requests: requests.chain(stream::pending()).boxed(),
        fragments: VecDeque::new(),
        is_idle: true,
        progress_tick: every(member.options.progress_interval()),
        member,
    };

    let answers = stream::try_unfold(Box::new(session), |mut session| async {
        Ok(Some((session.next().await?, session)))
    });
    super::fail_on(answers.boxed(), leaderless)
}

/// Resolves if a stream needs a leader, and the member has had none for a while.
pub(super) async fn leaderless(member: Member, needs: Needs) -> Status {
    if needs == Needs::Nothing {
        return std::future::pending().await;
    }

    let mut leader_seen = Instant::now();
    let mut tick = every(TICK);
    while leader_seen.elapsed() < LEADERLESS_MAX {
        tick.tick().await;
        if member.leader().is_some() {
            leader_seen = Instant::now();
        }
    }
    fault::no_leader()
}

fn every(period: Duration) -> Interval {
    let mut interval = interval_at(Instant::now() + period, period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

struct Session {
    member: Member,
    subscription: Subscription,
    requests: BoxStream<'static, Result<WatchRequest, Status>>,
    /// The parts of a split response that have not been sent.
    fragments: VecDeque<WatchResponse>,
    /// Whether the subscription had nothing to do when it was last asked.
    is_idle: bool,
    progress_tick: Interval,
}

impl Session {
    /// Returns the next response. It takes at most one request for each, which bounds the queue.
    async fn next(&mut self) -> Result<WatchResponse, Status> {
        loop {
            if let Some(fragment) = self.fragments.pop_front() {
                return Ok(fragment);
            }

            tokio::select! {
                Some(request) = self.requests.next() => self.on_request(request?),
                _ = self.progress_tick.tick() => self.subscription.notify_idle(),
                () = self.subscription.changed(), if self.is_idle => {}
                () = std::future::ready(()), if !self.is_idle => {}
            }
            self.is_idle = false;

            match self.subscription.next() {
                Next::Send(notice) => return Ok(self.response(notice)),
                Next::CatchUp => catch_up(&self.member, &self.subscription).await?,
                Next::Idle => self.is_idle = true,
            }
        }
    }

    fn on_request(&self, request: WatchRequest) {
        match request.request_union {
            Some(WatchRequestUnion::CreateRequest(request)) => {
                let id = (request.watch_id != 0).then_some(WatchId(request.watch_id));
                match interest(&request) {
                    Ok(interest) => self.subscription.create(id, interest),
                    Err(why) => self.subscription.reject(why),
                }
            }
            Some(WatchRequestUnion::CancelRequest(request)) => {
                self.subscription.cancel(WatchId(request.watch_id));
            }
            Some(WatchRequestUnion::ProgressRequest(_)) => self.subscription.request_progress(),
            None => {}
        }
    }

    /// Returns the response for a notice, or its first fragment.
    fn response(&mut self, notice: Notice) -> WatchResponse {
        let header = Some(self.member.header(notice.revision));
        let mut response = WatchResponse { header, watch_id: notice.watch.0, ..Default::default() };
        match notice.kind {
            Kind::Created => response.created = true,
            Kind::Rejected(why) => {
                response.created = true;
                response.canceled = true;
                fault::watch_rejected(why).clone_into(&mut response.cancel_reason);
            }
            Kind::Canceled => response.canceled = true,
            Kind::Compacted(oldest) => {
                response.canceled = true;
                response.compact_revision = oldest.0;
            }
            Kind::Progress => {}
            Kind::Events { events, fragment } => {
                response.events = events.iter().map(Into::into).collect();
                if fragment {
                    self.fragments = split(response, self.member.options.fragment_bytes());
                    return self.fragments.pop_front().expect("there is at least one part");
                }
            }
        }
        response
    }
}

async fn catch_up(member: &Member, subscription: &Subscription) -> Result<(), Status> {
    match member.ask(Freshness::Serializable, Query::CatchUp(subscription.id)).await {
        Ok(_) => {}
        // Waiting loses no events, whereas an error would end the stream.
        Err(busy) if fault::is_transient(&busy) => sleep(BUSY).await,
        Err(status) => return Err(status),
    }
    Ok(())
}

fn interest(request: &WatchCreateRequest) -> Result<Interest, Rejected> {
    if request.start_revision < 0 {
        return Err(Rejected::NegativeRevision);
    }

    // An empty key means `\0`, the smallest valid key. Copying frees the receive buffer.
    let key = if request.key.is_empty() { &[0] } else { &request.key[..] };
    let span = Span::new(Bytes::copy_from_slice(key), Bytes::copy_from_slice(&request.range_end));
    if !span.contains(key) {
        return Err(Rejected::EmptyRange);
    }

    Ok(Interest {
        span,
        start: (request.start_revision > 0).then_some(Revision(request.start_revision)),
        puts: !request.filters.contains(&NO_PUT),
        deletes: !request.filters.contains(&NO_DELETE),
        previous: request.prev_kv,
        progress: request.progress_notify,
        fragment: request.fragment,
    })
}

/// Splits a response into parts below `bytes_max`, unless a single event is larger. All but the
/// last are marked as fragments.
fn split(mut response: WatchResponse, bytes_max: usize) -> VecDeque<WatchResponse> {
    let events = std::mem::take(&mut response.events);
    let empty = WatchResponse { fragment: true, ..response };
    let mut parts = VecDeque::new();
    let mut part = empty.clone();
    let mut bytes = empty.encoded_len();
    for event in events {
        let len = event.encoded_len();
        let more = 1 + prost::length_delimiter_len(len) + len;
        if !part.events.is_empty() && bytes + more >= bytes_max {
            parts.push_back(std::mem::replace(&mut part, empty.clone()));
            bytes = empty.encoded_len();
        }
        bytes += more;
        part.events.push(event);
    }

    parts.push_back(WatchResponse { fragment: false, ..part });
    parts
}
