//! Reads waiting for the local replica's quorum read (protocol.md §12).
//!
//! A read is covered only by a ticket issued after it arrived.

use std::collections::VecDeque;

use paxos_core::ids::Time;
use paxos_core::output::ReadTicket;

use crate::runtime::pipeline::timeline::Stage;
use crate::runtime::pipeline::waiters::{Limit, Waiting, enter_all};

#[derive(Debug)]
pub(crate) struct QuorumReads {
    pending: Vec<Waiting>,
    tickets: VecDeque<(ReadTicket, Vec<Waiting>)>,
}

impl QuorumReads {
    pub(crate) fn new() -> Self {
        Self { pending: Vec::new(), tickets: VecDeque::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.tickets.is_empty()
    }

    pub(crate) fn push(&mut self, waiting: Waiting) {
        self.pending.push(waiting);
    }

    /// Returns whether any read has no ticket yet.
    pub(crate) fn wants_ticket(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Assigns all pending reads to a ticket.
    pub(crate) fn assign_ticket(&mut self, ticket: ReadTicket) {
        let waiting = core::mem::take(&mut self.pending);
        enter_all(&waiting, Stage::Replicating);
        self.tickets.push_back((ticket, waiting));
    }

    /// Removes the reads of the tickets up to `through`.
    pub(crate) fn settle(&mut self, through: ReadTicket) -> Vec<Waiting> {
        let mut settled = Vec::new();
        while self.tickets.front().is_some_and(|(ticket, _)| *ticket <= through)
            && let Some((_, waiting)) = self.tickets.pop_front()
        {
            settled.extend(waiting);
        }
        settled
    }

    /// Removes the reads that have reached `limit`.
    pub(crate) fn expire(&mut self, now: Time, limit: Limit) -> Vec<Waiting> {
        let mut expired = Vec::new();
        let mut take_expired = |waiting: &mut Vec<Waiting>| {
            expired.extend(waiting.extract_if(.., |waiting| waiting.end(limit) <= now));
        };
        take_expired(&mut self.pending);
        self.tickets.retain_mut(|(_, waiting)| {
            take_expired(waiting);
            !waiting.is_empty()
        });
        expired
    }

    /// Removes all reads.
    pub(crate) fn drain(&mut self) -> Vec<Waiting> {
        let ticketed = self.settle(ReadTicket::MAX);
        self.pending.drain(..).chain(ticketed).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::pipeline::admission::Load;
    use crate::runtime::pipeline::reply::Waiter;

    fn at(nanos: u64) -> Time {
        Time::from_nanos(nanos)
    }

    fn waiting(name: u32, deadline: u64) -> Waiting {
        let waiter = Waiter::named(name);
        Waiting {
            waiter,
            deadline: at(deadline),
            patience: at(deadline),
            load: Load::default(),
            position: None,
        }
    }

    fn names(waiting: Vec<Waiting>) -> Vec<u32> {
        waiting.into_iter().map(|waiting| waiting.waiter.name()).collect()
    }

    #[test]
    fn ticket_resolves_only_earlier_reads() {
        let mut reads = QuorumReads::new();
        for (waiter, deadline) in [(1, 50), (2, 99)] {
            reads.push(waiting(waiter, deadline));
        }

        assert!(reads.wants_ticket());
        reads.assign_ticket(ReadTicket::new(1));
        reads.push(waiting(3, 99));
        reads.assign_ticket(ReadTicket::new(2));
        reads.push(waiting(4, 50));
        assert_eq!(names(reads.expire(at(49), Limit::Deadline)), [0; 0]);
        assert_eq!(names(reads.expire(at(50), Limit::Deadline)), [4, 1]);
        assert_eq!(names(reads.settle(ReadTicket::new(1))), [2]);
        assert!(!reads.is_empty() && !reads.wants_ticket());

        reads.push(waiting(5, 99));
        assert_eq!(names(reads.drain()), [5, 3]);
        assert!(reads.is_empty());
    }
}
