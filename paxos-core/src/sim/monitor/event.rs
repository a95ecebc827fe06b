//! The monitor's input: the externally observable events of a run.
//!
//! These types are deliberately separate from the replica's, so that a bug in one of those cannot
//! affect the monitor. An event states what happened, never what was intended.

use std::fmt;

use super::members::Membership;

/// A replica, numbered from 0 to 63.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Acceptor(pub u8);

/// One run of a replica from its directory (docs/protocol.md §11).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation {
    /// The half of the nonce that identifies the directory.
    pub directory: u64,
    /// The boot counter.
    pub boot: u64,
    /// The half of the nonce that is drawn at each start. It distinguishes starts from copies of
    /// one directory.
    pub start: u64,
}

impl Incarnation {
    /// Returns whether this is a later incarnation of the same directory.
    pub fn succeeds(self, other: Self) -> bool {
        self.directory == other.directory && self.boot > other.boot
    }
}

/// A ballot, compared by round and then by leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ballot {
    /// The round.
    pub round: u64,
    /// The replica that owns the ballot.
    pub leader: Acceptor,
}

impl Ballot {
    pub(super) const MIN: Self = Self { round: 0, leader: Acceptor(0) };
    pub(super) const MAX: Self = Self { round: u64::MAX, leader: Acceptor(u8::MAX) };
}

/// The kind of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A no-op.
    Noop,
    /// A membership, whose digest matches an [`Event::Described`].
    Membership,
    /// A batch of commands.
    Batch {
        /// The log clock that the leader assigned, in any unit.
        clock: u64,
    },
}

/// A value, reduced to a fingerprint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Value {
    /// Identifies the contents. For a batch it covers the commands but not the clock, so that it
    /// matches [`Event::Submitted`].
    pub digest: u128,
    /// The kind of value.
    pub kind: Kind,
}

/// The state of one slot, as reported by a promise or a recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// The last vote.
    Accepted {
        /// Its ballot.
        ballot: Ballot,
        /// Its value.
        value: Value,
    },
    /// The chosen value.
    Chosen(Value),
    /// A lost vote: the record is damaged.
    Unknown {
        /// The highest ballot that the lost vote can have had.
        up_to: Ballot,
    },
}

/// A slot and its reported state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The slot.
    pub slot: u64,
    /// The reported state.
    pub report: Report,
}

/// A protocol message (docs/protocol.md §5), reduced to the fields that the monitor needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Message<'a> {
    /// A candidate asks for promises for every slot at or above `from`.
    Prepare {
        /// The ballot to promise.
        ballot: Ballot,
        /// The first slot asked for.
        from: u64,
    },
    /// A page of a promise.
    Promise {
        /// The ballot that is promised.
        ballot: Ballot,
        /// The promiser's committed prefix.
        committed: u64,
        /// The first slot that the page covers.
        from: u64,
        /// The last slot that the page covers, or `None` if it covers all later slots.
        through: Option<u64>,
        /// The reported slots, in ascending order.
        entries: &'a [Entry],
    },
    /// A leader proposes values in consecutive slots.
    Accept {
        /// The leader's ballot.
        ballot: Ballot,
        /// The leader's committed prefix.
        committed: u64,
        /// The slot of the first value.
        first: u64,
        /// The values.
        values: &'a [Value],
    },
    /// An acceptor voted in these slots.
    Accepted {
        /// The ballot of the votes.
        ballot: Ballot,
        /// The first slot.
        first: u64,
        /// The last slot.
        last: u64,
    },
    /// An acceptor rejects a ballot as too low.
    Reject {
        /// The ballot that is refused.
        refused: Ballot,
        /// The acceptor's promise.
        promised: Ballot,
    },
    /// The leader of `ballot` announces its committed prefix, called its watermark.
    Commit {
        /// The leader's ballot.
        ballot: Ballot,
        /// The leader's committed prefix.
        committed: u64,
    },
    /// A leader asks whether it is still the leader.
    Confirm {
        /// Its ballot.
        ballot: Ballot,
    },
    /// The sender has promised nothing above the ballot.
    Confirmed {
        /// The ballot.
        ballot: Ballot,
    },
    /// A leader transfers leadership to the receiver. Also a watermark.
    Transfer {
        /// The leader's ballot.
        ballot: Ballot,
        /// The leader's committed prefix.
        committed: u64,
    },
    /// A replica starts a quorum read by asking for the receiver's highest slot.
    Survey,
    /// The reply to `Survey`: the sender has no vote above `highest`.
    Surveyed {
        /// The sender's committed prefix.
        committed: u64,
        /// The highest slot that it voted in or knows to be chosen.
        highest: u64,
    },
    /// A heartbeat. A leader's heartbeat is also a watermark.
    Heartbeat {
        /// The sender's committed prefix.
        committed: u64,
        /// The ballot of the current leader, which may be the sender.
        leader: Option<Ballot>,
        /// The committed prefix that is durable on the sender's disk.
        held: u64,
    },
    /// A learner asks for chosen values.
    Fetch,
    /// Chosen values of consecutive slots.
    Fetched {
        /// The slot of the first value.
        first: u64,
        /// The values.
        values: &'a [Value],
        /// The sender's committed prefix.
        committed: u64,
        /// The last slot that the sender has trimmed.
        trimmed: u64,
    },
    /// The sender refuses the receiver's incarnation.
    Refused {
        /// The refused incarnation.
        refused: Incarnation,
        /// The incarnation that the sender has on record.
        remembered: Incarnation,
    },
    /// The receiver is no longer a member.
    Removed {
        /// The epoch in effect, as far as the sender knows.
        epoch: u64,
        /// The slot at which that epoch takes effect.
        from: u64,
    },
}

