//! The leader's part: schedules checks, collects the reports and proposes the verdicts.
//!
//! # Invariants
//!
//! - A leader runs one check at a time.
//! - A group whose reachable replicas were compared after its last command has no audit timer.

use core::time::Duration;
use std::collections::BTreeMap;

use paxos_core::ids::{Incarnation, ReplicaId, Slot, Time};

use super::verdict::{Electorate, Impasse, Loser, Verdict};
use super::{
    Action, AuditFrame, Budget, Depth, Group, Inspected, LONG_PAUSE, Output, Past, Report, Subject,
};

/// The time from a command to the check that covers it, if the budget allows.
pub(crate) const CHECK_DELAY: Duration = Duration::from_millis(750);
/// A check that costs more does not follow a command at once, since a client's next request waits.
const PROMPT_COST_MAX: Duration = Duration::from_millis(1);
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
/// The most checks in a row that leave out one replica.
const OMISSIONS_MAX: u32 = 3;

/// The markers that the leader puts in one slot.
#[derive(Debug)]
pub(crate) struct Proposal {
    /// The slot of the check that a verdict is about, or zero for a check.
    pub(crate) check: Slot,
    /// The replicas that are checked or judged.
    pub(crate) asked: BTreeMap<ReplicaId, Incarnation>,
    pub(crate) actions: Vec<(ReplicaId, Action)>,
    /// An action for one more slot, because a copy must be of a later slot than the tables that it
    /// replaces. If that fails, the next check provides the slot.
    pub(crate) repeated: Option<(ReplicaId, Action)>,
    left_out: Option<ReplicaId>,
}

#[derive(Debug, Default)]
pub(super) struct Auditor {
    subject: Subject,
    may_guess: bool,
    cpu: Budget,
    repairs: Budget,
    /// The CPU time of this replica's last quick and thorough checks.
    quick_cost: Duration,
    thorough_cost: Duration,
    /// Whether the last quick check paused this replica for more than [`LONG_PAUSE`].
    pauses_long: bool,
    /// The CPU time that was taken from the budget for the next check when it was scheduled.
    reserved: Duration,
    step: Step,
    /// Slots up to this one need no further check.
    covered: Slot,
    /// The replicas that the last check asked.
    asked: BTreeMap<ReplicaId, Incarnation>,
    /// The replica that the last check left out, and how many checks in a row have done so.
    left_out: Option<(ReplicaId, u32)>,
    /// The incarnation of each peer that any check asked last.
    seen: BTreeMap<ReplicaId, Incarnation>,
    /// The running peers for which the last check has waited in vain.
    lagging: Vec<ReplicaId>,
    /// The absent voters, if the last verdict kept no state. Their removal may let the next one decide.
    missed: Vec<ReplicaId>,
    /// Since when checks have lacked the report of a member.
    incomplete_since: Option<Time>,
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

fn is_chosen(report: &Report) -> bool {
    report.evidence.is_some_and(|evidence| evidence.is_chosen)
}

fn are_most_voters(group: &impl Group, ids: impl Iterator<Item = ReplicaId>) -> bool {
    let is_voter = |id: &ReplicaId| group.is_voter(*id);
    ids.filter(is_voter).count() * 2 > group.members().filter(is_voter).count()
}

impl Check {
    fn verdict(&self, group: &impl Group, subject: Subject, may_guess: bool) -> Verdict {
        let is_absent = |id: &ReplicaId| !self.reports.contains_key(id) && group.is_voter(*id);
        let mut absent = group.members().filter(is_absent).count();
        // The absent voters may have confirmed a panic, so observers must not outweigh them.
        let panicked = || self.reports.keys().copied().filter(|id| self.reports[id].has_panicked());
        let possible = panicked().chain(group.members().filter(is_absent));
        if absent > 0 && panicked().next().is_some() && are_most_voters(group, possible) {
            absent += self.reports.keys().filter(|id| !group.is_voter(**id)).count();
        }

        let members = group.members().count();
        let leader = group.id();
        let mut verdict =
            Verdict::of(&self.reports, Electorate { subject, members, absent, leader, may_guess });

        // Rule H22. Observers neither delay this confirmation nor take a voter's place in it.
        let kept = || verdict.kept.iter().map(|(id, _)| *id);
        if kept().any(|id| self.reports[&id].has_panicked()) {
            verdict.has_majority = are_most_voters(group, kept());
        }
        verdict
    }

