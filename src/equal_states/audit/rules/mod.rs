//! Every decision of an audit, as one state machine without I/O: [`Audit`].
//!
//! The apply task feeds its [`AuditStatus`] with markers, and carries out the [`Task`]s. The driver
//! feeds it with frames and the time, and carries out the [`Output`]s and [`Proposal`]s.
//!
//! # Invariants
//!
//! - This folder imports only the rules on copies and on showing state,
//!   because verify/model/audits compiles it too.

mod auditor;
mod budget;
mod digests;
mod marker;
mod panics;
mod past;
mod report;
mod status;
mod verdict;
mod verification;

use core::time::Duration;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{Incarnation, ReplicaId, Slot, Time};

use self::auditor::Auditor;
pub(crate) use self::auditor::{CHECK_DELAY, Proposal};
pub(crate) use self::budget::Budget;
pub(crate) use self::digests::{Comparison, Mismatch, Outcome};
pub(crate) use self::marker::{Action, Marker, StringHash};
use self::panics::PanicWait;
pub(crate) use self::past::Past;
pub(crate) use self::report::{
    AuditFrame, Evidence, FIELDS_MAX, FieldDigest, Fingerprint, Provenance, Report, TurnFrame,
};
pub(crate) use self::status::{
    AuditStatus, Choice, Findings, RecordHead, Remedy, Replayed, Stop, Task,
};
use self::verification::Wait;
use crate::equal_states::copies::{Reason, may_replace};

/// Routine work that pauses a replica for longer than this is avoided where possible.
pub(crate) const LONG_PAUSE: Duration = Duration::from_millis(20);

/// The kind of state that a group's replicas compare.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) enum Subject {
    #[default]
    App,
    /// A state on disk with a running digest for each table.
    Tables,
}

/// What a check hashes.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Depth {
    /// The state in memory. This can show a difference between equal states.
    Quick,
    /// The state as a snapshot would restore it.
    Thorough,
    /// That, and the state that a replay from the last agreed snapshot gives.
    Replay,
}

/// What a replica knows about its group.
pub(crate) trait Group {
    fn id(&self) -> ReplicaId;
    fn incarnation(&self) -> Incarnation;
    fn leader(&self) -> Option<Ballot>;
    fn leads(&self) -> bool;
    /// Returns the other members of all memberships in effect.
    fn peers(&self) -> &[ReplicaId];
    fn is_voter(&self, id: ReplicaId) -> bool;
    /// Returns the last known incarnation of each peer.
    fn incarnations(&self) -> impl Iterator<Item = (ReplicaId, Incarnation)>;
    /// Returns the peers that can answer a check.
    fn audited_peers(&self) -> impl Iterator<Item = (ReplicaId, Incarnation)>;
    /// Returns whether a member takes part in these audits, or `None` if it has not announced its
    /// release since it connected.
    fn is_audited(&self, id: ReplicaId) -> Option<bool>;
    fn committed(&self) -> Slot;
    /// Returns the last slot that the leader is known to have committed.
    fn committed_by_leader(&self) -> Slot;
    fn applied(&self) -> Slot;
    /// Returns whether this is one of a host's many groups.
    fn is_hosted(&self) -> bool;
    /// Returns whether a peer's copy is being written over the state.
    fn is_being_replaced(&self) -> bool;
    /// Returns whether the apply task waits for the snapshot of a repair.
    fn is_repairing(&self) -> bool;
    fn timeouts(&self) -> Timeouts;

    /// Returns the member that has taken nearly all requests since the last check, if there is one.
    fn busiest(&self) -> Option<ReplicaId> {
        None
    }

    fn members(&self) -> impl Iterator<Item = ReplicaId> {
        self.peers().iter().copied().chain([self.id()])
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    pub(crate) heartbeat: Duration,
    pub(crate) election: Duration,
    pub(crate) request: Duration,
}

/// A report, and what it took to make it.
#[derive(Debug)]
pub(crate) struct Inspected {
    pub(crate) slot: Slot,
    pub(crate) report: Report,
    pub(crate) depth: Depth,
    /// The CPU time of the hashing. The replica paused for it, unless it had a fork.
    pub(crate) cost: Duration,
    pub(crate) is_forked: bool,
}

/// Something that the driver must do.
#[derive(Debug)]
pub(crate) enum Output {
    /// Send a frame about the check in a slot. The receiver may be this replica.
    Send(ReplicaId, Slot, AuditFrame),
    /// Publish that a majority had this replica's state at a slot.
    Confirmed(Slot),
    /// Look again at the requests that wait for a comparison.
    ResumeRequests,
    /// Warn that tables serve although no peer has compared them.
    NotCompared,
}

/// One replica's part in its group's audits.
#[derive(Debug)]
pub(crate) struct Audit {
    pub(crate) status: AuditStatus,
    auditor: Auditor,
    wait: Option<Wait>,
    panic_wait: Option<PanicWait>,
    /// This replica's report, until it knows the leader and its release.
    unsent: Option<(Slot, Box<Report>)>,
    outputs: Vec<Output>,
}

impl Audit {
    /// With `may_guess`, this replica as a leader chooses a state where it would otherwise wait.
    pub(crate) fn new(status: AuditStatus, cpu: Budget, may_guess: bool) -> Self {
        let auditor = Auditor::new(status.subject(), cpu, may_guess);
        Self { status, auditor, wait: None, panic_wait: None, unsent: None, outputs: Vec::new() }
    }

    pub(crate) fn take_outputs(&mut self) -> Vec<Output> {
        core::mem::take(&mut self.outputs)
    }

    /// Returns when [`Audit::tick`] is due. Heartbeats drive the steps that have no timer.
    pub(crate) fn wake_at(&self, now: Time) -> Option<Time> {
        self.auditor.wake_at(now).into_iter().chain(self.asks_at()).min()
    }

