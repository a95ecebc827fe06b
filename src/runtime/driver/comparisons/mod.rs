//! The comparison of states: connects digests, audits and skips to the log and to the peers.
//!
//! The decisions are made in `equal_states`, without I/O.

mod agreement;
mod audit;
mod divergence;
mod skips;
mod view;

use std::collections::BTreeMap;

use paxos_core::ids::{ReplicaId, Slot, Time};
use paxos_core::replica::Replica;

use self::skips::Skipping;
use crate::equal_states::agreement::Agreement;
use crate::equal_states::audit::Comparison;
use crate::runtime::driver::{ClockWatch, Env, Links, Log, ProgressTracker, Snapshots};
use crate::types::error::StopReason;
use crate::types::machine::StateDigest;

#[derive(Default)]
pub(super) struct Comparisons {
    digests: Comparison<StateDigest>,
    /// The slot at which a majority had another digest, and the stop that waits for a verdict.
    outvoted: Option<Box<(Slot, StopReason)>>,
    skipping: Skipping,
    agreement: Agreement,
    /// As leader, the batches of requests that each member has taken since the last check.
    batches: BTreeMap<ReplicaId, u64>,
    /// When a hosted group's leader last proposed commands.
    proposed_at: Time,
}

/// What this part borrows for a call.
pub(super) struct Deps<'a> {
    pub(super) env: &'a Env,
    pub(super) replica: &'a mut Replica,
    pub(super) links: &'a mut Links,
    pub(super) log: &'a mut Log,
    pub(super) clocks: &'a mut ClockWatch,
    pub(super) progress: &'a ProgressTracker,
    pub(super) snapshots: &'a Snapshots,
}

impl Comparisons {
    /// Returns the last slot at which a majority had this replica's state.
    pub(super) fn confirmed(&self) -> Option<Slot> {
        self.digests.confirmed()
    }
}

#[cfg(test)]
mod tests;
