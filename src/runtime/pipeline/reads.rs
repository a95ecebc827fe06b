//! Reads waiting for a read index (the Follower Reads pattern).
//!
//! # Invariants
//!
//! - A reply matches only the request that it names, and request numbers are unique within an
//!   incarnation.
//! - A read that arrives after a request was sent waits for the next request.
//! - A read is retried until it times out, since it changes nothing.
//! - A repeated request keeps its number, so a reply counts however long it takes.

use core::time::Duration;
use std::collections::VecDeque;

use paxos_core::ids::{Incarnation, ReplicaId, Slot, Time};
use paxos_core::output::ReadTicket;

use crate::runtime::pipeline::timeline::Stage;
use crate::runtime::pipeline::waiters::{Limit, Waiting, enter_all};

/// A follower's request for a read index.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct PeerRead {
    pub(crate) peer: ReplicaId,
    /// The follower's incarnation; `sequence` numbers its requests.
    pub(crate) origin: Incarnation,
    pub(crate) sequence: u64,
}

/// This node's outstanding request to the leader.
#[derive(Debug)]
struct IndexRequest {
    leader: ReplicaId,
    sequence: u64,
    asked_at: Time,
    /// The time at which it was last sent.
    sent_at: Time,
    waiting: Vec<Waiting>,
}

/// The reads that a ticket of the local replica covers.
#[derive(Debug)]
enum Ticketed {
    Own { asked_at: Time, waiting: Vec<Waiting> },
    Peer(PeerRead),
}

/// The reads that got a read index.
#[derive(Debug)]
pub(crate) struct Settled {
    /// Local reads.
    pub(crate) waiting: Vec<Waiting>,
    /// Followers that need the index.
    pub(crate) peer_reads: Vec<PeerRead>,
}

#[derive(Debug)]
pub(crate) struct Reads {
    pending: Vec<Waiting>,
    tickets: VecDeque<(ReadTicket, Ticketed)>,
    request: Option<IndexRequest>,
    sequence: u64,
    /// The time after which a request to the leader is repeated.
    timeout: Duration,
    /// The end of the backoff after a refusal.
    retry_at: Time,
    /// The number of consecutive refusals.
    refusals: u32,
    /// The newest read index, with the time when it was requested.
    newest: Option<(Time, Slot)>,
}

impl Reads {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self {
            pending: Vec::new(),
            tickets: VecDeque::new(),
            request: None,
            sequence: 0,
            timeout,
            retry_at: Time::ZERO,
            refusals: 0,
            newest: None,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.tickets.is_empty() && self.request.is_none()
    }

    pub(crate) fn push(&mut self, waiting: Waiting) {
        self.pending.push(waiting);
    }

    /// Returns the newest read index, with the time when it was requested.
    pub(crate) fn newest(&self) -> Option<(Time, Slot)> {
        self.newest
    }

    /// Returns a read index that was requested within `lag` of now, if there is one.
    pub(crate) fn recent(&self, lag: Duration, now: Time) -> Option<Slot> {
        self.newest.filter(|(asked_at, _)| now.since(*asked_at) <= lag).map(|(_, point)| point)
    }

