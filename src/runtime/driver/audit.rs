//! Schedules audits on the leader, collects the reports and proposes the verdicts.
//!
//! # Invariants
//!
//! - A leader runs one check at a time.
//! - A group whose reachable replicas were compared after its last command has no audit timer.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{Incarnation, ReplicaId, Slot, Time};
use paxos_core::port::DiskSpace;
use paxos_core::trace::Event;

use crate::base::audit::{
    Action, AuditFrame, Budget, Depth, Electorate, Impasse, LONG_PAUSE, Loser, Marker, Report,
    Subject, Verdict,
};
use crate::runtime::driver::upgrade::{AUDITS, EVIDENCE, TABLE_AUDITS};
use crate::runtime::driver::verification::Verification;
use crate::runtime::driver::{Driver, client_id};
use crate::runtime::mailbox::{AuditEvent, OpenRequest, SnapshotJob};
use crate::runtime::shared::Closing;
use crate::runtime::wire::frame::HostFrame;

/// The time from a command to the check that covers it, if the budget allows.
const CHECK_DELAY: Duration = Duration::from_millis(750);
/// Checks take one part in this many of one core's time.
const CPU_SHARE: u32 = 50;
/// The time over which unused CPU budget accumulates.
const CPU_BURST: Duration = Duration::from_secs(10);
/// The CPU time that is budgeted for a check's slot, frames and thread.
const CHECK_OVERHEAD: Duration = Duration::from_micros(250);
/// A leader orders this many repairs without delay, and then one per [`REPAIR_INTERVAL`].
const REPAIR_BURST: u32 = 100;
const REPAIR_INTERVAL: Duration = Duration::from_secs(10);
/// How long absent members get to return before a verdict without a majority.
const ABSENCE_GRACE: Duration = Duration::from_secs(1);
/// A check with a replay may take this many times as long as another.
const REPLAY_PATIENCE: u32 = 100;

/// The driver's part of an audit.
#[derive(Debug, Default)]
pub(super) struct Auditor {
    cpu: Budget,
    repairs: Budget,
    /// The CPU time of this replica's last quick and thorough checks.
    quick_cost: Duration,
    thorough_cost: Duration,
    /// Whether the last quick check paused this replica for more than [`LONG_PAUSE`].
    pauses_long: bool,
    /// The CPU time that was taken from the budget for the next check when it was scheduled.
    reserved: Duration,
    was_confirmed: bool,
    /// Whether a state is chosen even though an absent voter could decide.
    may_guess: bool,
    /// This replica's report, until it knows the leader.
    unsent: Option<(Slot, Box<Report>)>,
    step: Step,
    /// Slots up to this one need no further check.
    covered: Slot,
    /// The replicas that the last check asked.
    asked: BTreeMap<ReplicaId, Incarnation>,
    /// The incarnation of each peer that any check asked last.
    seen: BTreeMap<ReplicaId, Incarnation>,
    /// Since when checks have lacked the report of a member.
    incomplete_since: Option<Time>,
    pub(super) verification: Verification,
}

#[derive(Debug, Default)]
enum Step {
    #[default]
    Idle,
    Scheduled(Depth, Time),
    Collecting(Check),
    /// The verdict on the check in this slot is waiting to be proposed. A check of this depth
    /// follows it at once.
    Deciding(Slot, Vec<(ReplicaId, Action)>, Option<Depth>),
}

#[derive(Debug)]
struct Check {
    slot: Slot,
    depth: Depth,
    began: Time,
    /// Whether a replica was left out on purpose.
    is_partial: bool,
    /// Whether the tables that agree were verified without waiting for the other reports.
    has_verified: bool,
    reports: BTreeMap<ReplicaId, Report>,
}

/// The frames that tell replicas the result of the check in a slot.
type Notices = Vec<(ReplicaId, Slot, AuditFrame)>;

