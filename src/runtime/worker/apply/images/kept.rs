//! Opens views of the state that a backup wants, before the next slot changes it. Rule B14.

use bytes::Bytes;
use paxos_core::ids::Slot;

use super::Untyped;
use crate::equal_states::visibility::{Refusal, Use};
use crate::runtime::mailbox::WorkerEvent;
use crate::runtime::mailbox::copies::CopyEvent;

/// A slot whose state a backup will read, and of which no view is open yet.
pub(super) struct KeptSlot {
    pub(super) cut: u64,
    pub(super) slot: Slot,
    /// The number of views.
    pub(super) count: usize,
}

impl Untyped {
    /// Opens the views of the slots that have been applied: of all cuts, or `only` of one.
    pub(in super::super) async fn open_kept(&mut self, only: Option<u64>) {
        let applied = self.applied;
        let is_due = |kept: &mut KeptSlot| only.map_or(kept.slot <= applied, |cut| cut == kept.cut);
        let due: Vec<_> = self.images.kept.extract_if(.., is_due).collect();

        for KeptSlot { cut, slot, count } in due {
            let opened = if slot != applied {
                Err(Refusal::Replaced.into())
            } else if let Some(refusal) = self.inbox.shared.visibility.refusal(Use::Snapshot) {
                Err(refusal.into())
            } else {
                self.open_views(count, Bytes::new()).await
            };
            // The driver may have stopped already.
            let _ = self.events_tx.send(WorkerEvent::Copy(Box::new(CopyEvent::Kept(cut, opened))));
        }
    }
}
