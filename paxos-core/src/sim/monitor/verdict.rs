//! The report of an illegal step, which names one rule of docs/protocol.md and the invariant that
//! the rule upholds.

use std::fmt;

/// A rule of docs/protocol.md, by its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(missing_docs, reason = "each is the id of a rule, defined in docs/protocol.md")]
pub enum Rule {
    V1,
    V2,
    Q1,
    Q2,
    Q3,
    D1,
    D2,
    D3,
    D4,
    D5,
    D6,
    A1,
    A2,
    A3,
    A4,
    A5,
    A6,
    P1,
    P2,
    P3,
    P4,
    P5,
    P6,
    P7,
    P8,
    L1,
    L2,
    L3,
    L4,
    L5,
    E8,
    R3,
    R11,
    M1,
    M2,
    M3,
    M4,
    M6,
    M7,
    M8,
    M9,
    N1,
    N2,
    N3,
    N4,
    N5,
    N6,
    N7,
    N8,
    /// §15: at most one value is ever chosen per slot.
    Agreement,
    /// §5: each message has an allowed sender and receiver.
    Messages,
    /// §11: incarnations succeed each other, and a wiped directory does not vote.
    Lives,
    /// §15: a chosen value is a proposed batch or a no-op.
    Validity,
    /// §15: state hashes agree at equal applied slots.
    Hashes,
}

/// The invariant that an illegal step breaks or endangers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Invariant {
    /// Agreement: at most one value is ever chosen per slot.
    S1,
    /// Validity: a chosen value is a submitted batch, a no-op or a membership.
    S2,
    /// A ballot is used by only one incarnation of one replica.
    S3,
    /// All Accepts of one ballot for one slot carry the same value.
    S4,
    /// A promise never decreases, in memory or on disk.
    S5,
    /// An acceptor never votes below its promise.
    S6,
    /// A vote stays until its slot is committed, unless a higher vote replaces it.
    S7,
    /// A proposal is safe at its ballot.
    S8,
    /// Prepare quorums and accept quorums intersect.
    S9,
    /// A chosen value can be read back from the disks of the replicas that report it.
    S10,
    /// Externally visible state is durable.
    S11,
    /// The applied values are a prefix of the chosen values, each applied once.
    S12,
    /// The committed prefix is chosen and never shrinks.
    S13,
    /// A command that was definitely refused or superseded is never applied, and no command is
    /// applied twice.
    S14,
    /// Reads are never stale.
    S15,
    /// A snapshot covers all trimmed slots.
    S17,
    /// The log determines the membership of each slot.
    S18,
    /// Messages with a false sender or from an earlier incarnation have no effect.
    S19,
    /// A replica reports the data that its disk lost.
    S20,
    /// Window limits are respected.
    S22,
}

/// A step that the protocol does not allow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The number of the event, from 1.
    pub event: u64,
    /// The rule that was broken.
    pub rule: Rule,
    /// The invariant that the rule upholds.
    pub invariant: Invariant,
    /// A one-sentence description of the step.
    pub story: String,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { event, rule, invariant, story } = self;
        write!(f, "event {event} breaks {rule:?} ({invariant:?}): {story}")
    }
}

impl std::error::Error for Verdict {}

/// A verdict without its event number.
#[derive(Debug)]
pub(super) struct Breach {
    pub(super) rule: Rule,
    pub(super) invariant: Invariant,
    pub(super) story: String,
}

/// The result of checking a step.
pub(super) type StepResult = Result<(), Breach>;

/// Reports a breach of `rule` unless `holds` is true.
pub(super) fn require(
    holds: bool,
    rule: Rule,
    invariant: Invariant,
    story: impl FnOnce() -> String,
) -> StepResult {
    if holds { Ok(()) } else { Err(Breach { rule, invariant, story: story() }) }
}
