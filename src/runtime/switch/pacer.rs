//! Limits the number of groups that a host starts or wakes at once.
//!
//! Otherwise the heartbeats of thousands of groups would delay the hosts' own, end their liveness
//! epoch, and wake all groups again. A group that has a request or a frame never waits here.
//!
//! The limit adapts like a congestion window, because the number of groups that a host can wake
//! depends on how much processor time it gets.
//!
//! # Invariants
//!
//! - Every group that waits gets a turn, even if a flapping link keeps queueing the others again.

use core::ops::Bound;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use paxos_core::ids::{GroupId, Time};
use tokio::sync::oneshot;

/// Of this many turns, one prefers a start and one a wake-up that is not urgent.
const CYCLE: u8 = 8;

/// The smallest limit, and the amount by which it grows in one heartbeat interval.
const STEP: usize = 32;
/// For this many intervals after congestion, the limit counts every group that is awake. A turn
/// that has ended may have left its group awake, and frames from peers wake groups without a turn.
const DRAIN_INTERVALS: u32 = 20;
/// For this many intervals after congestion, the limit grows by [`TRICKLE`] instead of [`STEP`].
const CAUTION_INTERVALS: u32 = 600;
/// This many turns are given even if groups with requests keep the host congested.
const TRICKLE: usize = 4;

/// Groups that wait to be woken. They are served in sweeps over their ids, so that the replicas of
/// a group wake at about the same time on all hosts.
#[derive(Debug, Default)]
struct Sweep {
    groups: BTreeSet<GroupId>,
    /// The group served last, unless none has waited since.
    last: Option<GroupId>,
}

impl Sweep {
    fn insert(&mut self, group: GroupId) {
        self.last = self.last.filter(|_| !self.groups.is_empty());
        self.groups.insert(group);
    }

    fn pop(&mut self) -> Option<GroupId> {
        let ahead = (self.last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        self.last = self.groups.range(ahead).next().or(self.groups.first()).copied();
        self.groups.take(&self.last?)
    }
}

/// The groups that have a turn, and those that wait for one.
#[derive(Debug)]
pub(super) struct Pacer {
    turns_max: usize,
    /// The current limit on turns.
    window: usize,
    /// The number of heartbeat intervals since the last congestion.
    calm: u32,
    /// A turn ends when its group is quiescent, or after this long.
    turn_length: Duration,
    /// The deadline of each turn.
    turns: BTreeMap<GroupId, Time>,
    /// Quiescent groups to wake: first those that may have lost their leader.
    urgent: Sweep,
    others: Sweep,
    /// The number of turns given, modulo [`CYCLE`].
    phase: u8,
    starts: VecDeque<(GroupId, oneshot::Sender<()>)>,
}

impl Pacer {
    pub(super) fn new(turns_max: usize, turn_length: Duration) -> Self {
        let (urgent, others) = Default::default();
        let (turns, starts) = Default::default();
        Self {
            turns_max,
            window: turns_max.min(4 * STEP),
            calm: u32::MAX,
            turn_length,
            turns,
            urgent,
            others,
            phase: 0,
            starts,
        }
    }

    pub(super) fn queue_wake(&mut self, group: GroupId, is_urgent: bool) {
        if is_urgent { &mut self.urgent } else { &mut self.others }.insert(group);
    }

    pub(super) fn queue_start(&mut self, group: GroupId, turn: oneshot::Sender<()>) {
        self.starts.push_back((group, turn));
    }

    /// Takes a group out of the queues, because it is awake.
    pub(super) fn dequeue(&mut self, group: GroupId) {
        self.urgent.groups.remove(&group);
        self.others.groups.remove(&group);
    }

    pub(super) fn end_turn(&mut self, group: GroupId) {
        self.turns.remove(&group);
    }

    pub(super) fn expire(&mut self, now: Time) {
        self.turns.retain(|_, deadline| *deadline > now);
    }

    /// Halves the limit if the hosts' heartbeats are delayed, or else raises it if it was reached.
    /// Call it once per heartbeat interval.
    pub(super) fn adapt(&mut self, is_congested: bool) {
        self.calm = if is_congested { 0 } else { self.calm.saturating_add(1) };
        if is_congested {
            self.window = (self.window / 2).max(STEP);
        } else if self.turns.len() >= self.window {
            self.window += if self.calm < CAUTION_INTERVALS { TRICKLE } else { STEP };
        }
        self.window = self.window.min(self.turns_max);
    }

