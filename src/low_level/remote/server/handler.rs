//! Serves one client link, and passes its requests to an [`Executor`].

use core::future::{pending, poll_fn};
use core::pin::pin;
use core::task::{Context, Poll, Waker};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Buf as _;
use paxos_core::ballot::Ballot;
use paxos_core::membership::KeyPin;
use paxos_core::port::ClientLink;
use paxos_env::time;
use tokio::time::sleep_until;

use crate::low_level::node;
use crate::low_level::remote::server::connection::{LinkLimits, ServerConn};
use crate::low_level::remote::server::executor::{Executor, Requester, Runner};
use crate::low_level::remote::server::future_set::FutureSet;
use crate::low_level::remote::server::options::ServeOptions;
use crate::low_level::remote::server::quota::{Counts, Quota};
use crate::low_level::remote::wire::{HEAD_BYTES, Operation, Outcome, Request, Welcome};
use crate::low_level::remote::{LinkIo, READ_BYTES, after, poll_link};
use crate::runtime::shared::Shared;
use crate::types::error::{ClientError, Rejection};

/// The state shared by all links of one server.
pub(crate) struct Server {
    pub(crate) identity: node::NodeIdentity,
    pub(crate) shared: Arc<Shared>,
    pub(crate) counts: Arc<Counts>,
    pub(crate) options: ServeOptions,
}

/// A link's requests in progress.
struct Running<'a, F> {
    /// Takes those that name no group and open no session, once the executor has one.
    runner: Option<Box<dyn Runner + 'a>>,
    others: FutureSet<F>,
}

impl<'a, F: Future<Output = (u64, Outcome)>> Running<'a, F> {
    fn runner_for(
        &mut self,
        request: &Request,
        executor: &'a dyn Executor,
    ) -> Option<&mut (dyn Runner + 'a)> {
        if request.group.is_some() || matches!(request.operation, Operation::Open(..)) {
            return None;
        }
        if self.runner.is_none() {
            self.runner = executor.runner();
        }
        self.runner.as_deref_mut()
    }

    fn poll_next(&mut self, cx: &Context<'_>) -> Poll<(u64, Outcome)> {
        // Those that came before there was a runner must begin first.
        match (self.others.poll_next(cx), &mut self.runner) {
            (Poll::Pending, Some(runner)) => runner.poll_next(cx),
            (poll, _) => poll,
        }
    }
}

/// The reason why a link ends.
enum End {
    /// The client disconnected, or the link failed.
    Gone,
    /// The node has stopped.
    Stopped,
    /// The client broke the protocol or timed out.
    Cut(String),
}

/// Serves one link until it ends, then closes it.
pub(crate) async fn serve_link(
    mut link: Box<dyn ClientLink>,
    executor: Arc<dyn Executor>,
    quota: Quota,
    server: Arc<Server>,
) {
    match run_link(&mut *link, &*executor, &server).await {
        End::Gone => {}
        End::Stopped => link.close("the node has stopped"),
        End::Cut(reason) => {
            server.counts.cut.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(remote = %link.remote(), %reason, "disconnecting a client");
            link.close(&reason);
        }
    }
    drop(quota);
}

enum Event {
    LinkIo(io::Result<LinkIo>),
    Answered(u64, Outcome),
    NodeStopped,
    Tick,
    TimedOut,
}

