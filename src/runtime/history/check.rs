//! Compares this node's history digest with its peers' and decides whether it may serve clients.
//!
//! Does no I/O: frames to send collect in an outbox.
//!
//! # Invariants
//!
//! - Only digests of the same slot range are compared, so equal histories never conflict.
//! - The state per peer is of fixed size, whatever the peer sends.
//! - A report that asks for no reply is answered by at most a probe, and a binary search bounds
//!   the number of probes.

use core::ops::{Deref, DerefMut};
use core::time::Duration;
use std::collections::BTreeMap;

use bytes::Bytes;
use paxos_core::ids::{LogClock, ReplicaId, Slot, Time};
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::value::Value;

use crate::runtime::history::chain::{Chain, HistoryDigest};
use crate::runtime::history::checkpoint::{Checkpoints, InterimSlots, PastSlots};
use crate::runtime::history::frame::HistoryFrame;

/// A peer that committed different values than this node. See [`crate::ComparisonStatus::history`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "service", derive(serde::Serialize))]
#[non_exhaustive]
pub struct HistoryConflict {
    /// The peer.
    pub peer: ReplicaId,
    /// The lowest slot at which the two histories are known to differ.
    pub slot: Slot,
}

/// A binary search for the first slot at which two histories differ.
#[derive(Clone, Copy, Debug)]
struct Search {
    /// Below this slot the histories are equal, or one of the nodes has forgotten the digests.
    low: Slot,
    /// The histories differ at this slot.
    high: Slot,
}

impl Search {
    fn next_probe(self) -> Option<Slot> {
        (self.low < self.high).then(|| Slot::new(self.low.number().midpoint(self.high.number())))
    }
}

#[derive(Debug, Default)]
struct Peer {
    /// The highest slot at which the digests were equal since the leader last changed.
    agreed: Option<Slot>,
    /// This node has handled a report of the peer, whether or not it could be compared.
    examined: bool,
    /// The peer's last report said that it is verified, or compatible with this node.
    is_safe_source: bool,
    /// The peer's last report said that it had verified its history.
    verified: bool,
    conflict: Option<Search>,
    /// A frame about a slot that this node has not reached, with that slot.
    deferred: Option<(Slot, HistoryFrame)>,
    /// This node's latest report to the peer, with its flags `verified` and `compatible`.
    reported: Option<(HistoryDigest, [bool; 2])>,
}

impl Peer {
    fn is_compatible(&self) -> bool {
        self.examined && self.conflict.is_none()
    }

    /// Returns whether the latest report to the peer had the flags that a new one would have.
    fn knows_flags(&self, verified: bool) -> bool {
        self.reported.is_some_and(|(_, flags)| flags == [verified, self.is_compatible()])
    }
}

/// Remembers that no peer needs attention, because each turn of the driver asks. Any change forgets it.
#[derive(Debug, Default)]
struct Peers {
    by_id: BTreeMap<ReplicaId, Peer>,
    stay_settled: bool,
}

impl Peers {
    /// Returns whether a node that has verified its history through `latest` owes no peer anything.
    fn are_settled(&mut self, latest: Slot) -> bool {
        if self.stay_settled {
            return true;
        }

        let is_agreed = |peer: &Peer| peer.conflict.is_none() && peer.knows_flags(true);
        let deferred = self.values().filter_map(|peer| Some(peer.deferred.as_ref()?.0)).min();
        let are_agreed = self.values().all(is_agreed);
        // A deferred frame becomes due without any change here.
        self.stay_settled = are_agreed && deferred.is_none();
        are_agreed && deferred.is_none_or(|slot| slot > latest)
    }
}

impl Deref for Peers {
    type Target = BTreeMap<ReplicaId, Peer>;

    fn deref(&self) -> &Self::Target {
        &self.by_id
    }
}

impl DerefMut for Peers {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.stay_settled = false;
        &mut self.by_id
    }
}

#[derive(Debug)]
pub(crate) struct HistoryCheck {
    chain: Chain,
    checkpoints: Checkpoints,
    /// `checkpoints` changed and must be stored.
    unsaved: bool,
    /// The checkpoints of snapshots that peers have offered.
    offered: Checkpoints,
    peers: Peers,
    /// This node's committed slot when the leader last changed. Verification must reach it.
    target: Slot,
    verified: bool,
    ticked: Time,
    new_conflicts: Vec<HistoryConflict>,
    outbox: Vec<(ReplicaId, HistoryFrame)>,
}

