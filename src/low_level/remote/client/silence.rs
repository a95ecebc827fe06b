//! Tells a node that is gone from one that is slow, before its answers are overdue.
//!
//! A killed process does not close its QUIC links. The check uses only greetings on new links, so it
//! works with every connector and release.
//!
//! # Invariants
//!
//! - A node is gone only if it does not greet, while another node does and names a different leader.
//! - A link starts at most one check per [`CHECK_INTERVAL`].

use core::future::pending;
use core::time::Duration;
use std::time::Instant;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use paxos_core::ids::ReplicaId;
use tokio::time::sleep;

use crate::low_level::remote::after;
use crate::low_level::remote::client::dial::Dialler;

/// Limits the handshakes that clients add to a cluster that is merely slow.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The number of other nodes that are asked.
const OTHERS_MAX: usize = 2;

/// The node at the other end of a link.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) dialler: Dialler,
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
        for other in self.dialler.connector.replicas() {
            if other != self.replica && asked.len() < OTHERS_MAX {
                asked.push(self.wait_for_other_leader(other, patience));
            }
        }

        tokio::select! {
            biased;
            other = asked.next() => other,
            true = self.is_greeting() => None,
        }
    }

    /// Behind a load balancer, another member may greet in its place. That says nothing about it.
    async fn is_greeting(&self) -> bool {
        let greeted = self.dialler.greet(self.replica).await;
        greeted.is_ok_and(|node| node.welcome.replica == self.replica)
    }

    /// Returns `other` once it names a leader that is not this node.
    async fn wait_for_other_leader(&self, other: ReplicaId, pause: Duration) -> ReplicaId {
        loop {
            sleep(pause).await;
            let leader = self.dialler.greet(other).await.ok().and_then(|node| node.welcome.leader);
            if leader.is_some_and(|leader| leader != self.replica) {
                return other;
            }
        }
    }
}
