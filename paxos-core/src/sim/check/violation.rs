//! The invariants of a simulation, and the report of a violation.

use core::fmt;

/// A property that must hold after every event of every simulation.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Invariant {
    /// At most one value is ever chosen per slot.
    Agreement,
    /// The log holds only client commands, no-ops and memberships, each in a slot where it was
    /// proposed.
    Validity,
    /// All Accepts of one ballot for one slot carry the same value.
    OneValuePerBallot,
    /// A ballot is used by only one incarnation of the replica that it names.
    BallotUnique,
    /// An acceptor's promise never decreases, in memory or on disk.
    PromiseMonotonic,
    /// An acceptor never votes below its promise.
    VoteAtPromise,
    /// State that a message reports as durable is on the sender's disk.
    DurableBeforeSent,
    /// A promise reports every vote below its ballot in the slots that it covers.
    PromiseComplete,
    /// An Accept carries a value that some prepare quorum permits.
    SafeAt,
    /// A committed prefix contains only chosen slots and never shrinks within an incarnation.
    CommittedPrefix,
    /// Only chosen values are applied, in slot order and once per incarnation.
    AppliedInOrder,
    /// Replicas that have applied the same slots have the same state.
    EqualState,
    /// In-flight slots and bytes stay within the window.
    WindowBound,
    /// A command that was definitely rejected never appears in the log.
    RejectedStaysOut,
    /// A command is in at most one slot.
    AppliedOnce,
    /// A new batch's clock is not below that of any value chosen before it.
    ClockMonotonic,
    /// Recovery returns every durable write, and nothing that was never written.
    RecoveryExact,
    /// Every chosen value can be learned from the disks of any prepare quorum that can still answer
    /// (S10).
    ChosenStable,
    /// Storage reports corruption instead of using or dropping the data, and fails only after an
    /// injected fault (S20).
    DamageNamed,
    /// A replica trims only slots covered by its own durable snapshot and never starts without
    /// them. All snapshots of one slot are identical.
    SnapshotFirst,
    /// A replica halts only for a cause that the simulation introduced.
    NoHalt,
    /// The code does not panic.
    NoPanic,
    /// The refinement monitor accepts every step.
    Refinement,
    /// A read index covers every slot that any replica knew to be committed when the read began.
    ReadsFresh,
    /// Read indexes and leases are backed by replies from a quorum for the next slot.
    ReadsFounded,
    /// An incarnation that was refused for having lost state sends nothing more.
    RefusedStops,
    /// While a leader's lease is valid by its clock, nothing is chosen at a higher ballot.
    LeasesDisjoint,
    /// A replica that confirmed a round neither promises another candidate nor campaigns until its
    /// grant ends.
    GrantsKept,
    /// The replies that clients received are consistent with a single history.
    Answers,
    /// The cluster makes progress in time once the faults end.
    Progress,
    /// An idle cluster has nothing in flight.
    EmptyWhenIdle,
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Agreement => "agreement: at most one value is chosen per slot",
            Self::Validity => "validity: the log holds only proposed values",
            Self::OneValuePerBallot => "one value per ballot and slot",
            Self::BallotUnique => "no ballot is used twice",
            Self::PromiseMonotonic => "promises never decrease",
            Self::VoteAtPromise => "no vote below the promise",
            Self::DurableBeforeSent => "state is durable before it is sent",
            Self::PromiseComplete => "a promise reports every vote",
            Self::SafeAt => "an Accept carries a value that a prepare quorum permits",
            Self::CommittedPrefix => "the committed prefix is chosen and never shrinks",
            Self::AppliedInOrder => "chosen values are applied in order, once per incarnation",
            Self::EqualState => "equal state at equal applied slots",
            Self::WindowBound => "the window in flight is bounded",
            Self::RejectedStaysOut => "a definite rejection never appears in the log",
            Self::AppliedOnce => "a command is in at most one slot",
            Self::ClockMonotonic => {
                "a new batch's clock is not below that of earlier chosen values"
            }
            Self::RecoveryExact => "recovery returns exactly the durable state",
            Self::ChosenStable => "chosen values stay on enough disks",
            Self::DamageNamed => "corruption is reported, and never used or dropped",
            Self::SnapshotFirst => {
                "a durable snapshot precedes each trim, and snapshots of a slot are identical"
            }
            Self::ReadsFounded => "read indexes and leases are backed by quorums",
            Self::RefusedStops => "a refused incarnation stops",
            Self::ReadsFresh => "reads are fresh",
            Self::LeasesDisjoint => "leases never overlap",
            Self::GrantsKept => "lease grants are honoured",
            Self::NoHalt => "no replica halts without a cause",
            Self::NoPanic => "no assertion fails",
            Self::Refinement => "every step is one that the protocol allows",
            Self::Answers => "client replies are consistent with one history",
            Self::Progress => "progress after the faults",
            Self::EmptyWhenIdle => "nothing in flight when idle",
        })
    }
}

/// A violated invariant.
#[derive(Clone, Debug, Eq, PartialEq)]
#[doc(hidden)]
pub struct Violation {
    /// The invariant that did not hold.
    pub invariant: Invariant,
    /// A description of the offending event.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "broken: {} ({})", self.invariant, self.detail)
    }
}

impl std::error::Error for Violation {}