impl HistoryCheck {
    /// Starts from the snapshot that the node restored, if any. `committed` is the log's prefix.
    pub(crate) fn new(
        checkpoints: Checkpoints,
        snapshot: Option<&SnapshotMeta>,
        committed: Slot,
    ) -> Self {
        let mut check = Self {
            chain: Chain::new(HistoryDigest::starting_at(Slot::ZERO, LogClock::default())),
            checkpoints,
            unsaved: false,
            offered: Checkpoints::default(),
            peers: Peers::default(),
            target: committed,
            verified: false,
            ticked: Time::ZERO,
            new_conflicts: Vec::new(),
            outbox: Vec::new(),
        };

        if let Some(meta) = snapshot {
            check.on_installed(meta);
        }
        check
    }

    /// Returns whether this node may serve clients. Rule H5.
    pub(crate) fn is_verified(&self) -> bool {
        self.verified
    }

    pub(crate) fn on_committed(&mut self, slot: Slot, value: &Value) {
        self.chain.append(slot, value);
    }

    /// The snapshot replaces this node's history, and with it any conflict.
    pub(crate) fn on_installed(&mut self, meta: &SnapshotMeta) {
        let unknown = HistoryDigest::starting_at(meta.slot, meta.clock);
        let checkpoint = self.checkpoints.of(meta).unwrap_or(unknown);
        self.checkpoints.insert(checkpoint);
        self.chain = Chain::new(checkpoint);
        self.peers.values_mut().for_each(|peer| peer.conflict = None);
    }

    /// Records the digest of a snapshot that this node is about to write.
    pub(crate) fn on_own_snapshot(&mut self, meta: &SnapshotMeta) {
        self.save(self.chain.at(meta.slot));
    }

    /// Records the digest that came with a snapshot that this node has received.
    pub(crate) fn on_received_snapshot(&mut self, meta: &SnapshotMeta) {
        self.save(self.offered.of(meta));
    }

    /// Keeps the digest of this snapshot from being the next to be evicted.
    pub(crate) fn keep_checkpoint(&mut self, meta: &SnapshotMeta) {
        self.checkpoints.retain_for(core::slice::from_ref(meta));
    }

    fn save(&mut self, checkpoint: Option<HistoryDigest>) {
        if let Some(checkpoint) = checkpoint {
            self.checkpoints.insert(checkpoint);
            self.unsaved = true;
        }
    }

    /// Returns the other bytes in the note, padded with zeros.
    pub(crate) fn attachment(&self) -> &[u8] {
        &self.checkpoints.attachment
    }

    /// Replaces the other bytes in the note, and returns whether they have changed.
    pub(crate) fn attach(&mut self, bytes: &[u8]) -> bool {
        let has_changed = self.checkpoints.attach(bytes);
        self.unsaved |= has_changed;
        has_changed
    }

    /// Records in the note which snapshots are interim ones.
    pub(crate) fn set_interim(&mut self, slots: Option<InterimSlots>) {
        self.unsaved |= core::mem::replace(&mut self.checkpoints.interim, slots) != slots;
    }

    /// Records in the note what command streams need after a start from the next snapshot.
    pub(crate) fn set_past(&mut self, past: PastSlots) {
        self.unsaved |= self.checkpoints.past.replace(past) != Some(past);
    }

    /// Returns the note for the snapshot store, if it has changed. `stored` lists the store's
    /// snapshots.
    pub(crate) fn take_note(&mut self, stored: &[SnapshotMeta]) -> Option<Bytes> {
        core::mem::take(&mut self.unsaved).then(|| {
            self.checkpoints.retain_for(stored);
            self.checkpoints.encode()
        })
    }

    pub(crate) fn offer(&mut self, to: ReplicaId, meta: &SnapshotMeta) {
        let frame = self.checkpoints.of(meta).map(HistoryFrame::Snapshot);
        self.outbox.extend(frame.map(|frame| (to, frame)));
    }

    /// Discards all agreement: histories can only fork under a new leader.
    pub(crate) fn restart(&mut self, committed: Slot) {
        self.target = committed;
        self.verified = false;
        for peer in self.peers.values_mut() {
            *peer = Peer { conflict: peer.conflict, deferred: peer.deferred, ..Peer::default() };
        }
    }

    /// Starts afresh with a newly connected peer, which is then owed a report.
    pub(crate) fn forget(&mut self, peer: ReplicaId) {
        self.peers.insert(peer, Peer::default());
    }

    /// Returns whether there is nothing to compare, report or store before the next tick.
    pub(crate) fn is_quiet(&mut self) -> bool {
        self.verified
            && !self.unsaved
            && self.outbox.is_empty()
            && self.new_conflicts.is_empty()
            && self.peers.are_settled(self.chain.latest().slot)
    }

    pub(crate) fn on_frame(&mut self, from: ReplicaId, frame: HistoryFrame) {
        if let HistoryFrame::Report { verified, compatible, .. } = frame {
            self.peers.entry(from).or_default().is_safe_source = verified || compatible;
        }
        self.handle(from, frame);
    }

