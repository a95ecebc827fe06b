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

use paxos_core::ids::{Incarnation, Priority, ReplicaId, Slot, Time};
use paxos_core::pacing::Backoff;
use paxos_core::port::{DiskSpace, Lane};

use crate::runtime::driver::Driver;
use crate::runtime::driver::distance::nearer_voters;
use crate::runtime::driver::successor::{self, Candidate, Reason};
use crate::runtime::driver::upgrade::FITNESS;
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
    /// Forgets a peer that has restarted.
    pub(super) fn forget(&mut self, peer: ReplicaId) {
        self.reports.remove(&peer);
    }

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

    /// Returns the peers that have reported an applied slot above `slot`.
    pub(super) fn peers_beyond(&self, slot: Slot) -> impl Iterator<Item = ReplicaId> {
        self.reports.iter().filter(move |(_, (report, _))| report.applied > slot).map(|(id, _)| *id)
    }

    /// Returns the report that a peer has sent within `lifetime`.
    pub(super) fn recent_report(
        &self,
        peer: ReplicaId,
        lifetime: Duration,
        now: Time,
    ) -> Option<FitnessReport> {
        let (report, at) = self.reports.get(&peer)?;
        (now.since(*at) < lifetime).then_some(*report)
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

impl Driver {
    fn impairment(&self, now: Time) -> Option<Impairment> {
        let is_overdue = |since| now.since(since) > self.options.request_timeout;
        if self.disk_space == DiskSpace::Full {
            Some(Impairment::FullDisk)
        } else if self.shared.refuses_requests() || self.is_repair_slow(now) {
            Some(Impairment::NotServing)
        } else if self.shared.call_started().is_some_and(is_overdue) {
            Some(Impairment::Stuck)
        } else if self.progress.is_behind() && self.shared.applied() < self.replica.committed() {
            Some(Impairment::Behind)
        } else {
            self.shared.is_disk_low().then_some(Impairment::LowDisk)
        }
    }

    /// Checks this replica's fitness, and hands leadership over if a voter's is better.
    pub(super) fn check_fitness(&mut self, now: Time) {
        let impairment = self.impairment(now);
        let observed = Observed { leads: self.leads, is_disk_low: self.shared.is_disk_low() };
        let earlier = core::mem::replace(&mut self.handover.observed, observed);
        if earlier.is_disk_low != observed.is_disk_low
            && let Some(link) = self.host_link()
        {
            link.note_low_disk(observed.is_disk_low);
        }

        let nearer = self.find_nearer_voters();
        let handover = &mut self.handover;
        let has_moved = handover.nearer.is_empty() != nearer.is_empty();
        handover.nearer = nearer;
        if observed.leads && !earlier.leads {
            let pause = self.timing.configured().election_timeout * PAUSE_TIMEOUTS;
            handover.moves.start_over_if_calm(pause, now);
            handover.moves.until = handover.moves.until.max(now.after(pause));
            handover.failed_moves = 0;
        }

        let has_changed = earlier.leads != observed.leads || has_moved;
        if has_changed || handover.impairment != impairment {
            handover.questions = Pause::default();
            handover.asked_at_slot = self.replica.committed();
            handover.required_slot = handover.asked_at_slot;
            handover.asked_at = now;
        }
        handover.record(impairment, self.config.election_timeout * PAUSE_TIMEOUTS, now);

        // A leader keeps its priority, or E11 would choose a successor without asking it.
        let avoids_leading = handover.fitness != Fitness::Fit && !self.leads;
        if core::mem::replace(&mut handover.avoids_leading, avoids_leading) != avoids_leading
            || has_changed
        {
            self.update_priority();
        }

        if let Some(impairment) = impairment.filter(|_| self.leads) {
            self.hand_over(impairment, now);
        } else if self.leads && self.handover.moves.until <= now {
            self.move_nearer(now);
        }
        if self.handover.needs_reports() && self.handover.questions.until <= now {
            self.ask_for_reports(now);
        }
    }

    fn find_nearer_voters(&self) -> Vec<ReplicaId> {
        let Some(link) = self.host_link().filter(|_| !self.is_preferred()) else {
            return Vec::new();
        };

        let membership = self.replica.membership();
        let mut nearer = nearer_voters(&link.links(), membership, self.id, &self.handover.nearer);
        nearer.retain(|id| self.replica.priority_of(*id) >= Some(self.unranked_priority()));
        nearer
    }

    /// Rule E18. Attempts rotate through the nearer voters, because one may fail to take over.
    fn move_nearer(&mut self, now: Time) {
        if !self.handover.nearer.is_empty()
            && let Some(to) =
                self.choose_successor(Reason::Distant, self.handover.failed_moves, now)
            && self.replica.transfer(to, now).is_ok()
        {
            let handover = &mut self.handover;
            tracing::info!(replica = self.id.number(), %to, "transferring leadership: {DISTANT}");
            let pause = self.timing.configured().election_timeout * PAUSE_TIMEOUTS;
            handover.moves.start_over_if_calm(pause, now);
            handover.moves.begin(pause, HOLD_DOUBLINGS_MAX, now);
            handover.failed_moves += 1;
            self.note_handover(to, DISTANT);
        }
    }

    fn hand_over(&mut self, impairment: Impairment, now: Time) {
        if now < self.handover.attempts.until || self.replica.transferring().is_some() {
            return;
        }

        let own = if self.handover.is_draining { Fitness::Unfit } else { impairment.fitness() };
        let attempt = self.handover.attempts.count as usize;
        if let Some(to) = self.choose_successor(Reason::Impaired(own), attempt, now)
            && self.replica.transfer(to, now).is_ok()
        {
            tracing::warn!(
                replica = self.id.number(),
                %to,
                "transferring leadership: {}",
                impairment.cause()
            );
            let pause = self.config.election_timeout * PAUSE_TIMEOUTS;
            self.handover.attempts.begin(pause, PAUSE_DOUBLINGS_MAX, now);
            self.note_handover(to, impairment.cause());
        }
    }

    fn choose_successor(&self, reason: Reason, attempt: usize, now: Time) -> Option<ReplicaId> {
        let links = self.host_link().map(GroupLink::links);
        let candidate = |id| Candidate {
            id,
            priority: self.replica.priority_of(id),
            is_distant: links.as_ref().is_some_and(|links| {
                !nearer_voters(links, self.replica.membership(), id, &[]).is_empty()
            }),
            nearer_rank: self.handover.nearer.iter().position(|nearer| *nearer == id),
            presumed: self.presumed_fitness(id, now),
            confirmed: self.handover.confirmed_fitness(id),
            needs_no_report: self.needs_no_report(id),
        };
        let candidates = self.replica.transfer_candidates().into_iter().map(candidate);
        successor::choose(reason, candidates.collect(), attempt)
    }

    fn presumed_fitness(&self, id: ReplicaId, now: Time) -> Fitness {
        let lifetime = self.config.election_timeout * (2 << QUESTION_DOUBLINGS_MAX);
        let reported = self.handover.recent_report(id, lifetime, now).map(|report| report.fitness);
        if self.hosted.is_none() || !self.releases.knows(id, FITNESS) {
            return reported.unwrap_or_default();
        }

        // A hosted replica's priority is more recent, and is zero exactly if it is drained or not fit.
        if self.replica.priority_of(id) > Some(Priority::new(0)) {
            return Fitness::Fit;
        }
        reported.filter(|fitness| *fitness == Fitness::Limited).unwrap_or(Fitness::Unfit)
    }

    fn needs_no_report(&self, id: ReplicaId) -> bool {
        let impairment = self.handover.impairment;
        let may_serve = impairment != Some(Impairment::NotServing)
            || self.shared.is_incomplete()
            || self.repair.has_kept(id);
        // An earlier release makes no report. The others get one question to answer first.
        let makes_none = self.handover.questions.count > 1 && self.releases.lacks(id, FITNESS);
        impairment == Some(Impairment::FullDisk) || makes_none && may_serve
    }

    /// Returns the target for a transfer that names none, or that precedes a shutdown.
    pub(super) fn best_successor(&self, now: Time) -> Option<ReplicaId> {
        let may_stay = self.handover.is_draining && self.shared.closing() == Closing::No;
        self.choose_successor(if may_stay { Reason::Drained } else { Reason::Leaving }, 0, now)
    }

    /// Notes a drain of a main group, or its end, and tells the peers. Rule E20.
    pub(super) fn set_drained(&mut self, is_draining: bool, now: Time) {
        self.handover.is_draining = is_draining;
        self.update_priority();
        if is_draining {
            self.shared.drained.notify_one();
        }
        if core::mem::replace(&mut self.handover.reports_drain, is_draining) != is_draining {
            self.handover.questions = Pause::default();
            self.ask_for_reports(now);
        }
    }

    fn ask_for_reports(&mut self, now: Time) {
        let handover = &mut self.handover;
        let peers = self.replica.peers().to_vec();
        handover.reports.retain(|id, _| peers.contains(id));
        handover.asked_at = now;
        handover.required_slot =
            core::mem::replace(&mut handover.asked_at_slot, self.replica.committed());
        handover.questions.begin(self.config.election_timeout, QUESTION_DOUBLINGS_MAX, now);

        for peer in peers {
            self.send_fitness(peer, true, now);
        }
    }

    pub(super) fn send_fitness(&mut self, to: ReplicaId, asks: bool, now: Time) {
        if !self.releases.knows(to, FITNESS) {
            return;
        }

        let is_leaving = self.handover.is_draining || self.shared.closing() != Closing::No;
        let current = match self.impairment(now) {
            _ if is_leaving || self.shared.is_diverged() => Fitness::Unfit,
            impairment => fitness_with(impairment),
        };
        let fitness = current.min(self.handover.fitness);
        // Rule N15.
        let is_intact =
            self.shared.is_intact() && !self.is_replacing_state() && !self.repair.is_fetching();
        let applied = if is_intact { self.shared.applied() } else { Slot::ZERO };
        let report = FitnessReport { fitness, applied, asks };

        // A lost question is repeated.
        let _ = self.send_frame(
            to,
            Lane::Control,
            &HostFrame::Fitness { origin: self.incarnation, report },
        );
    }

    pub(super) fn on_fitness(
        &mut self,
        from: ReplicaId,
        origin: Incarnation,
        report: FitnessReport,
        now: Time,
    ) {
        if self.incarnations.get(&from) != Some(&origin) {
            return;
        }

        self.snapshots.views.note_report(from, report.is_stateless());
        let earlier = self.handover.reports.insert(from, (report, now));
        if report.is_stateless() || earlier.is_some_and(|(earlier, _)| earlier.is_stateless()) {
            self.timer.published = None;
        }
        if report.asks {
            self.send_fitness(from, false, now);
        }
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
