//! Stores the history's digest of each snapshot, in the note beside the snapshots.

use paxos_core::ids::Slot;
use paxos_core::snapshot::SnapshotMeta;

use super::Snapshots;
use crate::runtime::history::HistoryCheck;
use crate::runtime::mailbox::SnapshotJob;

impl Snapshots {
    /// Stores the digest of this node's next snapshot. Call it before the snapshot is written.
    pub(super) fn checkpoint_own(&self, history: &mut HistoryCheck, meta: &SnapshotMeta) {
        history.on_own_snapshot(meta);
        self.save_checkpoints(history);
    }

    /// Stores the digest of a peer's snapshot. Call it before the snapshot is made durable.
    pub(super) fn checkpoint_received(&mut self, history: &mut HistoryCheck, meta: &SnapshotMeta) {
        // It only saves time, so a replay with other code must still find the commands before it.
        if self.repair.is_optional() {
            let previous = self.last().map_or(Slot::ZERO, |last| last.slot);
            self.interim.include(meta.slot, previous, meta.slot);
            history.set_interim(self.interim.slots);
        }

        history.on_received_snapshot(meta);
        self.save_checkpoints(history);
    }

    /// Stores the lineage of releases beside the digests, and returns whether it has changed.
    pub(crate) fn save_lineage(&self, history: &mut HistoryCheck, lineage: &[u8]) -> bool {
        let has_changed = history.attach(lineage);
        self.save_checkpoints(history);
        has_changed
    }

    pub(crate) fn save_checkpoints(&self, history: &mut HistoryCheck) {
        if let Some(note) = history.take_note(&self.known) {
            self.submit_snapshot_job(SnapshotJob::SaveNote(note));
        }
    }
}