impl Check {
    /// Tells the kept tables that wait for a comparison to serve. Rule H18.
    fn verify(&self, verdict: &Verdict, notices: &mut Notices) {
        let kept = verdict.kept.iter().map(|(id, _)| *id);
        let waiting = kept.filter(|id| self.reports[id].is_unverified());
        notices.extend(waiting.map(|id| (id, self.slot, AuditFrame::Verified)));
    }
}

impl Auditor {
    /// Returns how long to wait for a peer that does about as much work as a check.
    pub(super) fn peer_timeout(&self, election_timeout: Duration) -> Duration {
        (election_timeout + self.quick_cost.max(self.thorough_cost)) * 10
    }

    /// Returns the time of the next check. Heartbeats drive the other steps.
    pub(super) fn wake_at(&self, now: Time) -> Option<Time> {
        if let Step::Scheduled(_, at) = self.step { (at > now).then_some(at) } else { None }
    }

    /// Returns whether the group should stay awake.
    pub(super) fn is_busy(&self, now: Time) -> bool {
        self.verification.wake_at().is_some()
            || !matches!(self.step, Step::Idle) && self.wake_at(now.after(CHECK_DELAY)).is_none()
    }

    /// Checks at once for a replica that has applied `applied`, unless it can answer the check in
    /// progress. A replica of an app gives no slot.
    fn hurry(&mut self, from: ReplicaId, origin: Incarnation, applied: Option<Slot>) {
        let is_needed = match &self.step {
            Step::Idle
            | Step::Scheduled(Depth::Quick, _)
            | Step::Collecting(Check { depth: Depth::Replay, .. }) => true,
            // A copy may have taken it past the check.
            Step::Collecting(check) => applied.is_some_and(|applied| {
                self.asked.get(&from) != Some(&origin)
                    || applied >= check.slot && !check.reports.contains_key(&from)
            }),
            Step::Scheduled(..) | Step::Deciding(..) => false,
        };
        if is_needed {
            self.step = Step::Scheduled(Depth::Thorough, Time::ZERO);
        }
    }

    /// Reserves the budget for a check, so that the groups of a host take turns.
    fn schedule(&mut self, now: Time) -> Step {
        let at = self.cpu.available_at(CPU_BURST, now).max(now.after(CHECK_DELAY));
        self.reserved = self.quick_cost + CHECK_OVERHEAD;
        self.cpu.spend(self.reserved * CPU_SHARE, now);
        Step::Scheduled(Depth::Quick, at)
    }

    /// Returns the actions that carry out a verdict, within the limit on repairs.
    fn actions(&mut self, verdict: &Verdict, now: Time) -> Vec<(ReplicaId, Action)> {
        let wants_repair = verdict.losers.iter().any(|loser| loser.source.is_some());
        let burst = REPAIR_INTERVAL * (REPAIR_BURST - 1);
        let may_repair = self.repairs.available_at(burst, now) <= now;
        if wants_repair {
            // The next check confirms the repair, or orders it again.
            self.covered = Slot::ZERO;
        }
        if wants_repair && may_repair {
            self.repairs.spend(REPAIR_INTERVAL, now);
        }

        let mut actions: Vec<_> =
            verdict.kept.iter().filter_map(|(id, change)| Some((*id, (*change)?))).collect();
        for &Loser { id, field, source } in &verdict.losers {
            let Some(source) = source.filter(|_| may_repair) else {
                let action = match verdict.impasse {
                    Some(Impasse::Dispute) => Action::Suspend { field },
                    Some(Impasse::ChangedReplay) => Action::Refuse,
                    None => Action::Withdraw { field },
                };
                actions.push((id, action));
                continue;
            };
            actions.push((id, Action::Repair { field, source }));
            if !actions.contains(&(source, Action::Snapshot)) {
                actions.push((source, Action::Snapshot));
            }
        }
        actions
    }
}

