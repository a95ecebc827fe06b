//! Checks that every read index is fresh (protocol.md §12 and §15).
//!
//! A read index is fresh if it is at or above every slot that any replica knew to be committed when
//! the read began, since clients may have seen those slots.

use paxos_core::ids::Slot;
use paxos_core::output::ReadTicket;

use crate::scope::{REPLICAS, Scope};
use crate::table::Facts;

/// Identifies a read at one replica. Leader reads and quorum reads are numbered separately.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(crate) struct Ticket {
    pub(crate) of_quorum: bool,
    number: u8,
}

impl Ticket {
    pub(crate) fn of_leader(ticket: ReadTicket) -> Self {
        Self { of_quorum: false, number: ticket.number() as u8 }
    }

    pub(crate) fn of_quorum(ticket: ReadTicket) -> Self {
        Self { of_quorum: true, number: ticket.number() as u8 }
    }
}

/// The result of all reads up to `through`: a read index, or `None` if they failed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Point {
    pub(crate) through: Ticket,
    pub(crate) slot: Option<Slot>,
}

/// An unanswered read.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
struct Waiting {
    place: usize,
    ticket: Ticket,
    /// The lowest valid read index.
    known: Slot,
}

/// The reads of a world.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct Reads {
    /// The number of leader reads and quorum reads requested at each replica.
    asked: [[u8; 2]; REPLICAS],
    /// Sorted.
    waiting: Vec<Waiting>,
    /// The highest slot that any replica knew to be committed. Zero once no more reads can start.
    known: Slot,
}

impl Reads {
    /// Returns whether the scope allows another read at this replica.
    pub(crate) fn may_ask(&self, place: usize, of_quorum: bool, scope: &Scope) -> bool {
        let allowed = if of_quorum { scope.quorum_reads } else { scope.reads };
        self.asked[place][usize::from(of_quorum)] < allowed[place]
    }

    /// Records and checks one move of a replica whose committed prefix now ends at `committed`.
    pub(crate) fn after(
        &mut self,
        place: usize,
        facts: &Facts,
        committed: Slot,
        scope: &Scope,
    ) -> Result<(), String> {
        if let Some(ticket) = facts.asked {
            self.asked[place][usize::from(ticket.of_quorum)] += 1;
            self.waiting.push(Waiting { place, ticket, known: self.known });
            self.waiting.sort_unstable();
        }
        for Point { through, slot } in &facts.points {
            let serves = |waiting: &Waiting| {
                waiting.place == place
                    && waiting.ticket.of_quorum == through.of_quorum
                    && waiting.ticket <= *through
            };
            let stale = self.waiting.iter().filter(|waiting| serves(waiting));
            let stale = slot.and_then(|slot| stale.map(|w| w.known).find(|known| *known > slot));
            self.waiting.retain(|waiting| !serves(waiting));
            if let (Some(slot), Some(known)) = (slot, stale) {
                return Err(format!(
                    "reads are fresh: a read that began after {known} was committed gets read \
                     index {slot}"
                ));
            }
        }
        let any =
            (0..REPLICAS).any(|at| self.may_ask(at, false, scope) || self.may_ask(at, true, scope));
        self.known = if any { self.known.max(committed) } else { Slot::ZERO };
        Ok(())
    }

    /// Drops the pending reads of a crashed replica.
    pub(crate) fn forget(&mut self, place: usize) {
        self.waiting.retain(|waiting| waiting.place != place);
    }
}
