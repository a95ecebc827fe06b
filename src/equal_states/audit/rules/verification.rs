//! Asks for the comparison that tables wait for before they serve, and ends that wait. Rule H18.
//!
//! # Invariants
//!
//! - The wait does not time out while the replica catches up with a leader that can compare it.
//! - Without a leader, a timeout lets reads through, but the tables remain unverified.

use paxos_core::ballot::Ballot;
use paxos_core::ids::{Slot, Time};

use super::{Audit, Group, Output};
use crate::equal_states::visibility::{AuditFacts, Verification};

#[derive(Debug)]
pub(super) struct Wait {
    /// When it counts as certain that no peer will answer.
    deadline: Time,
    /// When the leader is asked again. `None` once a wait without a leader has timed out.
    ask_at: Option<Time>,
    leader: Option<Ballot>,
    applied: Slot,
}

/// Returns whether no check can take place under the current leader, because of the releases that
/// the members run, or because there is only one.
fn is_never_compared(group: &impl Group) -> bool {
    let omits = |peer| group.is_audited(peer) == Some(false);
    if group.leads() {
        group.peers().iter().copied().all(omits)
    } else {
        group.leader().map(Ballot::leader).is_some_and(omits)
    }
}

fn may_be_compared(group: &impl Group) -> bool {
    if group.leads() { group.audited_peers().next().is_some() } else { group.leader().is_some() }
}

/// Begins a wait, or moves its deadline if a comparison is on its way.
fn extend(wait: Option<Wait>, group: &impl Group, now: Time) -> Wait {
    let deadline = now.after(group.timeouts().request / 2);
    let applied = group.applied();
    let new = Wait { deadline, ask_at: None, leader: group.leader(), applied };
    let Some(wait) = wait.filter(|wait| wait.leader == group.leader()) else { return new };

    let committed = group.committed().max(group.committed_by_leader());
    let is_catching_up = applied != wait.applied || applied < committed;
    if group.is_being_replaced() || is_catching_up && may_be_compared(group) {
        Wait { deadline: deadline.max(wait.deadline), applied, ..wait }
    } else {
        wait
    }
}

impl Audit {
    /// Returns what the rule on showing state needs to know.
    pub(crate) fn facts(&self) -> AuditFacts {
        let mut facts = self.status.facts();
        let is_over = self.wait.as_ref().is_some_and(|wait| wait.ask_at.is_none());
        if is_over && facts.verification == Verification::Awaited {
            facts.verification = Verification::Leaderless;
        }
        facts
    }

    pub(super) fn asks_at(&self) -> Option<Time> {
        let after_panic = self.panic_wait.as_ref().map(|wait| wait.ask_at);
        self.wait.as_ref().and_then(|wait| wait.ask_at).into_iter().chain(after_panic).min()
    }

    pub(super) fn wait_at_least_until(&mut self, deadline: Time) {
        if let Some(wait) = &mut self.wait {
            wait.deadline = wait.deadline.max(deadline);
        }
    }

    pub(super) fn tend_verification(&mut self, group: &impl Group, now: Time) {
        let wait = self.wait.take();
        // A verdict decides when a diverged replica serves.
        if !self.status.is_unverified() || self.status.is_diverged() {
            return;
        }
        if is_never_compared(group) {
            return self.end_verification();
        }

        let mut wait = extend(wait, group, now);
        let is_over = wait.deadline <= now;
        if is_over && group.leader().is_some() {
            self.outputs.push(Output::NotCompared);
            return self.end_verification();
        }

        if is_over {
            self.outputs.extend(wait.ask_at.take().map(|_| Output::ResumeRequests));
        } else if wait.ask_at.is_none_or(|at| at <= now) {
            wait.ask_at = Some(now.after(group.timeouts().heartbeat));
            if may_be_compared(group) && !group.is_being_replaced() && !group.is_repairing() {
                self.request_check(group, group.applied());
            }
        }
        self.wait = Some(wait);
    }

    fn end_verification(&mut self) {
        self.status.verify();
        self.outputs.push(Output::ResumeRequests);
    }
}
