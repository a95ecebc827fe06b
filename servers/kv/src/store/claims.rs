//! The replicated queue that gives scripts and other writers their turns on contended keys.
//!
//! Claims of keys only ensure progress: a script's commit checks its reads whether or not it holds
//! them. A script that lists keys relies on its claim of all keys, so its commit checks that claim.
//!
//! # Invariants
//!
//! - A key has at most one holder, and nobody else writes it meanwhile, except by a flush.
//! - While a ticket holds all keys, nobody else writes or flushes.
//! - Nobody gets to hold a key for which an earlier claim waits.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::store::map::hash;

/// A claim ends after this much log time, because its server may have died.
const CLAIM_MILLIS: u64 = 1000;
/// Further claims, and further keys of a claim, are not recorded.
const CLAIMS_MAX: usize = 1024;
const KEYS_MAX: usize = 1024;

/// A command's place in the queue. The number is a random ticket.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub enum Turn {
    /// It has none.
    #[default]
    None,
    /// It waits in the queue if it cannot run. Once it runs, the ticket's claim ends.
    Write(u64),
    /// Likewise, but once it runs, the ticket holds its keys.
    Hold(u64),
    /// Like `Hold`, for all keys, also those that do not exist. It needs level 2.
    HoldAll(u64),
    /// Like `Write`, but it is refused unless the ticket still holds all keys. It needs level 2.
    WriteAll(u64),
}

impl Turn {
    fn ticket(self) -> Option<u64> {
        match self {
            Self::None => None,
            Self::Write(ticket)
            | Self::Hold(ticket)
            | Self::HoldAll(ticket)
            | Self::WriteAll(ticket) => Some(ticket),
        }
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
struct Claim {
    ticket: u64,
    /// Empty in a claim of all keys.
    keys: BTreeSet<u64>,
    is_held: bool,
    until: u64,
}

/// The claims, oldest first.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Claims(Vec<Claim>);

impl Claims {
    /// Returns whether the ticket holds all keys. A claim outlives its time until the next command
    /// is admitted, so a slow script fails only if another client may have got in.
    pub(crate) fn holds_all(&self, ticket: u64) -> bool {
        self.0.iter().any(|claim| claim.ticket == ticket && claim.is_held && claim.keys.is_empty())
    }

    /// Returns whether a command on these keys may run at the time `now`.
    pub(crate) fn admit<'a>(
        &mut self,
        turn: Turn,
        keys: impl Iterator<Item = &'a Bytes>,
        flushes: bool,
        now: u64,
    ) -> bool {
        let holds_all = matches!(turn, Turn::HoldAll(_));
        let holds = holds_all || matches!(turn, Turn::Hold(_));
        self.0.retain(|claim| now < claim.until);
        if self.0.is_empty() && !holds {
            return true;
        }

        let ticket = turn.ticket();
        let own = self.0.iter().position(|claim| Some(claim.ticket) == ticket);
        let place = own.inspect(|own| drop(self.0.remove(*own))).unwrap_or(self.0.len());

        let keys: BTreeSet<_> = keys.filter(|_| !holds_all).map(|key| hash(key)).collect();
        let overlaps = |claim: &Claim| {
            let meets_all = claim.keys.is_empty() && (flushes || !keys.is_empty());
            holds_all || meets_all || !claim.keys.is_disjoint(&keys)
        };
        let must_wait = self.0.iter().enumerate().any(|(position, claim)| {
            (claim.is_held || (holds && position < place)) && overlaps(claim)
        });

        if let Some(ticket) = ticket.filter(|_| must_wait || holds)
            && (holds_all || !keys.is_empty())
            && self.0.len() < CLAIMS_MAX
        {
            let keys = keys.into_iter().take(KEYS_MAX).collect();
            let until = now.saturating_add(CLAIM_MILLIS);
            self.0.insert(place, Claim { ticket, keys, is_held: !must_wait, until });
        }
        !must_wait
    }
}
