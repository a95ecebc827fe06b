//! Clients that read: what each of them was to see, and whether the point that it gets includes it.
//!
//! Owns: [`Reads`], the part of a world that remembers who waits. A read is answered from a state that has
//! applied its point; so it is fresh if the point is at or above every slot that anybody knew to be
//! committed when it was asked, as clients may have been told of those.
//! Source: protocol.md §12 and §15.

use paxos_core::ids::Slot;
use paxos_core::output::ReadTicket;

use crate::scope::{REPLICAS, Scope};
use crate::table::Facts;

/// Names a read at one replica: by number, among those of its reigns or those of quorums.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(crate) struct Ticket {
    pub(crate) of_quorum: bool,
    number: u8,
}

impl Ticket {
    pub(crate) fn of_reign(ticket: ReadTicket) -> Self {
        Self { of_quorum: false, number: ticket.number() as u8 }
    }

    pub(crate) fn of_quorum(ticket: ReadTicket) -> Self {
        Self { of_quorum: true, number: ticket.number() as u8 }
    }
}

/// What became of the reads up to this one: they have a point, or are lost.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Point {
    pub(crate) through: Ticket,
    pub(crate) slot: Option<Slot>,
}

/// A read that has no answer yet.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
struct Waiting {
    place: usize,
    ticket: Ticket,
    /// What its point has to include.
    known: Slot,
}

/// The reads of a world.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct Reads {
    /// How often each replica was asked for a point of its reign, and for one of a quorum.
    asked: [[u8; 2]; REPLICAS],
    /// In rising order.
    waiting: Vec<Waiting>,
    /// The highest slot that any replica ever knew to be committed; left out when nobody will ask.
    known: Slot,
}

impl Reads {
    /// Whether one more read may be asked of this replica.
    pub(crate) fn may_ask(&self, place: usize, of_quorum: bool, scope: &Scope) -> bool {
        let allowed = if of_quorum { scope.quorum_reads } else { scope.reads };
        self.asked[place][usize::from(of_quorum)] < allowed[place]
    }

    /// Takes in what a replica said in one move, whose prefix reaches up to `committed` now.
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
                    "reads are fresh: a read that was asked when {known} was committed gets {slot}"
                ));
            }
        }
        let any =
            (0..REPLICAS).any(|at| self.may_ask(at, false, scope) || self.may_ask(at, true, scope));
        self.known = if any { self.known.max(committed) } else { Slot::ZERO };
        Ok(())
    }

    /// The clients of a replica that crashed ask again, or do not.
    pub(crate) fn forget(&mut self, place: usize) {
        self.waiting.retain(|waiting| waiting.place != place);
    }
}
