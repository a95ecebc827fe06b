//! Moves leadership away from a replica that cannot do a leader's job, or is far from its quorum
//! (rules E13, E14 and E18).
//!
//! # Invariants
//!
//! - A fit replica sends nothing unless it is asked, drained or distant, and checks itself only when its
//!   timers run.
//! - A successor is chosen from the reports that arrived since the last question.

use core::time::Duration;
use std::collections::BTreeMap;

use paxos_core::ids::{Priority, ReplicaId, Slot, Time};
use paxos_core::pacing::Backoff;
use paxos_core::port::{DiskSpace, Lane};
use paxos_core::replica::Replica;

use super::distance::nearer_voters;
use super::successor::{Candidate, Reason};
use super::{Deps, Leadership, Replacement};
use crate::equal_states::visibility::Use;
use crate::runtime::driver::leadership::successor::{self};
use crate::runtime::driver::{Condition, Env, Links};
use crate::runtime::shared::Closing;
use crate::runtime::switch::GroupLink;
use crate::runtime::wire::fitness::{Fitness, FitnessReport};
use crate::runtime::wire::frame::HostFrame;

/// The first pause between two handovers, and the first hold-down, in election timeouts.
const PAUSE_TIMEOUTS: u32 = 4;
const PAUSE_DOUBLINGS_MAX: u32 = 6;
const HOLD_DOUBLINGS_MAX: u32 = 16;
/// The pause between questions starts at one election timeout, and doubles this many times.
const QUESTION_DOUBLINGS_MAX: u32 = 4;
const DISTANT: &str = "another voter's quorum is much nearer";

/// A reason not to lead.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Impairment {
    FullDisk,
    /// The replica votes, but gives no answer from its state.
    NotServing,
    Stuck,
    Behind,
    LowDisk,
}

impl Impairment {
    fn fitness(self) -> Fitness {
        if self == Self::LowDisk { Fitness::Limited } else { Fitness::Unfit }
    }

    fn cause(self) -> &'static str {
        match self {
            Self::FullDisk => "the disk is full",
            Self::NotServing => "this replica's state cannot be served",
            Self::Stuck => "a call of the state machine has not returned",
            Self::Behind => "the state machine is behind the log",
            Self::LowDisk => "the disk is low",
        }
    }
}

/// A pause that doubles each time.
#[derive(Debug, Default)]
struct Pause {
    count: u32,
    until: Time,
}

impl Pause {
    fn begin(&mut self, first: Duration, doublings_max: u32, now: Time) {
        let backoff = Backoff::with_doublings(first, doublings_max);
        self.until = now.after(backoff.pause_after(self.count));
        self.count = self.count.saturating_add(1);
    }

    /// Forgets the doublings if the last pause ended long ago.
    fn start_over_if_calm(&mut self, first: Duration, now: Time) {
        let backoff = Backoff::with_doublings(first, HOLD_DOUBLINGS_MAX);
        if self.until.after(backoff.pause_after(self.count.max(PAUSE_DOUBLINGS_MAX))) <= now {
            *self = Self::default();
        }
    }
}

