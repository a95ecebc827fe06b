//! The queue of outgoing effects, and the write barrier.
//!
//! The outbox collects writes into batches and holds back each message until the writes it depends
//! on are durable. It is the only source of [`Output::Persist`]. See protocol.md §6.
//!
//! # Invariants
//!
//! - Only the durability proof of a write releases the messages that depend on it (D1 to D4).
//! - Batches are numbered without gaps.
//! - The proved sequence number never decreases.

use std::collections::VecDeque;

use crate::ballot::Ballot;
use crate::durable::{Durable, Write, WriteBatch, WriteSequence};
use crate::ids::{ReplicaId, Slot, Time};
use crate::membership::Membership;
use crate::message::{Accept, Accepted, Body, Commit, Message, Origin, SendAfterDurable, SendNow};
use crate::output::{Halt, LoadTicket, Output, QuorumReadLoss, ReadTicket, Recipients};
use crate::stored::LoadRange;
use crate::value::Value;

/// The number of blocked messages at which retransmitted requests are no longer answered.
const BLOCKED_MAX: usize = 1024;

/// A queued message. Only the three that every command causes are stored inline, which keeps the
/// queues' entries at a fraction of the size of a [`Body`] and cheap to move.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
enum Queued {
    Accept(Accept),
    Accepted(Accepted),
    Commit(Commit),
    Other(Box<Body>),
}

impl From<Body> for Queued {
    #[inline]
    fn from(body: Body) -> Self {
        if let Body::Accept(accept) = body {
            Self::Accept(accept)
        } else if let Body::Accepted(accepted) = body {
            Self::Accepted(accepted)
        } else if let Body::Commit(commit) = body {
            Self::Commit(commit)
        } else {
            Self::Other(Box::new(body))
        }
    }
}

impl Queued {
    #[inline]
    fn into_body(self) -> Body {
        match self {
            Self::Accept(accept) => Body::Accept(accept),
            Self::Accepted(accepted) => Body::Accepted(accepted),
            Self::Commit(commit) => Body::Commit(commit),
            Self::Other(body) => *body,
        }
    }

    fn is_prepare(&self) -> bool {
        matches!(self, Self::Other(body) if matches!(**body, Body::Prepare(_)))
    }
}

/// An effect that is ready to be emitted. Effects are `Clone` so that a model checker can fork a
/// replica. A `WriteBatch` is not, so it is only created when polled.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
enum Effect {
    Send { to: Recipients, body: Queued },
    Load { ticket: LoadTicket, range: LoadRange },
    Apply { slot: Slot, value: Value },
    ReadsReady { through: ReadTicket, point: Slot },
    ReadsLost { through: ReadTicket },
    QuorumReadsReady { through: ReadTicket, point: Slot },
    QuorumReadsLost { through: ReadTicket, reason: QuorumReadLoss },
    SnapshotWanted { from: ReplicaId, above: Slot },
}

/// The recipient of a message behind the write barrier.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
enum Addressee {
    Peers(Recipients),
    Own,
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Blocked {
    after: WriteSequence,
    to: Addressee,
    body: Queued,
}

/// Pending effects and writes.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Outbox {
    origin: Origin,
    effects: VecDeque<Effect>,
    /// The open batch. Its sequence number will be the one after `issued`.
    writes: Vec<Write>,
    issued: WriteSequence,
    proved: WriteSequence,
    /// Messages waiting for a durability proof, ordered by batch.
    blocked: VecDeque<Blocked>,
    /// Messages to this replica that are ready to be handled.
    own: VecDeque<Queued>,
    /// Batches that are issued and not yet durable.
    pending: VecDeque<Pending>,
    /// The `Accepted` message being built. Votes in consecutive slots are merged into it.
    acknowledgement: Option<(Addressee, Accepted)>,
    /// The highest slot with a durable vote, or with any data on disk at startup.
    durable_vote: Slot,
    /// Bytes of values in the open batch, and in the pending batches.
    open_bytes: usize,
    unproved_bytes: usize,
    halt: Option<Halt>,
    /// Set by a halt, after which no effect is emitted.
    closed: bool,
}

/// A batch that is being written to disk.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
struct Pending {
    sequence: WriteSequence,
    since: Time,
    /// The highest slot with a vote in the batch.
    vote: Option<Slot>,
    /// The bytes of its values.
    bytes: usize,
}

