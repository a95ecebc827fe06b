//! What may happen in a part of a small world, and how often.
//!
//! Owns: [`Scope`], [`Clocks`], [`Link`], [`Part`], [`World`]; the worlds themselves are next door, in
//! `parts`.

use std::time::Duration;

use paxos_core::ids::Slot;
use paxos_core::membership::LeaseTerms;

use crate::marks::Mark;
use crate::members::{Votes, Wish};

pub(crate) const REPLICAS: usize = 3;

/// The bounds of a part.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scope {
    /// How often each replica may campaign, and all of them together.
    pub(crate) campaigns: [u8; REPLICAS],
    pub(crate) campaigns_all: u8,
    /// The places of those who campaign, in this order; in any, if nobody is named.
    pub(crate) turns: &'static [u8],
    /// The places of those of which one may crash, and start again.
    pub(crate) victims: &'static [u8],
    /// Whether every write is durable at once. Otherwise its proof comes at any time.
    pub(crate) prompt: bool,
    /// The slots that clients fill, and how many requests each replica is given at most.
    pub(crate) first_slot: u8,
    pub(crate) slots: u8,
    pub(crate) requests: u8,
    /// The first membership, and α.
    pub(crate) first: Votes,
    pub(crate) window: u32,
    /// The changes that operators ask for, each once, of whoever leads, and the last slot for one.
    pub(crate) wishes: &'static [Wish],
    pub(crate) change_slots: u8,
    /// Which replicas see their short timers fire, and so fetch and record what is committed.
    pub(crate) moments: [bool; REPLICAS],
    /// How often each replica is asked for a read point as a leader, and for one of a quorum.
    pub(crate) reads: [u8; REPLICAS],
    pub(crate) quorum_reads: [u8; REPLICAS],
    /// The places of those that a leader may be asked to make way for, which happens once.
    pub(crate) heirs: &'static [u8],
    /// Leases, and how time passes; else it does not.
    pub(crate) clocks: Option<Clocks>,
    /// Messages that the network always loses, by name. It may lose any, so this leaves out worlds
    /// and adds none.
    pub(crate) lost: &'static [&'static str],
    /// What is not lost on a link, where that is little.
    pub(crate) links: &'static [Link],
}

impl Scope {
    /// Of those who are to get a message, as bits, the ones that may.
    pub(crate) fn reached(&self, from: usize, to: u8, name: &str) -> u8 {
        if self.lost.contains(&name) {
            return 0;
        }
        let links = self.links.iter().filter(|link| link.from == from);
        let cut = links.filter(|link| !link.passes.contains(&name));
        cut.fold(to, |to, link| to & !(1 << link.to))
    }

    /// Whether anybody reads.
    pub(crate) fn asks_reads(&self) -> bool {
        self.reads != [0; REPLICAS] || self.quorum_reads != [0; REPLICAS]
    }

    /// Whether a client may fill this slot.
    pub(crate) fn fills(&self, slot: Slot) -> bool {
        (u64::from(self.first_slot)..=u64::from(self.slots)).contains(&slot.number())
    }

    /// Whether this replica may campaign after so many campaigns.
    pub(crate) fn is_turn_of(&self, place: usize, campaigns: u8) -> bool {
        let turn = self.turns.get(usize::from(campaigns));
        self.turns.is_empty() || turn.is_some_and(|turn| usize::from(*turn) == place)
    }
}

/// Leases and clocks. True time goes on in steps, in each of which each clock goes on by one of two numbers
/// of seconds. What happens between two steps takes no time.
///
/// It is enough that whoever leads has a slow clock, and the others fast ones: a grant that lasts longer is
/// like a Prepare that is lost, and a lease that ends sooner like a read that is not asked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clocks {
    /// For how many seconds voters grant, and by how many millionths clocks may be off.
    pub(crate) lease: u8,
    pub(crate) drift_ppm: u32,
    /// By how much a clock goes on, if it is slow and if it is fast.
    pub(crate) slow: u8,
    pub(crate) fast: u8,
    pub(crate) steps: u8,
    /// For each step, the places of fast clocks as bits; one of these.
    pub(crate) rates: &'static [u8],
}

impl Clocks {
    pub(crate) fn terms(self) -> LeaseTerms {
        let duration = Duration::from_secs(u64::from(self.lease));
        LeaseTerms::new(duration, self.drift_ppm).expect("a scope names leases that can be")
    }
}

/// Between these places the network loses all but these messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Link {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) passes: &'static [&'static str],
}

/// One exhaustive walk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Part {
    pub(crate) name: &'static str,
    pub(crate) scope: Scope,
    pub(crate) end: End,
}

/// How a walk ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum End {
    /// By itself, after so many states.
    Whole(usize),
    /// It is cut short after so many.
    Cut(usize),
    /// With a fault whose text begins so: the part allows more than the protocol does.
    Breaks(&'static str),
    /// It is too large to be visited whole: so many rounds of random walks go through it.
    Wander(u64),
}

/// A world of the command line.
#[derive(Clone, Copy, Debug)]
pub(crate) struct World {
    pub(crate) name: &'static str,
    pub(crate) parts: &'static [Part],
    /// What its parts show together.
    pub(crate) shows: &'static [Mark],
}