impl Driver {
    /// Makes the node take part in audits. Call it before the first poll.
    pub(crate) fn enable_audits(&mut self, cpu: Budget, may_guess: bool) {
        self.auditor = Some(Box::new(Auditor { cpu, may_guess, ..Auditor::default() }));
    }

    pub(super) fn on_audit_event(&mut self, event: AuditEvent, now: Time) {
        let Some(auditor) = &mut self.auditor else { return };
        match event {
            AuditEvent::Report { slot, mut report, depth, cost, is_forked } => {
                self.shared.meters.state_checks.add(1);
                self.shared.meters.state_check_microseconds.add(cost.as_micros() as u64);
                if depth == Depth::Quick {
                    auditor.quick_cost = cost;
                    auditor.pauses_long = !is_forked && cost > LONG_PAUSE;
                    let reserved = core::mem::take(&mut auditor.reserved);
                    let unpaid = (cost + CHECK_OVERHEAD).saturating_sub(reserved);
                    auditor.cpu.spend(unpaid * CPU_SHARE, now);
                } else {
                    auditor.thorough_cost = cost;
                }

                let peer_timeout = auditor.peer_timeout(self.config.election_timeout);
                auditor.verification.on_report(slot, now.after(peer_timeout * 2));
                report.was_confirmed = auditor.was_confirmed;
                auditor.unsent = Some((slot, Box::new(report)));
            }
            AuditEvent::Captured { pauses_long } => self.on_captured(pauses_long),
            AuditEvent::Recorded { pause } => self.on_recorded(pause, now),
            AuditEvent::Image(image) => self.repair.offer(image),
            AuditEvent::Repair { above, source, snapshot_tx } => {
                let peer_timeout = auditor.peer_timeout(self.config.election_timeout);
                self.begin_repair(above, source, snapshot_tx, peer_timeout, now);
            }
        }
    }

    pub(super) fn audit_subject(&self) -> Option<Subject> {
        self.shared.standing.get().map(|standing| standing.subject)
    }

    pub(super) fn audits_tables(&self) -> bool {
        self.audit_subject() == Some(Subject::Tables)
    }

    /// Returns the feature that a peer announces if it takes part in this node's audits.
    pub(super) fn audit_feature(&self) -> u64 {
        if self.audits_tables() { TABLE_AUDITS } else { AUDITS }
    }

    /// Returns whether audits compare this node with all these peers.
    pub(super) fn is_audited_with(&self, peers: &[ReplicaId]) -> bool {
        let mut others = peers.iter().copied().chain(self.leader.map(Ballot::leader));
        self.auditor.is_some()
            && others.all(|id| id == self.id || self.releases.knows(id, self.audit_feature()))
    }

    /// Records the slot from which this node has run beside a release without audits.
    pub(super) fn note_unaudited_peer(&self, peer: ReplicaId) {
        if let Some(standing) = self.shared.standing.get()
            && standing.subject == Subject::App
            && self.releases.lacks(peer, AUDITS)
            && standing.record().mixed_since.is_none()
        {
            standing.change(|record| record.mixed_since = Some(self.replica.committed().number()));
            // If this fails, the next snapshot tries again and reports the error.
            tokio::spawn(Arc::clone(standing).store());
        }
    }

    pub(super) fn send_audit(&mut self, to: ReplicaId, slot: Slot, frame: AuditFrame) {
        if to == self.id {
            self.on_audit_frame(to, self.incarnation, slot, frame);
        } else if !self.releases.lacks(to, self.audit_feature()) {
            self.reply(to, &HostFrame::Audit { origin: self.incarnation, slot, frame });
        }
    }

