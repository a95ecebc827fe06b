//! The background task that keeps a remote client connected. [`Calls`] decides what it sends.
//!
//! # Invariants
//!
//! - At most one link at a time takes new requests.
//! - The task ends when the last client is dropped.
//! - A redirect is a hint: the client keeps its link until the leader has greeted on another.

use core::future::poll_fn;
use core::pin::pin;
use core::time::Duration;
use std::io;
use std::time::Instant;

use paxos_core::ids::ReplicaId;
use paxos_core::pacing::Throttle;
use paxos_env::time;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep_until;

use crate::low_level::remote::client::call::Call;
use crate::low_level::remote::client::calls::Calls;
use crate::low_level::remote::client::dial::{Dialler, Greeted, Search};
use crate::low_level::remote::client::former::FormerLinks;
use crate::low_level::remote::client::options::{ConnectError, RemoteOptions};
use crate::low_level::remote::client::silence::{SilenceCheck, Target};
use crate::low_level::remote::{LinkIo, READ_BYTES, poll_link};
use crate::types::error::Rejection;

/// How often to drop expired and abandoned calls from the queues.
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);
/// The link lifetime that resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// The least time between two warnings that no node can be reached.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Reconnector {
    pub(super) dialler: Dialler,
    pub(crate) options: RemoteOptions,
    pub(crate) inbox: mpsc::UnboundedReceiver<Call>,
    /// Reports the outcome of the first connection to `RemoteClient::connect`.
    pub(crate) first: Option<oneshot::Sender<Result<(), ConnectError>>>,
    pub(crate) calls: Calls,
    pub(super) former: FormerLinks,
    pub(super) warnings: Throttle<Instant>,
    /// The rejection that the connector's last error held. Calls then fail instead of waiting.
    pub(crate) rejection: Option<Rejection>,
    /// When the queues were last swept.
    pub(crate) swept_at: Instant,
}

/// The reason why a link ended.
enum End {
    /// The last client was dropped.
    NoClients,
    /// The leader has greeted on this other link.
    Redirected(Greeted),
    /// The node is gone, and this other one knows a leader.
    Gone(ReplicaId),
    /// The node is silent, or has turned a request away.
    Left,
    /// The link failed for this reason.
    Failed(String),
}

impl Reconnector {
    /// Maintains a link until the last client is dropped.
    pub(crate) async fn run(mut self) {
        let mut search = Search::new(self.dialler.clone());
        let mut leader = None;
        loop {
            let found = match leader.take() {
                None => self.find_node(&mut search).await,
                leader => leader,
            };
            let Some(node) = found else { return };
            let replica = node.welcome.replica;

            let began = time::now();
            let end = self.serve(node, &mut search).await;
            self.calls.end();

            let has_lasted = time::since(began) >= STABLE_AFTER;
            let (first, is_at_fault) = match end {
                End::NoClients => return,
                End::Redirected(node) => {
                    leader = Some(node);
                    continue;
                }
                End::Gone(other) => (Some(other), true),
                End::Left => (None, true),
                End::Failed(_) => (None, !has_lasted),
            };
            search.avoided = is_at_fault.then_some(replica);
            search.restart(replica, first, has_lasted);
        }
    }

    /// Returns the first node that greets, or `None` if nobody waits for one any longer.
    async fn find_node(&mut self, search: &mut Search) -> Option<Greeted> {
        self.rejection = None;
        loop {
            let failure = match self.while_queuing(search.next()).await? {
                Ok(node) => return Some(node),
                Err(failure) => failure,
            };
            self.rejection = failure.get_ref().and_then(|cause| cause.downcast_ref()).cloned();

            let Some(error) = search.error() else { continue };
            if let Some(first) = self.first.take() {
                // The caller may be gone.
                let _ = first.send(Err(error));
                return None;
            }
            if self.warnings.admit(time::now(), WARNING_INTERVAL) {
                tracing::warn!(%error, "the client has lost its cluster, and keeps trying");
            }
        }
    }

    /// Serves calls on the link to `node` until it ends.
    async fn serve(&mut self, mut node: Greeted, search: &mut Search) -> End {
        if let Some(first) = self.first.take() {
            // The caller may be gone.
            let _ = first.send(Ok(()));
        }

        // The dialler has sent the client's greeting already.
        self.calls.begin(self.dialler.hello);
        self.calls.out().expect("the link is up").clear();
        let end = match self.calls.feed(&node.received, time::now()) {
            Ok(()) => self.run_link(&mut node, search).await,
            Err(error) => End::Failed(error.to_string()),
        };

        let reason = match &end {
            End::NoClients => "the client was dropped",
            End::Redirected(_) => "the client has moved to the leader",
            End::Gone(_) => "the node does not answer",
            End::Left => "the node does not answer, or cannot serve at the moment",
            End::Failed(reason) => reason,
        };
        tracing::debug!(replica = node.welcome.replica.number(), reason, "leaving a node");

        if matches!(end, End::Left | End::Redirected(_))
            && !self.former.is_full()
            && let Some(state) = self.calls.detach(time::now())
        {
            self.former.push(node.link, state);
        } else {
            node.link.close(reason);
        }
        end
    }