    /// Returns whether any read is not yet covered by a ticket or request.
    pub(crate) fn wants_ticket(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Assigns all pending reads to a ticket of the local replica.
    pub(crate) fn assign_ticket(&mut self, ticket: ReadTicket, now: Time) {
        let waiting = core::mem::take(&mut self.pending);
        enter_all(&waiting, Stage::Replicating);
        self.tickets.push_back((ticket, Ticketed::Own { asked_at: now, waiting }));
    }

    /// Assigns a follower's request to a ticket. Only its newest request is kept.
    pub(crate) fn assign_peer_ticket(&mut self, ticket: ReadTicket, peer_read: PeerRead) {
        let of_peer = |ticketed: &Ticketed| match ticketed {
            Ticketed::Own { .. } => None,
            Ticketed::Peer(earlier) => {
                Some(*earlier).filter(|earlier| earlier.peer == peer_read.peer)
            }
        };

        let is_newer = |earlier: PeerRead| {
            (earlier.origin, earlier.sequence) >= (peer_read.origin, peer_read.sequence)
        };
        if self.tickets.iter().filter_map(|(_, ticketed)| of_peer(ticketed)).any(is_newer) {
            return;
        }

        self.tickets.retain(|(_, ticketed)| of_peer(ticketed).is_none());
        self.tickets.push_back((ticket, Ticketed::Peer(peer_read)));
    }

    /// Returns whether to send a request to the leader. Only one is outstanding at a time.
    pub(crate) fn is_request_due(&self, now: Time) -> bool {
        self.request.is_none() && !self.pending.is_empty() && self.retry_at <= now
    }

    /// Assigns all pending reads to a new request, and returns its number.
    pub(crate) fn begin_request(&mut self, leader: ReplicaId, now: Time) -> u64 {
        assert!(self.request.is_none(), "one request at a time");
        self.sequence += 1;
        let sequence = self.sequence;
        let waiting = core::mem::take(&mut self.pending);
        enter_all(&waiting, Stage::Replicating);
        self.request =
            Some(IndexRequest { leader, sequence, asked_at: now, sent_at: now, waiting });
        sequence
    }

    /// Returns the reads that the leader's reply covers: none if it does not match the outstanding
    /// request.
    pub(crate) fn answered(&mut self, from: ReplicaId, sequence: u64, point: Slot) -> Vec<Waiting> {
        let is_match =
            |request: &mut IndexRequest| request.leader == from && request.sequence == sequence;
        let Some(request) = self.request.take_if(is_match) else {
            return Vec::new();
        };

        self.refusals = 0;
        self.record_index(request.asked_at, point);
        request.waiting
    }

    /// Returns the number of consecutive refusals, for the backoff.
    pub(crate) fn refusals(&self) -> u32 {
        self.refusals
    }

    /// Handles a refusal, if it matches the outstanding request.
    pub(crate) fn refused(&mut self, from: ReplicaId, sequence: u64, retry_at: Time) {
        let request = self.request.as_ref();
        if request.is_some_and(|request| request.leader == from && request.sequence == sequence) {
            self.abandon_request();
            self.retry_at = retry_at;
            self.refusals = self.refusals.saturating_add(1);
        }
    }

    /// Abandons the outstanding request and requeues its reads.
    pub(crate) fn abandon_request(&mut self) {
        if let Some(request) = self.request.take() {
            enter_all(&request.waiting, Stage::Queued);
            self.pending.splice(..0, request.waiting);
        }
    }

    /// Abandons the outstanding request if `is_gone` holds for its leader.
    pub(crate) fn abandon_request_if(&mut self, is_gone: impl Fn(ReplicaId) -> bool) {
        if self.request.as_ref().is_some_and(|request| is_gone(request.leader)) {
            self.abandon_request();
        }
    }

    /// Returns when the outstanding request is repeated, or the next may be sent.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        match &self.request {
            Some(request) => Some(request.sent_at.after(self.timeout)),
            None => (!self.pending.is_empty()).then_some(self.retry_at),
        }
    }

    /// Returns the leader and number of the outstanding request, if it is time to repeat it. A
    /// request whose reads have all timed out is dropped instead.
    pub(crate) fn take_overdue(&mut self, now: Time) -> Option<(ReplicaId, u64)> {
        let request = self.request.as_mut()?;
        if now.since(request.sent_at) < self.timeout {
            return None;
        }
        if request.waiting.is_empty() {
            self.request = None;
            return None;
        }

        request.sent_at = now;
        Some((request.leader, request.sequence))
    }

    /// Returns the reads of the tickets up to `through`, which now have a read index.
    pub(crate) fn ready(&mut self, through: ReadTicket, point: Slot) -> Settled {
        let mut settled = Settled { waiting: Vec::new(), peer_reads: Vec::new() };
        while let Some((_, ticketed)) = self.pop_through(through) {
            match ticketed {
                Ticketed::Own { asked_at, waiting } => {
                    self.record_index(asked_at, point);
                    settled.waiting.extend(waiting);
                }
                Ticketed::Peer(peer_read) => settled.peer_reads.push(peer_read),
            }
        }
        settled
    }

    /// Handles tickets that get no read index: requeues local reads and returns the followers.
    pub(crate) fn lost(&mut self, through: ReadTicket) -> Vec<PeerRead> {
        let mut peer_reads = Vec::new();
        while let Some((_, ticketed)) = self.pop_through(through) {
            match ticketed {
                Ticketed::Own { waiting, .. } => {
                    enter_all(&waiting, Stage::Queued);
                    self.pending.extend(waiting);
                }
                Ticketed::Peer(peer_read) => peer_reads.push(peer_read),
            }
        }
        peer_reads
    }

    fn pop_through(&mut self, through: ReadTicket) -> Option<(ReadTicket, Ticketed)> {
        let is_due = self.tickets.front().is_some_and(|(ticket, _)| *ticket <= through);
        if is_due { self.tickets.pop_front() } else { None }
    }

    fn record_index(&mut self, asked_at: Time, point: Slot) {
        self.newest = self.newest.max(Some((asked_at, point)));
    }

    /// Removes the reads that have reached `limit`.
    pub(crate) fn expire(&mut self, now: Time, limit: Limit) -> Vec<Waiting> {
        let mut expired = Vec::new();
        let mut take_expired = |waiting: &mut Vec<Waiting>| {
            expired.extend(waiting.extract_if(.., |waiting| waiting.end(limit) <= now));
        };
        take_expired(&mut self.pending);

        if let Some(request) = &mut self.request {
            take_expired(&mut request.waiting);
        }

        self.tickets.retain_mut(|(_, ticketed)| match ticketed {
            Ticketed::Own { waiting, .. } => {
                take_expired(waiting);
                !waiting.is_empty()
            }
            Ticketed::Peer(_) => true,
        });
        expired
    }

    /// Removes all local reads and followers' requests.
    pub(crate) fn drain(&mut self) -> (Vec<Waiting>, Vec<PeerRead>) {
        self.abandon_request();
        let peer_reads = self.lost(ReadTicket::MAX);
        (core::mem::take(&mut self.pending), peer_reads)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;
    use crate::runtime::pipeline::admission::Load;
    use crate::runtime::pipeline::reply::Waiter;

    const LEADER: ReplicaId = ReplicaId::new(2);
    const PATIENCE: Duration = Duration::from_nanos(100);

    fn at(nanos: u64) -> Time {
        Time::from_nanos(nanos)
    }

    fn reads(names: &[u32]) -> Reads {
        let mut reads = Reads::new(PATIENCE);
        for name in names {
            reads.push(waiting(*name, 1000));
        }
        reads
    }

    fn waiting(name: u32, deadline: u64) -> Waiting {
        Waiting {
            waiter: Waiter::named(name),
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
    fn reply_resolves_only_matching_request() {
        let mut reads = reads(&[1, 2]);
        let first = reads.begin_request(LEADER, at(5));
        reads.push(waiting(3, 1000));
        assert!(!reads.is_request_due(at(5)), "one request at a time");
        assert_eq!(reads.wake_at(), Some(at(105)));
        reads.abandon_request();

        let second = reads.begin_request(LEADER, at(105));
        assert_ne!(first, second);
        assert!(
            names(reads.answered(LEADER, first, Slot::new(9))).is_empty(),
            "the answer is stale"
        );

        assert!(names(reads.answered(ReplicaId::new(3), second, Slot::new(9))).is_empty());
        assert_eq!(names(reads.answered(LEADER, second, Slot::new(9))), [1, 2, 3]);
        assert_eq!(reads.refusals(), 0);
        assert!(reads.is_empty());
        assert_eq!(reads.recent(Duration::from_nanos(10), at(115)), Some(Slot::new(9)));
        assert_eq!(
            reads.recent(Duration::from_nanos(10), at(116)),
            None,
            "the read index is too old"
        );
    }

    #[test]
    fn late_reply_resolves_the_reads_that_began_before_the_first_request() {
        let mut reads = reads(&[1]);
        let sequence = reads.begin_request(LEADER, at(0));
        reads.push(waiting(2, 1000));

        assert_eq!(reads.take_overdue(at(99)), None);
        assert_eq!(reads.take_overdue(at(100)), Some((LEADER, sequence)));
        assert_eq!(reads.wake_at(), Some(at(200)));

        assert_eq!(names(reads.answered(LEADER, sequence, Slot::new(9))), [1]);
        assert_eq!(reads.recent(Duration::from_nanos(149), at(150)), None);
    }

    fn peer_read(peer: u16, sequence: u64) -> PeerRead {
        PeerRead { peer: ReplicaId::new(peer), origin: Incarnation::new(1, 1), sequence }
    }

    fn tickets(count: u64) -> Vec<ReadTicket> {
        (1..=count).map(ReadTicket::new).collect()
    }

    #[test]
    fn read_index_resolves_tickets_up_to_its_own() {
        let tickets = tickets(4);
        let mut reads = reads(&[1, 2]);
        reads.assign_ticket(tickets[0], at(5));
        reads.assign_peer_ticket(tickets[1], peer_read(3, 7));
        reads.push(waiting(3, 1000));
        reads.assign_ticket(tickets[2], at(6));

        let Settled { waiting, peer_reads } = reads.ready(tickets[1], Slot::new(4));
        assert_eq!((names(waiting), peer_reads), (vec![1, 2], vec![peer_read(3, 7)]));
        assert_eq!(
            reads.recent(Duration::ZERO, at(5)),
            Some(Slot::new(4)),
            "age counts from the request"
        );
        assert!(!reads.wants_ticket());

        reads.assign_peer_ticket(tickets[3], peer_read(2, 1));
        assert_eq!(reads.lost(ReadTicket::MAX), [peer_read(2, 1)]);
        assert!(reads.wants_ticket(), "the local read is queued again");

        let (waiting, peer_reads) = reads.drain();
        assert_eq!((names(waiting), peer_reads), (vec![3], Vec::new()));
    }

    #[test]
    fn keeps_only_newest_request_per_peer() {
        let tickets = tickets(4);
        let mut reads = reads(&[]);
        reads.assign_peer_ticket(tickets[0], peer_read(3, 7));
        reads.assign_peer_ticket(tickets[1], peer_read(3, 9));
        reads.assign_peer_ticket(tickets[2], peer_read(3, 8));
        reads.assign_peer_ticket(tickets[3], peer_read(2, 1));

        let (waiting, peer_reads) = reads.drain();
        assert_eq!((names(waiting), peer_reads), (vec![], vec![peer_read(3, 9), peer_read(2, 1)]));
    }

    #[test]
    fn abandoned_reads_leave_no_state() {
        let mut reads = reads(&[1]);
        reads.assign_ticket(tickets(1)[0], at(0));
        assert!(!reads.is_empty());
        assert_eq!(names(reads.expire(at(1000), Limit::Deadline)), [1]);
        assert!(reads.is_empty());
    }

    #[test]
    fn lost_or_refused_reads_are_requeued() {
        let mut reads = reads(&[1]);
        let sequence = reads.begin_request(LEADER, at(0));
        reads.refused(LEADER, sequence, at(50));
        assert!(!reads.is_request_due(at(49)) && reads.is_request_due(at(50)));
        assert_eq!(reads.refusals(), 1, "the backoff grows");
        assert_eq!(reads.wake_at(), Some(at(50)));

        reads.begin_request(LEADER, at(50));
        reads.abandon_request_if(|peer| peer != LEADER);
        assert!(!reads.wants_ticket());

        reads.abandon_request_if(|peer| peer == LEADER);
        assert!(reads.wants_ticket());
        assert_eq!(names(reads.expire(at(1000), Limit::Deadline)), [1]);
        assert!(reads.is_empty());
    }
}