    pub(super) fn on_audit_frame(
        &mut self,
        from: ReplicaId,
        origin: Incarnation,
        slot: Slot,
        frame: AuditFrame,
    ) {
        let audits_tables = self.audits_tables();
        let is_audited = from == self.id || self.audited_peers().any(|(peer, _)| peer == from);
        let Some(auditor) = &mut self.auditor else { return };
        match frame {
            AuditFrame::Report(report) => {
                if let Step::Collecting(check) = &mut auditor.step
                    && check.slot == slot
                    && auditor.asked.get(&from) == Some(&origin)
                {
                    check.reports.insert(from, *report);
                }
            }
            AuditFrame::ReportWithEvidence(mut report, evidence) => {
                report.evidence = Some(*evidence);
                self.on_audit_frame(from, origin, slot, AuditFrame::Report(report));
            }
            AuditFrame::ReportOfTables(mut report, evidence, served_through) => {
                report.served_through = served_through;
                let frame = AuditFrame::ReportWithEvidence(report, evidence);
                self.on_audit_frame(from, origin, slot, frame);
            }
            AuditFrame::Recheck if audits_tables && !is_audited => {}
            AuditFrame::Recheck => auditor.hurry(from, origin, audits_tables.then_some(slot)),
            AuditFrame::Verified => self.on_verified(slot),
            AuditFrame::Turn(frame) => self.on_turn_frame(from, frame),
            AuditFrame::Confirmed => {
                auditor.was_confirmed = true;
                self.confirm_state(slot);
                self.on_confirmed(slot);
                self.timer.published = None;
            }
        }
    }

    fn knows_evidence(&self, id: ReplicaId) -> bool {
        id == self.id || self.audits_tables() || self.releases.knows(id, EVIDENCE)
    }

    /// Asks the leader for a check, so that it learns of an operator's choice or compares tables.
    pub(super) fn request_check(&mut self) {
        if let Some(ballot) = self.leader
            && self.knows_evidence(ballot.leader())
        {
            let applied = if self.audits_tables() { self.shared.applied() } else { Slot::ZERO };
            self.send_audit(ballot.leader(), applied, AuditFrame::Recheck);
        }
    }

    /// Opens the newest snapshot at or below a slot at which a majority had this replica's state.
    pub(super) fn open_agreed_snapshot(&mut self, request: OpenRequest) {
        let confirmed = self.comparison.status(None).confirmed;
        match self.snapshots.known.iter().rfind(|meta| Some(meta.slot) <= confirmed).cloned() {
            Some(meta) => self.submit_snapshot_job(SnapshotJob::Lend(meta, request)),
            // The caller may have stopped waiting.
            None => drop(request.send(Err("no majority has confirmed a snapshot".to_owned()))),
        }
    }

    /// Counts the voters of the memberships in effect that have not reported.
    fn absent_voters(&self, reports: &BTreeMap<ReplicaId, Report>) -> usize {
        let memberships = self.shared.memberships();
        let votes = |id: ReplicaId| {
            memberships.iter().flat_map(|(_, known)| known.voters()).any(|voter| voter.id == id)
        };
        let members = self.replica.peers().iter().copied().chain([self.id]);
        members.filter(|id| !reports.contains_key(id) && votes(*id)).count()
    }

    /// Returns the peers that can answer a check.
    pub(super) fn audited_peers(&self) -> impl Iterator<Item = (ReplicaId, Incarnation)> {
        let peers = self.replica.peers().iter().copied();
        let feature = self.audit_feature();
        peers
            .filter(move |peer| self.releases.knows(*peer, feature) && self.replica.hears(*peer))
            .filter_map(|peer| Some((peer, *self.incarnations.get(&peer)?)))
    }