    /// Returns whether most voters have stopped serving after a panic, until this check ends.
    fn holds_up_service(&self, group: &impl Group) -> bool {
        let waiting =
            self.reports.iter().filter(|(_, own)| own.has_panicked() && own.served_through() > 0);
        are_most_voters(group, waiting.map(|(id, _)| *id))
    }

    /// Tells the kept tables that may be waiting for a comparison to serve. Rule H18.
    fn verify(&self, verdict: &Verdict, outputs: &mut Vec<Output>) {
        let kept = verdict.kept.iter().map(|(id, _)| *id);
        let waiting = kept.filter(|id| !self.reports[id].was_confirmed);
        outputs.extend(waiting.map(|id| Output::Send(id, self.slot, AuditFrame::Verified)));
    }

    /// Gives each replica that is repaired from a confirmed state the past of that state.
    ///
    /// That includes this check's own confirmation. Suppose that it confirms A and C, and repairs B.
    /// C crashes before it has recorded that. B and C could then answer as a majority, and still lose to A.
    fn pass_on_pasts(
        &self,
        group: &impl Group,
        verdict: &Verdict,
        confirmed: Option<&Past>,
        outputs: &mut Vec<Output>,
    ) {
        for &Loser { id, source, .. } in &verdict.losers {
            if let Some(source) = source.map(|source| &self.reports[&source])
                && (confirmed.is_some() || source.served_through() > 0)
                && group.is_audited(id) == Some(true)
            {
                let frame = AuditFrame::PastOfSource(confirmed.or(source.past.as_ref()).cloned());
                outputs.push(Output::Send(id, self.slot, frame));
            }
        }
    }

    /// Returns the past of the kept states, if the verdict confirms them. Rule H19.
    fn confirmed_past(
        &self,
        verdict: &Verdict,
        members: impl Iterator<Item = ReplicaId>,
        lacks_reports: bool,
    ) -> Option<Past> {
        let kept = || verdict.kept.iter().map(|(id, _)| *id);
        let reports = || kept().map(|id| &self.reports[&id]);
        // A slow replica may be the only one whose state has served.
        let may_be_replays = lacks_reports && reports().all(|own| own.served_through() == 0);
        if !verdict.has_majority || may_be_replays {
            return None;
        }

        let mut past = Past::union(reports().filter_map(|report| report.past.as_ref()));
        if reports().any(is_chosen) {
            // The operator has given up the pasts of all other members.
            members.for_each(|id| past.add(id, self.slot));
        }

        // A state that was confirmed before needs no new slot, which each replica would record.
        let is_idle = reports().any(|report| report.is_idle && report.past.is_some());
        let slot = if is_idle { Slot::new(past.latest()) } else { self.slot };
        kept().for_each(|id| past.add(id, slot));
        Some(past)
    }

    fn confirm(
        &self,
        group: &impl Group,
        verdict: &Verdict,
        past: &Past,
        outputs: &mut Vec<Output>,
    ) {
        for &(id, _) in &verdict.kept {
            if group.is_audited(id) == Some(true) {
                outputs.push(Output::Send(
                    id,
                    self.slot,
                    AuditFrame::ConfirmedWithPast(past.clone()),
                ));
            }
        }
    }
}

impl Auditor {
    pub(super) fn new(subject: Subject, cpu: Budget, may_guess: bool) -> Self {
        Self { subject, may_guess, cpu, ..Self::default() }
    }

