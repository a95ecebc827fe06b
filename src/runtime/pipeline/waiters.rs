//! Maps request numbers to the clients that wait for them (the Request Waiting List pattern).
//!
//! Waiters are stored in one chunk per batch, so finding one is usually an index operation.
//!
//! # Invariants
//!
//! - A waiter is answered once.
//! - Completion is matched by the request number in the command's header, never by the slot.
//! - A request is proposed in at most one slot. If that slot is applied without it, it is
//!   `Superseded`.
//! - Exactly the requests that a deposed leader may have proposed fail with `LeaderChanged`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{Slot, Time};

use crate::runtime::pipeline::admission::{Admission, Load, Tally};
use crate::runtime::pipeline::reply::Waiter;
use crate::runtime::pipeline::run::{Callers, Retry};
use crate::runtime::pipeline::session::{Numbering, RequestPosition};
use crate::runtime::pipeline::timeline::{self, Stage};
use crate::types::error::{ClientError, Rejection, Uncertainty};

/// A waiter with its deadline.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) waiter: Waiter,
    pub(crate) deadline: Time,
    /// When the caller would rather try another node, if this one makes no headway. It is the
    /// deadline for a caller that has no other.
    pub(crate) patience: Time,
    pub(crate) load: Load,
    /// Its position in the node's session, on the first attempt of a command outside a run.
    pub(crate) position: Option<RequestPosition>,
}

/// One of the two times at which a request may end.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum Limit {
    #[default]
    Deadline,
    Patience,
}

impl Waiting {
    pub(crate) fn end(&self, limit: Limit) -> Time {
        match limit {
            Limit::Deadline => self.deadline,
            Limit::Patience => self.patience,
        }
    }

    /// Reports an error.
    pub(crate) fn fail(self, error: ClientError, numbering: &Arc<Numbering>) {
        let ticket = self.position.and_then(|position| numbering.fail(position, &error));
        self.waiter.fail(error, ticket.map(Retry::Alone));
    }
}

/// Notes a stage in the timelines of these requests.
#[inline]
pub(crate) fn enter_all(requests: &[Waiting], stage: Stage) {
    if timeline::may_be_on() {
        for waiting in requests {
            waiting.waiter.enter(stage);
        }
    }
}

/// Consecutive request numbers.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Numbers {
    pub(crate) first: u64,
    pub(crate) count: u64,
}

impl Numbers {
    fn end(self) -> u64 {
        self.first + self.count
    }
}

#[derive(Debug)]
struct Chunk {
    /// By request number.
    waiting: Vec<Option<Callers>>,
    remaining: usize,
    /// A lower bound on the waiters' ends, at either limit.
    end_min: Time,
    /// The ballot of the leader that may have proposed them.
    sent_to: Option<Ballot>,
}

/// The waiting list.
#[derive(Debug)]
pub(crate) struct Waiters {
    /// By the number of the first waiter.
    chunks: BTreeMap<u64, Chunk>,
    /// The chunk used last, taken out of `chunks`, since a batch's commands are adjacent.
    current: Option<(u64, Chunk)>,
    /// The requests proposed in slots that are not yet applied, in slot order.
    by_slot: VecDeque<(Slot, Numbers)>,
    settled: Slot,
    /// The slot of the last installed snapshot. The values up to it were not all seen.
    skipped: Slot,
    answered: Tally,
    numbering: Arc<Numbering>,
}

impl Waiters {
    pub(crate) fn new(applied: Slot, numbering: Arc<Numbering>) -> Self {
        Self {
            chunks: BTreeMap::new(),
            current: None,
            by_slot: VecDeque::new(),
            settled: applied,
            skipped: Slot::ZERO,
            answered: Tally::new(),
            numbering,
        }
    }

    #[cfg(test)]
    pub(crate) fn waiting(&self) -> usize {
        let chunks = self.chunks.values().chain(self.current.as_ref().map(|(_, chunk)| chunk));
        chunks.flat_map(|chunk| chunk.waiting.iter().flatten()).flat_map(Callers::iter).count()
    }

    /// Applies the completions since the last call. Returns whether the driver was waiting for one.
    pub(crate) fn settle_answered(&mut self, admission: &Admission) -> bool {
        self.answered.settle(admission)
    }

    /// Adds the callers of consecutive request numbers, above all earlier ones.
    pub(crate) fn register(&mut self, first: u64, waiting: Vec<Callers>) {
        let ends = waiting.iter().flat_map(Callers::iter).map(|waiting| waiting.patience);
        let Some(end_min) = ends.min() else {
            return;
        };

        let remaining = waiting.len();
        let waiting = waiting.into_iter().map(Some).collect();
        let chunk = Chunk { waiting, remaining, end_min, sent_to: None };
        let previous = self.chunks.insert(first, chunk);
        assert!(previous.is_none(), "request numbers are never reused");
    }

