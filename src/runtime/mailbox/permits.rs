//! Limits the number of a host's groups that make, or receive, a snapshot at once.
//!
//! # Invariants
//!
//! - Groups become entitled to permits in the order in which they asked. They take them in any order,
//!   so that the line can advance by more than one group per round of the drivers.
//! - A group is woken when it becomes first in line and when a permit is returned for it. The
//!   others need no timer, so they may be quiescent.
//! - If the line has not moved for [`STALL`], the oldest holder stops counting toward the limit.

use core::time::Duration;
use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::{GroupId, Time};
use tokio::sync::mpsc;

use crate::runtime::mailbox::WorkerEvent;

const STALL: Duration = Duration::from_secs(30);

type Wake = mpsc::UnboundedSender<WorkerEvent>;

/// The permits for one kind of work. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Permits(Arc<Mutex<Line>>);

#[derive(Debug)]
struct Line {
    limit: usize,
    /// Oldest first.
    holders: VecDeque<GroupId>,
    waiting: VecDeque<(GroupId, Wake)>,
    granted_at: Time,
}

impl Line {
    fn is_first(&self, group: GroupId) -> bool {
        self.waiting.front().is_some_and(|(first, _)| *first == group)
    }

    fn free(&self) -> usize {
        self.limit.saturating_sub(self.holders.len())
    }

    /// Wakes the first group, and the last for which a permit is free.
    fn wake_next(&self) {
        let last = self.waiting.iter().take(self.free()).skip(1).next_back();
        for (_, wake) in self.waiting.front().into_iter().chain(last) {
            // A driver that has stopped leaves the line when it is dropped.
            let _ = wake.send(WorkerEvent::PermitDue);
        }
    }
}

impl Permits {
    pub(crate) fn new(limit: usize) -> Self {
        let holders = VecDeque::new();
        let waiting = VecDeque::new();
        Self(Arc::new(Mutex::new(Line { limit, holders, waiting, granted_at: Time::ZERO })))
    }

    /// Changes the limit. Holders above it keep their permits.
    pub(crate) fn set_limit(&self, limit: usize) {
        let mut line = self.line();
        if limit > core::mem::replace(&mut line.limit, limit) {
            line.wake_next();
        }
    }

    /// Returns a group's handle, which holds no permit yet.
    pub(crate) fn handle(&self, group: GroupId, wake: Wake) -> Permit {
        Permit { permits: self.clone(), group, wake, state: State::Unused }
    }

    fn line(&self) -> MutexGuard<'_, Line> {
        self.0.lock()
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum State {
    Unused,
    /// In line. `has_asked` is whether the group has asked since the last [`Permit::settle`].
    Waiting {
        has_asked: bool,
    },
    Held,
}

/// One group's permit, or its place in line. Dropping it gives up either.
#[derive(Debug)]
pub(crate) struct Permit {
    permits: Permits,
    group: GroupId,
    wake: Wake,
    state: State,
}

impl Permit {
    /// Returns whether the group holds a permit now. If not, it is in line, and must ask again in
    /// every step to stay there.
    pub(crate) fn acquire(&mut self, now: Time) -> bool {
        if self.is_held() {
            return true;
        }

        let mut line = self.permits.line();
        if self.state == State::Unused {
            line.waiting.push_back((self.group, self.wake.clone()));
        }

        let is_full = line.free() == 0;
        let entitled = line.free().max(usize::from(now >= line.granted_at.after(STALL)));
        let mut front = line.waiting.iter().take(entitled);
        let Some(position) = front.position(|(group, _)| *group == self.group) else {
            self.state = State::Waiting { has_asked: true };
            return false;
        };

        if is_full {
            line.holders.pop_front();
        }

        line.waiting.remove(position);
        line.holders.push_back(self.group);
        line.granted_at = now;
        line.wake_next();
        self.state = State::Held;
        true
    }

    /// Ends a step: returns a permit that is not in use, or leaves the line if the group has not
    /// asked again.
    #[inline]
    pub(crate) fn settle(&mut self, is_in_use: bool) {
        match &mut self.state {
            State::Unused => {}
            State::Held if is_in_use => {}
            State::Waiting { has_asked } if *has_asked => *has_asked = false,
            State::Waiting { .. } | State::Held => self.release(),
        }
    }

    /// Returns the permit, or leaves the line.
    pub(crate) fn release(&mut self) {
        let state = core::mem::replace(&mut self.state, State::Unused);
        if state == State::Unused {
            return;
        }

        let mut line = self.permits.line();
        if state == State::Held {
            line.holders.retain(|holder| *holder != self.group);
            line.wake_next();
        } else if line.is_first(self.group) {
            line.waiting.pop_front();
            line.wake_next();
        } else {
            line.waiting.retain(|(waiting, _)| *waiting != self.group);
        }
    }

    pub(crate) fn is_held(&self) -> bool {
        self.state == State::Held
    }

    pub(crate) fn is_waiting(&self) -> bool {
        matches!(self.state, State::Waiting { .. })
    }

    /// Returns the time at which the group may pass a stalled holder, if it is first in line.
    #[inline]
    pub(crate) fn wake_at(&self) -> Option<Time> {
        let line = self.is_waiting().then(|| self.permits.line())?;
        line.is_first(self.group).then(|| line.granted_at.after(STALL))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_returned_permit_wakes_a_group_that_need_not_wait_for_the_first() {
        let permits = Permits::new(2);
        let mut groups = [1, 2, 3, 4, 5].map(|group| {
            let (wake, woken) = mpsc::unbounded_channel();
            let mut permit = permits.handle(GroupId::new(group), wake);
            assert_eq!(permit.acquire(Time::ZERO), group <= 2);
            (permit, woken)
        });

        groups[0].0.release();
        groups[1].0.release();
        assert!(!groups[4].0.acquire(Time::ZERO));
        for index in [3, 2] {
            assert!(groups[index].1.try_recv().is_ok() && groups[index].0.acquire(Time::ZERO));
        }
    }

    #[test]
    fn line_moves_past_a_stalled_holder_and_groups_that_left() {
        let permits = Permits::new(1);
        let [mut stalled, mut stopped, mut lapsed, mut next, mut last] =
            [1, 2, 3, 4, 5].map(|group| {
                let (wake, woken) = mpsc::unbounded_channel();
                (permits.handle(GroupId::new(group), wake), woken)
            });
        assert!(stalled.0.acquire(Time::ZERO));

        for (permit, _) in [&mut stopped, &mut lapsed, &mut next, &mut last] {
            assert!(!permit.acquire(Time::ZERO));
            permit.settle(false);
        }

        drop(stopped);
        assert!(lapsed.1.try_recv().is_ok() && next.1.try_recv().is_err());
        lapsed.0.settle(false);
        assert!(next.1.try_recv().is_ok());

        let late = Time::ZERO.after(STALL);
        assert_eq!((next.0.wake_at(), last.0.wake_at()), (Some(late), None));
        assert!(!last.0.acquire(late) && next.0.acquire(late));

        stalled.0.release();
        assert!(!last.0.acquire(late), "a holder that was passed frees no permit");
        next.0.settle(false);
        assert!(last.0.acquire(late));
    }
}