    /// Sends this replica's report, and advances the leader's audit as far as it can.
    pub(super) fn tend_audit(&mut self, now: Time) {
        if let Some(auditor) = &mut self.auditor
            && let Some(ballot) = self.leader
            && let Some((slot, report)) = auditor.unsent.take()
        {
            let served_through = report.served_through;
            let frame = match report.evidence {
                Some(evidence) if self.audits_tables() => {
                    AuditFrame::ReportOfTables(report, Box::new(evidence), served_through)
                }
                Some(evidence) if !self.releases.lacks(ballot.leader(), EVIDENCE) => {
                    AuditFrame::ReportWithEvidence(report, Box::new(evidence))
                }
                Some(_) | None => AuditFrame::Report(report),
            };
            self.send_audit(ballot.leader(), slot, frame);
        }

        self.tend_verification(now);
        let Some(mut auditor) = self.auditor.take() else { return };
        let mut notices = Notices::new();
        if self.leads {
            self.schedule_check(&mut auditor, now);
            self.judge_check(&mut auditor, &mut notices, now);
            self.propose_step(&mut auditor, now);
        } else {
            auditor.step = Step::Idle;
            auditor.covered = Slot::ZERO;
            auditor.incomplete_since = None;
        }
        self.auditor = Some(auditor);

        for (id, slot, frame) in notices {
            self.send_audit(id, slot, frame);
        }
        self.tend_repair(now);
        self.tend_records(now);
    }

    fn schedule_check(&self, auditor: &mut Auditor, now: Time) {
        let has_peer_outside = |known: &BTreeMap<ReplicaId, Incarnation>| {
            self.audited_peers().any(|(peer, incarnation)| known.get(&peer) != Some(&incarnation))
        };
        let committed = self.replica.committed();
        if matches!(auditor.step, Step::Idle)
            && (committed > Slot::ZERO && self.audited_peers().next().is_some()
                || self.shared.is_diverged())
            && (committed > auditor.covered || has_peer_outside(&auditor.asked))
        {
            auditor.step = auditor.schedule(now);
        }

        // A restarted node is checked at once. A host restarts too many groups for that.
        if let Step::Scheduled(_, at) = &mut auditor.step
            && self.hosted.is_none()
            && auditor.seen != self.incarnations
            && has_peer_outside(&auditor.seen)
        {
            *at = now;
        }
    }

    fn verdict(&self, check: &Check, may_guess: bool) -> Verdict {
        let members = self.replica.peers().len() + 1;
        let absent = self.absent_voters(&check.reports);
        Verdict::of(&check.reports, Electorate { members, absent, leader: self.id, may_guess })
    }

    /// Lets tables that agree serve while the check still waits for a slow replica, unless they are
    /// all replays, which that replica may contradict.
    fn verify_early(&self, auditor: &mut Auditor, notices: &mut Notices, now: Time) {
        if let Step::Collecting(check) = &mut auditor.step
            && self.audits_tables()
            && !check.has_verified
            && check.reports.len() > 1
            && now.since(check.began) >= ABSENCE_GRACE
        {
            check.has_verified = true;
            let verdict = self.verdict(check, false);
            if verdict.losers.is_empty() && check.reports.values().any(Report::has_past) {
                check.verify(&verdict, notices);
            }
        }
    }