/// A view for state comparison. Batch numbers are relative to the last proof, and blocked messages
/// are deduplicated. It omits timestamps and `durable_vote`, which only heartbeats use.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct OutboxState<'a> {
    origin: Origin,
    effects: &'a VecDeque<Effect>,
    writes: &'a [Write],
    issued: WriteSequence,
    blocked: Vec<(WriteSequence, Addressee, &'a Queued)>,
    own: &'a VecDeque<Queued>,
    pending: Vec<(WriteSequence, Option<Slot>, usize)>,
    acknowledgement: Option<(Addressee, Accepted)>,
    halt: &'a Option<Halt>,
    closed: bool,
}

impl Outbox {
    /// Creates an outbox. `reach` is the highest slot with any data on disk.
    pub(crate) fn new(origin: Origin, reach: Slot) -> Self {
        Self {
            origin,
            effects: VecDeque::new(),
            writes: Vec::new(),
            issued: WriteSequence::default(),
            proved: WriteSequence::default(),
            blocked: VecDeque::new(),
            own: VecDeque::new(),
            pending: VecDeque::new(),
            acknowledgement: None,
            durable_vote: reach,
            open_bytes: 0,
            unproved_bytes: 0,
            halt: None,
            closed: false,
        }
    }

    /// Returns a view for state comparison that ignores time.
    pub(crate) fn state(&self) -> OutboxState<'_> {
        let pending = self.pending.iter();
        let mut blocked = Vec::new();
        for waiting in &self.blocked {
            let message = (waiting.after.since(self.proved), waiting.to, &waiting.body);
            if !blocked.contains(&message) {
                blocked.push(message);
            }
        }