    /// Gives out the next turn, if one is free. Returns its group. `awake` counts the running groups
    /// that are not quiescent.
    pub(super) fn next(&mut self, now: Time, awake: usize) -> Option<GroupId> {
        let is_draining = self.calm < DRAIN_INTERVALS && awake >= self.window;
        if self.turns.len() >= if is_draining { TRICKLE.min(self.window) } else { self.window } {
            return None;
        }

        let preferred = match CYCLE - self.phase {
            1 => self.pop_start(),
            2 => self.others.pop(),
            _ => None,
        };
        let woken = preferred.or_else(|| self.urgent.pop()).or_else(|| self.others.pop());
        let group = woken.or_else(|| self.pop_start())?;
        self.phase = (self.phase + 1) % CYCLE;
        self.dequeue(group);
        self.turns.insert(group, now.after(self.turn_length));
        Some(group)
    }

    /// Admits the oldest start that was not cancelled.
    fn pop_start(&mut self) -> Option<GroupId> {
        let mut starts = core::iter::from_fn(|| self.starts.pop_front());
        starts.find_map(|(id, turn)| turn.send(()).ok().map(|()| id))
    }

    /// Fails the starts that wait.
    pub(super) fn close(&mut self) {
        self.starts.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gives_limited_turns_by_urgency_and_takes_back_overdue_ones() {
        let length = Duration::from_secs(2);
        let id = GroupId::new;
        let mut pacer = Pacer::new(2, length);
        let (turn, mut started) = oneshot::channel();
        pacer.queue_start(id(0), oneshot::channel().0);
        pacer.queue_start(id(1), turn);
        pacer.queue_wake(id(2), false);
        pacer.queue_wake(id(3), false);
        pacer.queue_wake(id(4), true);

        let turns = [(); 3].map(|()| pacer.next(Time::ZERO, 0));
        assert_eq!(turns, [Some(id(4)), Some(id(2)), None]);
        pacer.end_turn(id(4));
        assert_eq!([(); 2].map(|()| pacer.next(Time::ZERO, 0)), [Some(id(3)), None]);
        assert!(started.try_recv().is_err());

        pacer.expire(Time::ZERO.after(length));
        assert_eq!([(); 2].map(|()| pacer.next(Time::ZERO, 0)), [Some(id(1)), None]);
        assert!(started.try_recv().is_ok());
    }

    #[test]
    fn limit_grows_while_it_is_reached_and_halves_under_congestion() {
        let length = Duration::from_secs(2);
        let mut pacer = Pacer::new(6 * STEP, length);
        (0..10_000).for_each(|group| pacer.queue_wake(GroupId::new(group), true));

        let limits = [false, false, false, true, true, true, false].map(|is_congested| {
            pacer.expire(Time::ZERO.after(length));
            let turns = core::iter::from_fn(|| pacer.next(Time::ZERO, 0)).count();
            pacer.adapt(is_congested);
            turns
        });
        assert_eq!(limits, [128, 160, 192, 192, 96, 48, 32]);
        pacer.expire(Time::ZERO.after(length));

        let turns = core::iter::from_fn(|| pacer.next(Time::ZERO, 2 * STEP)).count();
        assert_eq!(turns, TRICKLE, "the groups that are still awake go first");
    }

    #[test]
    fn flapping_link_starves_no_group() {
        let mut pacer = Pacer::new(1, Duration::from_secs(2));
        let id = GroupId::new;
        let (turn, _started) = oneshot::channel();
        pacer.queue_start(id(0), turn);

        let mut served = BTreeSet::new();
        for _ in 0..CYCLE * 2 {
            (1..=6).for_each(|group| pacer.queue_wake(id(group), group > 2));
            let group = pacer.next(Time::ZERO, 0).expect("groups are waiting");
            pacer.end_turn(group);
            served.insert(group);
        }
        assert_eq!(served, (0..=6).map(id).collect());
    }
}