/// A replica's own fitness, and what it knows of its peers'.
#[derive(Debug, Default)]
pub(super) struct Handover {
    pub(super) is_draining: bool,
    /// Whether the peers learn of a drain only from reports, and not from the priority.
    reports_drain: bool,
    /// Whether the replica announces the lowest priority because of its fitness.
    pub(super) avoids_leading: bool,
    impairment: Option<Impairment>,
    /// The fitness under the current impairment, or under the last one until `hold_down` ends.
    fitness: Fitness,
    hold_down: Pause,
    attempts: Pause,
    questions: Pause,
    /// The voters that would commit much faster, the fastest first.
    nearer: Vec<ReplicaId>,
    /// The pause between transfers to them. It lasts across leaderships.
    moves: Pause,
    /// The number of such transfers that this leadership has tried.
    failed_moves: usize,
    /// Whether the replica led, and whether its disk was low, at the last check.
    observed: Observed,
    /// The committed slot at the last question.
    asked_at_slot: Slot,
    /// The slot that a successor must have applied: the committed one at the question before.
    required_slot: Slot,
    /// Reports from before this time answer an earlier question.
    asked_at: Time,
    /// Each peer's last report, with its arrival time.
    reports: BTreeMap<ReplicaId, (FitnessReport, Time)>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Observed {
    leads: bool,
    is_disk_low: bool,
}

impl Handover {
    /// Returns the time at which even an idle replica must check itself again.
    pub(super) fn due(&self) -> Option<Time> {
        let is_held_down = self.fitness < fitness_with(self.impairment);
        let question = self.needs_reports().then_some(self.questions.until);
        question.into_iter().chain(is_held_down.then_some(self.hold_down.until)).min()
    }

    /// A stuck follower asks too, to find out whether the others progress.
    fn needs_reports(&self) -> bool {
        let should_yield = self.impairment.is_some() || !self.nearer.is_empty() || self.is_draining;
        self.observed.leads && should_yield
            || self.reports_drain
            || self.impairment == Some(Impairment::Stuck)
    }

    pub(super) fn is_distant_follower(&self) -> bool {
        !self.observed.leads && !self.nearer.is_empty()
    }

    /// Returns a peer's fitness, if it has just reported that and keeps up with the log.
    fn confirmed_fitness(&self, peer: ReplicaId) -> Option<Fitness> {
        let (report, at) = self.reports.get(&peer)?;
        (*at >= self.asked_at && report.applied >= self.required_slot).then_some(report.fitness)
    }

    /// Records the current impairment. One that ends still counts for a hold-down. Rule E14.
    fn record(&mut self, impairment: Option<Impairment>, pause: Duration, now: Time) {
        let earlier = fitness_with(core::mem::replace(&mut self.impairment, impairment));
        let current = fitness_with(impairment);
        let hold_down = &mut self.hold_down;

        if current > earlier {
            // A relapse within a hold-down restarts it, so that it grows only as time passes.
            hold_down.count -= u32::from(now < hold_down.until);
            hold_down.begin(pause, HOLD_DOUBLINGS_MAX, now);
            self.attempts = Pause::default();
        } else if current < earlier {
            hold_down.start_over_if_calm(pause, now);
        }
        self.fitness = if now < hold_down.until { self.fitness.min(current) } else { current };
    }
}

fn fitness_with(impairment: Option<Impairment>) -> Fitness {
    impairment.map_or(Fitness::Fit, Impairment::fitness)
}

impl Leadership {
    fn impairment(env: &Env, replica: &Replica, condition: Condition) -> Option<Impairment> {
        let now = condition.now;
        let is_overdue = |since| now.since(since) > env.options.request_timeout;
        if condition.disk_space == DiskSpace::Full {
            Some(Impairment::FullDisk)
        } else if env.shared.visibility.refuses(Use::Lead)
            || condition.replacement == Replacement::Slow
        {
            Some(Impairment::NotServing)
        } else if env.shared.call_started().is_some_and(is_overdue) {
            Some(Impairment::Stuck)
        } else if condition.is_behind && env.shared.applied() < replica.committed() {
            Some(Impairment::Behind)
        } else {
            env.shared.is_disk_low().then_some(Impairment::LowDisk)
        }
    }

