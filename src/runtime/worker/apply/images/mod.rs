//! The part that stores and replaces the state as a whole. This file makes images for snapshots, and
//! restores from them.

mod copies;
mod damage;
mod floor;
mod kept;
mod sync;

use paxos_core::ids::Slot;
use paxos_core::session::Bounds;
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::value::Level;

pub(crate) use self::copies::{overwrite, sync_restored};
pub(crate) use self::damage::Reopen;
use self::kept::KeptSlot;
use super::Untyped;
use crate::equal_states::visibility::Use;
use crate::runtime::mailbox::{Image, ImageResult, WorkerEvent};
use crate::runtime::snapshot::image;
use crate::runtime::snapshot::mark::Mark;
use crate::runtime::worker::dedup::SessionState;
use crate::types::error::StopReason;
use crate::types::machine::SnapshotError;
use crate::types::machine::any::AnyMachine;

#[derive(Default)]
pub(super) struct Images {
    /// Present if the state can be replaced in place.
    mark: Option<Mark>,
    /// The slots whose states backups want.
    kept: Vec<KeptSlot>,
}

impl Images {
    pub(super) fn is_replaceable(&self) -> bool {
        self.mark.is_some()
    }

    #[inline]
    pub(super) fn has_kept(&self) -> bool {
        !self.kept.is_empty()
    }
}

/// Returns a function that turns an error into the reason to stop.
pub(super) fn not_restored<E: ToString>(slot: Slot) -> impl Fn(E) -> StopReason {
    move |error| StopReason::Restore { slot, what: error.to_string() }
}

/// Restores the state machine from an image, unless it already includes it, and returns the image's
/// session state. Rule U2.
pub(crate) async fn restore_image(
    machine: &mut AnyMachine,
    included: Slot,
    meta: &SnapshotMeta,
    image: Image,
    bounds: Bounds,
) -> Result<SessionState, SnapshotError> {
    let (head, rest) = image::open(image.0, meta).await?;
    head.check_level(machine.level())?;

    let (catalog_image, _) = head.split()?;
    let table = head.table(bounds)?;
    if meta.slot > included {
        machine.expect_image_at(head.level.machine);
        machine.restore(meta.slot, rest).await?;
    }

    if head.level != Level::default() {
        machine.raised(head.level.machine);
    }
    Ok(SessionState { table, level: head.level, catalog_image })
}

impl Untyped {
    pub(crate) fn set_mark(&mut self, mark: Option<Mark>) {
        self.images.mark = mark;
    }

    /// Sends an image of the current state to the driver.
    pub(super) async fn send_image(&mut self, above: Slot) -> Result<(), StopReason> {
        let result = self.image(above).await?;
        // The driver may have stopped already.
        let _ = self.events_tx.send(WorkerEvent::Image(result));
        Ok(())
    }

    /// Makes an image of the current state, if the applied slot is above this one.
    pub(super) async fn image(&mut self, above: Slot) -> Result<ImageResult, StopReason> {
        self.report_skipped();
        let slot = self.applied;
        let result = if slot <= above {
            ImageResult::Unchanged
        } else if let Some(refusal) = self.inbox.shared.visibility.refusal(Use::Snapshot) {
            ImageResult::Nothing(refusal.to_string())
        } else if slot < self.included {
            ImageResult::Nothing(format!("the state machine is ahead, at {}", self.included))
        } else if let Err(error) = self.store_findings().await {
            ImageResult::Nothing(error.to_string())
        } else {
            let image = self.inbox.drive(self.machine.snapshot()).await;
            let what = |what| StopReason::Apply { slot, what: format!("in a snapshot: {what}") };
            match image.map_err(what)? {
                Ok(image) => ImageResult::Image(
                    self.dedup.head(slot).map_err(|what| StopReason::Apply { slot, what })?,
                    Image(image),
                ),
                Err(error) => ImageResult::Nothing(error.to_string()),
            }
        };
        Ok(result)
    }

    /// Restores a snapshot, unless its slots are already applied.
    pub(super) async fn restore(
        &mut self,
        meta: SnapshotMeta,
        image: Image,
    ) -> Result<(), StopReason> {
        let slot = meta.slot;
        let restored = self.try_restore(meta, image).await?;
        restored.map_err(not_restored(slot))
    }

    /// The inner error means that the image or the state machine has failed, and that nothing else has changed.
    pub(super) async fn try_restore(
        &mut self,
        meta: SnapshotMeta,
        mut image: Image,
    ) -> Result<Result<(), SnapshotError>, StopReason> {
        let slot = meta.slot;
        if slot > self.applied {
            self.forget_past().await;
            self.await_sync().await?;
            let is_incomplete = self.inbox.shared.is_incomplete();
            if is_incomplete && slot > self.included {
                image = Box::pin(self.overwrite_from(&meta, image)).await?;
            }

            let bounds = self.dedup.table().bounds();
            let restored = restore_image(&mut *self.machine, self.included, &meta, image, bounds);
            let session_state =
                match self.inbox.drive(restored).await.map_err(not_restored(slot))? {
                    Ok(session_state) => session_state,
                    Err(error) => return Ok(Err(error)),
                };
            self.dedup.restore(session_state).map_err(not_restored(slot))?;
            self.inbox.shared.set_level(self.dedup.level());
            let replaced = core::mem::replace(&mut self.applied, slot);
            // The restored state includes the skipped slots.
            self.skipped = None;
            self.machine.forget_held();
            self.inbox.with_list(|list| list.waiters.skip(slot));
            self.inbox.shared.unapplied.forget_through(slot);
            self.inbox.shared.unapplied.record_level(slot, self.dedup.level().machine);
            // The copy may hold slots that only its source has computed in this way.
            self.note_state_change(slot);
            // After `forget_through`, which tells a stream that this wakes where the log begins now.
            self.inbox.shared.visibility.change(|facts| facts.on_replaced(replaced));
            self.note_restored().await;
            if is_incomplete {
                Box::pin(self.mark_complete()).await?;
            } else if self.guard.is_paused() {
                self.unpark();
            }

            if let Some(observer) = &mut self.observer {
                observer(slot, self.dedup.table());
            }
        }

        // The driver may have stopped already.
        let _ = self.events_tx.send(WorkerEvent::Restored(meta));
        Ok(Ok(()))
    }
}
