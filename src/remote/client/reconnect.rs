//! The task that keeps a remote client linked to a node.
//!
//! Owns: [`Reconnector`]: which node is tried next, when, and the link that is up. What is sent over it,
//! and what becomes of calls, is [`Calls`]'.
//! Invariants: (1) at most one link at a time; (2) it ends when the last client is dropped; (3) nodes
//! that do not answer are not hammered: pauses grow, with chance in them.

use core::future::poll_fn;
use core::time::Duration;
use std::collections::hash_map::RandomState;
use std::hash::BuildHasher as _;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use paxos_core::ids::ReplicaId;
use paxos_core::port::{ClientConnector, ClientLink};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, sleep_until};

use crate::remote::client::call::Call;
use crate::remote::client::calls::Calls;
use crate::remote::client::options::{ConnectError, RemoteOptions};
use crate::remote::wire::{Hello, Welcome};
use crate::remote::{Moved, READ_BYTES, after, poll_link};

/// How often calls that wait for a link are looked through for those that gave up.
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);
/// The first and the longest pause after every node was tried in vain.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));
/// A link that lived for so long makes the next pause the first one.
const STABLE_AFTER: Duration = Duration::from_secs(1);

pub(crate) struct Reconnector {
    pub(crate) connector: Arc<dyn ClientConnector>,
    pub(crate) options: RemoteOptions,
    pub(crate) inbox: mpsc::UnboundedReceiver<Call>,
    /// Whoever waits for the first link.
    pub(crate) first: Option<oneshot::Sender<Result<(), ConnectError>>>,
    pub(crate) calls: Calls,
    /// Since when the link that is up, or was last, is of use.
    pub(crate) greeted_at: Option<Instant>,
    /// When calls that wait were looked through last.
    pub(crate) swept_at: Instant,
}

/// How a link ended, or the attempt to make one.
enum End {
    /// There is no client any more.
    NoClients,
    /// This node leads, says the one that was linked.
    Redirected(ReplicaId),
    /// For this reason, which the operator may want to know.
    Fell(String),
}

impl Reconnector {
    /// Keeps a link until the last client is dropped.
    pub(crate) async fn run(mut self) {
        let replicas = self.connector.replicas();
        let mut failures = Vec::new();
        let (mut place, mut redirect) = (0, None);
        // Whoever could not be reached, or did not serve, is not gone back to because another says that it leads.
        let mut left = None;
        let mut pause = PAUSES.0;
        loop {
            let replica = redirect.unwrap_or_else(|| replicas[place % replicas.len()]);
            self.greeted_at = None;
            let follows = redirect.take().is_none() && self.options.follow_leader;
            let others = replicas.iter().copied().filter(|other| follows && Some(*other) != left);
            let end = self.visit(replica, &others.collect::<Vec<_>>()).await;
            self.calls.end();
            let reason = match end {
                End::NoClients => return,
                End::Redirected(leader) => {
                    redirect = Some(leader);
                    continue;
                }
                End::Fell(reason) => reason,
            };
            tracing::debug!(%replica, %reason, "no link");
            let served = self.greeted_at.is_some_and(|begin| begin.elapsed() >= STABLE_AFTER);
            left = (!served).then_some(replica);
            if served {
                pause = PAUSES.0;
                failures.clear();
            }
            place += 1;
            failures.push((replica, reason));
            if failures.len() < replicas.len() {
                continue;
            }
            let failures = core::mem::take(&mut failures);
            if let Some(first) = self.first.take() {
                // Whoever asked may be gone, as this task is now.
                let _ = first.send(Err(ConnectError::Unreachable(failures)));
                return;
            }
            if self.beside(sleep(drawn(pause))).await.is_none() {
                return;
            }
            pause = (pause * 2).min(PAUSES.1);
        }
    }

    /// Links to a node, and serves calls over the link until it falls or is left. A node that does not lead
    /// sends on to the one of `others` that does.
    async fn visit(&mut self, replica: ReplicaId, others: &[ReplicaId]) -> End {
        let connector = Arc::clone(&self.connector);
        let mut link = match self.beside(connector.connect(replica)).await {
            None => return End::NoClients,
            Some(Err(error)) => return End::Fell(error.to_string()),
            Some(Ok(link)) => link,
        };
        self.calls.begin(Hello {
            cluster: self.options.cluster,
            group: self.options.group,
            frame_max: u32::try_from(self.options.frame_bytes_max).unwrap_or(u32::MAX),
        });
        let end = self.talk(&mut *link, replica, others).await;
        link.close(match &end {
            End::NoClients => "the client leaves",
            End::Redirected(_) => "the client goes to the leader",
            End::Fell(reason) => reason,
        });
        end
    }