    /// Checks this replica's fitness, and hands leadership over if a voter's is better.
    pub(crate) fn check_fitness(&mut self, deps: &mut Deps<'_>, condition: Condition) {
        let now = condition.now;
        let impairment = Self::impairment(deps.env, deps.replica, condition);
        let observed =
            Observed { leads: deps.env.leads, is_disk_low: deps.env.shared.is_disk_low() };
        let earlier = core::mem::replace(&mut self.handover.observed, observed);
        if earlier.is_disk_low != observed.is_disk_low
            && let Some(link) = deps.env.host_link()
        {
            link.note_low_disk(observed.is_disk_low);
        }

        let nearer = self.find_nearer_voters(deps.env, deps.replica);
        let handover = &mut self.handover;
        let has_moved = handover.nearer.is_empty() != nearer.is_empty();
        handover.nearer = nearer;
        // A new leader waits before it moves on, or two voters with outdated measurements could
        // pass leadership back and forth.
        if observed.leads && !earlier.leads {
            let pause = deps.timing.configured().election_timeout * PAUSE_TIMEOUTS;
            handover.moves.start_over_if_calm(pause, now);
            handover.moves.until = handover.moves.until.max(now.after(pause));
            handover.failed_moves = 0;
        }

        let has_changed = earlier.leads != observed.leads || has_moved;
        if has_changed || handover.impairment != impairment {
            handover.questions = Pause::default();
            handover.asked_at_slot = deps.replica.committed();
            handover.required_slot = handover.asked_at_slot;
            handover.asked_at = now;
        }
        handover.record(impairment, deps.env.config.election_timeout * PAUSE_TIMEOUTS, now);

        // A leader keeps its priority, or E11 would choose a successor without asking it.
        let avoids_leading = handover.fitness != Fitness::Fit && !deps.env.leads;
        if core::mem::replace(&mut handover.avoids_leading, avoids_leading) != avoids_leading
            || has_changed
        {
            self.update_priority(deps.env, deps.replica);
        }

        if let Some(impairment) = impairment.filter(|_| deps.env.leads) {
            self.hand_over(deps, impairment, now);
        } else if deps.env.leads && self.handover.moves.until <= now {
            self.move_nearer(deps, now);
        }
        if self.handover.needs_reports() && self.handover.questions.until <= now {
            self.ask_for_reports(deps, condition);
        }
    }

    fn find_nearer_voters(&self, env: &Env, replica: &Replica) -> Vec<ReplicaId> {
        let Some(link) = env.host_link().filter(|_| !self.is_preferred(env, replica)) else {
            return Vec::new();
        };

        let membership = replica.membership();
        let mut nearer = nearer_voters(&link.links(), membership, env.id, &self.handover.nearer);
        nearer.retain(|id| replica.priority_of(*id) >= Some(self.unranked_priority(env)));
        nearer
    }

    /// Rule E18. Attempts rotate through the nearer voters, because one may fail to take over.
    fn move_nearer(&mut self, deps: &mut Deps<'_>, now: Time) {
        if !self.handover.nearer.is_empty()
            && let Some(to) =
                self.choose_successor(deps, Reason::Distant, self.handover.failed_moves, now)
            && deps.replica.transfer(to, now).is_ok()
        {
            let handover = &mut self.handover;
            tracing::info!(replica = deps.env.id.number(), %to, "transferring leadership: {DISTANT}");
            let pause = deps.timing.configured().election_timeout * PAUSE_TIMEOUTS;
            handover.moves.start_over_if_calm(pause, now);
            handover.moves.begin(pause, HOLD_DOUBLINGS_MAX, now);
            handover.failed_moves += 1;
            self.note_handover(deps.env, deps.replica, to, DISTANT);
        }
    }

    fn hand_over(&mut self, deps: &mut Deps<'_>, impairment: Impairment, now: Time) {
        if now < self.handover.attempts.until || deps.replica.transferring().is_some() {
            return;
        }

        let own = if self.handover.is_draining { Fitness::Unfit } else { impairment.fitness() };
        let attempt = self.handover.attempts.count as usize;
        if let Some(to) = self.choose_successor(deps, Reason::Impaired(own), attempt, now)
            && deps.replica.transfer(to, now).is_ok()
        {
            tracing::warn!(
                replica = deps.env.id.number(),
                %to,
                "transferring leadership: {}",
                impairment.cause()
            );
            let pause = deps.env.config.election_timeout * PAUSE_TIMEOUTS;
            self.handover.attempts.begin(pause, PAUSE_DOUBLINGS_MAX, now);
            self.note_handover(deps.env, deps.replica, to, impairment.cause());
        }
    }