    pub(super) fn peer_timeout(&self, group: &impl Group) -> Duration {
        (group.timeouts().election + self.quick_cost.max(self.thorough_cost)) * 10
    }

    /// Returns the time of the next check.
    pub(super) fn wake_at(&self, now: Time) -> Option<Time> {
        if let Step::Scheduled(_, at) = self.step { (at > now).then_some(at) } else { None }
    }

    pub(super) fn is_busy(&self, now: Time) -> bool {
        !matches!(self.step, Step::Idle) && self.wake_at(now.after(CHECK_DELAY)).is_none()
    }

    pub(super) fn stand_down(&mut self) {
        self.step = Step::Idle;
        self.covered = Slot::ZERO;
        self.incomplete_since = None;
    }

    pub(super) fn note_cost(&mut self, inspected: &Inspected, now: Time) {
        let Inspected { depth, cost, is_forked, .. } = *inspected;
        if depth == Depth::Quick {
            self.quick_cost = cost;
            self.pauses_long = !is_forked && cost > LONG_PAUSE;
            let reserved = core::mem::take(&mut self.reserved);
            self.cpu.spend((cost + CHECK_OVERHEAD).saturating_sub(reserved) * CPU_SHARE, now);
        } else {
            self.thorough_cost = cost;
        }
    }

    pub(super) fn on_report(
        &mut self,
        group: &impl Group,
        (from, origin): (ReplicaId, Incarnation),
        slot: Slot,
        mut report: Report,
    ) {
        if let Step::Collecting(check) = &mut self.step
            && check.slot == slot
            && self.asked.get(&from) == Some(&origin)
        {
            if let Some(past) = &mut report.past {
                past.retain(|id| group.members().any(|member| member == id));
            }
            check.reports.insert(from, report);

            // A replica that has restarted may no longer have the state that it reported.
            for (id, incarnation) in group.incarnations() {
                if self.asked.get(&id) != Some(&incarnation) {
                    check.reports.remove(&id);
                }
            }
        }
    }

    /// Checks at once for a replica that has applied `applied`, unless the check in progress will do.
    pub(super) fn on_request(
        &mut self,
        group: &impl Group,
        (from, origin): (ReplicaId, Incarnation),
        applied: Slot,
    ) {
        let is_needed = match &self.step {
            Step::Idle
            | Step::Scheduled(Depth::Quick, _)
            | Step::Collecting(Check { depth: Depth::Replay, .. }) => true,
            Step::Collecting(_) if self.asked.get(&from) != Some(&origin) => true,
            Step::Collecting(check) => match check.reports.get(&from) {
                // An operator may have chosen the state since, or a command may have panicked.
                Some(report) if report.is_diverged => !is_chosen(report),
                Some(report) => {
                    report.was_confirmed && !report.has_panicked() && applied > check.slot
                }
                // A copy may have taken it past the check.
                None => applied >= check.slot,
            },
            Step::Scheduled(..) | Step::Deciding(..) => false,
        };
        let can_answer = from == group.id() || group.audited_peers().any(|(peer, _)| peer == from);
        if is_needed && can_answer {
            self.step = Step::Scheduled(Depth::Thorough, Time::ZERO);
        }
    }

    pub(super) fn schedule_check(&mut self, group: &impl Group, is_diverged: bool, now: Time) {
        let has_peer_outside = |known: &BTreeMap<ReplicaId, Incarnation>| {
            group.audited_peers().any(|(peer, incarnation)| known.get(&peer) != Some(&incarnation))
        };
        let committed = group.committed();
        if matches!(self.step, Step::Idle)
            && (committed > Slot::ZERO && group.audited_peers().next().is_some() || is_diverged)
            && (committed > self.covered
                || has_peer_outside(&self.asked)
                || self.missed.iter().any(|id| !group.is_voter(*id))
                || self.omissions(group.id()) > 0)
        {
            self.step = self.schedule(now);
        }

        // A restarted node is checked at once. A host restarts too many groups for that.
        if let Step::Scheduled(_, at) = &mut self.step
            && !group.is_hosted()
            && group.incarnations().ne(self.seen.iter().map(|(id, known)| (*id, *known)))
            && has_peer_outside(&self.seen)
        {
            *at = now;
        }
    }