    /// Records the ballot of the leader that may propose these requests, or `None` if it certainly
    /// did not. They must have been registered together.
    pub(crate) fn sent_to(&mut self, numbers: Numbers, ballot: Option<Ballot>) {
        self.put_back();
        // The chunk is gone if all its waiters were answered.
        if let Some(chunk) = self.chunks.get_mut(&numbers.first) {
            chunk.sent_to = ballot;
        }
    }

    /// Fails the requests passed to leaders below `ballot`, which might otherwise wait until they
    /// time out.
    pub(crate) fn depose(&mut self, ballot: Ballot) {
        let unknown = ClientError::Unknown(Uncertainty::LeaderChanged);
        self.fail_chunks(|sent_to| sent_to.is_some_and(|sent_to| sent_to < ballot), &unknown);
    }

    /// Records the slot in which these requests were proposed.
    pub(crate) fn proposed(&mut self, numbers: Numbers, slot: Slot) {
        if slot > self.settled {
            let index = self.by_slot.partition_point(|(other, _)| *other <= slot);
            self.by_slot.insert(index, (slot, numbers));
        } else if slot <= self.skipped {
            self.fail(numbers, &ClientError::Unknown(Uncertainty::Skipped));
        } else {
            self.fail(numbers, &ClientError::Rejected(Rejection::Superseded));
        }
    }

    /// Removes and returns a request's callers.
    pub(crate) fn take(&mut self, number: u64) -> Option<Callers> {
        let is_current = self.current.as_ref().is_some_and(|(first, chunk)| {
            number >= *first && number - first < chunk.waiting.len() as u64
        });
        if !is_current {
            self.put_back();
            let (first, chunk) = self.chunks.range(..=number).next_back()?;
            if number - first >= chunk.waiting.len() as u64 {
                return None;
            }
            let first = *first;
            let chunk = self.chunks.remove(&first).expect("the chunk was just seen");
            self.current = Some((first, chunk));
        }

        let (first, chunk) = self.current.as_mut()?;
        let index = usize::try_from(number - *first).expect("chunks are far below 4 Gi");
        let callers = chunk.waiting[index].take()?;
        chunk.remaining -= 1;
        callers.iter().for_each(|waiting| self.answered.add(waiting.load));
        Some(callers)
    }

    /// Returns the callers that still wait for a request.
    pub(crate) fn callers(&self, number: u64) -> Option<&Callers> {
        let current = self.current.as_ref().map(|(first, chunk)| (first, chunk));
        current.into_iter().chain(self.chunks.range(..=number).next_back()).find_map(
            |(first, chunk)| chunk.waiting.get(number.checked_sub(*first)? as usize)?.as_ref(),
        )
    }

    /// Finishes an applied slot. Requests proposed in it that still wait were superseded.
    pub(crate) fn settle(&mut self, slot: Slot) {
        self.settled = slot;
        while let Some(&(proposed, numbers)) = self.by_slot.front()
            && proposed <= slot
        {
            self.by_slot.pop_front();
            self.fail(numbers, &ClientError::Rejected(Rejection::Superseded));
        }
    }

    /// Handles a snapshot that skips the slots up to `slot`. Requests that may have been proposed
    /// fail as unknown; the others keep waiting.
    pub(crate) fn skip(&mut self, slot: Slot) {
        self.settled = slot;
        self.skipped = slot;
        let unknown = ClientError::Unknown(Uncertainty::Skipped);
        self.fail_chunks(|sent_to| sent_to.is_some(), &unknown);
        for (_, numbers) in core::mem::take(&mut self.by_slot) {
            self.fail(numbers, &unknown);
        }
    }

    /// Fails those of these requests that still wait.
    pub(crate) fn fail(&mut self, numbers: Numbers, error: &ClientError) {
        for number in numbers.first..numbers.end() {
            if let Some(callers) = self.take(number) {
                callers.fail(error, &self.numbering);
            }
        }
    }

    /// Fails all requests.
    pub(crate) fn fail_all(&mut self, error: &ClientError) {
        self.fail_chunks(|_| true, error);
    }

    /// Fails the chunks that `is_selected` selects by the ballot of the leader that may have
    /// proposed them.
    fn fail_chunks(&mut self, is_selected: impl Fn(Option<Ballot>) -> bool, error: &ClientError) {
        self.put_back();
        self.chunks.retain(|_, chunk| {
            if !is_selected(chunk.sent_to) {
                return true;
            }
            for callers in chunk.waiting.drain(..).flatten() {
                callers.iter().for_each(|waiting| self.answered.add(waiting.load));
                callers.fail(error, &self.numbering);
            }
            false
        });
    }

