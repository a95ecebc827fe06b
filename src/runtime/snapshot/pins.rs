//! Tracks what a node whose state is on disk keeps for its peers: full images, and log.
//!
//! [`Pins`] does no I/O and reads no clock. Only the cost of catching up depends on it.

use core::time::Duration;
use std::collections::BTreeMap;

use paxos_core::ids::{ReplicaId, Slot, Time};
use paxos_core::snapshot::SnapshotMeta;

/// A request for an image that is not repeated within this many timeouts is dropped.
const REQUEST_TIMEOUTS: u32 = 10;
/// A peer that was offered an image may be idle for this long, plus the time to restore the image
/// at [`RESTORE_BYTES_PER_SECOND`].
const IDLE_MIN: Duration = Duration::from_secs(60);
const RESTORE_BYTES_PER_SECOND: u64 = 8 << 20;
/// Log is kept for a member that has been disconnected for at most this long.
const ABSENCE_MAX: Duration = Duration::from_secs(300);

/// How far a peer has come in catching up from an image.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Stage {
    /// It asked once, and may yet find a log or a finished image elsewhere.
    Asked { above: Slot },
    /// It asked again, and waits for an image.
    Waiting { above: Slot },
    /// It downloads or restores the image of this slot.
    Loading { slot: Slot },
    /// It reads a view of this slot.
    Streaming { slot: Slot },
    /// It fetches the log, which ended at `target` at the last check.
    Fetching { prefix: Slot, target: Slot },
}

#[derive(Debug)]
struct Pin {
    stage: Stage,
    expires_at: Time,
}

#[derive(Debug)]
pub(crate) struct Pins {
    by_peer: BTreeMap<ReplicaId, Pin>,
    /// Each member's last known committed prefix, and when it was last connected.
    prefixes: BTreeMap<ReplicaId, (Slot, Time)>,
    timeout: Duration,
}

