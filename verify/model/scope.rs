//! Types that limit which events may happen in a part, and how often. `parts` has the instances.

use std::time::Duration;

use paxos_core::ids::Slot;
use paxos_core::membership::LeaseTerms;

use crate::marks::Mark;
use crate::members::{ChangeRequest, Votes};

pub(crate) const REPLICAS: usize = 3;

/// The limits of a part.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scope {
    /// The maximum campaigns per replica, and in total.
    pub(crate) campaigns: [u8; REPLICAS],
    pub(crate) campaigns_all: u8,
    /// The indexes of the candidates, in campaign order. Empty allows any order.
    pub(crate) turns: &'static [u8],
    /// The indexes of the replicas that may crash and restart. At most one does.
    pub(crate) victims: &'static [u8],
    /// Whether writes are durable immediately. Otherwise the proof may arrive at any time.
    pub(crate) prompt: bool,
    /// The range of slots that clients fill, and the maximum requests per replica.
    pub(crate) first_slot: u8,
    pub(crate) slots: u8,
    pub(crate) requests: u8,
    /// The initial membership, and its window α.
    pub(crate) first: Votes,
    pub(crate) window: u32,
    /// The membership changes, each requested at most once, and the last slot that may hold one.
    pub(crate) change_requests: &'static [ChangeRequest],
    pub(crate) change_slots: u8,
    /// The replicas whose short timers fire, so that they fetch and persist committed slots.
    pub(crate) moments: [bool; REPLICAS],
    /// The maximum leader reads and quorum reads per replica.
    pub(crate) reads: [u8; REPLICAS],
    pub(crate) quorum_reads: [u8; REPLICAS],
    /// The indexes of the possible transfer targets. At most one transfer is requested.
    pub(crate) transfer_targets: &'static [u8],
    /// Leases and clock rates. With `None`, time stands still.
    pub(crate) clocks: Option<Clocks>,
    /// The names of messages that are always lost. The network may lose any message, so this only
    /// removes states.
    pub(crate) lost: &'static [&'static str],
    /// Links that deliver only some messages.
    pub(crate) links: &'static [Link],
}

impl Scope {
    /// Returns the subset of the recipient bitmask `to` that the message can reach.
    pub(crate) fn reached(&self, from: usize, to: u8, name: &str) -> u8 {
        if self.lost.contains(&name) {
            return 0;
        }
        let links = self.links.iter().filter(|link| link.from == from);
        let cut = links.filter(|link| !link.passes.contains(&name));
        cut.fold(to, |to, link| to & !(1 << link.to))
    }

    /// Returns whether the scope has any reads.
    pub(crate) fn asks_reads(&self) -> bool {
        self.reads != [0; REPLICAS] || self.quorum_reads != [0; REPLICAS]
    }

    /// Returns whether a client may fill `slot`.
    pub(crate) fn fills(&self, slot: Slot) -> bool {
        (u64::from(self.first_slot)..=u64::from(self.slots)).contains(&slot.number())
    }

    /// Returns whether this replica may campaign after `campaigns` campaigns in total.
    pub(crate) fn is_turn_of(&self, place: usize, campaigns: u8) -> bool {
        let turn = self.turns.get(usize::from(campaigns));
        self.turns.is_empty() || turn.is_some_and(|turn| usize::from(*turn) == place)
    }
}

/// Leases and clocks. Real time advances in steps, and in each step every clock advances by `slow`
/// or `fast` seconds. Events between steps take no time.
///
/// It suffices to give the leader a slow clock and the others fast ones. A longer grant is
/// equivalent to a lost Prepare, and a shorter lease to a read that is never requested.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clocks {
    /// The lease duration in seconds, and the allowed drift.
    pub(crate) lease: u8,
    pub(crate) drift_ppm: u32,
    /// The seconds per step of a slow and a fast clock.
    pub(crate) slow: u8,
    pub(crate) fast: u8,
    pub(crate) steps: u8,
    /// The choices for each step, as bitmasks of the fast clocks.
    pub(crate) rates: &'static [u8],
}

impl Clocks {
    pub(crate) fn terms(self) -> LeaseTerms {
        let duration = Duration::from_secs(u64::from(self.lease));
        LeaseTerms::new(duration, self.drift_ppm).expect("the scope's lease terms are valid")
    }
}

/// A directed link that loses every message except those in `passes`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Link {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) passes: &'static [&'static str],
}

/// One bounded scenario.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Part {
    pub(crate) name: &'static str,
    pub(crate) scope: Scope,
    pub(crate) end: End,
}

/// The expected end of an exploration.
#[derive(Clone, Copy, Debug)]
pub(crate) enum End {
    /// The part is exhausted after exactly this many states.
    Whole(usize),
    /// The exploration stops after this many states.
    Cut(usize),
    /// A violation with this prefix is found, because the part breaks the protocol's assumptions.
    Breaks(&'static str),
    /// The part is too large to exhaust, and gets this many rounds of random walks.
    RandomWalks(u64),
}

/// A group of parts, selected with `--world`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct World {
    pub(crate) name: &'static str,
    pub(crate) parts: &'static [Part],
    /// The marks that the parts must reach between them.
    pub(crate) shows: &'static [Mark],
}