    /// Ends the check once no further report is expected, and lists the replicas to tell.
    fn judge_check(&self, auditor: &mut Auditor, notices: &mut Notices, now: Time) {
        let Step::Collecting(check) = &auditor.step else { return };
        let Check { slot, depth, began, is_partial, ref reports, .. } = *check;
        let is_awaited = |(peer, incarnation)| {
            auditor.asked.get(&peer) == Some(&incarnation) && !reports.contains_key(&peer)
        };
        let lacks_reports = !reports.contains_key(&self.id) || self.audited_peers().any(is_awaited);
        if lacks_reports {
            let patience = if depth == Depth::Replay { REPLAY_PATIENCE } else { 1 };
            if now.since(began) < auditor.peer_timeout(self.config.election_timeout) * patience {
                return self.verify_early(auditor, notices, now);
            }
            auditor.covered = Slot::ZERO;
        }

        let members = self.replica.peers().len() + 1;
        let verdict = self.verdict(check, auditor.may_guess);
        auditor.asked.retain(|id, _| reports.contains_key(id));
        auditor.incomplete_since = (reports.len() + usize::from(is_partial) < members)
            .then(|| auditor.incomplete_since.unwrap_or(now));

        // Rule H10.
        if !verdict.losers.is_empty() && depth == Depth::Quick {
            auditor.step = Step::Scheduled(Depth::Thorough, now);
            return;
        }
        let grace_end = auditor.incomplete_since.map_or(now, |since| since.after(ABSENCE_GRACE));
        if !verdict.losers.is_empty() && !verdict.has_majority && now < grace_end {
            auditor.step = Step::Scheduled(Depth::Thorough, grace_end);
            return;
        }

        // Rule H19: the slow replica may be the only one whose tables have served.
        let is_served = |(id, _): &(ReplicaId, _)| reports[id].served_through > 0;
        let may_be_replays = self.audits_tables() && !verdict.kept.iter().any(is_served);
        if verdict.has_majority && !(lacks_reports && may_be_replays) {
            notices.extend(verdict.kept.iter().map(|(id, _)| (*id, slot, AuditFrame::Confirmed)));
        }
        // A leader whose peers have just gone has been compared with nothing.
        if self.audits_tables() && (reports.len() > 1 || lacks_reports) {
            check.verify(&verdict, notices);
        }

        let actions = auditor.actions(&verdict, now);
        // A check that leads to a repair falls under the limit on repairs instead.
        if depth != Depth::Quick && actions.iter().all(|(_, action)| *action != Action::Snapshot) {
            // A host also takes part in the checks that the other members lead.
            let leaders = if self.hosted.is_some() { members as u32 } else { 1 };
            auditor.cpu.spend(auditor.thorough_cost * CPU_SHARE * leaders, now);
        }

        // Tables have no second copy to replay on.
        let may_replay = depth != Depth::Replay && !self.audits_tables();
        let needs_replay = verdict.impasse == Some(Impasse::Dispute) && may_replay;
        auditor.step = Step::Deciding(slot, actions, needs_replay.then_some(Depth::Replay));
    }

    /// Returns a peer that keeps serving during a long check of a busy group. The last check covered
    /// it, and so will the next.
    fn peer_to_leave_out(&self, auditor: &Auditor, depth: Depth) -> Option<ReplicaId> {
        let is_routine = depth == Depth::Quick && auditor.covered > Slot::ZERO;
        let is_busy = self.replica.committed() > auditor.covered;
        let peers = self.replica.peers().len();
        let keeps_majority = peers >= 2 && self.audited_peers().count() == peers;
        if !(auditor.pauses_long && is_routine && is_busy && keeps_majority) {
            return None;
        }

        let was_covered = |(peer, incarnation): &_| auditor.asked.get(peer) == Some(incarnation);
        self.audited_peers().find(was_covered).map(|(peer, _)| peer)
    }

    /// Proposes the check or the verdict that is due.
    fn propose_step(&mut self, auditor: &mut Auditor, now: Time) {
        match auditor.step {
            Step::Scheduled(depth, at) if at <= now && !self.repair.is_fetching() => {
                let mut asked: BTreeMap<_, _> =
                    self.audited_peers().chain([(self.id, self.incarnation)]).collect();
                // A peer that missed the last check would be awaited for as long as a replay.
                asked.retain(|id, _| {
                    depth != Depth::Replay || *id == self.id || auditor.asked.contains_key(id)
                });
                let left_out = self.peer_to_leave_out(auditor, depth);
                let is_partial = left_out.is_some_and(|peer| asked.remove(&peer).is_some());

                let actions: Vec<_> = asked.keys().map(|id| (*id, Action::Check(depth))).collect();
                let Some(slot) = self.propose_markers(&asked, Slot::ZERO, &actions, now) else {
                    return;
                };

                auditor.seen.extend(&asked);
                auditor.seen.retain(|id, _| self.replica.peers().contains(id));
                auditor.asked = asked;
                auditor.covered = slot;
                auditor.step = Step::Collecting(Check {
                    slot,
                    depth,
                    began: now,
                    is_partial,
                    has_verified: false,
                    reports: BTreeMap::new(),
                });
            }
            Step::Deciding(check, ref actions, next) => {
                if !actions.is_empty() {
                    let proposed = self.propose_markers(&auditor.asked, check, actions, now);
                    let Some(slot) = proposed else { return };
                    if slot == auditor.covered.next() {
                        auditor.covered = slot;
                    }
                    self.repair.note_verdict(&auditor.asked, actions);
                    self.propose_slot_for_copies(&auditor.asked, check, actions, now);
                }
                auditor.step = next.map_or(Step::Idle, |depth| Step::Scheduled(depth, now));
                self.schedule_check(auditor, now);
            }
            Step::Idle | Step::Scheduled(..) | Step::Collecting(_) => {}
        }
    }

