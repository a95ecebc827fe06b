//! The replicated queue that gives scripts and other writers their turns on contended keys.
//!
//! Claims only ensure progress. A script's commit checks its reads whether or not it holds its keys.
//!
//! # Invariants
//!
//! - A key has at most one holder, and nobody else writes it meanwhile, except by a flush.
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
}

#[derive(Clone, Debug, Deserialize, Serialize)]
struct Claim {
    ticket: u64,
    keys: BTreeSet<u64>,
    is_held: bool,
    until: u64,
}

/// The claims, oldest first.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Claims(Vec<Claim>);

impl Claims {
    /// Returns whether a command on these keys may run at the time `now`.
    pub(crate) fn admit<'a>(
        &mut self,
        turn: Turn,
        keys: impl Iterator<Item = &'a Bytes>,
        now: u64,
    ) -> bool {
        let holds = matches!(turn, Turn::Hold(_));
        self.0.retain(|claim| now < claim.until);
        if self.0.is_empty() && !holds {
            return true;
        }

        let ticket =
            if let Turn::Write(ticket) | Turn::Hold(ticket) = turn { Some(ticket) } else { None };
        let own = self.0.iter().position(|claim| Some(claim.ticket) == ticket);
        let place = own.inspect(|own| drop(self.0.remove(*own))).unwrap_or(self.0.len());

        let keys: BTreeSet<_> = keys.map(|key| hash(key)).collect();
        let must_wait = self.0.iter().enumerate().any(|(position, claim)| {
            (claim.is_held || (holds && position < place)) && !claim.keys.is_disjoint(&keys)
        });

        if let Some(ticket) = ticket.filter(|_| must_wait || holds)
            && !keys.is_empty()
            && self.0.len() < CLAIMS_MAX
        {
            let keys = keys.into_iter().take(KEYS_MAX).collect();
            let until = now.saturating_add(CLAIM_MILLIS);
            self.0.insert(place, Claim { ticket, keys, is_held: !must_wait, until });
        }
        !must_wait
    }
}
