//! The outbox: effects on their way out, and the gate (Write-Ahead Log, the core's side).
//!
//! Owns: the queue of effects, the writes not handed out yet, and every message that waits for one
//! of them. The only maker of [`WriteBatch`] and of [`Output::Persist`].
//! Invariants: a message that depends on a write is released by the proof of that write and by
//! nothing else (D1 to D4); batches are numbered without gaps; proofs only go forward.
//! Source: protocol.md §6.

use std::collections::VecDeque;

use crate::ballot::Ballot;
use crate::durable::{Durable, Write, WriteBatch, WriteSequence};
use crate::ids::{ReplicaId, Slot, Time};
use crate::membership::Membership;
use crate::message::{Accepted, Body, Message, Origin, SendAfterDurable, SendNow};
use crate::output::{Halt, LoadTicket, Output, QuorumReadLoss, ReadTicket, Recipients};
use crate::stored::LoadRange;
use crate::value::Value;

/// How many messages may wait for the disk before repetitions are no longer answered.
const BLOCKED_MAX: usize = 1024;

/// An effect that needs nothing more. Everything in it can be cloned, so that a model can fork a
/// replica; the batch of writes, which cannot, is made when it is handed out.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
enum Effect {
    Send { to: Recipients, body: Body },
    Load { ticket: LoadTicket, range: LoadRange },
    Apply { slot: Slot, value: Value },
    ReadsReady { through: ReadTicket, point: Slot },
    ReadsLost { through: ReadTicket },
    QuorumReadsReady { through: ReadTicket, point: Slot },
    QuorumReadsLost { through: ReadTicket, reason: QuorumReadLoss },
    SnapshotWanted { from: ReplicaId, above: Slot },
}

/// Who gets a gated message: peers, or this replica itself.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
enum Addressee {
    Peers(Recipients),
    Own,
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Blocked {
    after: WriteSequence,
    to: Addressee,
    body: Body,
}

/// Effects on their way out.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Outbox {
    origin: Origin,
    effects: VecDeque<Effect>,
    /// Writes of the batch that is still open; it will have the sequence after `handed_out`.
    writes: Vec<Write>,
    issued: WriteSequence,
    proved: WriteSequence,
    /// Messages that wait for a proof, in the order of those.
    blocked: VecDeque<Blocked>,
    /// Messages to this replica itself that wait for nothing more.
    own: VecDeque<Body>,
    /// The batches that are handed out and not proved.
    pending: VecDeque<Pending>,
    /// Accepted of neighbouring slots become one message; the last one is still open here.
    acknowledgement: Option<(Addressee, Accepted)>,
    /// The highest slot of which the disk holds a vote, or that it held something of at the start.
    durable_vote: Slot,
    /// The bytes of values in the open batch, and in all that are not proved.
    open_bytes: usize,
    unproved_bytes: usize,
    halt: Option<Halt>,
    /// After a halt nothing leaves any more.
    closed: bool,
}

/// A batch that is on its way to the disk.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
struct Pending {
    sequence: WriteSequence,
    since: Time,
    /// The highest slot that it votes in.
    vote: Option<Slot>,
    /// The bytes of its values.
    bytes: usize,
}

/// An outbox without the times at which batches were handed out, with batches numbered from the last
/// proof on, and with each message that waits several times for one proof once. The highest slot
/// with a durable vote, which only heartbeats tell, is left out too.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct OutboxState<'a> {
    origin: Origin,
    effects: &'a VecDeque<Effect>,
    writes: &'a [Write],
    issued: WriteSequence,
    blocked: Vec<(WriteSequence, Addressee, &'a Body)>,
    own: &'a VecDeque<Body>,
    pending: Vec<(WriteSequence, Option<Slot>, usize)>,
    acknowledgement: Option<(Addressee, Accepted)>,
    halt: &'a Option<Halt>,
    closed: bool,
}

impl Outbox {
    /// `reach` is the highest slot that the disk holds something of.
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