    fn choose_successor(
        &self,
        deps: &Deps<'_>,
        reason: Reason,
        attempt: usize,
        now: Time,
    ) -> Option<ReplicaId> {
        let host_links = deps.env.host_link().map(GroupLink::links);
        let candidate = |id| Candidate {
            id,
            priority: deps.replica.priority_of(id),
            is_distant: host_links.as_ref().is_some_and(|host_links| {
                !nearer_voters(host_links, deps.replica.membership(), id, &[]).is_empty()
            }),
            nearer_rank: self.handover.nearer.iter().position(|nearer| *nearer == id),
            presumed: self.presumed_fitness(deps, id, now),
            confirmed: self.handover.confirmed_fitness(id),
            needs_no_report: self.handover.impairment == Some(Impairment::FullDisk),
        };
        let candidates = deps.replica.transfer_candidates().into_iter().map(candidate);
        successor::choose(reason, candidates.collect(), attempt)
    }

    fn presumed_fitness(&self, deps: &Deps<'_>, id: ReplicaId, now: Time) -> Fitness {
        let lifetime = deps.env.config.election_timeout * (2 << QUESTION_DOUBLINGS_MAX);
        let reported = self.report_within(id, lifetime, now).map(|report| report.fitness);
        if !deps.env.is_hosted || !deps.links.releases().has_announced(id) {
            return reported.unwrap_or_default();
        }

        // A hosted replica's priority is more recent, and is zero exactly if it is drained or not fit.
        if deps.replica.priority_of(id) > Some(Priority::new(0)) {
            return Fitness::Fit;
        }
        reported.filter(|fitness| *fitness == Fitness::Limited).unwrap_or(Fitness::Unfit)
    }

    /// Returns the target for a transfer that names none, or that precedes a shutdown.
    pub(super) fn best_successor(&self, deps: &Deps<'_>, now: Time) -> Option<ReplicaId> {
        let may_stay = self.handover.is_draining && deps.env.shared.closing() == Closing::No;
        self.choose_successor(
            deps,
            if may_stay { Reason::Drained } else { Reason::Leaving },
            0,
            now,
        )
    }

    /// Notes a drain of a main group, or its end, and tells the peers. Rule E20.
    pub(crate) fn set_drained(
        &mut self,
        deps: &mut Deps<'_>,
        is_draining: bool,
        condition: Condition,
    ) {
        self.handover.is_draining = is_draining;
        self.update_priority(deps.env, deps.replica);
        if is_draining {
            deps.env.shared.announce_drained();
        }
        if core::mem::replace(&mut self.handover.reports_drain, is_draining) != is_draining {
            self.handover.questions = Pause::default();
            self.ask_for_reports(deps, condition);
        }
    }

    fn ask_for_reports(&mut self, deps: &mut Deps<'_>, condition: Condition) {
        let now = condition.now;
        let handover = &mut self.handover;
        let peers = deps.replica.peers().to_vec();
        handover.reports.retain(|id, _| peers.contains(id));
        handover.asked_at = now;
        handover.required_slot =
            core::mem::replace(&mut handover.asked_at_slot, deps.replica.committed());
        handover.questions.begin(deps.env.config.election_timeout, QUESTION_DOUBLINGS_MAX, now);

        for peer in peers {
            self.send_fitness(deps.env, deps.replica, deps.links, peer, true, condition);
        }
    }

