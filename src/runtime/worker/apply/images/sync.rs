//! Has a state machine sync its state for a shallow snapshot, while later slots are applied.

use std::io;
use std::panic::AssertUnwindSafe;

use futures::FutureExt;
use paxos_core::ids::Slot;

use super::super::inbox::Work;
use super::Untyped;
use crate::runtime::mailbox::WorkerEvent;
use crate::types::error::{StopReason, panic_message};

fn sync_failed(slot: Slot, cause: &str) -> StopReason {
    StopReason::Apply { slot, what: format!("cannot sync its state: {cause}") }
}

impl Untyped {
    /// Starts a sync through the applied slot, and sends the head of that slot to the driver.
    pub(in super::super) fn begin_sync(&mut self) -> Result<(), StopReason> {
        self.report_skipped();
        let slot = self.applied;
        let head = self.dedup.head(slot).map_err(|what| StopReason::Apply { slot, what })?;

        // During the replay at startup, the state machine is ahead and must not move back.
        let Some(sync) = self.machine.sync_state(slot.max(self.included)) else {
            return Err(sync_failed(slot, "`sync_state` returned `None`, but `Some` at startup"));
        };
        let sync = AssertUnwindSafe(sync).catch_unwind().map(move |outcome| {
            let outcome = outcome.map_err(|panic| io::Error::other(panic_message(panic.as_ref())));
            Work::Synced(slot, outcome.and_then(|result| result))
        });
        self.inbox.sync = Some(sync.boxed());

        let state_bytes = self.machine.state_bytes();
        // The driver may have stopped already.
        let _ = self.events_tx.send(WorkerEvent::SyncBegan { head, state_bytes });
        Ok(())
    }

    /// Reports a finished sync. A failed one is never retried, because the operating system may
    /// have dropped the unwritten data. Rule N9.
    pub(super) fn end_sync(&self, slot: Slot, result: io::Result<()>) -> Result<(), StopReason> {
        result.map_err(|error| StopReason::SyncState { slot, error: error.into() })?;

        let applied = self.machine.applied();
        if applied < slot {
            let cause = format!("`applied()` is still {applied}; record the slot in `sync_state`");
            return Err(sync_failed(slot, &cause));
        }

        // The driver may have stopped already.
        let _ = self.events_tx.send(WorkerEvent::Synced);
        Ok(())
    }

    /// Like [`Untyped::end_sync`], but a sync that has met damage is no failure.
    pub(in super::super) async fn on_synced(
        &mut self,
        slot: Slot,
        result: io::Result<()>,
    ) -> Result<(), StopReason> {
        if let Err(reason) = self.end_sync(slot, result) {
            self.after_failed_sync(reason).await?;
            // The driver still waits for a sync.
            self.inbox.work.push_front(Work::Sync);
        }
        Ok(())
    }

    /// Waits for the sync in progress, if there is one.
    pub(in super::super) async fn await_sync(&mut self) -> Result<(), StopReason> {
        if let Some(sync) = self.inbox.sync.take()
            && let Ok(Work::Synced(slot, result)) = self.inbox.drive(sync).await
        {
            return self.end_sync(slot, result);
        }
        Ok(())
    }
}