    /// For comparing outboxes when time does not matter.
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

    /// Adds a fact to the open batch.
    pub(crate) fn write(&mut self, write: Write) {
        self.open_bytes += write.value_len();
        self.writes.push(write);
    }

    pub(crate) fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// The bytes of values that wait for the disk.
    pub(crate) fn bytes_waiting(&self) -> usize {
        self.open_bytes + self.unproved_bytes
    }

    /// Batches handed out and not proved.
    pub(crate) fn writes_pending(&self) -> u64 {
        self.issued.number() - self.proved.number()
    }

    /// Since when the oldest batch has waited for its proof.
    pub(crate) fn pending_since(&self) -> Option<Time> {
        self.pending.front().map(|pending| pending.since)
    }

    /// The sequence that covers everything written so far.
    pub(crate) fn after_writes(&self) -> WriteSequence {
        if self.writes.is_empty() { self.issued } else { self.issued.next() }
    }

    /// The batch that the next write goes into.
    pub(crate) fn open_batch(&self) -> WriteSequence {
        self.issued.next()
    }

    /// Whether everything up to this sequence is durable.
    pub(crate) fn is_durable(&self, sequence: WriteSequence) -> bool {
        sequence <= self.proved
    }

    /// The last batch that is durable.
    pub(crate) fn proved(&self) -> WriteSequence {
        self.proved
    }

    /// How many messages wait for the disk, or for this replica to take them.
    pub(crate) fn messages_waiting(&self) -> usize {
        self.blocked.len() + self.own.len()
    }

    /// Whether a message is the next to leave.
    pub(crate) fn has_message(&self) -> bool {
        matches!(self.effects.front(), Some(Effect::Send { .. }))
    }

    /// Whether so much waits for the disk that answering a repetition again would only add to it.
    pub(crate) fn is_backlogged(&self) -> bool {
        self.blocked.len() >= BLOCKED_MAX
    }

    /// A campaign is over: its questions that still wait for the disk must not leave after it.
    pub(crate) fn drop_prepares(&mut self) {
        self.blocked.retain(|blocked| !matches!(blocked.body, Body::Prepare(_)));
    }

    /// Sends at once.
    pub(crate) fn send(&mut self, to: Recipients, message: impl SendNow) {
        self.effects.push_back(Effect::Send { to, body: message.into() });
    }

    /// Sends when everything written so far is durable.
    pub(crate) fn send_after_durable(&mut self, to: Recipients, message: impl SendAfterDurable) {
        self.send_behind_barrier(Addressee::Peers(to), message.into());
    }

    /// A message to this replica itself, which it gets when everything written so far is durable:
    /// its own promise and its own votes count no earlier than anybody else's (D4).
    pub(crate) fn send_to_self(&mut self, message: impl SendAfterDurable) {
        self.send_behind_barrier(Addressee::Own, message.into());
    }

    /// Tells the leader of `ballot` of a vote in `slot`, once it is durable.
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

    fn close_acknowledgement(&mut self) {
        if let Some((to, accepted)) = self.acknowledgement.take() {
            self.block_or_enqueue(to, accepted.into());
        }
    }

    fn send_behind_barrier(&mut self, to: Addressee, body: Body) {
        self.close_acknowledgement();
        self.block_or_enqueue(to, body);
    }

    fn block_or_enqueue(&mut self, to: Addressee, body: Body) {
        let after = self.after_writes();
        if self.is_durable(after) {
            self.enqueue(to, body);
        } else {
            self.blocked.push_back(Blocked { after, to, body });
        }
    }

    /// A message to oneself passes through a queue too, so that it is never handled in the middle of another
    /// reaction.
    fn enqueue(&mut self, to: Addressee, body: Body) {
        match to {
            Addressee::Peers(to) => self.effects.push_back(Effect::Send { to, body }),
            Addressee::Own => self.own.push_back(body),
        }
    }

    pub(crate) fn load(&mut self, ticket: LoadTicket, range: LoadRange) {
        self.effects.push_back(Effect::Load { ticket, range });
    }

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