    /// Fails timed-out requests as unknown and, if `with_gone`, drops those whose caller has gone.
    pub(crate) fn sweep(&mut self, now: Time, with_gone: bool) {
        self.remove_ended(Limit::Deadline, now, with_gone);
    }

    /// Fails the requests that have reached `limit` as unknown.
    pub(crate) fn sweep_to(&mut self, limit: Limit, now: Time) {
        self.remove_ended(limit, now, false);
    }

    /// Returns a time before which no request ends, if any waits.
    pub(crate) fn first_end(&self) -> Option<Time> {
        let chunks = self.chunks.values().chain(self.current.as_ref().map(|(_, chunk)| chunk));
        chunks.filter(|chunk| chunk.remaining > 0).map(|chunk| chunk.end_min).min()
    }

    fn remove_ended(&mut self, limit: Limit, now: Time, with_gone: bool) {
        self.put_back();
        let is_expired =
            |waiting: &Waiting| waiting.end(limit) <= now || with_gone && waiting.waiter.is_gone();
        let mut time_out = |waiting: Waiting| {
            self.answered.add(waiting.load);
            waiting.fail(ClientError::Unknown(Uncertainty::Timeout), &self.numbering);
        };

        for chunk in self.chunks.values_mut() {
            if !with_gone && chunk.end_min > now {
                continue;
            }

            for entry in &mut chunk.waiting {
                *entry =
                    entry.take().and_then(|callers| callers.remove_if(is_expired, &mut time_out));
            }

            let remaining = || chunk.waiting.iter().flatten();
            let ends = remaining().flat_map(Callers::iter).map(|waiting| waiting.patience);
            chunk.remaining = remaining().count();
            chunk.end_min = ends.min().unwrap_or(now);
        }
        self.chunks.retain(|_, chunk| chunk.remaining > 0);
    }