    /// Brings forward the check that the commands in flight will need, if it is cheap.
    pub(super) fn check_promptly(&mut self, group: &impl Group, now: Time) {
        let is_routine = matches!(self.step, Step::Idle) && self.covered > Slot::ZERO;
        if is_routine
            && self.quick_cost <= PROMPT_COST_MAX
            && self.cpu.available_at(CPU_BURST, now) <= now
            && group.audited_peers().next().is_some()
        {
            self.reserve(now);
            self.step = Step::Scheduled(Depth::Quick, now);
        }
    }

    /// Returns how long a check waits for the report of a running replica.
    fn patience(&self, group: &impl Group, check: &Check) -> Duration {
        // That replica may need a snapshot of the chosen state.
        let has_choice =
            check.reports.values().any(|report| report.is_diverged && is_chosen(report));
        // Any other replica may have answered the command. Rule H23.
        let awaits_only_lagging =
            self.asked.keys().all(|id| check.reports.contains_key(id) || self.lagging.contains(id));
        if has_choice || awaits_only_lagging && check.holds_up_service(group) {
            ABSENCE_GRACE
        } else if check.depth == Depth::Replay {
            self.peer_timeout(group) * REPLAY_PATIENCE
        } else {
            self.peer_timeout(group)
        }
    }

    /// Lets tables that agree serve while the check still waits for a slow replica, unless they are
    /// all replays, which that replica may contradict.
    fn verify_early(&mut self, group: &impl Group, outputs: &mut Vec<Output>, now: Time) {
        if let Step::Collecting(check) = &mut self.step
            && self.subject == Subject::Tables
            && !check.has_verified
            && check.reports.len() > 1
            && now.since(check.began) >= ABSENCE_GRACE
        {
            check.has_verified = true;
            let verdict = check.verdict(group, self.subject, false);
            if verdict.losers.is_empty() && !check.reports.values().all(Report::is_fresh_replay) {
                check.verify(&verdict, outputs);
            }
        }
    }

