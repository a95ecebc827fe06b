//! Carries out the repairs of [`crate::StateFiles`], with bytes from any peer that has them.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use paxos_core::ids::ReplicaId;
use tokio::time::{sleep, timeout};

use super::meters::Place;
use super::{LocalReplica, RETRY_PAUSE_MIN, retry_pauses};
use crate::base::problem::Problem;
use crate::low_level::node::access::NodeAccess;
use crate::runtime::switch::CallError;
use crate::service::groups::moves::leads;
use crate::types::machine::files::{DamagedPart, RepairStep};

/// The problem of a replica with damaged parts.
pub(crate) const STATE_REPAIR: &str = "state_repair";

/// Returns whether every peer has been asked for a damaged part, and none has it.
pub(crate) fn is_beyond_repair(node: &NodeAccess) -> bool {
    node.lacks_source()
}

/// Why a part cannot be repaired now.
enum Obstacle {
    /// A peer that may have the bytes does not answer.
    Unreachable,
    /// This peer may have them, but its release does not serve repairs.
    Outdated(ReplicaId),
    /// No peer has them.
    NoSource,
    Failed(io::Error),
}

fn problem(cause: &str, obstacle: Option<&Obstacle>) -> Problem {
    let (cause, remedy) = match obstacle {
        None | Some(Obstacle::Unreachable) => (
            cause.to_owned(),
            "keep the other replicas running until it is repaired from them, and check the disk",
        ),
        Some(Obstacle::Failed(error)) => (
            format!("{cause}, and its repair failed: {error}"),
            "correct the cause; the repair is tried again by itself",
        ),
        Some(Obstacle::Outdated(_)) => (
            cause.to_owned(),
            "upgrade the other replicas' hosts, whose release cannot repair it, or replace this node",
        ),
        Some(Obstacle::NoSource) => (
            format!("{cause}, and no running replica has an intact copy"),
            "start the other replicas, delete that data through the service, or restore a backup",
        ),
    };
    Problem::unready(STATE_REPAIR, cause, remedy).quoting_data()
}

impl LocalReplica<'_> {
    pub(super) async fn keep_repairing_parts(&self) -> ! {
        loop {
            self.dir.repair_requested().await;
            Box::pin(self.repair_parts()).await;
        }
    }

    /// Makes attempts until no part is damaged.
    async fn repair_parts(&self) {
        let meters = &self.groups.damage_meters;
        let mut known = BTreeSet::new();
        let mut backoff = retry_pauses();
        loop {
            let attempt = self.dir.begin_repair();
            let was_incomplete = self.node.is_incomplete();
            let parts = self.dir.with_files(|files| Ok(files.damaged())).await;
            let parts = parts.ok().flatten().unwrap_or_default();
            if was_incomplete || self.node.is_incomplete() {
                // A copy may keep damaged parts, which are listed once it is complete.
                drop(attempt);
                sleep(RETRY_PAUSE_MIN).await;
                continue;
            }

            self.node.set_damaged_parts(!parts.is_empty());
            if parts.is_empty() {
                self.node.set_lacks_source(false);
                return self.node.problems().clear(STATE_REPAIR);
            }

            for part in parts.iter().filter(|part| known.insert(part.id)) {
                meters.count_found(Place::State);
                self.report(&part.cause, None);
            }

            let mut blocked = None;
            for DamagedPart { id, cause } in parts {
                if let Err(obstacle) = self.repair_part(id).await {
                    blocked.get_or_insert((cause, obstacle));
                } else {
                    tracing::warn!(cause, "repaired a part of {}; check the device", self.group);
                    meters.count_repaired(Place::State);
                    known.remove(&id);
                }
            }
            drop(attempt);

            if let Some((cause, obstacle)) = blocked {
                self.report(&cause, Some(&obstacle));
                self.hand_over(&obstacle).await;
            } else {
                backoff = retry_pauses();
            }
            let _ = timeout(backoff.next_pause(), self.dir.repair_requested()).await;
        }
    }

    fn report(&self, cause: &str, obstacle: Option<&Obstacle>) {
        let lacks_source = matches!(obstacle, Some(Obstacle::NoSource));
        self.node.set_lacks_source(lacks_source);
        self.node.problems().report(problem(cause, obstacle));
    }

    /// Lets a replica lead that may be able to serve the damaged part.
    async fn hand_over(&self, obstacle: &Obstacle) {
        let successor = match obstacle {
            Obstacle::Outdated(host) => Some(*host),
            Obstacle::Failed(_) => None,
            Obstacle::Unreachable | Obstacle::NoSource => return,
        };
        if leads(self.node) {
            // The next attempt tries again.
            let _transferred = self.node.transfer(successor).await;
        }
    }

    async fn repair_part(&self, part: u64) -> Result<(), Obstacle> {
        let mut peers = self.peers();
        let mut step = RepairStep::Continue;
        loop {
            step = match step {
                RepairStep::Continue => self.advance(part, Bytes::new()).await?,
                RepairStep::Fetch(request) => self.fetch(part, request, &mut peers).await?,
                RepairStep::Done => return Ok(()),
            };
        }
    }

    async fn advance(&self, part: u64, reply: Bytes) -> Result<RepairStep, Obstacle> {
        let step = self.dir.with_files(move |files| files.repair(part, &reply)).await;
        // Without files, the next attempt finds nothing to repair.
        step.map_err(Obstacle::Failed)?.ok_or(Obstacle::Unreachable)
    }

    /// Asks one peer after another until the repair advances, and leaves that peer first in line.
    async fn fetch(
        &self,
        part: u64,
        request: Bytes,
        peers: &mut [ReplicaId],
    ) -> Result<RepairStep, Obstacle> {
        let mut obstacle = Obstacle::NoSource;
        for _ in 0..peers.len() {
            match self.ask_for_part(peers[0], &request).await {
                Ok(reply) => {
                    let fetched_bytes = &self.groups.damage_meters.fetched_bytes;
                    fetched_bytes.fetch_add(reply.len() as u64, Ordering::Relaxed);
                    let step = self.advance(part, reply).await?;
                    if step != RepairStep::Fetch(request.clone()) {
                        return Ok(step);
                    }
                }
                Err(CallError::NotServed(host)) => obstacle = Obstacle::Outdated(host),
                Err(_) if matches!(obstacle, Obstacle::NoSource) => {
                    obstacle = Obstacle::Unreachable;
                }
                Err(_) => {}
            }
            peers.rotate_left(1);
        }
        Err(obstacle)
    }
}
