//! Which cluster serves after a restore or a recovery (docs/protocol.md §20).
//!
//! This folder owns [`Disputes`]. It may record orders, suspend the replicas and stop the node, but it
//! deletes no data. A cluster replaces another only if an operator's recorded order names it.
//!
//! | Module | Job |
//! |---|---|
//! | `first_start`, `verdict`, `contest`, `explicit_order` | Decide, without I/O, whether a node starts, stops, refuses requests or takes an order |
//! | `start_checks`, `rivals` | Probe for those decisions, and act on them |
//! | `conflict` | Stops a node that has lost |
//! | `supersede` | Records an explicit order |
//! | `tokens` | Keeps fencing tokens rising |
//! | `advice` | Writes the advice for operators |
//!
//! `verify/model/restores` compiles the decisions and the advice, and checks them exhaustively.

mod advice;
pub(super) mod conflict;
pub(super) mod contest;
mod explicit_order;
pub(super) mod first_start;
pub(super) mod rivals;
pub(super) mod start_checks;
pub(super) mod supersede;
pub(super) mod tokens;
pub(super) mod verdict;

use std::path::Path;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::ClusterId;
use paxos_core::membership::Membership;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::service::lineage::advice::Advice;
use crate::service::lineage::conflict::Conflict;
use crate::service::protocol::description::Description;
use crate::service::state::State;
use crate::settings::{AdminSocket, Settings};

/// The most other clusters that are remembered.
const RIVALS_MAX: usize = 16;

/// A node's knowledge of the clusters that compete with its own.
pub(crate) struct Disputes {
    state: Arc<State>,
    advice: Advice,
    /// One node of each other cluster that was met, most recent first.
    rivals: Mutex<Vec<Description>>,
    /// When this node first met the leader of a cluster that its order should stop.
    stop_expected_since: Mutex<Option<Instant>>,
    /// The newest membership that any member has reported.
    newest_membership: Mutex<Option<Membership>>,
    /// Set when the node must stop.
    conflict: watch::Sender<Option<Conflict>>,
}

impl Disputes {
    pub(crate) fn new(state: Arc<State>, settings: &Settings, dir: &Path) -> Self {
        let path = match &settings.admin {
            AdminSocket::At(socket) => socket,
            AdminSocket::InDir | AdminSocket::Off => dir,
        };
        Self {
            state,
            advice: Advice::for_path(path),
            rivals: Mutex::default(),
            stop_expected_since: Mutex::default(),
            newest_membership: Mutex::default(),
            conflict: watch::Sender::new(None),
        }
    }

    pub(crate) fn forget_rivals(&self) {
        self.rivals.lock().clear();
        *self.stop_expected_since() = None;
    }

    fn stop_expected_since(&self) -> MutexGuard<'_, Option<Instant>> {
        self.stop_expected_since.lock()
    }

    fn note_rival(&self, node: &Description) {
        let mut rivals = self.rivals.lock();
        rivals.retain(|known| known.cluster() != node.cluster());
        rivals.insert(0, node.clone());
        rivals.truncate(RIVALS_MAX);
    }

    /// Returns the node of `cluster` that was met last.
    pub(crate) fn rival(&self, cluster: ClusterId) -> Option<Description> {
        self.rivals.lock().iter().find(|node| node.cluster() == Some(cluster)).cloned()
    }

    /// Records a membership of this cluster, and returns the newest so far.
    fn note_membership(&self, membership: &Membership) -> Membership {
        let mut newest = self.newest_membership.lock();
        newest.take_if(|known| known.epoch() < membership.epoch());
        newest.get_or_insert_with(|| membership.clone()).clone()
    }

    /// Asks the node to stop. The first reason counts.
    pub(crate) fn stop(&self, conflict: Conflict) {
        self.conflict.send_modify(|first| {
            first.get_or_insert(conflict);
        });
    }

    pub(crate) fn has_lost(&self) -> bool {
        self.conflict.borrow().is_some()
    }
}

#[cfg(test)]
mod tests;
