//! Tells a node that is gone from one that is slow, before its answers are overdue.
//!
//! A killed process does not close its QUIC links. The check uses only greetings on new links, so it
//! works with every connector and release.
//!
//! # Invariants
//!
//! - A node is gone only if it does not greet, while another node does and names a different leader.
//! - A link starts at most one check per [`CHECK_INTERVAL`].

use core::future::{pending, poll_fn};
use core::time::Duration;
use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use paxos_core::ids::ReplicaId;
use paxos_core::port::ClientConnector;
use tokio::time::sleep;

use crate::low_level::remote::wire::{self, Assembler, Frame, GREETING_BYTES_MAX, Hello, Welcome};
use crate::low_level::remote::{LinkIo, after, poll_link};

/// Limits the handshakes that clients add to a cluster that is merely slow.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The number of other nodes that are asked.
const OTHERS_MAX: usize = 2;

/// The node at the other end of a link.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) connector: Arc<dyn ClientConnector>,
    pub(super) hello: Hello,
    pub(super) replica: ReplicaId,
}

/// Checks on a link's node while it is silent.
pub(super) struct SilenceCheck {
    target: Target,
    /// The time that a node has for a greeting. A check starts after twice as long a silence.
    patience: Duration,
    allowed_at: Instant,
    running: Option<BoxFuture<'static, Option<ReplicaId>>>,
}

impl SilenceCheck {
    /// `connected_in` is the time that the link took to open.
    pub(super) fn new(
        target: Target,
        attempt_timeout: Duration,
        connected_in: Duration,
        now: Instant,
    ) -> Self {
        let patience = (attempt_timeout / 8).max(connected_in * 2);
        Self { target, patience, allowed_at: now, running: None }
    }

    /// Starts or cancels the check. Returns the time at which to call this again.
    pub(super) fn update(
        &mut self,
        silent_since: Option<Instant>,
        now: Instant,
    ) -> Option<Instant> {
        let due = silent_since.map(|since| after(since, self.patience * 2));
        if due.is_none_or(|due| now < due) {
            self.running = None;
            return due;
        }

        if self.running.is_none() && self.allowed_at <= now {
            self.allowed_at = now + CHECK_INTERVAL;
            self.running = Some(Box::pin(self.target.clone().check(self.patience)));
        }
        self.running.is_none().then_some(self.allowed_at)
    }

    /// Waits for a check to end. Returns the node to go to, if the link's is gone. Cancel safe.
    pub(super) async fn finished(&mut self) -> Option<ReplicaId> {
        let Some(running) = &mut self.running else { return pending().await };
        let other = running.await;
        self.running = None;
        other
    }
}

impl Target {
    async fn check(self, patience: Duration) -> Option<ReplicaId> {
        let mut asked = FuturesUnordered::new();
        for other in self.connector.replicas() {
            if other != self.replica && asked.len() < OTHERS_MAX {
                asked.push(self.wait_for_other_leader(other, patience));
            }
        }

        tokio::select! {
            biased;
            other = asked.next() => other,
            Some(_) = self.greet(self.replica) => None,
        }
    }

    /// Returns `other` once it names a leader that is not this node.
    async fn wait_for_other_leader(&self, other: ReplicaId, pause: Duration) -> ReplicaId {
        loop {
            sleep(pause).await;
            let leader = self.greet(other).await.and_then(|welcome| welcome.leader);
            if leader.is_some_and(|leader| leader != self.replica) {
                return other;
            }
        }
    }

    /// Opens a link only to get its greeting.
    async fn greet(&self, replica: ReplicaId) -> Option<Welcome> {
        let mut link = self.connector.connect(replica).await.ok()?;
        let mut out = BytesMut::new();
        wire::encode(&mut out, &Frame::Hello(self.hello));

        let mut assembler = Assembler::new(GREETING_BYTES_MAX);
        let mut buffer = vec![0; GREETING_BYTES_MAX];
        loop {
            let io = poll_fn(|cx| poll_link(&mut *link, cx, &mut out, Some(&mut buffer[..]))).await;
            let mut bytes = match io.ok()? {
                LinkIo::Wrote => continue,
                LinkIo::Read(0) => return None,
                LinkIo::Read(count) => &buffer[..count],
            };
            if let Some(body) = assembler.next(&mut bytes).ok()? {
                let Frame::Welcome(welcome) = wire::decode(body).ok()? else { return None };
                return Some(welcome);
            }
        }
    }
}
