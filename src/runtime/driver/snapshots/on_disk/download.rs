//! Decides when a node whose state is on disk may ask for an image, which is costly for its peer.

use core::time::Duration;

use paxos_core::ids::{ReplicaId, Time};

use crate::runtime::driver::snapshots::Snapshots;
use crate::runtime::mailbox::SnapshotJob;
use crate::runtime::snapshot::downloads::DownloadShare;

/// A node without space asks again after this long, because the state may have shrunk.
const SHORTAGE_MEMORY: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(in super::super) struct Download {
    pub(in super::super) share: DownloadShare,
    /// The size that a peer last announced, or 0.
    pub(in super::super) expected_bytes: u64,
    /// When an image was found not to fit on the disk, unless it does by now.
    pub(in super::super) short_since: Option<Time>,
}

impl Download {
    /// Returns whether a staged image is known not to fit.
    pub(super) fn is_short(&self, now: Time) -> bool {
        self.short_since.is_some_and(|since| now.since(since) < SHORTAGE_MEMORY)
    }
}

impl Snapshots {
    /// Returns whether the disk and the host's other downloads allow a request for an image.
    pub(in super::super) fn may_ask(&mut self, now: Time) -> bool {
        if self.download.is_short(now) {
            self.jobs_tx.iter().for_each(|jobs_tx| jobs_tx.push(SnapshotJob::CheckSpace));
            if !self.incoming.is_enabled {
                return false;
            }
        }
        self.may_download(self.download.expected_bytes)
    }

    /// Returns whether the host's other downloads leave room for an image of this size.
    pub(in super::super) fn may_download(&mut self, bytes: u64) -> bool {
        // A peer that cannot estimate the size announces 0.
        if bytes > 0 {
            self.download.expected_bytes = bytes;
        }
        self.on_disk.is_none() || self.download.share.acquire(self.download.expected_bytes)
    }

    /// Handles a peer's reply that it will make an image of about this size if it is asked again.
    pub(in super::super) fn on_preparing(&mut self, from: ReplicaId, bytes: u64, now: Time) {
        if self.incoming.is_from(from) {
            self.receiver.copy_is_delayed(now);
        } else if self.may_download(bytes) {
            self.receiver.preparing(from, now);
        } else {
            self.receiver.refused(from);
        }
    }

    /// Holds the share exactly while a download or restore advances.
    pub(in super::super) fn settle_download(&mut self, now: Time) {
        if self.receiver.is_active(now) && !self.receiver.is_stalled(now) {
            self.may_download(0);
        } else {
            self.download.share.release();
        }
    }
}
