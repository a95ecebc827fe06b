//! The acceptor's rules for one slot (Paxos phases 1b and 2b).
//!
//! The log's acceptor and the single-value acceptor ([`crate::single`]) both use these functions.
//! See protocol.md §7 and Lamport, "Paxos Made Simple", §2.2.
//!
//! # Invariants
//!
//! - The promise never decreases (A1).
//! - No vote is cast below the promise (A2).
//! - A ballot has at most one value (A3).

use crate::ballot::Ballot;

/// The answer to a Prepare.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum PrepareAnswer {
    /// A new promise, which must be persisted.
    Promised,
    /// This ballot was already promised.
    PromisedBefore,
    /// This higher ballot is promised.
    Rejected(Ballot),
}

/// The answer to a proposal for one slot.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum AcceptAnswer {
    /// A new vote, which must be persisted.
    Accepted,
    /// This value was already accepted at this ballot.
    AcceptedBefore,
    /// This higher ballot is promised.
    Rejected(Ballot),
    /// A different value was accepted at this ballot: the proposer violated P6.
    Conflict,
}

/// Phase 1b. Rule A1.
pub(crate) fn prepare(promise: &mut Option<Ballot>, ballot: Ballot) -> PrepareAnswer {
    match *promise {
        Some(promised) if promised > ballot => PrepareAnswer::Rejected(promised),
        Some(promised) if promised == ballot => PrepareAnswer::PromisedBefore,
        Some(_) | None => {
            *promise = Some(ballot);
            PrepareAnswer::Promised
        }
    }
}

/// Phase 2b. Rules A2 and A3. `vote` is the slot's last vote. The caller stores a new one.
pub(crate) fn accept<V: PartialEq>(
    promise: &mut Option<Ballot>,
    vote: Option<(Ballot, &V)>,
    ballot: Ballot,
    value: &V,
) -> AcceptAnswer {
    if let Some(promised) = *promise
        && promised > ballot
    {
        return AcceptAnswer::Rejected(promised);
    }

    *promise = Some(ballot);
    match vote {
        Some((last, voted)) if last == ballot => {
            if voted == value {
                AcceptAnswer::AcceptedBefore
            } else {
                AcceptAnswer::Conflict
            }
        }
        vote => {
            assert!(
                vote.is_none_or(|(last, _)| last < ballot),
                "a vote is never above the promise"
            );
            AcceptAnswer::Accepted
        }
    }
}