    /// The state machine includes by a snapshot what was still to be handed to it.
    pub(crate) fn drop_applies(&mut self) {
        self.effects.retain(|effect| !matches!(effect, Effect::Apply { .. }));
    }

    /// Stops everything: nothing that is queued, or comes later, leaves any more, but for a last
    /// fact to remember.
    pub(crate) fn halt(&mut self, halt: Halt, last: Option<Write>) {
        self.writes.extend(last);
        self.closed = true;
        self.halt = Some(halt);
    }

    /// The highest slot with a durable vote, whichever life gave it.
    pub(crate) fn durable_vote(&self) -> Slot {
        self.durable_vote
    }

    /// Opens the gate as far as the proof reaches.
    ///
    /// # Panics
    ///
    /// If the proof is of another replica, group or life, or of a batch that was never handed out:
    /// the host mixed something up, and nothing it says about durability can be trusted.
    pub(crate) fn release(&mut self, proof: &Durable) {
        let (ours, theirs) = (self.origin, proof.origin());
        assert!(
            (ours.cluster, ours.group, ours.replica, ours.incarnation)
                == (theirs.cluster, theirs.group, theirs.replica, theirs.incarnation),
            "a proof belongs to the life of the replica that wrote"
        );
        assert!(proof.through() <= self.issued, "only what was handed out can be durable");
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
            let blocked = self.blocked.pop_front().expect("the front was just looked at");
            self.enqueue(blocked.to, blocked.body);
        }
    }

    /// The next message to oneself whose writes are durable.
    pub(crate) fn next_to_self(&mut self) -> Option<Body> {
        self.close_acknowledgement();
        self.own.pop_front()
    }

    /// The next effect, or the open batch of writes, or nothing.
    pub(crate) fn poll(&mut self, now: Time) -> Option<Output> {
        if self.closed {
            return self.poll_closed(now);
        }
        self.close_acknowledgement();
        // Reading the log must see what was written before: the batch goes out first.
        let reads_log = matches!(self.effects.front(), Some(Effect::Load { .. }));
        if (reads_log || self.effects.is_empty()) && !self.writes.is_empty() {
            return Some(Output::Persist(self.issue_batch(now)));
        }
        Some(match self.effects.pop_front()? {
            Effect::Send { to, body } => {
                Output::Send { to, message: Message { origin: self.origin, body } }
            }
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
        })
    }

    /// A refusal has to be durable before the halt is told: whoever hears of it may end the process.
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

    /// Messages and records name this membership from here on.
    pub(crate) fn set_membership(&mut self, membership: &Membership) {
        (self.origin.epoch, self.origin.membership) =
            (membership.epoch(), membership.initial_digest());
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
        match outbox.poll(now) {
            Some(Output::Persist(batch)) => batch,
            other => panic!("no batch leaves, but {other:?}"),
        }
    }

    /// A leader proposes no more than the disk keeps up with, and steps down when a write takes too long:
    /// both rest on what is counted here.
    #[test]
    fn what_waits_for_the_disk_is_counted_until_it_is_proved() {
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

    /// One message tells of neighbouring slots, of one ballot, and nobody else hears of them.
    #[test]
    fn votes_in_neighbouring_slots_are_told_of_in_one_message() {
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
        let told: Vec<_> = core::iter::from_fn(|| outbox.poll(Time::ZERO))
            .map(|output| {
                let Output::Send { to, message: Message { body, .. } } = output else {
                    panic!("{output:?} is no message")
                };
                let Body::Accepted(Accepted { ballot, first, last }) = body else {
                    panic!("{body:?} tells of no vote")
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

    /// Whatever is asked again and again while the disk is slow would fill the memory.
    #[test]
    fn so_many_messages_wait_for_the_disk_before_repetitions_are_not_answered() {
        let mut outbox = outbox();
        let (to, from) = (Recipients::One(ReplicaId::new(2)), Slot::FIRST);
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
