//! Connection state between hosts: which peer incarnation each end believes it is connected to.
//!
//! Links carry no messages. They only produce up and down notifications.
//!
//! # Invariants
//!
//! - A link comes up at both ends at once, when both processes run and neither direction is cut.
//! - Each end notices a broken link independently, after a delay.
//! - A process starts without links.

use core::time::Duration;

use super::host::HostInput;
use crate::ids::{Incarnation, ReplicaId};
use crate::sim::cluster::{Cluster, Due};

/// Per-mille chance per poll that a possible link stays down during the fault phase.
const NOT_YET: u32 = 500;
/// Per-mille chance per poll that an end notices a broken link.
const NOTICED: u32 = 300;
/// Per-mille chance per poll that a healthy link resets during the fault phase.
const RESET: u32 = 4;

/// Each end's view of its links.
#[derive(Debug)]
pub(crate) struct Links {
    /// For each replica, the incarnation of each peer it is connected to.
    ends: Vec<Vec<Option<Incarnation>>>,
}

const fn index_of(id: ReplicaId) -> usize {
    id.number() as usize - 1
}

impl Links {
    pub(crate) fn new(replicas: usize) -> Self {
        Self { ends: vec![vec![None; replicas]; replicas] }
    }

    /// Drops the links of a process that ended. Its peers have not noticed yet.
    pub(crate) fn forget(&mut self, id: ReplicaId) {
        self.ends[index_of(id)].fill(None);
    }

    fn end(&mut self, at: ReplicaId, peer: ReplicaId) -> &mut Option<Incarnation> {
        &mut self.ends[index_of(at)][index_of(peer)]
    }
}

impl Cluster {
    /// Polls the link of every pair and schedules the next poll.
    pub(crate) fn tend_links(&mut self) {
        let ids: Vec<_> = self.ids().collect();
        for one in &ids {
            for other in ids.iter().filter(|other| *other > one) {
                self.tend_link(*one, *other);
            }
        }

        let interval = self.options.config.heartbeat_interval / 2;
        let pause = interval.max(Duration::from_millis(1));
        self.queue(self.now.after(pause), Due::Links);
    }

    fn tend_link(&mut self, one: ReplicaId, other: ReplicaId) {
        let incarnation = |id| self.glance(id).map(|glance| glance.incarnation);
        let incarnations = (incarnation(one), incarnation(other));
        let now = self.now;
        let is_cut =
            self.network.is_blocked(one, other, now) || self.network.is_blocked(other, one, now);
        let is_whole = |links: &mut Links| {
            (*links.end(other, one), *links.end(one, other)) == incarnations
                && incarnations.0.is_some()
        };
        if is_whole(&mut self.links) && !is_cut {
            if self.under_faults && self.rng.chance(RESET) {
                self.set_link(one, other, None);
                self.set_link(other, one, None);
            }
            return;
        }

        if let (Some(incarnation), Some(other_incarnation), false) =
            (incarnations.0, incarnations.1, is_cut)
        {
            if !self.under_faults || !self.rng.chance(NOT_YET) {
                self.set_link(one, other, Some(other_incarnation));
                self.set_link(other, one, Some(incarnation));
            }
            return;
        }

        for (at, peer) in [(one, other), (other, one)] {
            if self.links.end(at, peer).is_some() && self.rng.chance(NOTICED) {
                self.set_link(at, peer, None);
            }
        }
    }

    fn set_link(&mut self, at: ReplicaId, peer: ReplicaId, incarnation: Option<Incarnation>) {
        *self.links.end(at, peer) = incarnation;
        let process = self.node(at).generation;
        self.queue(self.now, Due::Link(at, process, peer));
    }

    /// Notifies a host of a link's current state, not the state when the event was queued, because
    /// a pause may reorder events.
    pub(crate) fn tell_link(&mut self, at: ReplicaId, peer: ReplicaId) {
        let input = match *self.links.end(at, peer) {
            Some(incarnation) => HostInput::Up(peer, incarnation),
            None => HostInput::Down(peer),
        };
        self.turn(at, input);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stopped_process_loses_links_before_peers_notice() {
        let one = ReplicaId::new(1);
        let other = ReplicaId::new(2);
        let mut links = Links::new(2);
        *links.end(one, other) = Some(Incarnation::new(1, 1));
        *links.end(other, one) = Some(Incarnation::new(1, 2));
        links.forget(one);
        assert_eq!(*links.end(one, other), None);
        assert_eq!(*links.end(other, one), Some(Incarnation::new(1, 2)));
    }
}