    /// Ends the check once no further report is expected.
    pub(super) fn judge_check(&mut self, group: &impl Group, outputs: &mut Vec<Output>, now: Time) {
        let Step::Collecting(check) = &self.step else { return };
        let Check { slot, depth, began, is_partial, ref reports, .. } = *check;
        let is_awaited = |(peer, incarnation)| {
            self.asked.get(&peer) == Some(&incarnation) && !reports.contains_key(&peer)
        };
        let lacks_own = self.omissions(group.id()) == 0 && !reports.contains_key(&group.id());
        let lacks_reports = lacks_own || group.audited_peers().any(is_awaited);
        if lacks_reports {
            if now.since(began) < self.patience(group, check) {
                return self.verify_early(group, outputs, now);
            }
            self.covered = Slot::ZERO;
        }

        self.lagging =
            group.audited_peers().filter(|peer| is_awaited(*peer)).map(|(id, _)| id).collect();
        let members = group.members().count();
        let verdict = check.verdict(group, self.subject, self.may_guess);
        let is_missed = |id: &ReplicaId| group.is_voter(*id) && !reports.contains_key(id);
        self.missed =
            group.members().filter(|id| verdict.kept.is_empty() && is_missed(id)).collect();
        self.asked.retain(|id, _| reports.contains_key(id));
        self.incomplete_since = (reports.len() + usize::from(is_partial) < members)
            .then(|| self.incomplete_since.unwrap_or(now));

        // The replica that was left out may hold the state that a diverged one has lost to.
        let needs_all = is_partial && reports.values().any(|report| report.is_diverged);
        // A quick digest may differ only by the order of a hash map, so it makes no replica lose
        // (H10).
        if needs_all || !verdict.losers.is_empty() && depth == Depth::Quick {
            self.step = Step::Scheduled(Depth::Thorough, now);
            return;
        }
        let grace_end = self.incomplete_since.map_or(now, |since| since.after(ABSENCE_GRACE));
        if !verdict.losers.is_empty() && !verdict.has_majority && now < grace_end {
            self.step = Step::Scheduled(Depth::Thorough, grace_end);
            return;
        }

        let confirmed = check.confirmed_past(&verdict, group.members(), lacks_reports);
        check.pass_on_pasts(group, &verdict, confirmed.as_ref(), outputs);
        if let Some(past) = confirmed {
            check.confirm(group, &verdict, &past, outputs);
        }
        // A leader whose peers have just gone has been compared with nothing.
        if self.subject == Subject::Tables && (reports.len() > 1 || lacks_reports) {
            check.verify(&verdict, outputs);
        }

        let actions = self.actions(&verdict, now);
        // A check that leads to a repair falls under the limit on repairs instead.
        if depth != Depth::Quick && actions.iter().all(|(_, action)| *action != Action::Snapshot) {
            // A host also takes part in the checks that the other members lead.
            let leaders = if group.is_hosted() { members as u32 } else { 1 };
            self.cpu.spend(self.thorough_cost * CPU_SHARE * leaders, now);
        }

        // Tables have no second copy to replay on.
        let may_replay = depth != Depth::Replay && self.subject == Subject::App;
        let has_parties = verdict.impasse == Some(Impasse::Dispute) && verdict.losers.len() > 1;
        let next = (may_replay && has_parties).then_some(Depth::Replay);
        self.step =
            if actions.is_empty() { Step::Idle } else { Step::Deciding(slot, actions, next) };
    }

    /// Returns how many of the last checks in a row have left out a replica.
    fn omissions(&self, id: ReplicaId) -> u32 {
        self.left_out.filter(|(left_out, _)| *left_out == id).map_or(0, |(_, count)| count)
    }

    /// Returns a replica that keeps serving during a long check of a busy group: the one that
    /// clients use, or else a peer that the last check covered.
    fn replica_to_leave_out(&self, group: &impl Group, depth: Depth) -> Option<ReplicaId> {
        let is_routine = depth == Depth::Quick && self.covered > Slot::ZERO;
        let is_busy = group.committed() > self.covered;
        let peers = group.peers().len();
        let keeps_majority = peers >= 2 && group.audited_peers().count() == peers;
        if !(self.pauses_long && is_routine && is_busy && keeps_majority) {
            return None;
        }

        // After a restart or a missed report, the next check includes the leader.
        let is_steady = group.audited_peers().all(|(peer, incarnation)| {
            self.seen.get(&peer) == Some(&incarnation)
                && (self.asked.contains_key(&peer) || self.omissions(peer) > 0)
        });
        let busiest = group.busiest().filter(|id| is_steady && self.omissions(*id) < OMISSIONS_MAX);

        let was_covered = |(peer, incarnation): &_| self.asked.get(peer) == Some(incarnation);
        busiest.or_else(|| group.audited_peers().find(was_covered).map(|(peer, _)| peer))
    }