    fn put_back(&mut self) {
        if let Some((first, chunk)) = self.current.take()
            && chunk.remaining > 0
        {
            self.chunks.insert(first, chunk);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    type Log = Arc<Mutex<Vec<(u32, ClientError)>>>;

    fn waiting(names: core::ops::Range<u32>, log: &Log, deadline: u64) -> Vec<Callers> {
        let waiter = |name| {
            let log = Arc::clone(log);
            Waiter::observed(name, move |failed| {
                log.lock().expect("not poisoned").push((name, failed.error));
            })
        };

        names
            .map(|name| Waiting {
                waiter: waiter(name),
                deadline: Time::from_nanos(deadline),
                patience: Time::from_nanos(deadline),
                load: Load::default(),
                position: None,
            })
            .map(Callers::One)
            .collect()
    }

    fn numbers(first: u64, count: u64) -> Numbers {
        Numbers { first, count }
    }

    #[test]
    fn answers_each_waiter_once_in_any_order() {
        let log = Log::default();
        let mut waiters = Waiters::new(Slot::ZERO, Numbering::new());
        waiters.register(1, waiting(1..4, &log, 10));
        waiters.register(4, waiting(4..6, &log, 10));

        for number in [5, 1, 4, 3, 2] {
            let Some(Callers::One(taken)) = waiters.take(number) else { panic!("no {number}") };
            assert_eq!(u64::from(taken.waiter.name()), number);
            assert!(waiters.take(number).is_none());
        }

        assert!(waiters.take(6).is_none());
        assert!(waiters.take(0).is_none());
        assert_eq!((waiters.waiting(), waiters.answered.len()), (0, 5));

        waiters.sweep(Time::from_nanos(100), true);
        assert!(waiters.chunks.is_empty());
        assert!(log.lock().expect("not poisoned").is_empty());
    }

    #[test]
    fn slot_applied_with_other_value_supersedes_only_its_requests() {
        let log = Log::default();
        let mut waiters = Waiters::new(Slot::new(6), Numbering::new());
        waiters.register(1, waiting(1..5, &log, 10));
        waiters.proposed(numbers(1, 2), Slot::new(7));
        waiters.proposed(numbers(3, 1), Slot::new(8));
        assert!(waiters.take(1).is_some());
        waiters.settle(Slot::new(7));

        let superseded = ClientError::Rejected(Rejection::Superseded);
        assert_eq!(*log.lock().expect("not poisoned"), [(2, superseded.clone())]);

        // The slot may become known only after it was applied.
        waiters.proposed(numbers(4, 1), Slot::new(7));
        assert_eq!(log.lock().expect("not poisoned").last(), Some(&(4, superseded)));
        assert_eq!(waiters.waiting(), 1);
        waiters.settle(Slot::new(8));
        assert_eq!(waiters.waiting(), 0);
    }

    /// r35: a snapshot may include a request whose slot this node never sees.
    #[test]
    fn only_requests_possibly_in_skipped_slots_become_unknown() {
        let log = Log::default();
        let ballot = Ballot::new(1, paxos_core::ids::ReplicaId::new(1));
        let mut waiters = Waiters::new(Slot::ZERO, Numbering::new());
        for first in [1, 3, 5] {
            waiters.register(first, waiting(first as u32..first as u32 + 2, &log, 10));
        }

        waiters.sent_to(numbers(1, 2), Some(ballot));
        waiters.proposed(numbers(1, 2), Slot::new(4));
        waiters.sent_to(numbers(3, 2), Some(ballot));
        waiters.skip(Slot::new(9));

        let told = |log: &Log| log.lock().expect("not poisoned").clone();
        let unknown = ClientError::Unknown(Uncertainty::Skipped);
        assert_eq!(told(&log), [1, 2, 3, 4].map(|name| (name, unknown.clone())));
        assert_eq!((waiters.waiting(), waiters.answered.len()), (2, 4));
        waiters.proposed(numbers(5, 1), Slot::new(9));
        assert_eq!(told(&log).last(), Some(&(5, unknown)));

        waiters.settle(Slot::new(10));
        waiters.proposed(numbers(6, 1), Slot::new(10));
        let superseded = ClientError::Rejected(Rejection::Superseded);
        assert_eq!(told(&log).last(), Some(&(6, superseded)), "that slot was seen");
    }

    #[test]
    fn only_requests_sent_to_deposed_leader_become_unknown_once() {
        let log = Log::default();
        let ballot = |round| Ballot::new(round, paxos_core::ids::ReplicaId::new(1));
        let mut waiters = Waiters::new(Slot::ZERO, Numbering::new());
        for first in [1, 3, 5, 7] {
            waiters.register(first, waiting(first as u32..first as u32 + 2, &log, 10));
        }

        waiters.sent_to(numbers(1, 2), Some(ballot(1)));
        waiters.sent_to(numbers(3, 2), Some(ballot(2)));
        // The first leader refused the third batch, and the fourth was never sent.
        waiters.sent_to(numbers(5, 2), Some(ballot(1)));
        waiters.sent_to(numbers(5, 2), None);
        assert!(waiters.take(2).is_some());

        waiters.depose(ballot(1));
        assert_eq!(waiters.waiting(), 7);
        waiters.depose(ballot(2));
        waiters.depose(ballot(2));

        let unknown = ClientError::Unknown(Uncertainty::LeaderChanged);
        assert_eq!(*log.lock().expect("not poisoned"), [(1, unknown)]);
        assert_eq!((waiters.waiting(), waiters.answered.len()), (6, 2));
        assert!(waiters.take(1).is_none());

        waiters.proposed(numbers(1, 2), Slot::new(1));
        waiters.settle(Slot::new(1));
        assert_eq!(log.lock().expect("not poisoned").len(), 1);
    }

    #[test]
    fn sweep_times_out_expired_waiters_and_drops_abandoned_ones() {
        let log = Log::default();
        let mut waiters = Waiters::new(Slot::ZERO, Numbering::new());
        waiters.register(1, waiting(1..2, &log, 10));
        waiters.register(2, waiting(2..3, &log, 20));

        let mut gone = waiting(3..4, &log, 1000);
        let Callers::One(first) = &mut gone[0] else { unreachable!() };
        first.waiter = Waiter::gone(3);
        waiters.register(3, gone);
        waiters.sweep(Time::from_nanos(9), false);
        assert_eq!(waiters.waiting(), 3);
        waiters.sweep(Time::from_nanos(10), false);

        let unknown = ClientError::Unknown(Uncertainty::Timeout);
        assert_eq!(*log.lock().expect("not poisoned"), [(1, unknown)]);
        waiters.sweep(Time::from_nanos(11), true);
        assert_eq!(waiters.waiting(), 1);
        waiters.fail_all(&ClientError::Unknown(Uncertainty::Stopped));
        assert_eq!((waiters.waiting(), waiters.answered.len()), (0, 3));
    }

    #[test]
    fn same_round_only_requests_given_to_the_lower_leader_become_unknown() {
        let [low, high] = [2, 3].map(|id| Ballot::new(1, paxos_core::ids::ReplicaId::new(id)));
        let log = Log::default();
        let mut waiters = Waiters::new(Slot::ZERO, Numbering::new());
        for (name, ballot) in [(1, low), (2, high)] {
            waiters.register(name.into(), waiting(name..name + 1, &log, 10));
            waiters.sent_to(numbers(name.into(), 1), Some(ballot));
        }

        waiters.depose(high);
        let unknown = ClientError::Unknown(Uncertainty::LeaderChanged);
        assert_eq!(*log.lock().expect("not poisoned"), [(1, unknown)]);
    }
}
