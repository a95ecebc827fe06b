//! Lets scripts hold back messages, stall disks and choose the writes that survive a crash.
//!
//! Random runs do not use any of this.
//!
//! # Invariants
//!
//! - A held message is unchanged, and is delivered immediately on release unless the script drops
//!   it.
//! - A held disk completes no writes or reads.

use core::time::Duration;

use crate::ids::ReplicaId;
use crate::sim::cluster::{Cluster, Due};
use crate::sim::env::kind::Kind;
use crate::sim::env::network::Rule;
use crate::trace::{Delivery, Event, Packet};

/// A message that is held back.
#[derive(Clone, Debug)]
pub struct Held {
    /// The sender.
    pub from: ReplicaId,
    /// The receiver.
    pub to: ReplicaId,
    /// The message kind.
    pub kind: Kind,
    pub(crate) packet: Packet,
}

/// The held messages and the rules that select them.
#[derive(Debug, Default)]
pub(crate) struct Holds {
    rules: Vec<Rule>,
    messages: Vec<Held>,
}

/// The pending writes that survive a crash.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Survivors {
    /// A prefix whose length is drawn from the seed.
    Drawn,
    /// None of them.
    Nothing,
    /// All of them, although none was acknowledged.
    Everything,
}

impl Cluster {
    /// Holds back every later message that matches `rule`.
    pub fn hold(&mut self, rule: Rule) {
        self.holds.rules.push(rule);
    }

    /// Stops holding back new messages. Those already held stay held.
    pub(crate) fn hold_no_more(&mut self) {
        self.holds.rules.clear();
    }

    /// Returns the held messages in the order in which they were sent.
    pub fn held(&self) -> &[Held] {
        &self.holds.messages
    }

    /// Delivers the held messages that are `wanted`, in order, and returns their number. With
    /// `keep`, it delivers copies and the originals stay held.
    pub fn release(&mut self, mut wanted: impl FnMut(&Held) -> bool, keep: bool) -> usize {
        let due: Vec<Held> =
            self.holds.messages.iter().filter(|held| wanted(held)).cloned().collect();
        if !keep {
            self.forget_held(wanted);
        }

        for (order, Held { from, to, packet, .. }) in due.iter().enumerate() {
            let at = self.now.after(Duration::from_micros(order as u64));
            self.queue(at, Due::Deliver { from: *from, to: *to, packet: packet.clone() });
        }
        due.len()
    }

    /// Drops the held messages that are `wanted` and returns their number.
    pub fn forget_held(&mut self, mut wanted: impl FnMut(&Held) -> bool) -> usize {
        let before = self.holds.messages.len();
        self.holds.messages.retain(|held| !wanted(held));
        before - self.holds.messages.len()
    }

    /// Holds back a message if a rule matches it, and returns whether it did.
    pub(crate) fn keeps(
        &mut self,
        from: ReplicaId,
        to: ReplicaId,
        kind: Kind,
        packet: &Packet,
    ) -> bool {
        let holds = self.holds.rules.iter().any(|rule| rule.covers(from, to, kind));
        if holds {
            let packet = packet.clone();
            self.log(from, &Event::Sent { to, delivery: Delivery::Held, packet: packet.clone() });
            self.holds.messages.push(Held { from, to, kind, packet });
        }
        holds
    }

    /// Stalls a replica's disk until [`Cluster::release_disk`].
    pub(crate) fn hold_disk(&mut self, id: ReplicaId) {
        self.node_mut(id).disk_held = true;
    }

    /// Resumes a stalled disk.
    pub(crate) fn release_disk(&mut self, id: ReplicaId) {
        self.node_mut(id).disk_held = false;
        self.settle(id);
    }

    /// Crashes a replica and chooses which of its pending writes survive.
    pub(crate) fn crash_leaving(&mut self, id: ReplicaId, survivors: Survivors) {
        self.node_mut(id).survivors = survivors;
        self.crash(id);
        let node = self.node_mut(id);
        node.survivors = Survivors::Drawn;
        node.disk_held = false;
    }
}