    /// Returns the check or the verdict that is due.
    pub(super) fn proposal(&self, group: &impl Group, now: Time) -> Option<Proposal> {
        match self.step {
            Step::Scheduled(depth, at) if at <= now && !group.is_repairing() => {
                let mut asked: BTreeMap<_, _> = group.audited_peers().collect();
                // A peer that missed the last check would be awaited for as long as a replay.
                asked.retain(|id, _| depth != Depth::Replay || self.asked.contains_key(id));
                asked.insert(group.id(), group.incarnation());
                let left_out = self.replica_to_leave_out(group, depth);
                let left_out = left_out.filter(|id| asked.remove(id).is_some());

                let actions = asked.keys().map(|id| (*id, Action::Check(depth))).collect();
                Some(Proposal { check: Slot::ZERO, asked, actions, repeated: None, left_out })
            }
            Step::Deciding(check, ref actions, _) => {
                let request = actions.iter().find(|(_, action)| *action == Action::Snapshot);
                Some(Proposal {
                    check,
                    asked: self.asked.clone(),
                    actions: actions.clone(),
                    repeated: request.copied().filter(|_| self.subject == Subject::Tables),
                    left_out: None,
                })
            }
            Step::Idle | Step::Scheduled(..) | Step::Collecting(_) => None,
        }
    }

    pub(super) fn on_proposed(
        &mut self,
        group: &impl Group,
        proposal: Proposal,
        slot: Slot,
        now: Time,
    ) {
        match self.step {
            Step::Scheduled(depth, _) => {
                self.seen.extend(&proposal.asked);
                self.seen.retain(|id, _| group.peers().contains(id));
                self.asked = proposal.asked;
                self.left_out = proposal.left_out.map(|id| (id, self.omissions(id) + 1));
                self.covered = slot;
                self.step = Step::Collecting(Check {
                    slot,
                    depth,
                    began: now,
                    is_partial: proposal.left_out.is_some(),
                    has_verified: false,
                    reports: BTreeMap::new(),
                });
            }
            Step::Deciding(_, _, next) => {
                if slot == self.covered.next() {
                    self.covered = slot;
                }
                self.step = next.map_or(Step::Idle, |depth| Step::Scheduled(depth, now));
            }
            Step::Idle | Step::Collecting(_) => unreachable!("no input may follow a proposal"),
        }
    }

    fn schedule(&mut self, now: Time) -> Step {
        let at = self.cpu.available_at(CPU_BURST, now).max(now.after(CHECK_DELAY));
        self.reserve(now);
        Step::Scheduled(Depth::Quick, at)
    }