/// Runs the event loop of one link.
async fn run_link(link: &mut dyn ClientLink, executor: &dyn Executor, server: &Server) -> End {
    // Each link gets its own fair share of the node's queue, so it cannot starve the others.
    let bucket = server.shared.next_bucket();
    let link_number = server.counts.accepted.fetch_add(1, Ordering::Relaxed);
    let mut conn = ServerConn::new(server.welcome(executor.can_route()), server.limits());
    let mut running = Running { runner: None, others: FutureSet::new() };
    let mut buffer = vec![0; READ_BYTES];
    let mut stops = server.shared.watch_stop();
    // All links of the node share the channel's locks, so each begins to wait only once.
    let mut stopped = pin!(async { drop(stops.wait_for(Option::is_some).await) });
    let mut has_stopped = false;
    let key = link.key();
    let greeting_deadline = after(time::now(), server.options.greeting_timeout);

    // The time by which the client must read some of its pending answers.
    let mut stall_deadline = None;
    let mut tick = pin!(sleep_until(time::now().into()));
    loop {
        while !has_stopped && let Some(next) = conn.next().transpose() {
            let mut request = match next {
                Ok(request) => request,
                Err(error) => return End::Cut(error.to_string()),
            };
            server.counts.requests.fetch_add(1, Ordering::Relaxed);
            request.timeout = request.timeout.min(server.options.timeout_max);
            let requester =
                Requester { bucket, link: link_number, removes_defaults: conn.removes_defaults };
            match running.runner_for(&request, executor) {
                Some(runner) => runner.push(request, requester),
                None => running.others.push(server.answer(executor, request, requester, key)),
            }
        }

        if has_stopped && conn.leave() {
            return End::Stopped;
        }

        let has_output = conn.out().has_remaining();
        let stall = after(time::now(), server.options.stall_timeout);
        stall_deadline = has_output.then(|| stall_deadline.unwrap_or(stall));

        let limit = stall_deadline.or((!conn.is_greeted()).then_some(greeting_deadline));
        let mut into = (!has_stopped && conn.wants_bytes()).then_some(&mut buffer[..]);
        let is_due = has_output || into.is_some();
        let needs_ticks = conn.needs_ticks();
        let out = conn.out();
        let event = tokio::select! {
            result = poll_fn(|cx| poll_link(link, cx, out, into.as_deref_mut())), if is_due => {
                Event::LinkIo(result)
            }
            (number, outcome) = poll_fn(|cx| running.poll_next(cx)) => Event::Answered(number, outcome),
            () = &mut stopped, if !has_stopped => Event::NodeStopped,
            () = &mut tick, if needs_ticks => Event::Tick,
            () = wait_until(limit) => Event::TimedOut,
        };

        match event {
            Event::LinkIo(Ok(LinkIo::Wrote)) => stall_deadline = None,
            Event::LinkIo(Ok(LinkIo::Read(0)) | Err(_)) => return End::Gone,
            Event::LinkIo(Ok(LinkIo::Read(count))) => conn.feed(&buffer[..count]),
            Event::Answered(number, outcome) => {
                conn.answer(number, outcome);
                collect_answers(&mut running, &mut conn).await;
            }
            Event::NodeStopped => has_stopped = true,
            Event::Tick => {
                let interval = conn.tick(server.shared.keeps_deadlines());
                tick.as_mut().reset(after(time::now(), interval).into());
            }
            Event::TimedOut if has_output => {
                return End::Cut("the client is not reading its answers".to_owned());
            }
            Event::TimedOut => return End::Cut("timed out waiting for the greeting".to_owned()),
        }
    }
}

/// Queues all further answers that are ready, so that they share one write.
async fn collect_answers(
    running: &mut Running<'_, impl Future<Output = (u64, Outcome)>>,
    conn: &mut ServerConn,
) {
    let mut has_yielded = false;
    while conn.owes_answers() {
        let poll = running.poll_next(&Context::from_waker(Waker::noop()));
        match poll {
            Poll::Ready((number, outcome)) => conn.answer(number, outcome),
            Poll::Pending if has_yielded => return,
            // The apply task may be halfway through the replies of a slot.
            Poll::Pending => {
                has_yielded = true;
                tokio::task::yield_now().await;
            }
        }
    }
}

/// Sleeps until the given time, or forever if there is none.
async fn wait_until(limit: Option<Instant>) {
    match limit {
        Some(limit) => sleep_until(limit.into()).await,
        None => pending().await,
    }
}

impl Server {
    fn welcome(&self, can_route: bool) -> Welcome {
        let leader = self.shared.events().leader.map(Ballot::leader);
        let frame_max = self.shared.command_bytes_max.saturating_add(HEAD_BYTES);
        Welcome {
            cluster: self.identity.cluster,
            group: self.identity.group,
            frame_max: u32::try_from(frame_max).unwrap_or(u32::MAX),
            requests_max: u32::try_from(self.options.requests_max).unwrap_or(u32::MAX),
            replica: self.identity.replica,
            leader,
            can_route,
            has_feeds: can_route,
            is_outdated: false,
        }
    }

    fn limits(&self) -> LinkLimits {
        LinkLimits {
            requests: self.options.requests_max,
            request_bytes: self.options.request_bytes_max,
            answer_bytes: self.options.answer_bytes_max,
        }
    }

    async fn answer(
        &self,
        executor: &dyn Executor,
        request: Request,
        requester: Requester,
        key: Option<KeyPin>,
    ) -> (u64, Outcome) {
        let number = request.number;
        let group = request.group.unwrap_or(self.identity.group);
        let is_open = matches!(request.operation, Operation::Open(..));
        let opened_max = self.options.sessions_per_minute_max;
        if is_open && !self.counts.may_open(key, group, opened_max, time::now()) {
            return (number, Err(ClientError::Rejected(Rejection::Busy)));
        }

        let is_routed = request.group.is_some();
        let outcome = executor.execute(request, requester).await;

        // A client retries often while a group has no reachable replica, and opens nothing.
        // Nor does a refused one, which must keep learning the reason instead of `Busy`.
        let opened_nothing = match &outcome {
            Err(ClientError::Rejected(Rejection::Unreachable)) => is_routed,
            Err(ClientError::Rejected(Rejection::GroupRefused(_))) => true,
            Ok(_) | Err(_) => false,
        };
        if is_open && opened_nothing {
            self.counts.refund_open(key, group);
        }
        (number, outcome)
    }
}
