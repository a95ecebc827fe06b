//! Limits the number of a host's groups that make, or receive, a snapshot at once, and the disk space
//! that this takes.
//!
//! The disk must hold each group's new image in any case. The extra space is that of the old images,
//! so their sizes are counted, which are known.
//!
//! # Invariants
//!
//! - Groups become entitled to permits in the order in which they asked. They take them in any order,
//!   so that the line can advance by more than one group per round of the drivers.
//! - A group is woken when it becomes first in line and when a permit is returned for it. The
//!   others need no timer, so they may be quiescent.
//! - If the line has stalled, the oldest holder stops counting toward the limits.

use core::time::Duration;
use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::{GroupId, Time};
use tokio::sync::mpsc;

use crate::runtime::mailbox::WorkerEvent;

/// The line has stalled if it has not moved for this long, and for the time that the holders' images
/// take at the rate. Large images would otherwise pass each other until the disk is full.
const STALL: Duration = Duration::from_secs(30);
const STALL_BYTES_PER_SECOND: u64 = 8 << 20;

type Wake = mpsc::UnboundedSender<WorkerEvent>;

/// The permits for one kind of work. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Permits(Arc<Mutex<Line>>);

#[derive(Debug)]
struct Line {
    limit: usize,
    /// The limit on the holders' old images, apart from the largest.
    bytes_max: u64,
    /// Oldest first, each with the size of the image that it replaces.
    holders: VecDeque<(GroupId, u64)>,
    waiting: VecDeque<(GroupId, Wake)>,
    /// When the first in line last took a permit.
    granted_at: Time,
}

impl Line {
    fn is_first(&self, group: GroupId) -> bool {
        self.waiting.front().is_some_and(|(first, _)| *first == group)
    }

    fn free(&self) -> usize {
        self.limit.saturating_sub(self.holders.len())
    }

    fn held_bytes(&self) -> u64 {
        self.holders.iter().map(|(_, bytes)| bytes).sum()
    }

    fn has_space_for(&self, bytes: u64) -> bool {
        let largest = self.holders.iter().map(|(_, held)| *held).fold(bytes, u64::max);
        self.held_bytes() + bytes - largest <= self.bytes_max
    }

    fn stalls_at(&self) -> Time {
        let writing = Duration::from_secs(self.held_bytes() / STALL_BYTES_PER_SECOND);
        self.granted_at.after(STALL + writing)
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
        Self(Arc::new(Mutex::new(Line {
            limit,
            bytes_max: u64::MAX,
            holders: VecDeque::new(),
            waiting: VecDeque::new(),
            granted_at: Time::ZERO,
        })))
    }

    /// Changes the limit on the space. Holders above it keep their permits.
    pub(crate) fn set_bytes_max(&self, bytes_max: u64) {
        let mut line = self.line();
        if bytes_max > core::mem::replace(&mut line.bytes_max, bytes_max) {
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
    /// Returns whether the group holds a permit now, to replace an image of `bytes`. If not, it is in
    /// line, and must ask again in every step to stay there.
    pub(crate) fn acquire(&mut self, bytes: u64, now: Time) -> bool {
        if self.is_held() {
            return true;
        }

        let mut line = self.permits.line();
        if self.state == State::Unused {
            line.waiting.push_back((self.group, self.wake.clone()));
        }

        let free = if line.has_space_for(bytes) { line.free() } else { 0 };
        let entitled = free.max(usize::from(now >= line.stalls_at()));
        let mut front = line.waiting.iter().take(entitled);
        let Some(position) = front.position(|(group, _)| *group == self.group) else {
            self.state = State::Waiting { has_asked: true };
            return false;
        };

        if free == 0 {
            line.holders.pop_front();
        }
        if position == 0 {
            line.granted_at = now;
        }

        line.waiting.remove(position);
        line.holders.push_back((self.group, bytes));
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
            line.holders.retain(|(holder, _)| *holder != self.group);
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
        line.is_first(self.group).then(|| line.stalls_at())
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
            assert_eq!(permit.acquire(0, Time::ZERO), group <= 2);
            (permit, woken)
        });

        groups[0].0.release();
        groups[1].0.release();
        assert!(!groups[4].0.acquire(0, Time::ZERO));
        for index in [3, 2] {
            assert!(groups[index].1.try_recv().is_ok() && groups[index].0.acquire(0, Time::ZERO));
        }
    }

    #[test]
    fn large_image_waits_for_space_and_small_ones_go_ahead() {
        const LARGE: u64 = 100 * STALL_BYTES_PER_SECOND;
        let permits = Permits::new(32);
        permits.set_bytes_max(10);
        let (wake, _woken) = mpsc::unbounded_channel();
        let [mut first, mut second, mut small, mut beyond] =
            [1, 2, 3, 4].map(|group| permits.handle(GroupId::new(group), wake.clone()));

        let late = Time::ZERO.after(STALL);
        assert!(first.acquire(LARGE, Time::ZERO) && !second.acquire(LARGE, late));
        assert!(small.acquire(10, late) && !beyond.acquire(1, late));
        assert_eq!(second.wake_at(), Some(late.after(Duration::from_secs(100))));

        first.release();
        assert!(second.acquire(LARGE, late));
    }

    #[test]
    fn line_moves_past_a_stalled_holder_and_groups_that_left() {
        let permits = Permits::new(1);
        let [mut stalled, mut stopped, mut lapsed, mut next, mut last] =
            [1, 2, 3, 4, 5].map(|group| {
                let (wake, woken) = mpsc::unbounded_channel();
                (permits.handle(GroupId::new(group), wake), woken)
            });
        assert!(stalled.0.acquire(0, Time::ZERO));

        for (permit, _) in [&mut stopped, &mut lapsed, &mut next, &mut last] {
            assert!(!permit.acquire(0, Time::ZERO));
            permit.settle(false);
        }

        drop(stopped);
        assert!(lapsed.1.try_recv().is_ok() && next.1.try_recv().is_err());
        lapsed.0.settle(false);
        assert!(next.1.try_recv().is_ok());

        let late = Time::ZERO.after(STALL);
        assert_eq!((next.0.wake_at(), last.0.wake_at()), (Some(late), None));
        assert!(!last.0.acquire(0, late) && next.0.acquire(0, late));

        stalled.0.release();
        assert!(!last.0.acquire(0, late), "a holder that was passed frees no permit");
        next.0.settle(false);
        assert!(last.0.acquire(0, late));
    }
}