    async fn talk(
        &mut self,
        link: &mut dyn ClientLink,
        replica: ReplicaId,
        others: &[ReplicaId],
    ) -> End {
        let mut buffer = vec![0; READ_BYTES];
        let greeting_limit = after(Instant::now(), self.options.attempt_timeout);
        loop {
            let now = Instant::now();
            self.calls.fill(now);
            let was_greeted = self.calls.welcome().is_some();
            let leaves_at = self.calls.leaves_at(now);
            if leaves_at.is_some_and(|limit| limit <= now) {
                // It is not gone back to, whoever says that it leads.
                self.greeted_at = None;
                return End::Fell(format!(
                    "{replica} does not answer, or cannot serve at the moment"
                ));
            }
            let limit = leaves_at.unwrap_or(greeting_limit);
            let (waits, sweep_at) = (self.calls.has_waiting(), self.swept_at + SWEEP_INTERVAL);
            let out = self.calls.out().expect("the link is up");
            let into = &mut buffer[..];
            let moved = tokio::select! {
                moved = poll_fn(|cx| poll_link(link, cx, out, Some(&mut *into))) => moved,
                call = self.inbox.recv() => match call {
                    Some(call) => {
                        self.calls.push(call);
                        continue;
                    }
                    None => return End::NoClients,
                },
                () = sleep_until(limit.into()), if !was_greeted => {
                    return End::Fell("no greeting in time".to_owned());
                }
                () = sleep_until(limit.into()), if leaves_at.is_some() => continue,
                () = sleep_until(sweep_at.into()), if waits => {
                    self.sweep();
                    continue;
                }
            };
            match self.moved(moved, &buffer) {
                Ok(()) => {}
                Err(reason) => return End::Fell(reason),
            }
            if !was_greeted && let Some(welcome) = self.calls.welcome() {
                if let Some(leader) = elsewhere(&welcome, replica, others) {
                    return End::Redirected(leader);
                }
                self.greeted_at = Some(now);
                if let Some(first) = self.first.take() {
                    // Whoever asked may be gone; then so is every client.
                    let _ = first.send(Ok(()));
                }
            }
        }
    }

    fn moved(&mut self, moved: io::Result<Moved>, buffer: &[u8]) -> Result<(), String> {
        match moved {
            Ok(Moved::Wrote) => {
                // What little there is to send goes into the system's buffers, whether or not anybody reads.
                if self.calls.out().is_some_and(|out| !out.is_empty()) {
                    self.calls.moved(Instant::now());
                }
                Ok(())
            }
            Ok(Moved::Read(0)) => Err("the node ended the link".to_owned()),
            Ok(Moved::Read(count)) => {
                let fed = self.calls.feed(&buffer[..count], Instant::now());
                fed.map_err(|breach| breach.to_string())
            }
            Err(error) => Err(error.to_string()),
        }
    }

    /// Waits for something else, and takes calls in meanwhile; nothing if there is no client left.
    async fn beside<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = core::pin::pin!(work);
        loop {
            let sweep_at = self.swept_at + SWEEP_INTERVAL;
            tokio::select! {
                done = &mut work => return Some(done),
                call = self.inbox.recv() => self.calls.push(call?),
                () = sleep_until(sweep_at.into()), if self.calls.has_waiting() => self.sweep(),
            }
        }
    }

    fn sweep(&mut self) {
        self.swept_at = Instant::now();
        self.calls.sweep(self.swept_at);
    }
}

/// The node that leads, where it is one of the others.
fn elsewhere(welcome: &Welcome, replica: ReplicaId, others: &[ReplicaId]) -> Option<ReplicaId> {
    welcome.leader.filter(|leader| *leader != replica && others.contains(leader))
}

/// From half of this to all of it.
fn drawn(pause: Duration) -> Duration {
    // The standard library's hash keys are the only randomness that it gives.
    let chance = RandomState::new().hash_one(0_u8) as u16;
    pause / 2 + pause / 2 * u32::from(chance) / u32::from(u16::MAX)
}