    async fn run_link(&mut self, node: &mut Greeted, search: &mut Search) -> End {
        let welcome = node.welcome;
        let link = &mut *node.link;
        let target = Target { dialler: self.dialler.clone(), replica: welcome.replica };
        let mut check =
            SilenceCheck::new(target, self.options.attempt_timeout, node.connected_in, time::now());
        let mut leader = pin!(self.dialler.clone().reach_leader(welcome, search.avoided));

        let mut buffer = vec![0; READ_BYTES];
        // Moving a timer to a later time takes no lock, unlike a new one in each turn.
        let mut timer = pin!(sleep_until(time::now().into()));
        loop {
            let now = time::now();
            self.calls.fill(now);

            let leaves_at = self.calls.leaves_at(now);
            if leaves_at.is_some_and(|limit| limit <= now) {
                return End::Left;
            }

            let check_at = check.update(self.calls.silent_since(), now);
            if let Some(limit) = leaves_at.into_iter().chain(check_at).min() {
                timer.as_mut().reset(limit.into());
            }
            // Closing this link could leave the outcomes of its commands unknown.
            let may_move = self.options.follow_leader && !self.former.is_full();
            let waits = self.calls.has_waiting();
            let sweep_at = self.swept_at + SWEEP_INTERVAL;
            let attempt = self.calls.attempt_timeout();
            let out = self.calls.out().expect("the link is up");
            let into = &mut buffer[..];

            let result = tokio::select! {
                result = poll_fn(|cx| poll_link(link, cx, out, Some(&mut *into))) => result,
                call = self.inbox.recv() => match call {
                    Some(call) => {
                        self.collect_calls(call).await;
                        continue;
                    }
                    None => return End::NoClients,
                },
                event = self.former.next(attempt), if !self.former.is_empty() => {
                    self.former.handle(event, &mut self.calls);
                    continue;
                }
                other = check.finished() => match other {
                    Some(other) if self.calls.are_repeatable() => return End::Gone(other),
                    Some(_) | None => continue,
                },
                leader = &mut leader, if may_move => return End::Redirected(leader),
                // The next search needs to know how the dials that lost the race have ended.
                _ = search.next_outcome() => continue,
                () = &mut timer, if leaves_at.is_some() => continue,
                () = sleep_until(sweep_at.into()), if waits => {
                    self.sweep();
                    continue;
                }
            };

            if let Err(reason) = self.on_io(result, &buffer) {
                return End::Failed(reason);
            }
        }
    }

    /// Queues `first` and all other calls that are ready, so that they share one write.
    async fn collect_calls(&mut self, first: Call) {
        self.calls.push(first);
        // The first caller to wake this task lets it run ahead of the other callers.
        if self.calls.has_other_callers() {
            tokio::task::yield_now().await;
        }

        // Each call holds a permit, which bounds this loop.
        while let Ok(call) = self.inbox.try_recv() {
            self.calls.push(call);
        }
    }

    fn on_io(&mut self, result: io::Result<LinkIo>, buffer: &[u8]) -> Result<(), String> {
        match result {
            Ok(LinkIo::Wrote) => {
                // Small writes succeed even if the node is not reading, so only a partial write
                // counts as progress.
                if self.calls.out().is_some_and(|out| !out.is_empty()) {
                    self.calls.record_io(time::now());
                }
                Ok(())
            }
            Ok(LinkIo::Read(0)) => Err("the node closed the link".to_owned()),
            Ok(LinkIo::Read(count)) => {
                let fed = self.calls.feed(&buffer[..count], time::now());
                fed.map_err(|error| error.to_string())
            }
            Err(error) => Err(error.to_string()),
        }
    }

    /// Awaits `work` while queuing new calls. Returns `None` if the last client is dropped.
    async fn while_queuing<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        loop {
            if let Some(rejection) = &self.rejection {
                self.calls.reject_waiting(rejection);
            }
            let sweep_at = self.swept_at + SWEEP_INTERVAL;
            tokio::select! {
                done = &mut work => return Some(done),
                call = self.inbox.recv() => self.calls.push(call?),
                event = self.former.next(self.calls.attempt_timeout()), if !self.former.is_empty() => {
                    self.former.handle(event, &mut self.calls);
                }
                () = sleep_until(sweep_at.into()), if self.calls.has_waiting() => self.sweep(),
            }
        }
    }

    fn sweep(&mut self) {
        self.swept_at = time::now();
        self.calls.sweep(self.swept_at);
    }
}