impl Pins {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { by_peer: BTreeMap::new(), prefixes: BTreeMap::new(), timeout }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_peer.is_empty()
    }

    /// Records a request that no finished image satisfies.
    pub(crate) fn on_request(&mut self, peer: ReplicaId, above: Slot, now: Time) {
        let asked = Stage::Asked { above };
        let waiting = Stage::Waiting { above };
        let is_repeated =
            self.by_peer.get(&peer).is_some_and(|pin| pin.stage == asked || pin.stage == waiting);

        let stage = if is_repeated { waiting } else { asked };
        let expires_at = now.after(self.timeout * REQUEST_TIMEOUTS);
        self.by_peer.insert(peer, Pin { stage, expires_at });
    }

    /// Records that a peer was offered an image, or reads it.
    pub(crate) fn on_transfer(&mut self, peer: ReplicaId, meta: &SnapshotMeta, now: Time) {
        self.pin(peer, Stage::Loading { slot: meta.slot }, meta.bytes, now);
    }

    /// Keeps the log after a view that was opened for a peer.
    pub(crate) fn on_view(&mut self, peer: ReplicaId, meta: &SnapshotMeta, now: Time) {
        self.pin(peer, Stage::Streaming { slot: meta.slot }, meta.bytes, now);
    }

    /// Extends the pin of a view, unless it was released.
    pub(crate) fn on_view_read(&mut self, peer: ReplicaId, meta: &SnapshotMeta, now: Time) {
        if self.is_streaming(peer) {
            self.on_view(peer, meta, now);
        }
    }

    pub(crate) fn on_view_closed(&mut self, peer: ReplicaId) {
        if self.is_streaming(peer) {
            self.by_peer.remove(&peer);
        }
    }

    /// Returns whether a peer has asked for a staged image, and has yet to install it.
    pub(crate) fn awaits_image(&self, peer: ReplicaId) -> bool {
        let stage = self.by_peer.get(&peer).map(|pin| pin.stage);
        matches!(stage, Some(Stage::Asked { .. } | Stage::Waiting { .. } | Stage::Loading { .. }))
    }

    fn is_streaming(&self, peer: ReplicaId) -> bool {
        self.by_peer.get(&peer).is_some_and(|pin| matches!(pin.stage, Stage::Streaming { .. }))
    }

    fn pin(&mut self, peer: ReplicaId, stage: Stage, bytes: u64, now: Time) {
        let restoring = Duration::from_secs(bytes / RESTORE_BYTES_PER_SECOND);
        let expires_at = now.after(IDLE_MIN + restoring);
        self.by_peer.insert(peer, Pin { stage, expires_at });
    }

    /// Keeps a finished image for the waiting peers that can use it, until they ask again.
    pub(crate) fn on_image(&mut self, slot: Slot) {
        for pin in self.by_peer.values_mut() {
            if matches!(pin.stage, Stage::Waiting { above } if above < slot) {
                pin.stage = Stage::Loading { slot };
            }
        }
    }

    /// Records a connected peer's committed prefix. `committed` is this replica's.
    pub(crate) fn on_prefix(&mut self, peer: ReplicaId, prefix: Slot, committed: Slot, now: Time) {
        self.prefixes.insert(peer, (prefix, now));
        let Some(pin) = self.by_peer.get_mut(&peer) else { return };

        let has_advanced = match pin.stage {
            Stage::Asked { above } | Stage::Waiting { above } if prefix <= above => false,
            Stage::Loading { slot } | Stage::Streaming { slot } => prefix >= slot,
            Stage::Fetching { prefix: before, target } if prefix < target => prefix > before,
            Stage::Asked { .. } | Stage::Waiting { .. } | Stage::Fetching { .. } => {
                self.by_peer.remove(&peer);
                return;
            }
        };
        if has_advanced {
            pin.stage = Stage::Fetching { prefix, target: committed };
            pin.expires_at = now.after(IDLE_MIN);
        }
    }

    /// Forgets idle peers and former members. A member that was never seen may need the whole log,
    /// which begins after `trimmed`.
    pub(crate) fn expire(&mut self, members: &[ReplicaId], trimmed: Slot, now: Time) {
        let is_former = |peer: &_| self.prefixes.contains_key(peer) && !members.contains(peer);
        self.by_peer.retain(|peer, pin| now < pin.expires_at && !is_former(peer));
        self.prefixes.retain(|peer, _| members.contains(peer));

        for member in members {
            self.prefixes.entry(*member).or_insert((trimmed, now));
        }
    }

    /// Gives up all images and the log after them.
    pub(crate) fn release(&mut self) {
        self.by_peer.clear();
    }

    /// Returns whether a peer waits for an image.
    pub(crate) fn wants_image(&self) -> bool {
        self.by_peer.values().any(|pin| matches!(pin.stage, Stage::Waiting { .. }))
    }

    /// Returns the peers that need a finished image, each with the image's slot.
    pub(crate) fn images(&self) -> impl Iterator<Item = (ReplicaId, Slot)> {
        self.by_peer.iter().filter_map(|(peer, pin)| {
            if let Stage::Loading { slot } = pin.stage { Some((*peer, slot)) } else { None }
        })
    }

    /// Returns the slot after which the log is needed by peers that catch up from an image.
    /// `building` is the slot of the image being made.
    pub(crate) fn pinned(&self, building: Option<Slot>, trimmed: Slot) -> Option<Slot> {
        let slots = self.by_peer.values().filter_map(|pin| match pin.stage {
            Stage::Asked { .. } => None,
            Stage::Waiting { .. } => building,
            Stage::Loading { slot }
            | Stage::Streaming { slot }
            | Stage::Fetching { prefix: slot, .. } => Some(slot),
        });
        slots.filter(|slot| *slot >= trimmed).min()
    }

    /// Returns the lowest prefix, from `lowest` on, of a member that is or was recently connected.
    pub(crate) fn lagging(&self, lowest: Slot, now: Time) -> Option<Slot> {
        let recent = self.prefixes.values().filter(|(_, at)| now.since(*at) < ABSENCE_MAX);
        recent.map(|(prefix, _)| *prefix).filter(|prefix| *prefix >= lowest).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::snapshot::tests::meta;

    const PEER: ReplicaId = ReplicaId::new(2);

    fn at(seconds: u64) -> Time {
        Time::from_nanos(seconds * 1_000_000_000)
    }

    fn pinned(pins: &Pins) -> Option<u64> {
        pins.pinned(Some(Slot::new(50)), Slot::new(40)).map(Slot::number)
    }

    #[test]
    fn log_is_pinned_from_the_repeated_request_until_the_peer_has_caught_up() {
        let mut pins = Pins::new(Duration::from_secs(1));
        pins.on_request(PEER, Slot::new(5), at(0));
        assert_eq!((pins.wants_image(), pinned(&pins)), (false, None));
        pins.on_request(PEER, Slot::new(5), at(0));
        assert_eq!((pins.wants_image(), pinned(&pins)), (true, Some(50)));

        pins.on_image(Slot::new(50));
        pins.on_prefix(PEER, Slot::new(5), Slot::new(80), at(1));
        assert_eq!((pins.images().count(), pinned(&pins)), (1, Some(50)));
        pins.on_prefix(PEER, Slot::new(60), Slot::new(90), at(2));
        assert_eq!((pins.images().count(), pinned(&pins)), (0, Some(60)));
        pins.on_prefix(PEER, Slot::new(90), Slot::new(99), at(3));
        assert!(pins.is_empty());
    }

    #[test]
    fn idle_limit_grows_with_the_image_and_ends_with_the_membership() {
        let mut pins = Pins::new(Duration::from_secs(1));
        for (bytes, members, seconds, is_kept) in [
            (1, &[PEER][..], 61, false),
            (4 << 30, &[PEER], 500, true),
            (4 << 30, &[PEER], 600, false),
            (4 << 30, &[], 1, false),
        ] {
            pins.on_transfer(PEER, &meta(50, bytes), at(0));
            pins.expire(members, Slot::ZERO, at(seconds));
            assert_eq!(!pins.is_empty(), is_kept, "{bytes} bytes, {seconds} s");
        }
    }

    #[test]
    fn peer_that_advances_by_itself_needs_log_but_no_image() {
        let mut pins = Pins::new(Duration::from_secs(1));
        pins.on_request(PEER, Slot::new(5), at(0));
        pins.on_request(PEER, Slot::new(5), at(0));
        pins.on_prefix(PEER, Slot::new(6), Slot::new(80), at(1));
        assert!(pins.is_empty());

        assert_eq!(pins.lagging(Slot::new(6), at(300)), Some(Slot::new(6)));
        assert_eq!(pins.lagging(Slot::new(7), at(300)), None);
        assert_eq!(pins.lagging(Slot::new(6), at(301)), None);
    }
}
