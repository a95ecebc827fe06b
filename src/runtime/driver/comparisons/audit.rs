//! Gives the audit its frames and the time, and sends and proposes what it asks for.

use core::time::Duration;
use std::sync::Arc;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{Incarnation, LogClock, ReplicaId, Slot, Time};
use paxos_core::port::DiskSpace;

use super::view::View;
use super::{Comparisons, Deps};
use crate::base::task::spawn_boxed;
use crate::equal_states::audit::{
    Action, Audit, AuditFrame, CHECK_DELAY, Group, Inspected, Marker, Output, Proposal, StringHash,
    Subject,
};
use crate::runtime::driver::leadership::Verdict;
use crate::runtime::driver::links::upgrade::{AUDITS, XXH3_CHECKS};
use crate::runtime::driver::{Env, client_id};
use crate::runtime::mailbox::ApplyMsg;
use crate::runtime::shared::Closing;

impl Comparisons {
    /// Counts a batch of requests from a member's clients, so that long checks can leave it out.
    pub(crate) fn note_requests_at(&mut self, env: &Env, id: ReplicaId) {
        if env.leads && env.audit_subject() == Some(Subject::App) {
            *self.batches.entry(id).or_default() += 1;
        }
    }

    /// Gives the audit an input, and carries out its outputs.
    fn drive_audit(&mut self, deps: &mut Deps<'_>, input: impl FnOnce(&mut Audit, &View<'_>)) {
        if let Some(audit) = deps.env.shared.audit() {
            let ((), outputs) = audit.drive(|audit| input(audit, &self.view(deps)));
            self.carry_out_audit(deps, outputs);
        }
    }

    fn carry_out_audit(&mut self, deps: &mut Deps<'_>, outputs: Vec<Output>) {
        for output in outputs {
            match output {
                Output::Send(to, slot, frame) => self.send_audit(deps, to, slot, frame),
                Output::Confirmed(slot) => {
                    self.confirm_state(deps.env, slot);
                    super::agreement::on_confirmed(deps.env, slot);
                    deps.env.mark_status_changed();
                }
                Output::ResumeRequests => {
                    deps.env.apply_tx.send(ApplyMsg::Read(Slot::ZERO, Vec::new()));
                    deps.env.shared.wake();
                }
                Output::NotCompared => {
                    let replica = deps.env.id.number();
                    tracing::warn!(replica, "no peer has compared the tables in time");
                }
            }
        }
    }

    /// Returns whether audits compare this node with all these peers.
    pub(super) fn is_audited_with(&self, deps: &Deps<'_>, peers: &[ReplicaId]) -> bool {
        let mut others = peers.iter().copied().chain(deps.env.leader.map(Ballot::leader));
        deps.env.audit_subject().is_some()
            && others.all(|id| self.view(deps).is_audited(id) == Some(true))
    }

    /// Records the slot from which this node has run beside a release without audits.
    pub(crate) fn note_unaudited_peer(deps: &Deps<'_>, peer: ReplicaId) {
        if let Some(audit) = deps.env.shared.audit()
            && deps.links.releases().omits(peer, AUDITS)
            && audit.change(|status| status.on_unaudited_peer(deps.replica.committed()))
        {
            // If this fails, the next snapshot tries again and reports the error.
            spawn_boxed(Arc::clone(audit).store());
        }
    }

    fn send_audit(&mut self, deps: &mut Deps<'_>, to: ReplicaId, slot: Slot, frame: AuditFrame) {
        if to == deps.env.id {
            self.on_audit_frame(deps, to, deps.env.incarnation, slot, frame);
        } else {
            deps.links.send_audit_frame(deps.env, to, slot, frame);
        }
    }

    pub(crate) fn on_audit_frame(
        &mut self,
        deps: &mut Deps<'_>,
        from: ReplicaId,
        origin: Incarnation,
        slot: Slot,
        frame: AuditFrame,
    ) {
        if let AuditFrame::Digest(digest) = frame {
            return self.on_peer_tables(deps, from, slot, digest);
        }
        self.drive_audit(deps, |audit, group| audit.on_frame(group, (from, origin), slot, frame));
    }

    pub(crate) fn request_check(&mut self, deps: &mut Deps<'_>) {
        self.drive_audit(deps, |audit, group| audit.request_check(group, group.applied()));
    }

    /// Notes that this step has proposed commands. Returns whether a check may now be due. One that
    /// is proposed in the same step shares their fsyncs and frames.
    pub(crate) fn on_commands_proposed(&mut self, deps: &mut Deps<'_>, now: Time) -> bool {
        let pause = now.since(core::mem::replace(&mut self.proposed_at, now));
        let are_rare = pause >= CHECK_DELAY && deps.env.audit_subject().is_some();
        if are_rare {
            self.drive_audit(deps, |audit, group| audit.on_rare_commands(group, now));
        }
        are_rare
    }

    /// Tells the audit that a peer's copy of `slot` has replaced the state.
    pub(crate) fn on_state_copied(&mut self, deps: &mut Deps<'_>, slot: Slot) {
        self.outvoted = None;
        self.drive_audit(deps, |audit, group| audit.on_copied(group, slot));
    }

    /// Advances the audit. Returns the verdict, if it has proposed one.
    pub(crate) fn advance_audit(
        &mut self,
        deps: &mut Deps<'_>,
        is_history_verified: bool,
        now: Time,
    ) -> Option<Verdict> {
        self.tend_agreement(deps);
        let audit = deps.env.shared.audit()?;
        let (proposal, outputs) = audit.drive(|audit| audit.tick(&self.view(deps), now));
        let mut verdict = None;
        if let Some(proposal) = proposal.filter(|_| is_history_verified)
            && let Some(slot) = Self::propose_markers(deps, &proposal, &proposal.actions, now)
        {
            // Markers without a check begin one, and the others carry its verdict.
            if proposal.check > Slot::ZERO {
                verdict = Some(Verdict::new(deps.env.leader, &proposal.asked, &proposal.actions));
            } else {
                self.batches.clear();
            }
            if let Some(repeated) = proposal.repeated {
                Self::propose_markers(deps, &proposal, &[repeated], now);
            }
            self.drive_audit(deps, |audit, group| audit.on_proposed(group, proposal, slot, now));
        }

        self.carry_out_audit(deps, outputs);
        verdict
    }

    /// Returns the markers' slot, or `None` if nothing can be proposed now.
    fn propose_markers(
        deps: &mut Deps<'_>,
        proposal: &Proposal,
        actions: &[(ReplicaId, Action)],
        now: Time,
    ) -> Option<Slot> {
        if deps.log.holds_commands(deps.replica)
            || deps.log.disk_space() == DiskSpace::Full
            || deps.env.shared.closing() != Closing::No
        {
            return None;
        }

        let subject = deps.env.audit_subject()?;
        // The leader chooses for all. A replica that chose by the announcements that it has heard
        // would differ from its peers for as long as one link is down.
        let knows_xxh3 =
            |id: &ReplicaId| *id == deps.env.id || deps.links.releases().knows(*id, XXH3_CHECKS);
        let strings = if subject == Subject::App && proposal.asked.keys().all(knows_xxh3) {
            StringHash::Xxh3
        } else {
            StringHash::Chained
        };
        let encode = |&(id, action): &(ReplicaId, Action)| {
            let to = client_id(id, proposal.asked[&id]);
            Marker { subject, to, check: proposal.check, action, strings }.encode()
        };
        let markers: Vec<_> = actions.iter().map(encode).collect();

        let Deps { env, replica, clocks, .. } = deps;
        Some(clocks.propose_stamped(env, replica, markers, LogClock::default(), now).ok()?.slot)
    }

    pub(crate) fn on_inspected(&mut self, deps: &mut Deps<'_>, inspected: Inspected, now: Time) {
        deps.env.shared.meters.state_checks.add(1);
        deps.env.shared.meters.state_check_microseconds.add(inspected.cost.as_micros() as u64);
        self.drive_audit(deps, |audit, group| audit.on_inspected(group, inspected, now));
    }

    /// Returns how long a repair waits for its source, or `None` if it must not use that one.
    pub(crate) fn patience_with(
        &self,
        deps: &Deps<'_>,
        source: Option<ReplicaId>,
    ) -> Option<Duration> {
        let group = self.view(deps);
        let patience = |audit: &Audit| {
            source
                .is_none_or(|id| self.is_stuck() || audit.accepts_source(&group, id))
                .then(|| audit.peer_timeout(&group))
        };
        deps.env.read_audit(patience).flatten()
    }
}
