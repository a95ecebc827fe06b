//! The driver's part for a state machine that syncs its own state. See "State on disk" in
//! protocol.md.
//!
//! Shallow snapshots let the log be trimmed. Full images and views are made on demand, independently
//! of them.

mod download;
mod images;
mod incoming;
mod offers;
mod retention;
mod shallow;
mod stateless;
mod views;

pub(super) use self::download::Download;
pub(super) use self::incoming::Incoming;
pub(super) use self::views::Views;

use core::time::Duration;

use paxos_core::ids::{Slot, Time};
use paxos_core::snapshot::SnapshotMeta;

use self::images::Building;
use super::Maker;
use crate::runtime::mailbox::OpenRequest;
use crate::runtime::mailbox::permits::Permit;
use crate::runtime::snapshot::pins::Pins;
use crate::runtime::snapshot::retry::Retry;

#[derive(Debug)]
pub(super) struct OnDisk {
    /// Makes the shallow snapshots.
    pub(super) maker: Maker,
    /// The host's limit on shallow snapshots in progress.
    pub(super) permit: Option<Permit>,
    /// The shallow snapshot that waits for its sync, with its head.
    syncing: Option<(SnapshotMeta, bytes::Bytes)>,
    building: Option<Building>,
    /// The backups that wait for a full image, each with the slot that it must include.
    backups: Vec<(Slot, OpenRequest)>,
    pins: Pins,
    /// How often the pins were released at their limit. Each time doubles it.
    releases: u32,
    /// The state machine's estimate of its size, or 0.
    pub(super) state_bytes: u64,
    /// The size of the latest full image, or 0.
    image_bytes: u64,
    /// When an image last could not be made or received.
    failed_at: Option<Time>,
    /// Whether a full image did not fit on the disk at the last measurement.
    lacks_space: bool,
    /// The prefix of a lagging peer that keeps the log over its budget, and since when.
    blocked: Option<(Slot, Time)>,
    /// Whether a forced recovery has chosen this replica, so that no leader will extend its replay.
    is_survivor: bool,
}

impl OnDisk {
    pub(super) fn new(
        state_bytes: u64,
        permit: Option<Permit>,
        timeout: Duration,
        now: Time,
    ) -> Self {
        Self {
            maker: Maker { retry: Retry::new(timeout), ..Maker::new(now) },
            permit,
            syncing: None,
            building: None,
            backups: Vec::new(),
            pins: Pins::new(timeout),
            releases: 0,
            state_bytes,
            image_bytes: 0,
            failed_at: None,
            lacks_space: false,
            blocked: None,
            is_survivor: false,
        }
    }

    /// Returns whether work or a timer is pending, so that the group must not become quiescent.
    pub(super) fn is_busy(&self) -> bool {
        self.maker.since.is_some()
            || !self.maker.next.is_empty()
            || !self.backups.is_empty()
            || !self.pins.is_empty()
            || self.failed_at.is_some()
    }

    fn wants_image(&self) -> bool {
        self.pins.wants_image() || !self.backups.is_empty()
    }

    /// Returns whether the full image of `slot` is being made, or is kept for a peer.
    fn uses_image(&self, slot: Slot) -> bool {
        self.building.as_ref().is_some_and(|building| building.meta.slot == slot)
            || self.pins.images().any(|(_, pinned)| pinned == slot)
    }

    /// Returns the slot after which the log is needed by peers that catch up from an image.
    pub(super) fn pinned(&self, trimmed: Slot) -> Option<Slot> {
        self.pins.pinned(self.building.as_ref().map(|building| building.meta.slot), trimmed)
    }
}