    fn handle(&mut self, from: ReplicaId, frame: HistoryFrame) {
        if let HistoryFrame::Report { digest, .. } | HistoryFrame::ProbeReply { digest, .. } = frame
        {
            self.compare(from, digest);
        }

        let oldest = self.chain.oldest();
        let latest = self.chain.latest();
        let peer = self.peers.entry(from).or_default();
        match frame {
            HistoryFrame::ProbeReply { asked, digest } if peer.conflict.is_some() => {
                self.narrow(from, asked, digest);
            }
            HistoryFrame::Report { digest, .. } | HistoryFrame::ProbeReply { digest, .. }
                if digest.slot > latest.slot =>
            {
                // Keep the first: a node that always lags would never reach the newest.
                peer.deferred.get_or_insert((digest.slot, frame));
                self.reply_if_wanted(from, frame);
            }
            HistoryFrame::Report { digest, verified, .. } => {
                peer.verified = verified;
                peer.examined = true;
                if digest.since < latest.since && digest.slot >= oldest && peer.conflict.is_none() {
                    // Adopt the peer's digest at the lowest common slot, to compare all above it.
                    self.outbox.push((from, HistoryFrame::Probe(oldest)));
                }
                self.reply_if_wanted(from, frame);
            }
            HistoryFrame::Probe(asked) => {
                if let Some(digest) = self.chain.at(asked.max(oldest)) {
                    self.outbox.push((from, HistoryFrame::ProbeReply { asked, digest }));
                }
            }
            HistoryFrame::ProbeReply { digest, .. } => self.adopt(digest),
            HistoryFrame::Snapshot(digest) => self.offered.insert(digest),
        }
    }

    fn reply_if_wanted(&mut self, to: ReplicaId, frame: HistoryFrame) {
        // A digest from the middle of a replay could be below a fork, and vouch for either side.
        if matches!(frame, HistoryFrame::Report { wants_reply: true, .. })
            && self.has_reached_target()
        {
            self.report(to, false);
        }
    }

    fn report(&mut self, to: ReplicaId, wants_reply: bool) {
        let digest = self.chain.latest();
        let verified = self.verified;
        let peer = self.peers.entry(to).or_default();
        let compatible = peer.is_compatible();
        peer.reported = Some((digest, [verified, compatible]));
        self.outbox.push((to, HistoryFrame::Report { digest, verified, wants_reply, compatible }));
    }

    fn compare(&mut self, from: ReplicaId, theirs: HistoryDigest) {
        let own = self.chain.nearest(theirs.slot);
        let peer = self.peers.entry(from).or_default();
        if own == theirs {
            peer.agreed = peer.agreed.max(Some(own.slot));
            // Equal digests above a conflict: the peer has installed a snapshot of this history.
            peer.conflict = peer.conflict.filter(|search| search.high > own.slot);
        } else if own.contradicts(theirs) && peer.conflict.is_none() {
            let search = Search { low: self.chain.oldest(), high: own.slot.min(theirs.slot) };
            peer.conflict = Some(search);
            self.new_conflicts.push(HistoryConflict { peer: from, slot: search.high });
            self.verified = false;

            // Tell the peer at a slot that it has reached: it may never reach this node's latest.
            let report = HistoryFrame::Report {
                digest: own,
                verified: false,
                wants_reply: false,
                compatible: false,
            };
            self.outbox.push((from, report));
            self.outbox.extend(search.next_probe().map(|slot| (from, HistoryFrame::Probe(slot))));
        }
    }

    /// Takes one step of the search for the first differing slot.
    fn narrow(&mut self, from: ReplicaId, asked: Slot, theirs: HistoryDigest) {
        let search = self.peers.get_mut(&from).and_then(|peer| peer.conflict.as_mut());
        let Some(search) = search.filter(|search| search.next_probe() == Some(asked)) else {
            return;
        };

        let differs = self.chain.at(theirs.slot).is_some_and(|own| own.contradicts(theirs));
        if differs {
            search.high = search.high.min(theirs.slot);
        }

        // A reply above `asked` means that the peer remembers nothing lower.
        if !differs || theirs.slot > asked {
            search.low = theirs.slot.max(asked).next();
        }
        self.outbox.extend(search.next_probe().map(|slot| (from, HistoryFrame::Probe(slot))));
    }

    /// Adopts a peer's digest for the slots that this node's digest does not cover. Rule H7.
    fn adopt(&mut self, theirs: HistoryDigest) {
        let own = self.chain.at(theirs.slot);
        let Some(own) = own.filter(|own| theirs.since < own.since) else { return };
        let offset = theirs.sum.wrapping_sub(own.sum);
        self.chain.rebase(theirs.since, offset);
        self.checkpoints.rebase(own.since, theirs.since, offset);
        self.unsaved = true;
        self.peers.values_mut().for_each(|peer| peer.reported = None);
    }

