//! Decides, without I/O, whether a peer's state may replace this replica's: [`may_replace`].
//!
//! A copy destroys the state that it replaces, so no audit can correct a wrong one afterwards.
//! Two tables at different slots cannot be compared, and each [`Reason`] needs other evidence.
//!
//! # Invariants
//!
//! - Time and silence are never evidence.
//! - This file imports only the rules of audits, because verify/model/audits compiles it too.

use paxos_core::ids::Slot;
use serde::{Deserialize, Serialize};

use super::audit::Past;

/// What a state rests on, weakest first.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) enum Basis {
    /// Nothing that is worth keeping: the replica's own replay, or a state that has lost a verdict.
    Replay,
    /// A peer's copy, which no check has confirmed since.
    Copy,
    /// A state that a majority has confirmed, or that an operator has chosen.
    Confirmed,
}

/// What a replica knows about its own state.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(crate) struct Claim {
    pub(crate) basis: Basis,
    pub(crate) past: Past,
    /// Whether it does not serve because of a verdict, a dispute or its record.
    pub(crate) is_in_doubt: bool,
    /// Whether it has served nothing since its start or its last copy, because it awaits a check.
    pub(crate) is_unverified: bool,
    /// Whether this build may have given earlier commands another effect, and no check has followed.
    pub(crate) is_unchecked: bool,
    /// Whether an operator has chosen it, and no majority has confirmed it yet.
    pub(crate) is_chosen: bool,
    /// At a panic: the digest of the tables before that slot, if it is known.
    pub(crate) digest: Option<u64>,
}

impl Claim {
    /// Returns the claim of a state that is not audited, and so is never in doubt.
    pub(crate) fn assumed() -> Self {
        Self {
            basis: Basis::Confirmed,
            past: Past::default(),
            is_in_doubt: false,
            is_unverified: false,
            is_unchecked: false,
            is_chosen: false,
            digest: None,
        }
    }

    /// Returns the slot of the last confirmation that a copy must not undo, or zero.
    pub(crate) fn confirmed_at(&self) -> Slot {
        if self.basis == Basis::Confirmed { Slot::new(self.past.latest()) } else { Slot::ZERO }
    }

    /// Returns whether both digests are known, and differ.
    pub(crate) fn differs_from(&self, other: &Self) -> bool {
        self.digest.zip(other.digest).is_some_and(|(own, theirs)| own != theirs)
    }
}

/// Why a replica wants a peer's state, and the evidence for that.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reason<'a> {
    /// The log that it needs is trimmed, or it has no state. The source decides. It also does so
    /// for the other reasons, once they were accepted, and is then given no confirmation.
    MissingLog { confirmed_at: Slot, source: &'a Claim },
    /// A verdict has kept the source's state, and not this one.
    Verdict { has_source_restarted: bool },
    /// It cannot apply a slot, for another reason than a panic.
    FailedSlot { own: &'a Claim, has_record: bool },
    /// A command in `slot` panics here, and the source has applied it.
    Panic { slot: Slot, own: &'a Claim, source: &'a Claim },
}

/// Returns whether the source's state may replace the one of the replica that asks. Rule H21.
pub(crate) fn may_replace(reason: Reason<'_>) -> bool {
    match reason {
        // A crash can shorten a past, so a lower confirmation alone is no evidence of harm.
        Reason::MissingLog { confirmed_at, source } => {
            let is_outdated = source.is_unchecked && source.past.latest() < confirmed_at.number();
            source.is_chosen || !source.is_in_doubt && !is_outdated
        }
        // Its new incarnation may have replayed another state than the one that was kept.
        Reason::Verdict { has_source_restarted } => !has_source_restarted,
        // A replica that has served stops instead, so that a faulty release does not go unnoticed.
        Reason::FailedSlot { own, has_record } => own.is_unverified && !has_record,
        Reason::Panic { slot, own, source } => {
            !source.is_in_doubt && (source.is_chosen || continues(slot, own, source))
        }
    }
}

/// Returns whether the source's tables keep all that callers may have seen in those that wait at `slot`.
fn continues(slot: Slot, own: &Claim, source: &Claim) -> bool {
    if own.digest.is_some() && own.digest == source.digest {
        return true;
    }
    // The build that does not panic may also have refused older commands in its replay.
    if source.basis == Basis::Replay {
        return false;
    }
    // It has nothing to lose, but a second holder would lend weight to tables that may be wrong.
    if own.basis == Basis::Replay {
        return !(source.is_unchecked && own.differs_from(source));
    }

    // Tables that serve may have answered writes since their last confirmation, which the source lacks.
    let may_lack_writes = own.differs_from(source) && !own.is_unchecked;
    let is_credible = !may_lack_writes && !source.is_unchecked && source.basis >= own.basis;
    source.past.includes(&own.past) && (is_credible || source.past.latest() >= slot.number())
}