    pub(crate) fn send_fitness(
        &self,
        env: &Env,
        replica: &Replica,
        links: &mut Links,
        to: ReplicaId,
        asks: bool,
        condition: Condition,
    ) {
        if !links.releases().has_announced(to) {
            return;
        }

        let is_leaving = self.handover.is_draining || env.shared.closing() != Closing::No;
        let current = match Self::impairment(env, replica, condition) {
            _ if is_leaving || env.shared.visibility.refuses(Use::Reply) => Fitness::Unfit,
            impairment => fitness_with(impairment),
        };
        let fitness = current.min(self.handover.fitness);
        // A peer would count this state as a copy, and let another replica discard its own (N15).
        let is_intact = !env.shared.visibility.refuses(Use::Witness)
            && condition.replacement == Replacement::None;
        let applied = if is_intact { env.shared.applied() } else { Slot::ZERO };
        let report = FitnessReport { fitness, applied, asks };

        // A lost question is repeated.
        let _ = links.send_frame(
            env,
            to,
            Lane::Control,
            &HostFrame::Fitness { origin: env.incarnation, report },
        );
    }

    pub(crate) fn record_fitness(
        &mut self,
        env: &Env,
        from: ReplicaId,
        report: FitnessReport,
        now: Time,
    ) {
        let earlier = self.handover.reports.insert(from, (report, now));
        if report.is_stateless() || earlier.is_some_and(|(earlier, _)| earlier.is_stateless()) {
            env.mark_status_changed();
        }
    }

    /// Forgets a peer that has restarted.
    pub(crate) fn forget_report(&mut self, peer: ReplicaId) {
        self.handover.reports.remove(&peer);
    }

    /// Returns the peers that have reported an applied slot above `slot`.
    pub(crate) fn peers_beyond(&self, slot: Slot) -> impl Iterator<Item = ReplicaId> {
        self.handover
            .reports
            .iter()
            .filter(move |(_, (report, _))| report.applied > slot)
            .map(|(id, _)| *id)
    }

    /// Returns the report that a peer has sent within `lifetime`.
    pub(crate) fn report_within(
        &self,
        peer: ReplicaId,
        lifetime: Duration,
        now: Time,
    ) -> Option<FitnessReport> {
        let (report, at) = self.handover.reports.get(&peer)?;
        (now.since(*at) < lifetime).then_some(*report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moves_become_rarer_until_a_long_calm() {
        let first = Duration::from_secs(2);
        let mut moves = Pause::default();
        let mut pause_after_waiting = |seconds| {
            let now = moves.until.after(Duration::from_secs(seconds));
            moves.start_over_if_calm(first, now);
            moves.begin(first, HOLD_DOUBLINGS_MAX, now);
            moves.until.since(now).as_secs()
        };
        assert_eq!([30; 12].map(&mut pause_after_waiting)[11], 4096);
        assert_eq!(pause_after_waiting(8192), 2);
    }

    #[test]
    fn hold_down_doubles_with_each_relapse_and_starts_over_after_a_long_recovery() {
        let mut handover = Handover::default();
        let mut is_fit_after = |impairment, second| {
            let now = Time::ZERO.after(Duration::from_secs(second));
            handover.record(impairment, Duration::from_secs(2), now);
            handover.fitness == Fitness::Fit
        };

        let hold_downs = [0, 20, 40, 500].map(|start| {
            assert!(!is_fit_after(Some(Impairment::Stuck), start));
            (0..20).find(|elapsed| is_fit_after(None, start + elapsed))
        });
        assert_eq!(hold_downs, [2, 4, 8, 2].map(Some));
    }

    #[test]
    fn hold_down_applies_on_a_low_disk_and_does_not_grow_by_flapping() {
        let mut handover = Handover::default();
        let pause = Duration::from_secs(2);
        for impairment in [Impairment::Stuck, Impairment::LowDisk].repeat(20) {
            handover.record(Some(impairment), pause, Time::ZERO);
            assert_eq!(handover.fitness, Fitness::Unfit);
        }

        handover.record(Some(Impairment::LowDisk), pause, Time::ZERO.after(pause));
        assert_eq!(handover.fitness, Fitness::Limited);
    }
}
