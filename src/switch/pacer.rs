//! Limits the number of groups that a host starts or wakes at once.
//!
//! Otherwise the heartbeats of thousands of groups would delay the hosts' own, end their liveness
//! epoch, and wake all groups again. A group that has a request or a frame never waits here.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use paxos_core::ids::{GroupId, Time};
use tokio::sync::oneshot;

/// The groups that have a turn, and those that wait for one.
#[derive(Debug)]
pub(super) struct Pacer {
    turns_max: usize,
    /// A turn ends when its group is quiescent, or after this long.
    turn_length: Duration,
    /// The deadline of each turn.
    turns: BTreeMap<GroupId, Time>,
    /// Quiescent groups to wake: first those that may have lost their leader. All hosts use the
    /// order of ids, so the replicas of a group wake at about the same time.
    urgent: BTreeSet<GroupId>,
    others: BTreeSet<GroupId>,
    starts: VecDeque<(GroupId, oneshot::Sender<()>)>,
}

impl Pacer {
    pub(super) fn new(turns_max: usize, turn_length: Duration) -> Self {
        let (urgent, others) = Default::default();
        let (turns, starts) = Default::default();
        Self { turns_max, turn_length, turns, urgent, others, starts }
    }

    pub(super) fn queue_wake(&mut self, group: GroupId, is_urgent: bool) {
        if is_urgent { &mut self.urgent } else { &mut self.others }.insert(group);
    }

    pub(super) fn queue_start(&mut self, group: GroupId, turn: oneshot::Sender<()>) {
        self.starts.push_back((group, turn));
    }

    /// Takes a group out of the queues, because it is awake.
    pub(super) fn dequeue(&mut self, group: GroupId) {
        self.urgent.remove(&group);
        self.others.remove(&group);
    }

    pub(super) fn end_turn(&mut self, group: GroupId) {
        self.turns.remove(&group);
    }

    pub(super) fn expire(&mut self, now: Time) {
        self.turns.retain(|_, deadline| *deadline > now);
    }

    /// Gives out the next turn, if one is free. Returns its group.
    pub(super) fn next(&mut self, now: Time) -> Option<GroupId> {
        if self.turns.len() >= self.turns_max {
            return None;
        }
        let woken = self.urgent.pop_first().or_else(|| self.others.pop_first());
        let mut starts = core::iter::from_fn(|| self.starts.pop_front());
        // A start may have been cancelled.
        let group =
            woken.or_else(|| starts.find_map(|(id, turn)| turn.send(()).ok().map(|()| id)))?;
        self.dequeue(group);
        self.turns.insert(group, now.after(self.turn_length));
        Some(group)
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
        let (length, id) = (Duration::from_secs(2), GroupId::new);
        let mut pacer = Pacer::new(2, length);
        let (turn, mut started) = oneshot::channel();
        pacer.queue_start(id(0), oneshot::channel().0);
        pacer.queue_start(id(1), turn);
        pacer.queue_wake(id(2), false);
        pacer.queue_wake(id(3), false);
        pacer.queue_wake(id(4), true);
        let turns = [(); 3].map(|()| pacer.next(Time::ZERO));
        assert_eq!(turns, [Some(id(4)), Some(id(2)), None]);
        pacer.end_turn(id(4));
        assert_eq!([(); 2].map(|()| pacer.next(Time::ZERO)), [Some(id(3)), None]);
        assert!(started.try_recv().is_err());
        pacer.expire(Time::ZERO.after(length));
        assert_eq!([(); 2].map(|()| pacer.next(Time::ZERO)), [Some(id(1)), None]);
        assert!(started.try_recv().is_ok());
    }
}