    /// Returns whether the group should stay awake.
    pub(crate) fn is_busy(&self, now: Time) -> bool {
        self.asks_at().is_some() || self.auditor.is_busy(now)
    }

    /// Returns how long to wait for a peer that does about as much work as a check.
    pub(crate) fn peer_timeout(&self, group: &impl Group) -> Duration {
        self.auditor.peer_timeout(group)
    }

    pub(crate) fn on_inspected(&mut self, group: &impl Group, inspected: Inspected, now: Time) {
        self.status.note_peers(group.incarnations());
        self.auditor.note_cost(&inspected, now);
        self.wait_at_least_until(now.after(self.peer_timeout(group) * 2));
        let mut report = Box::new(inspected.report);
        self.status.amend(&mut report);
        self.unsent = Some((inspected.slot, report));
    }

    pub(crate) fn on_frame(
        &mut self,
        group: &impl Group,
        from: (ReplicaId, Incarnation),
        slot: Slot,
        frame: AuditFrame,
    ) {
        let before = (self.status.is_unverified(), self.status.unconfirmed_panic());
        match frame {
            AuditFrame::ReportWithPast(..) => {
                let mut report = frame.into_report().expect("this frame holds a report");
                report.is_recomputed = self.status.subject() == Subject::App
                    && core::mem::take(&mut report.is_panic_inherited);
                self.auditor.on_report(group, from, slot, report);
            }
            AuditFrame::Recheck => self.auditor.on_request(group, from, slot),
            AuditFrame::ConfirmedWithPast(past) => self.on_confirmed(group, slot, past),
            AuditFrame::PastOfSource(past) => self.status.on_past_of_source(slot, past),
            AuditFrame::Verified if !group.is_being_replaced() => self.status.on_verified(slot),
            AuditFrame::Verified
            | AuditFrame::Retired0
            | AuditFrame::Retired1
            | AuditFrame::Retired3
            | AuditFrame::Retired5
            | AuditFrame::Turn(_)
            | AuditFrame::Skip(_)
            | AuditFrame::Digest(_) => {}
        }

        if before != (self.status.is_unverified(), self.status.unconfirmed_panic()) {
            self.outputs.push(Output::ResumeRequests);
        }
    }

    fn on_confirmed(&mut self, group: &impl Group, slot: Slot, past: Past) {
        self.outputs.push(Output::Confirmed(slot));
        if !group.is_being_replaced() {
            self.status.on_confirmed(slot, Some(past));
        }
    }

    /// Asks the leader for a check, so that it learns of an operator's choice or compares tables.
    pub(crate) fn request_check(&mut self, group: &impl Group, applied: Slot) {
        if let Some(leader) = group.leader().map(Ballot::leader)
            && group.is_audited(leader) == Some(true)
        {
            let is_app = self.status.subject() == Subject::App;
            let slot = if is_app { Slot::ZERO } else { applied };
            if leader == group.id() {
                self.auditor.on_request(group, (leader, group.incarnation()), slot);
            } else {
                self.outputs.push(Output::Send(leader, slot, AuditFrame::Recheck));
            }
        }
    }

    /// Tells a leader that it has just proposed the first commands for a while.
    pub(crate) fn on_rare_commands(&mut self, group: &impl Group, now: Time) {
        self.auditor.check_promptly(group, now);
    }

    /// Handles a peer's copy of `slot`, which may have skipped a check that the leader waits for.
    pub(crate) fn on_copied(&mut self, group: &impl Group, slot: Slot) {
        if self.status.is_diverged() && !group.is_repairing() {
            self.request_check(group, slot);
        }
    }

    /// Returns whether a repair may begin.
    pub(crate) fn accepts_source(&self, group: &impl Group, source: ReplicaId) -> bool {
        let has_source_restarted = group
            .incarnations()
            .any(|(id, now)| id == source && self.status.has_restarted(id, now));
        may_replace(Reason::Verdict { has_source_restarted })
    }

    /// Returns whether a majority with another digest stops this replica, although audits compare
    /// it with them. Those weigh more than the numbers, so they decide first. Rule H2.
    pub(crate) fn yields_to_majority(&self) -> bool {
        self.status.subject() == Subject::App && self.status.has_lost()
    }

    /// Advances as far as it can. If the result is proposed, the next input is [`Audit::on_proposed`].
    pub(crate) fn tick(&mut self, group: &impl Group, now: Time) -> Option<Proposal> {
        self.send_report(group);
        self.tend_verification(group, now);
        self.tend_panic(group, now);
        if !group.leads() {
            self.auditor.stand_down();
            return None;
        }

        if group.peers().is_empty() {
            self.status.confirm_only_member(group.id());
        }
        self.auditor.judge_check(group, &mut self.outputs, now);
        self.auditor.schedule_check(group, self.status.is_diverged(), now);
        self.auditor.proposal(group, now)
    }

    pub(crate) fn on_proposed(
        &mut self,
        group: &impl Group,
        proposal: Proposal,
        slot: Slot,
        now: Time,
    ) {
        self.auditor.on_proposed(group, proposal, slot, now);
        self.auditor.schedule_check(group, self.status.is_diverged(), now);
    }

    fn send_report(&mut self, group: &impl Group) {
        if self.unsent.is_some()
            && let Some(leader) = group.leader().map(Ballot::leader)
            && group.is_audited(leader).is_some()
            && let Some((slot, report)) = self.unsent.take()
        {
            if leader == group.id() {
                self.auditor.on_report(group, (leader, group.incarnation()), slot, *report);
            } else {
                self.outputs.push(Output::Send(leader, slot, AuditFrame::of_report(report)));
            }
        }
    }
}