    /// Reserves the budget for a check, so that the groups of a host take turns.
    fn reserve(&mut self, now: Time) {
        self.reserved = self.quick_cost + CHECK_OVERHEAD;
        self.cpu.spend(self.reserved * CPU_SHARE, now);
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
        for &Loser { id, field, source, is_outdated } in &verdict.losers {
            let Some(source) = source.filter(|_| may_repair) else {
                let action = match verdict.impasse {
                    Some(Impasse::Dispute) => Action::Suspend { field, is_outdated },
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

#[cfg(test)]
mod tests {
    use paxos_core::ballot::Ballot;

    use super::super::{Fingerprint, Timeouts};
    use super::*;

    /// The leader of these followers, when it awaits no further report.
    struct Leader([ReplicaId; 2]);

    impl Group for Leader {
        fn id(&self) -> ReplicaId {
            ReplicaId::new(1)
        }

        fn incarnation(&self) -> Incarnation {
            Incarnation::new(1, 0)
        }

        fn leader(&self) -> Option<Ballot> {
            None
        }

        fn leads(&self) -> bool {
            true
        }

        fn peers(&self) -> &[ReplicaId] {
            &self.0
        }

        fn is_voter(&self, _: ReplicaId) -> bool {
            true
        }

        fn incarnations(&self) -> impl Iterator<Item = (ReplicaId, Incarnation)> {
            self.0.into_iter().map(|id| (id, Incarnation::new(1, 0)))
        }

        fn audited_peers(&self) -> impl Iterator<Item = (ReplicaId, Incarnation)> {
            self.incarnations()
        }

        fn is_audited(&self, _: ReplicaId) -> Option<bool> {
            Some(true)
        }

        fn committed(&self) -> Slot {
            Slot::new(9)
        }

        fn committed_by_leader(&self) -> Slot {
            self.committed()
        }

        fn applied(&self) -> Slot {
            self.committed()
        }

        fn is_hosted(&self) -> bool {
            false
        }

        fn is_being_replaced(&self) -> bool {
            false
        }

        fn is_repairing(&self) -> bool {
            false
        }

        fn timeouts(&self) -> Timeouts {
            Timeouts { heartbeat: CHECK_DELAY, election: CHECK_DELAY, request: CHECK_DELAY }
        }
    }

    #[test]
    fn check_without_the_leader_confirms_only_replicas_that_serve() {
        let group = Leader([2, 3].map(ReplicaId::new));
        for (is_diverged, confirmations) in [(false, 2), (true, 0)] {
            let fingerprint = Some(Fingerprint::default());
            let report = Report { fingerprint, is_diverged, ..Report::default() };
            let step = Step::Collecting(Check {
                slot: group.committed(),
                depth: Depth::Quick,
                began: Time::ZERO,
                is_partial: true,
                has_verified: false,
                reports: group.0.map(|id| (id, report.clone())).into(),
            });
            let left_out = Some((group.id(), 1));
            let mut auditor = Auditor { may_guess: true, step, left_out, ..Auditor::default() };

            let mut outputs = Vec::new();
            auditor.judge_check(&group, &mut outputs, Time::ZERO);
            assert_eq!(outputs.len(), confirmations);
            assert_eq!(matches!(auditor.step, Step::Scheduled(Depth::Thorough, _)), is_diverged);
        }
    }

    /// Returns the past that a check in slot 9 gives to two of three replicas with this report.
    fn confirmed_past(report: &Report, lacks_reports: bool) -> Option<Past> {
        let ids = [1, 2].map(ReplicaId::new);
        let check = Check {
            slot: Slot::new(9),
            depth: Depth::Quick,
            began: Time::ZERO,
            is_partial: false,
            has_verified: false,
            reports: ids.map(|id| (id, report.clone())).into(),
        };
        let kept = ids.map(|id| (id, None)).to_vec();
        let verdict = Verdict { kept, losers: Vec::new(), has_majority: true, impasse: None };
        check.confirmed_past(&verdict, (1..=3).map(ReplicaId::new), lacks_reports)
    }

    #[test]
    fn replays_are_not_confirmed_while_a_running_replica_has_yet_to_report() {
        assert!(confirmed_past(&Report::default(), true).is_none());
        assert!(confirmed_past(&Report::default(), false).is_some());
        assert!(
            confirmed_past(&Report { was_confirmed: true, ..Report::default() }, true).is_some()
        );
    }

    #[test]
    fn past_grows_only_after_a_command() {
        let mut past = Past::default();
        past.add(ReplicaId::new(1), Slot::new(5));
        for (is_idle, latest) in [(true, 5), (false, 9)] {
            let report = Report { past: Some(past.clone()), is_idle, ..Report::default() };
            assert_eq!(confirmed_past(&report, false).as_ref().map(Past::latest), Some(latest));
        }
    }

    #[test]
    fn repairs_beyond_the_burst_wait_while_their_replicas_stay_withdrawn() {
        let [source, id] = [1, 2].map(ReplicaId::new);
        let losers = vec![Loser { id, field: None, source: Some(source), is_outdated: false }];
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
    fn prompt_checks_need_a_small_state_and_stay_within_the_budget() {
        let group = Leader([2, 3].map(ReplicaId::new));
        for (micros, expected) in [(750, 201), (1001, 0)] {
            let quick_cost = Duration::from_micros(micros);
            let mut auditor = Auditor { quick_cost, covered: Slot::FIRST, ..Auditor::default() };
            let checks = (0..1000).filter(|_| {
                auditor.check_promptly(&group, Time::ZERO);
                matches!(core::mem::take(&mut auditor.step), Step::Scheduled(..))
            });
            assert_eq!(checks.count(), expected);
        }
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
