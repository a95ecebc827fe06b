//! Per-peer flow control for a leader's proposals.
//!
//! Tracks the slots and bytes that each peer has not acknowledged. A slow or silent peer is
//! *probed*, as in etcd's progress tracker. See protocol.md §8.
//!
//! # Invariants
//!
//! - A peer that is not probed has at most twice the window of slots and `window_bytes_max` bytes
//!   in flight, or a single message.
//! - A probed peer has at most one more message in flight than when probing began.
//! - Slots that a peer acknowledged or reported as committed no longer count.

use std::collections::VecDeque;

use crate::ids::{ReplicaId, Slot};
use crate::output::PeerFlow;

/// The proposals in flight to one peer.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Flow {
    peer: ReplicaId,
    /// Unacknowledged slots in ascending order, with the sizes of their values.
    sent: VecDeque<(Slot, usize)>,
    bytes: usize,
    probed: bool,
}

impl Flow {
    fn remove(&mut self, first: Slot, last: Slot) {
        // Answers usually arrive in slot order.
        while let Some((slot, bytes)) = self.sent.front()
            && (first..=last).contains(slot)
        {
            self.bytes -= bytes;
            self.sent.pop_front();
        }

        if self.sent.front().is_none_or(|(slot, _)| *slot > last) {
            return;
        }

        let begin = self.sent.partition_point(|(slot, _)| *slot < first);
        let end = self.sent.partition_point(|(slot, _)| *slot <= last);
        let bytes = &mut self.bytes;
        self.sent.drain(begin..end.max(begin)).for_each(|(_, answered)| *bytes -= answered);
    }
}

/// The proposals in flight to each peer while this replica leads.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Flows {
    peers: Vec<Flow>,
    slots_max: usize,
    bytes_max: usize,
}

impl Flows {
    /// Creates flows for `peers`, in that order, each limited to twice `window` slots.
    pub(crate) fn new(peers: &[ReplicaId], window: u64, bytes_max: usize) -> Self {
        let slots_max = 2 * window as usize;
        let mut flows = Self { peers: Vec::new(), slots_max, bytes_max };
        flows.set_peers(peers);
        flows
    }

    /// Replaces the peers, keeping the state of those that remain.
    pub(crate) fn set_peers(&mut self, peers: &[ReplicaId]) {
        let mut known = core::mem::take(&mut self.peers);
        let flow = |peer: &ReplicaId| match known.iter().position(|flow| flow.peer == *peer) {
            Some(place) => known.swap_remove(place),
            None => Flow { peer: *peer, sent: VecDeque::new(), bytes: 0, probed: false },
        };
        self.peers = peers.iter().map(flow).collect();
    }

    /// Clears all flows when leadership ends.
    pub(crate) fn reset(&mut self) {
        for flow in &mut self.peers {
            flow.sent.clear();
            flow.bytes = 0;
            flow.probed = false;
        }
    }

    /// Returns whether new proposals of this size may be sent to the peer at index `place`. `heard`
    /// says whether that peer sent a heartbeat recently. Rules F1 to F3.
    pub(crate) fn admits(&mut self, place: usize, slots: usize, bytes: usize, heard: bool) -> bool {
        let Flow { sent, bytes: waiting, probed, .. } = &mut self.peers[place];
        if sent.is_empty() {
            return true;
        }
        let fits = sent.len() + slots <= self.slots_max && *waiting + bytes <= self.bytes_max;
        *probed |= !heard || !fits;
        !*probed
    }

    /// Records a proposal sent to the peer at index `place`.
    pub(crate) fn sent(&mut self, place: usize, slot: Slot, bytes: usize) {
        let flow = &mut self.peers[place];
        if flow.sent.back().is_none_or(|(last, _)| *last < slot) {
            flow.sent.push_back((slot, bytes));
            flow.bytes += bytes;
            return;
        }

        let at = flow.sent.partition_point(|(other, _)| *other < slot);
        if flow.sent.get(at).is_none_or(|(other, _)| *other != slot) {
            flow.sent.insert(at, (slot, bytes));
            flow.bytes += bytes;
        }
    }

    /// Ends the probing of a peer that fetched the rest of the committed prefix, if the in-flight
    /// proposals fit its limits. Returns whether they should be sent.
    pub(crate) fn resume(&mut self, place: usize, slots: usize, bytes: usize) -> bool {
        let Flow { sent, bytes: waiting, probed, .. } = &mut self.peers[place];
        let resumed =
            *probed && sent.len() + slots <= self.slots_max && *waiting + bytes <= self.bytes_max;
        *probed &= !resumed;
        resumed
    }

    /// Records a peer's acknowledgement. Probing ends once nothing is in flight to it.
    pub(crate) fn answered(&mut self, peer: ReplicaId, first: Slot, last: Slot) {
        if let Some(flow) = self.peers.iter_mut().find(|flow| flow.peer == peer) {
            let waiting = flow.sent.len();
            flow.remove(first, last);
            flow.probed &= !flow.sent.is_empty() || waiting == 0;
        }
    }

    /// Drops the slots in a peer's reported committed prefix.
    pub(crate) fn reported(&mut self, peer: ReplicaId, committed: Slot) {
        if let Some(flow) = self.peers.iter_mut().find(|flow| flow.peer == peer) {
            flow.remove(Slot::ZERO, committed);
        }
    }

    /// Returns the bytes in flight to a peer.
    pub(crate) fn bytes(&self, peer: ReplicaId) -> usize {
        self.peers.iter().find(|flow| flow.peer == peer).map_or(0, |flow| flow.bytes)
    }

    /// Returns for each peer whether it is probed.
    pub(crate) fn probed(&self) -> Vec<bool> {
        self.peers.iter().map(|flow| flow.probed).collect()
    }

    pub(crate) fn status(&self) -> Vec<PeerFlow> {
        let status = |flow: &Flow| PeerFlow {
            peer: flow.peer,
            slots: flow.sent.len(),
            bytes: flow.bytes,
            probed: flow.probed,
        };
        self.peers.iter().map(status).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_counts_once_and_probing_ends_when_backlog_fits() {
        let mut flows = Flows::new(&[ReplicaId::new(2)], 8, 100);
        for slot in [2, 1, 2, 1, 2] {
            flows.sent(0, Slot::new(slot), 10);
        }

        assert_eq!((flows.status()[0].slots, flows.status()[0].bytes), (2, 20));
        assert!(!flows.admits(0, 1, 81, true) && !flows.resume(0, 1, 81));
        assert_eq!(flows.probed(), [true]);
        assert!(!flows.resume(0, 15, 80) && flows.resume(0, 14, 80));
        assert_eq!(flows.probed(), [false]);
    }
}
