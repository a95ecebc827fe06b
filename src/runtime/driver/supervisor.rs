//! Runs a node's driver, tears the node down when it ends, and publishes the reason.
//!
//! # Invariants
//!
//! - A stop reason is published exactly once, even if the runtime drops the task.
//! - A node stops claiming leadership as soon as its driver has ended.
//! - Every wait is bounded: a stuck device or state machine cannot keep a program from ending.

use core::time::Duration;
use std::sync::Arc;
use std::time::Instant;

use futures::future::join_all;
use paxos_core::ids::ReplicaId;
use paxos_core::message::Connectivity;
use paxos_core::output::{Halt, Role};
use paxos_core::port::Released;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::runtime::driver::Driver;
use crate::runtime::shared::{Closing, Shared};
use crate::runtime::worker::recorder::Recorder;
use crate::types::error::StopReason;

/// How long each part of a stopped node is waited for.
pub(crate) const END_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a cancelled apply task gets to drop the state machine.
const ABORT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the last record of the state is waited for.
const RECORD_TIMEOUT: Duration = Duration::from_secs(20);
/// How often threads are checked when no runtime is left to wait on.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The name of a thread, and a channel that resolves when it has ended.
type Thread = (&'static str, oneshot::Receiver<()>);

/// The reason why a driver ended, and the release of its transport unless it panicked.
pub(super) type Ended = (StopReason, Option<Released>);

/// Publishes the end of a node when dropped.
pub(crate) struct Supervisor {
    replica: ReplicaId,
    shared: Arc<Shared>,
    threads: Vec<Thread>,
    /// Set when the driver has ended.
    reason: Option<StopReason>,
    /// Whether the node is one of a host's groups, which it may leave while the host keeps running.
    is_hosted: bool,
    /// Present until the state of an app has been recorded for the next start.
    pub(crate) recorder: Option<Arc<Recorder>>,
}

impl Supervisor {
    pub(crate) fn new(replica: ReplicaId, shared: Arc<Shared>, threads: Vec<Thread>) -> Self {
        Self { replica, shared, threads, reason: None, is_hosted: false, recorder: None }
    }

    /// Makes removal from the group a routine event, which says nothing about the host's directory.
    pub(crate) fn set_hosted(&mut self, is_hosted: bool) {
        self.is_hosted = is_hosted;
    }

    /// Runs the driver to its end, then waits for the transport, the apply task and the threads.
    pub(crate) fn run(self, driver: Driver, applier: JoinHandle<()>) -> impl Future<Output = ()> {
        self.supervise(driver.run(), applier)
    }

    /// Like [`Supervisor::run`], for a future that resolves to the result of [`Driver::run`].
    pub(crate) async fn supervise(
        mut self,
        driving: impl Future<Output = Ended>,
        applier: JoinHandle<()>,
    ) {
        let replica = self.replica;
        let (reason, released) = driving.await;
        let reason = self.shared.failure().cloned().unwrap_or(reason);

        // A host that closes its transport logs the cause once, for all its groups.
        let is_host_stopping = self.is_hosted && matches!(reason, StopReason::Transport);
        if matches!(reason, StopReason::Shutdown) || is_host_stopping {
            tracing::info!(replica = replica.number(), %reason, "stopping");
        } else if self.is_hosted && matches!(reason, StopReason::Halt(Halt::Removed { .. })) {
            tracing::info!(
                replica = replica.number(),
                reason = "this host has left the group",
                "stopping"
            );
        } else {
            tracing::error!(replica = replica.number(), %reason, "stopping");
        }

        self.reason = Some(reason);
        self.withdraw();

        let threads = self.threads.iter_mut().map(|(thread, ended_rx)| async move {
            if timeout(END_TIMEOUT, ended_rx).await.is_err() {
                tracing::warn!(
                    replica = replica.number(),
                    thread,
                    "a thread is stuck in a storage call"
                );
            }
        });
        futures::join!(
            end_transport(replica, released),
            end_applier(replica, applier),
            join_all(threads)
        );

        // A state machine that blocks its thread cannot be aborted.
        if let Some(mut list) = self.shared.try_wait_list() {
            list.close();
        }

        self.threads.clear();
        if let Some(recorder) = self.recorder.clone()
            && timeout(RECORD_TIMEOUT, recorder.finish()).await.is_err()
        {
            tracing::warn!(replica = replica.number(), "the state was not recorded in time");
        }
        self.recorder = None;
        tracing::info!(replica = replica.number(), "stopped");
    }

    /// Refuses further requests, and reports that the node neither leads nor follows.
    fn withdraw(&self) {
        let shared = &self.shared;
        shared.close(Closing::AtOnce);
        shared.published(|published| {
            published.is_quiescent = false;
            let status = &mut published.status;
            if status.role != Role::Observer {
                status.role = Role::Follower;
            }

            status.leader = None;
            status.lease_until = None;
            status.transferring = None;
            status.connectivity = Connectivity::Partial;
            status.connected_peers.clear();
            status.flows.clear();
        });

        shared.withdraw_leader();
    }

    /// Makes [`crate::Node::stopped`] wait for the threads, which hold the directory's lock.
    #[expect(clippy::disallowed_methods, reason = "not called in a simulated process")]
    fn wait_without_runtime(&mut self) {
        let mut threads = core::mem::take(&mut self.threads);
        let guard = self.shared.delay_end();
        let wait = move || {
            let started_at = Instant::now();
            while !threads.is_empty() && started_at.elapsed() < END_TIMEOUT {
                std::thread::sleep(POLL_INTERVAL);
                threads.retain_mut(|(_, ended_rx)| ended_rx.try_recv() == Err(TryRecvError::Empty));
            }
            drop(guard);
        };

        // If no thread can be started, the others still end; they are just not waited for.
        let _ = std::thread::Builder::new().name("paxos-stop".to_owned()).spawn(wait);
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        let reason = self.reason.take().unwrap_or_else(|| {
            let was_dropped = self.shared.closing() == Closing::AtOnce;
            self.withdraw();
            if was_dropped {
                return StopReason::Shutdown;
            }
            let reason = StopReason::RuntimeDropped;
            tracing::warn!(replica = self.replica.number(), %reason, "stopped");
            reason
        });

        if let Some(recorder) = self.recorder.take() {
            recorder.finish_without_runtime();
        }
        // The workers of a simulated process are tasks, which end with the runtime.
        if !self.threads.is_empty() && !paxos_env::is_simulated() {
            self.wait_without_runtime();
        }
        self.shared.announce_stop(reason);
    }
}

async fn end_transport(replica: ReplicaId, released: Option<Released>) {
    if let Some(released) = released
        && timeout(END_TIMEOUT, released).await.is_err()
    {
        tracing::warn!(replica = replica.number(), "the transport has not released its sockets");
    }
}

async fn end_applier(replica: ReplicaId, mut applier: JoinHandle<()>) {
    if timeout(END_TIMEOUT, &mut applier).await.is_err() {
        tracing::warn!(
            replica = replica.number(),
            "aborted the state machine, which did not finish in time"
        );
        applier.abort();
        // The state machine may hold its own files and locks.
        let _ = timeout(ABORT_TIMEOUT, applier).await;
    }
}
