//! Asks for the comparison that tables wait for before they serve, and ends that wait. Rule H18.
//!
//! # Invariants
//!
//! - The wait does not time out while the replica catches up with a leader that can compare it.
//! - Without a leader, a timeout lets reads through, but the tables remain unverified.

use paxos_core::ballot::Ballot;
use paxos_core::ids::{Slot, Time};

use crate::base::audit::AuditFrame;
use crate::runtime::driver::Driver;
use crate::runtime::driver::upgrade::TABLE_AUDITS;
use crate::runtime::mailbox::ApplyMsg;

#[derive(Debug, Default)]
pub(super) struct Verification {
    /// The slot of the last check that this replica has answered.
    reported: Option<Slot>,
    wait: Option<Wait>,
}

#[derive(Debug)]
struct Wait {
    /// When it counts as certain that no peer will answer.
    deadline: Time,
    /// When the leader is asked again. `None` once a wait without a leader has timed out.
    ask_at: Option<Time>,
    leader: Option<Ballot>,
    applied: Slot,
}

impl Verification {
    /// Records a report whose verdict may take until `deadline`.
    pub(super) fn on_report(&mut self, slot: Slot, deadline: Time) {
        self.reported = Some(slot);
        if let Some(wait) = &mut self.wait {
            wait.deadline = wait.deadline.max(deadline);
        }
    }

    pub(super) fn wake_at(&self) -> Option<Time> {
        self.wait.as_ref()?.ask_at
    }
}

impl Driver {
    /// Returns whether the current tables are those that were reported for the check in `slot`.
    fn has_reported(&self, slot: Slot) -> bool {
        let reported = self.auditor.as_ref().and_then(|auditor| auditor.verification.reported);
        reported == Some(slot) && !self.is_replacing_state()
    }

    /// Handles the leader's notice that the check in `slot` has kept these tables.
    pub(super) fn on_verified(&mut self, slot: Slot) {
        if self.has_reported(slot) {
            self.end_verification();
        }
    }

    /// Handles the leader's notice that the check in `slot` has found a majority with these tables.
    pub(super) fn on_confirmed(&self, slot: Slot) {
        if self.has_reported(slot) {
            self.shared.standing.get().inspect(|standing| standing.confirm());
        }
    }

    /// Makes the notices about earlier checks void, because a copy of `slot` has replaced the tables.
    pub(super) fn on_tables_restored(&mut self, slot: Slot) {
        self.auditor.iter_mut().for_each(|auditor| auditor.verification.reported = None);

        // The leader may be waiting for a report on a check that the copy has skipped.
        let needs_verdict =
            self.audits_tables() && self.shared.is_diverged() && !self.repair.is_fetching();
        if let Some(ballot) = self.leader.filter(|_| needs_verdict) {
            self.send_audit(ballot.leader(), slot, AuditFrame::Recheck);
        }
    }

    fn end_verification(&mut self) {
        self.shared.standing.get().inspect(|standing| standing.set_verified(true));
        self.resume_requests();
    }

    fn resume_requests(&mut self) {
        self.apply_tx.send(ApplyMsg::Read(Slot::ZERO, Vec::new()));
        self.shared.wake();
    }

    /// Returns whether no check can take place under the current leader, because of the releases
    /// that the members run, or because there is only one.
    fn is_never_compared(&self) -> bool {
        let omits = |peer| self.releases.omits(peer, TABLE_AUDITS);
        if self.leads {
            self.replica.peers().iter().copied().all(omits)
        } else {
            self.leader.map(Ballot::leader).is_some_and(omits)
        }
    }

    pub(super) fn tend_verification(&mut self, now: Time) {
        let Some(auditor) = &mut self.auditor else { return };
        let wait = auditor.verification.wait.take();
        // A verdict decides when a diverged replica serves.
        if !self.shared.is_unverified() || self.shared.is_diverged() {
            return;
        }
        if self.is_never_compared() {
            if self.replica.peers().is_empty() {
                // The only member is a majority.
                self.shared.standing.get().inspect(|standing| standing.confirm());
            }
            return self.end_verification();
        }

        let mut wait = self.extend_wait(wait, now);
        let is_over = wait.deadline <= now;
        if is_over && self.leader.is_some() {
            tracing::warn!(replica = self.id.number(), "no peer has compared the tables in time");
            return self.end_verification();
        }
        if self.shared.standing.get().is_some_and(|standing| standing.set_leaderless(is_over)) {
            self.resume_requests();
        }

        if is_over {
            wait.ask_at = None;
        } else if wait.ask_at.is_none_or(|at| at <= now) {
            wait.ask_at = Some(now.after(self.config.heartbeat_interval));
            if self.may_be_compared() && !self.is_replacing_state() && !self.repair.is_fetching() {
                self.request_check();
            }
        }
        if let Some(auditor) = &mut self.auditor {
            auditor.verification.wait = Some(wait);
        }
    }

    fn may_be_compared(&self) -> bool {
        if self.leads { self.audited_peers().next().is_some() } else { self.leader.is_some() }
    }

    /// Begins a wait, or moves its deadline if a comparison is on its way.
    fn extend_wait(&self, wait: Option<Wait>, now: Time) -> Wait {
        let deadline = now.after(self.options.request_timeout / 2);
        let applied = self.shared.applied();
        let new = Wait { deadline, ask_at: None, leader: self.leader, applied };
        let Some(wait) = wait.filter(|wait| wait.leader == self.leader) else { return new };

        let elsewhere = self.leader.map(|ballot| self.progress.committed_by(ballot.leader()));
        let committed = self.replica.committed().max(elsewhere.unwrap_or_default());
        let is_catching_up = applied != wait.applied || applied < committed;
        if self.is_replacing_state() || is_catching_up && self.may_be_compared() {
            Wait { deadline: deadline.max(wait.deadline), applied, ..wait }
        } else {
            wait
        }
    }
}