        OutboxState {
            origin: self.origin,
            effects: &self.effects,
            writes: &self.writes,
            issued: self.issued.since(self.proved),
            blocked,
            own: &self.own,
            pending: pending
                .map(|batch| (batch.sequence.since(self.proved), batch.vote, batch.bytes))
                .collect(),
            acknowledgement: self.acknowledgement,
            halt: &self.halt,
            closed: self.closed,
        }
    }

    /// Adds a record to the open batch.
    #[inline]
    pub(crate) fn write(&mut self, write: Write) {
        self.open_bytes += write.value_len();
        self.writes.push(write);
    }

    pub(crate) fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Returns the bytes of values that are not yet durable.
    pub(crate) fn bytes_waiting(&self) -> usize {
        self.open_bytes + self.unproved_bytes
    }

    /// Returns the number of batches that are issued and not yet durable.
    pub(crate) fn writes_pending(&self) -> u64 {
        self.issued.number() - self.proved.number()
    }

    /// Returns the time at which the oldest pending batch was issued.
    pub(crate) fn pending_since(&self) -> Option<Time> {
        self.pending.front().map(|pending| pending.since)
    }

    /// Returns the sequence number that covers every write so far.
    pub(crate) fn after_writes(&self) -> WriteSequence {
        if self.writes.is_empty() { self.issued } else { self.issued.next() }
    }

    /// Returns the sequence number of the batch that the next write goes into.
    pub(crate) fn open_batch(&self) -> WriteSequence {
        self.issued.next()
    }

    /// Returns whether every batch up to `sequence` is durable.
    pub(crate) fn is_durable(&self, sequence: WriteSequence) -> bool {
        sequence <= self.proved
    }

    /// Returns the last durable batch.
    pub(crate) fn proved(&self) -> WriteSequence {
        self.proved
    }

    /// Returns the number of messages that are blocked or queued for this replica.
    pub(crate) fn messages_waiting(&self) -> usize {
        self.blocked.len() + self.own.len()
    }

    /// Returns whether the next effect is a message.
    pub(crate) fn has_message(&self) -> bool {
        matches!(self.effects.front(), Some(Effect::Send { .. }))
    }

    /// Returns whether too many messages are blocked to answer retransmitted requests.
    pub(crate) fn is_backlogged(&self) -> bool {
        self.blocked.len() >= BLOCKED_MAX
    }

    /// Drops the blocked `Prepare` messages of a campaign that has ended.
    pub(crate) fn drop_prepares(&mut self) {
        self.blocked.retain(|blocked| !blocked.body.is_prepare());
    }

    /// Sends a message immediately.
    #[inline]
    pub(crate) fn send(&mut self, to: Recipients, message: impl SendNow) {
        let body: Body = message.into();
        self.effects.push_back(Effect::Send { to, body: body.into() });
    }

    /// Sends a message once every write so far is durable.
    pub(crate) fn send_after_durable(&mut self, to: Recipients, message: impl SendAfterDurable) {
        self.send_behind_barrier(Addressee::Peers(to), message.into());
    }

    /// Delivers a message to this replica once every write so far is durable, so that its own
    /// promise and votes count no earlier than a peer's would (D4).
    pub(crate) fn send_to_self(&mut self, message: impl SendAfterDurable) {
        self.send_behind_barrier(Addressee::Own, message.into());
    }

    /// Sends a peer votes that have already passed the write barrier. Rule L6.
    pub(crate) fn send_durable_votes(&mut self, to: ReplicaId, accepted: Accepted) {
        assert!(accepted.last <= self.durable_vote, "only durable votes are shared");
        self.enqueue(Addressee::Peers(Recipients::One(to)), Queued::Accepted(accepted));
    }

    /// Acknowledges a vote in `slot` to the leader of `ballot`, once the vote is durable.
    pub(crate) fn acknowledge(&mut self, ballot: Ballot, slot: Slot) {
        let to = if ballot.leader() == self.origin.replica {
            Addressee::Own
        } else {
            Addressee::Peers(Recipients::One(ballot.leader()))
        };
        if let Some((open_to, open)) = &mut self.acknowledgement
            && *open_to == to
            && open.ballot == ballot
            && open.last.next() == slot
        {
            open.last = slot;
            return;
        }

        self.close_acknowledgement();
        self.acknowledgement = Some((to, Accepted { ballot, first: slot, last: slot }));
    }

    #[inline]
    fn close_acknowledgement(&mut self) {
        if let Some((to, accepted)) = self.acknowledgement.take() {
            self.block_or_enqueue(to, Queued::Accepted(accepted));
        }
    }

    fn send_behind_barrier(&mut self, to: Addressee, body: Body) {
        self.close_acknowledgement();
        self.block_or_enqueue(to, body.into());
    }

    fn block_or_enqueue(&mut self, to: Addressee, body: Queued) {
        let after = self.after_writes();
        if self.is_durable(after) {
            self.enqueue(to, body);
        } else {
            self.blocked.push_back(Blocked { after, to, body });
        }
    }

    /// Queues a released message. Messages to this replica are queued too, so that they are never
    /// handled in the middle of another input.
    #[inline]
    fn enqueue(&mut self, to: Addressee, body: Queued) {
        match to {
            Addressee::Peers(to) => self.effects.push_back(Effect::Send { to, body }),
            Addressee::Own => self.own.push_back(body),
        }
    }

    pub(crate) fn load(&mut self, ticket: LoadTicket, range: LoadRange) {
        self.effects.push_back(Effect::Load { ticket, range });
    }

    #[inline]
    pub(crate) fn apply(&mut self, slot: Slot, value: Value) {
        self.effects.push_back(Effect::Apply { slot, value });
    }

    pub(crate) fn reads_ready(&mut self, through: ReadTicket, point: Slot) {
        self.effects.push_back(Effect::ReadsReady { through, point });
    }

    pub(crate) fn reads_lost(&mut self, through: ReadTicket) {
        self.effects.push_back(Effect::ReadsLost { through });
    }

    pub(crate) fn quorum_reads_ready(&mut self, through: ReadTicket, point: Slot) {
        self.effects.push_back(Effect::QuorumReadsReady { through, point });
    }

    pub(crate) fn quorum_reads_lost(&mut self, through: ReadTicket, reason: QuorumReadLoss) {
        self.effects.push_back(Effect::QuorumReadsLost { through, reason });
    }

    pub(crate) fn want_snapshot(&mut self, from: ReplicaId, above: Slot) {
        self.effects.push_back(Effect::SnapshotWanted { from, above });
    }

    /// Drops the queued `Apply` effects, which an installed snapshot has superseded.
    pub(crate) fn drop_applies(&mut self) {
        self.effects.retain(|effect| !matches!(effect, Effect::Apply { .. }));
    }

    /// Stops emitting effects, including those already queued. `last` is a final record to persist.
    pub(crate) fn halt(&mut self, halt: Halt, last: Option<Write>) {
        self.writes.extend(last);
        self.closed = true;
        self.halt = Some(halt);
    }

    /// Returns the highest slot with a durable vote from any incarnation.
    pub(crate) fn durable_vote(&self) -> Slot {
        self.durable_vote
    }

    /// Releases the messages whose writes `proof` covers.
    ///
    /// # Panics
    ///
    /// Panics if the proof is for another replica, group or incarnation, or for a batch that was
    /// never issued. The host's durability reports cannot be trusted after such a bug.
    pub(crate) fn release(&mut self, proof: &Durable) {
        let ours = self.origin;
        let theirs = proof.origin();
        assert!(
            (ours.cluster, ours.group, ours.replica, ours.incarnation)
                == (theirs.cluster, theirs.group, theirs.replica, theirs.incarnation),
            "a proof must be for this replica's current incarnation"
        );
        assert!(proof.through() <= self.issued, "only an issued batch can be durable");
        self.proved = self.proved.max(proof.through());

        while let Some(pending) = self.pending.front()
            && pending.sequence <= self.proved
        {
            self.durable_vote = self.durable_vote.max(pending.vote.unwrap_or_default());
            self.unproved_bytes -= pending.bytes;
            self.pending.pop_front();
        }
        self.release_blocked();
    }

    fn release_blocked(&mut self) {
        while self.blocked.front().is_some_and(|blocked| blocked.after <= self.proved) {
            let blocked = self.blocked.pop_front().expect("the front exists");
            self.enqueue(blocked.to, blocked.body);
        }
    }

    /// Returns the next message to this replica whose writes are durable.
    #[inline]
    pub(crate) fn next_to_self(&mut self) -> Option<Body> {
        self.close_acknowledgement();
        self.own.pop_front().map(Queued::into_body)
    }

    /// Returns the next effect, or else the open batch, or else `Idle` until `wake_at`. An `Output`
    /// is large, so it is built in place and never wrapped.
    #[inline]
    pub(crate) fn poll(&mut self, now: Time, wake_at: impl FnOnce() -> Option<Time>) -> Output {
        if self.closed {
            return self.poll_closed(now).unwrap_or(Output::Idle { wake_at: None });
        }

        self.close_acknowledgement();

        // A log read must see earlier writes, so the open batch goes first.
        let reads_log = matches!(self.effects.front(), Some(Effect::Load { .. }));
        if (reads_log || self.effects.is_empty()) && !self.writes.is_empty() {
            return Output::Persist(self.issue_batch(now));
        }

        let Some(effect) = self.effects.pop_front() else {
            return Output::Idle { wake_at: wake_at() };
        };

        let origin = self.origin;
        let send = |to, body| Output::Send { to, message: Message { origin, body } };
        match effect {
            Effect::Send { to, body: Queued::Accept(accept) } => send(to, Body::Accept(accept)),
            Effect::Send { to, body: Queued::Accepted(vote) } => send(to, Body::Accepted(vote)),
            Effect::Send { to, body: Queued::Commit(commit) } => send(to, Body::Commit(commit)),
            Effect::Send { to, body: Queued::Other(body) } => send(to, *body),
            Effect::Apply { slot, value } => Output::Apply { slot, value },
            Effect::Load { ticket, range } => Output::Load { ticket, range },
            Effect::ReadsReady { through, point } => Output::ReadsReady { through, point },
            Effect::ReadsLost { through } => Output::ReadsLost { through },
            Effect::QuorumReadsReady { through, point } => {
                Output::QuorumReadsReady { through, point }
            }
            Effect::QuorumReadsLost { through, reason } => {
                Output::QuorumReadsLost { through, reason }
            }
            Effect::SnapshotWanted { from, above } => Output::SnapshotWanted { from, above },
        }
    }

    /// Emits the halt. A refusal is persisted first, because the host may exit as soon as it sees
    /// the halt.
    #[cold]
    fn poll_closed(&mut self, now: Time) -> Option<Output> {
        if matches!(self.halt, Some(Halt::Refused { .. })) {
            if !self.writes.is_empty() {
                return Some(Output::Persist(self.issue_batch(now)));
            }
            if self.proved < self.issued {
                return None;
            }
        }
        self.halt.take().map(Output::Halt)
    }

    fn issue_batch(&mut self, now: Time) -> WriteBatch {
        self.issued = self.issued.next();
        let writes = core::mem::take(&mut self.writes);
        let votes = writes.iter().filter_map(|write| match write {
            Write::Accepted { slot, .. } => Some(*slot),
            Write::Promised(_)
            | Write::Chosen { .. }
            | Write::Committed(_)
            | Write::Governs { .. }
            | Write::Trimmed(_)
            | Write::Refused { .. }
            | Write::Peer { .. } => None,
        });

        let vote = votes.max();
        let bytes = core::mem::take(&mut self.open_bytes);
        self.unproved_bytes += bytes;
        self.pending.push_back(Pending { sequence: self.issued, since: now, vote, bytes });
        WriteBatch::new(self.origin, self.issued, writes)
    }

    /// Sets the membership that later messages and records name in their origin.
    pub(crate) fn set_membership(&mut self, membership: &Membership) {
        self.origin.epoch = membership.epoch();
        self.origin.membership = membership.initial_digest();
    }

    pub(crate) fn origin(&self) -> Origin {
        self.origin
    }

    pub(crate) fn replica(&self) -> ReplicaId {
        self.origin.replica
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agreement::MembershipDigest;
    use crate::ids::{ClusterId, Epoch, GroupId, Incarnation};
    use crate::message::Prepare;

    const OWN: ReplicaId = ReplicaId::new(1);

    fn outbox() -> Outbox {
        let origin = Origin {
            cluster: ClusterId::new(7),
            group: GroupId::default(),
            epoch: Epoch::FIRST,
            membership: MembershipDigest::default(),
            replica: OWN,
            incarnation: Incarnation::first(0),
        };
        Outbox::new(origin, Slot::ZERO)
    }

    fn ballot(round: u64, leader: u16) -> Ballot {
        Ballot::new(round, ReplicaId::new(leader))
    }

    fn batch(outbox: &mut Outbox, now: Time) -> WriteBatch {
        let output = outbox.poll(now, || None);
        let Output::Persist(batch) = output else { panic!("expected a batch, got {output:?}") };
        batch
    }

    /// The leader's disk backpressure and its stall detection both use these counts.
    #[test]
    fn pending_writes_are_counted_until_durable() {
        let mut outbox = outbox();
        let vote = |slot, value: &Value| Write::Accepted {
            slot: Slot::new(slot),
            ballot: ballot(1, 2),
            value: value.clone(),
        };

        let value = crate::learner::tests::value(1);
        let one = value.encoded_len();
        let seen = |outbox: &Outbox| {
            (outbox.bytes_waiting(), outbox.writes_pending(), outbox.pending_since())
        };
        let [early, late] =
            [1, 2].map(|second| Time::ZERO.after(core::time::Duration::from_secs(second)));
        assert!(!outbox.has_writes());

        outbox.write(vote(3, &value));
        outbox.write(vote(2, &value));
        assert!(outbox.has_writes());
        assert_eq!(seen(&outbox), (2 * one, 0, None));

        let first = batch(&mut outbox, early);
        assert_eq!(seen(&outbox), (2 * one, 1, Some(early)));
        outbox.write(vote(4, &value));

        let second = batch(&mut outbox, late);
        assert_eq!(seen(&outbox), (3 * one, 2, Some(early)));
        outbox.release(&first.into_durable());
        assert_eq!((seen(&outbox), outbox.durable_vote()), ((one, 1, Some(late)), Slot::new(3)));
        outbox.release(&second.into_durable());
        assert_eq!((seen(&outbox), outbox.durable_vote()), ((0, 0, None), Slot::new(4)));
    }

    /// One message covers consecutive slots of one ballot and goes only to that ballot's leader.
    #[test]
    fn consecutive_votes_share_one_accepted_message() {
        let mut outbox = outbox();
        for (ballot, slot) in [
            (ballot(1, 2), 1),
            (ballot(1, 2), 2),
            (ballot(1, 2), 4),
            (ballot(2, 2), 5),
            (ballot(3, 3), 6),
        ] {
            outbox.acknowledge(ballot, Slot::new(slot));
        }

        let told: Vec<_> = core::iter::repeat_with(|| outbox.poll(Time::ZERO, || None))
            .take_while(|output| !matches!(output, Output::Idle { .. }))
            .map(|output| {
                let Output::Send { to, message: Message { body, .. } } = output else {
                    panic!("expected a message, got {output:?}")
                };
                let Body::Accepted(Accepted { ballot, first, last }) = body else {
                    panic!("expected Accepted, got {body:?}")
                };
                assert_eq!(to, Recipients::One(ballot.leader()));
                (ballot, first.number(), last.number())
            })
            .collect();

        let expected = [
            (ballot(1, 2), 1, 2),
            (ballot(1, 2), 4, 4),
            (ballot(2, 2), 5, 5),
            (ballot(3, 3), 6, 6),
        ];
        assert_eq!(told, expected);
    }

    /// Without the limit, retransmitted requests would fill memory while the disk is slow.
    #[test]
    fn outbox_is_backlogged_at_the_blocked_message_limit() {
        let mut outbox = outbox();
        let to = Recipients::One(ReplicaId::new(2));
        let from = Slot::FIRST;
        outbox.write(Write::Promised(ballot(1, 1)));

        for count in 0..BLOCKED_MAX {
            assert_eq!((outbox.messages_waiting(), outbox.is_backlogged()), (count, false));
            outbox.send_after_durable(to, Prepare { ballot: ballot(1, 1), from });
        }

        assert!(outbox.is_backlogged());
        outbox.drop_prepares();
        assert_eq!(outbox.messages_waiting(), 0, "the campaign is over");
    }
}