    /// Repeats a verdict's requests for snapshots of tables, because a copy must be of a later slot
    /// than the tables that it replaces. If this fails, the next check provides that slot.
    fn propose_slot_for_copies(
        &mut self,
        incarnations: &BTreeMap<ReplicaId, Incarnation>,
        check: Slot,
        actions: &[(ReplicaId, Action)],
        now: Time,
    ) {
        let request = actions.iter().find(|(_, action)| *action == Action::Snapshot);
        if let Some(request) = request.filter(|_| self.audits_tables()) {
            self.propose_markers(incarnations, check, &[*request], now);
        }
    }

    /// Returns the markers' slot, or `None` if nothing can be proposed now.
    fn propose_markers(
        &mut self,
        incarnations: &BTreeMap<ReplicaId, Incarnation>,
        check: Slot,
        actions: &[(ReplicaId, Action)],
        now: Time,
    ) -> Option<Slot> {
        if self.holds_commands()
            || !self.history.is_verified()
            || self.disk_space == DiskSpace::Full
            || self.shared.closing() != Closing::No
        {
            return None;
        }
        let subject = self.audit_subject()?;
        let markers: Vec<_> = actions
            .iter()
            .map(|&(id, action)| {
                let action =
                    if self.knows_evidence(id) { action } else { action.without_evidence() };
                Marker { subject, to: client_id(id, incarnations[&id]), check, action }.encode()
            })
            .collect();

        let stamp = self.stamp();
        let proposed = self.replica.propose(markers, stamp.clock, now).ok()?;
        self.on_stamp_proposed(stamp);
        self.trace(now, || Event::Proposed { slot: proposed.slot, ballot: proposed.ballot });
        Some(proposed.slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repairs_beyond_the_burst_wait_while_their_replicas_stay_withdrawn() {
        let [source, id] = [1, 2].map(ReplicaId::new);
        let losers = vec![Loser { id, field: None, source: Some(source) }];
        let verdict =
            Verdict { kept: vec![(source, None)], losers, has_majority: false, impasse: None };
        let repair = [(id, Action::Repair { field: None, source }), (source, Action::Snapshot)];

        let mut auditor = Auditor::default();
        for _ in 0..REPAIR_BURST {
            assert_eq!(auditor.actions(&verdict, Time::ZERO), repair);
        }
        assert_eq!(auditor.actions(&verdict, Time::ZERO), [(id, Action::Withdraw { field: None })]);
        assert_eq!(auditor.actions(&verdict, Time::ZERO.after(REPAIR_INTERVAL)), repair);
    }

    #[test]
    fn checks_of_a_large_state_take_two_percent_of_the_time() {
        let mut auditor = Auditor { quick_cost: Duration::from_secs(1), ..Auditor::default() };
        let mut now = Time::ZERO;
        for _ in 0..100 {
            auditor.step = auditor.schedule(now);
            now = auditor.wake_at(now).expect("a check is scheduled");
        }
        assert!((4900..=5000).contains(&now.since(Time::ZERO).as_secs()), "{now:?}");
    }
}
