//! Who should lead: this replica's fitness and priority, the choice of a successor, and transfers.
//!
//! The replica runs the elections and the transfers themselves.

mod distance;
mod handover;
mod leader_loss;
mod priority;
mod successor;
mod transfer;
mod verdict;

pub(super) use self::verdict::Verdict;

use paxos_core::ids::{ReplicaId, Time};
use paxos_core::port::DiskSpace;
use paxos_core::replica::Replica;

use self::handover::Handover;
use self::transfer::Transfers;
use crate::runtime::driver::{Env, Links, Timing};

#[derive(Debug, Default)]
pub(super) struct Leadership {
    handover: Handover,
    transfers: Transfers,
    /// Whether the host spreads the leaders of its groups.
    balances_leaders: bool,
    /// The host that the program wants to lead, instead of the one that the group's id selects.
    preferred_host: Option<ReplicaId>,
    verdict: Verdict,
    /// The deadline for warning that there is still no leader.
    warn_leaderless: Option<Time>,
}

/// What this part borrows for a call.
pub(super) struct Deps<'a> {
    pub(super) env: &'a Env,
    pub(super) replica: &'a mut Replica,
    pub(super) links: &'a mut Links,
    pub(super) timing: &'a Timing,
}

/// What other parts know about this replica's fitness at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Condition {
    pub(super) disk_space: DiskSpace,
    /// Whether the state machine has lagged for longer than a request may take.
    pub(super) is_behind: bool,
    pub(super) replacement: Replacement,
    pub(super) now: Time,
}

/// Whether a peer's state is replacing this replica's.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Replacement {
    None,
    Running,
    /// A repair has taken longer than another replica would need to take over.
    Slow,
}

impl Leadership {
    pub(super) fn set_balancing(&mut self, balances_leaders: bool) {
        self.balances_leaders = balances_leaders;
    }

    pub(super) fn on_verdict(&mut self, verdict: Verdict) {
        self.verdict = verdict;
    }

    /// Returns the time at which even a quiescent replica must check its fitness again.
    pub(super) fn check_at(&self) -> Option<Time> {
        self.handover.due()
    }

    pub(super) fn wake_at(&self, now: Time) -> Option<Time> {
        self.transfers.due().filter(|at| *at > now)
    }
}

#[cfg(test)]
mod tests;