    /// Handles the deferred frames whose slot this node has reached.
    pub(crate) fn catch_up(&mut self) {
        let latest = self.chain.latest().slot;
        while let Some((from, (_, frame))) = self
            .peers
            .iter_mut()
            .find_map(|(id, peer)| Some((*id, peer.deferred.take_if(|(slot, _)| *slot <= latest)?)))
        {
            self.handle(from, frame);
        }
    }

    /// Returns true at most once per `interval`.
    pub(crate) fn tick(&mut self, now: Time, interval: Duration) -> bool {
        let is_due = now.since(self.ticked) >= interval;
        if is_due {
            self.ticked = now;
        }
        is_due
    }

    /// False while this node still replays what it had committed when the leader last changed.
    pub(crate) fn has_reached_target(&self) -> bool {
        self.chain.latest().slot >= self.target
    }

    /// Sends a report to `to` if one is due. `periodic` is set about once per heartbeat; it reports
    /// progress and retries lost frames.
    pub(crate) fn tend(&mut self, to: ReplicaId, periodic: bool) {
        if !self.has_reached_target() {
            return;
        }

        let latest = self.chain.latest();
        let peer = self.peers.entry(to).or_default();
        if periodic && let Some(slot) = peer.conflict.and_then(Search::next_probe) {
            self.outbox.push((to, HistoryFrame::Probe(slot)));
        }

        let has_news = peer.reported.is_some_and(|(digest, _)| digest != latest);
        if !peer.knows_flags(self.verified) || periodic && (has_news || !self.verified) {
            self.report(to, !self.verified);
        }
    }

    /// Returns whether no history is in doubt, and `peer` has reported this node's latest digest.
    pub(crate) fn is_level_with(&self, peer: ReplicaId) -> bool {
        let latest = Some(self.chain.latest().slot);
        self.verified
            && self.peers.get(&peer).is_some_and(|peer| peer.agreed >= latest)
            && self.peers.values().all(|peer| peer.conflict.is_none())
    }

    /// Returns whether the comparison with `peer` supports this node's history.
    ///
    /// A follower needs agreement on everything that it had committed. A leader's peers may lag,
    /// so for a leader a common prefix counts, unless it ends below a known conflict.
    pub(crate) fn is_supported_by(&self, peer: ReplicaId, is_leader: bool) -> bool {
        let disputed = self.peers.values().filter_map(|peer| Some(peer.conflict?.high)).min();
        let needed = if is_leader { Slot::ZERO } else { self.target };
        let needed = needed.max(disputed.unwrap_or_default());
        self.peers.get(&peer).is_some_and(|peer| {
            peer.conflict.is_none() && peer.agreed.is_some_and(|slot| slot >= needed)
        })
    }

    /// Returns whether values and snapshots from `peer` may extend this node's history. Rule H8.
    pub(crate) fn may_learn_from(&self, peer: ReplicaId) -> bool {
        self.peers.get(&peer).map_or(!self.verified, |peer| {
            peer.conflict.is_none() && (peer.is_safe_source || !self.verified)
        })
    }

    /// Requests a report from `peer` if only the lack of one prevents learning from it. A peer
    /// repeats a report unasked only when it has news.
    pub(crate) fn request_missing_report(&mut self, peer: ReplicaId) {
        let has_conflict = self.peers.get(&peer).is_some_and(|peer| peer.conflict.is_some());
        if !has_conflict && !self.may_learn_from(peer) {
            self.report(peer, true);
        }
    }

    /// Returns whether `peer` says that it has verified its own history.
    pub(crate) fn has_verified(&self, peer: ReplicaId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.verified)
    }

    pub(crate) fn set_verified(&mut self) {
        self.verified = true;
    }

    /// Returns the conflicts with `members`, each with whether the search for its first slot has
    /// ended.
    pub(crate) fn conflicts<'a>(
        &'a self,
        members: &'a [ReplicaId],
    ) -> impl Iterator<Item = (HistoryConflict, bool)> + 'a {
        self.peers.iter().filter_map(|(id, peer)| {
            let search = peer.conflict.filter(|_| members.contains(id))?;
            Some((HistoryConflict { peer: *id, slot: search.high }, search.next_probe().is_none()))
        })
    }

    pub(crate) fn take_new_conflicts(&mut self) -> Vec<HistoryConflict> {
        core::mem::take(&mut self.new_conflicts)
    }

    pub(crate) fn take_frames(&mut self) -> Vec<(ReplicaId, HistoryFrame)> {
        core::mem::take(&mut self.outbox)
    }
}

#[cfg(test)]
mod tests;