/// The state that a replica read from its disk at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recovered<'a> {
    /// The promise, if there was one.
    pub promised: Option<Ballot>,
    /// The recorded committed prefix.
    pub committed: u64,
    /// In ascending order: the slots within that prefix whose values are lost and not applied, as
    /// [`Report::Unknown`], and then the slots above it.
    pub entries: &'a [Entry],
    /// The newest recorded incarnation of each peer.
    pub lives: &'a [(Acceptor, Incarnation)],
    /// The last slot that the state machine includes.
    pub applied: u64,
    /// The slot of the newest valid snapshot, or 0 if there is none.
    pub snapshot: u64,
    /// The last slot that was trimmed.
    pub trimmed: u64,
    /// The epoch of the membership that the directory was formatted with.
    pub epoch: u64,
}

/// The metadata of a snapshot, which replaces every slot up to its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Snapshot<'a> {
    /// The last slot.
    pub slot: u64,
    /// A digest that identifies the image.
    pub image: u128,
    /// The highest clock of a batch in its slots.
    pub clock: u64,
    /// The memberships in effect for later slots, each as its first slot and its digest.
    pub governs: &'a [(u64, u128)],
}

/// One observable event of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event<'a> {
    /// A replica starts. Only its disk remains from earlier incarnations.
    Started {
        /// The replica.
        at: Acceptor,
        /// Its new incarnation.
        life: Incarnation,
        /// The state it recovered.
        recovered: Recovered<'a>,
    },
    /// A replica stops or crashes. Writes that are not durable may be lost.
    Stopped {
        /// The replica.
        at: Acceptor,
    },
    /// An operator replaced a replica's directory with an empty one or an old copy. The new
    /// directory's promises and votes do not count.
    Replaced {
        /// The replica, which is down.
        at: Acceptor,
    },
    /// A batch was submitted to some replica for proposal.
    Submitted {
        /// The digest of its commands.
        batch: u128,
    },
    /// Defines a membership. Must precede any event that refers to its digest.
    Described {
        /// The membership.
        membership: &'a Membership,
    },
    /// A promise became durable.
    PromiseDurable {
        /// The replica.
        at: Acceptor,
        /// The ballot that is promised.
        ballot: Ballot,
    },
    /// A vote became durable.
    VoteDurable {
        /// The replica.
        at: Acceptor,
        /// The slot.
        slot: u64,
        /// The ballot.
        ballot: Ballot,
        /// The value.
        value: Value,
    },
    /// A value recorded as chosen became durable.
    ChosenDurable {
        /// The replica.
        at: Acceptor,
        /// The slot.
        slot: u64,
        /// The value.
        value: Value,
    },
    /// A committed prefix became durable.
    PrefixDurable {
        /// The replica.
        at: Acceptor,
        /// The prefix.
        committed: u64,
    },
    /// The record of the slot at which a membership takes effect became durable.
    GovernsDurable {
        /// The replica.
        at: Acceptor,
        /// The slot.
        from: u64,
        /// The digest of the membership.
        membership: u128,
    },
    /// A trim became durable.
    TrimDurable {
        /// The replica.
        at: Acceptor,
        /// The last trimmed slot.
        through: u64,
    },
    /// The record of a peer's newest incarnation became durable.
    LifeDurable {
        /// The replica.
        at: Acceptor,
        /// The peer.
        peer: Acceptor,
        /// The peer's incarnation.
        life: Incarnation,
    },
    /// A message was sent.
    Left {
        /// The sender.
        from: Acceptor,
        /// The sender's incarnation, as stated in the message.
        life: Incarnation,
        /// The receiver, or `None` for a broadcast.
        to: Option<Acceptor>,
        /// The message.
        message: Message<'a>,
    },
    /// A message is delivered. The receiver has not acted on it yet.
    Delivered {
        /// The sender.
        from: Acceptor,
        /// The sender's incarnation, as stated in the message.
        life: Incarnation,
        /// The receiver.
        to: Acceptor,
        /// The message.
        message: Message<'a>,
    },
    /// A leader assigned a value to a slot and issued the write of its own vote.
    Proposed {
        /// The ballot, which names the leader.
        ballot: Ballot,
        /// The slot.
        slot: u64,
        /// The value.
        value: Value,
    },
    /// A candidate became the leader of its ballot, and has proposed nothing yet.
    BecameLeader {
        /// The replica.
        at: Acceptor,
        /// Its ballot.
        ballot: Ballot,
    },
    /// A replica's committed prefix grew.
    Committed {
        /// The replica.
        at: Acceptor,
        /// The prefix.
        through: u64,
    },
    /// A value is delivered to a replica's state machine.
    Applied {
        /// The replica.
        at: Acceptor,
        /// The slot.
        slot: u64,
        /// The value.
        value: Value,
        /// The hash of the state afterwards, if it is known.
        state: Option<u128>,
    },
    /// A snapshot became durable.
    SnapshotDurable {
        /// The replica.
        at: Acceptor,
        /// The snapshot's metadata.
        snapshot: Snapshot<'a>,
    },
    /// A replica asks for a snapshot of a slot above its prefix.
    SnapshotWanted {
        /// The replica.
        at: Acceptor,
        /// The peer that it asks.
        from: Acceptor,
    },
    /// A replica installed a snapshot.
    Installed {
        /// The replica.
        at: Acceptor,
        /// The last slot of the snapshot.
        slot: u64,
    },
    /// A replica dropped the values up to a slot from its log.
    Trimmed {
        /// The replica.
        at: Acceptor,
        /// The last slot that was dropped.
        through: u64,
    },
}

impl fmt::Display for Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "r{}", u16::from(self.0) + 1)
    }
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.round, self.leader)
    }
}
