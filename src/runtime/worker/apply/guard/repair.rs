//! Replaces a state with a peer's, after a verdict or a replay that has failed, or to skip a backlog.
//!
//! # Invariants
//!
//! - Nothing is applied between a verdict and the repair that it orders, unless that is abandoned.
//! - Tables are given up only for a copy that a peer has offered (N15).

use paxos_core::ids::{ReplicaId, Slot};
use paxos_core::snapshot::SnapshotMeta;
use tokio::sync::oneshot;

use super::super::images::not_restored;
use super::super::inbox::Work;
use super::super::{Untyped, restore_image};
use crate::equal_states::audit::{AuditStatus, Subject};
use crate::equal_states::copies::{Reason, may_replace};
use crate::runtime::mailbox::copies::CopyJob;
use crate::runtime::mailbox::{AuditEvent, CatchUpEvent, Image, WorkerEvent};
use crate::types::error::StopReason;

/// Returns whether a copy that arrives depends on this work.
fn is_part_of_copy(work: &Work) -> bool {
    match work {
        Work::Copy(job) => !matches!(**job, CopyJob::OpenViews { .. }),
        Work::Synced(..) | Work::Restore(..) => true,
        Work::Value(..)
        | Work::Image { .. }
        | Work::Sync
        | Work::Floor
        | Work::Measure
        | Work::Timer
        | Work::Resume(_)
        | Work::Record { .. } => false,
    }
}

impl Untyped {
    /// Waits for the driver to fetch a snapshot of `source`, and restores it. Rule H14.
    pub(super) async fn repair(&mut self, source: ReplicaId) -> Result<(), StopReason> {
        // A state on disk is replaced only by one of a later slot.
        let above =
            if self.audits_tables() { self.applied } else { Slot::new(self.applied.number() - 1) };
        let Some((meta, image)) = self.fetch_snapshot(above, Some(source)).await? else {
            return Ok(());
        };

        let slot = meta.slot;
        assert!(slot >= self.applied, "a repair never moves the state back");
        if slot == self.applied {
            self.forget_past().await;
            // No slot is skipped, so the sessions and the waiting clients stay as they are.
            let bounds = self.dedup.table().bounds();
            let restored = restore_image(&mut *self.machine, Slot::ZERO, &meta, image, bounds);
            let restored = self.inbox.drive(restored).await.map_err(not_restored(slot))?;
            restored.map_err(not_restored(slot))?;
            self.note_restored().await;
            // The driver may have stopped already.
            let _ = self.events_tx.send(WorkerEvent::Restored(meta));
        } else {
            self.restore(meta, image).await?;
        }

        tracing::info!(
            slot = slot.number(),
            %source,
            "rebuilt the state from a snapshot of {source}"
        );
        self.inbox.shared.meters.states_repaired.add(1);
        self.note_repaired().await;
        Ok(())
    }

    /// Takes a peer's copy if tables that have never served cannot apply a command of the log, which
    /// an earlier release may have written. Otherwise it returns `reason`.
    pub(in super::super) async fn replace_failed_replay(
        &mut self,
        reason: StopReason,
    ) -> Result<(), StopReason> {
        let is_in_command = matches!(
            reason,
            StopReason::Apply { slot, .. } | StopReason::Undecodable { slot, .. } if slot > self.applied
        );
        let may_copy = self.guard.audited.as_ref().is_some_and(|audited| {
            let own = audited.audit.status(AuditStatus::claim);
            may_replace(Reason::FailedSlot {
                own: &own,
                has_record: audited.records.found.is_some(),
            })
        });
        if !(is_in_command && may_copy) {
            return Err(reason);
        }

        tracing::warn!("asking the peers for a copy, because the log cannot be replayed: {reason}");
        match self.fetch_snapshot(self.applied, None).await? {
            Some((meta, image)) => self.restore(meta, image).await,
            // The copy was interrupted, and the driver asks for another.
            None if self.inbox.shared.is_incomplete() => Ok(()),
            None => Err(reason),
        }
    }

    /// Takes a peer's snapshot in place of the backlog, if the driver gets one. Rule N18.
    pub(in super::super) async fn catch_up(&mut self) -> Result<(), StopReason> {
        let shared = &self.inbox.shared;
        let above = shared.catch_up_above();
        shared.set_catch_up_above(Slot::ZERO);
        // A snapshot would also skip the check of the replay.
        if self.guard.is_paused || shared.is_incomplete() || self.applied < self.guard.recorded_slot
        {
            return Ok(());
        }

        let (snapshot_tx, snapshot_rx) = oneshot::channel();
        // The driver may have stopped already.
        let _ =
            self.events_tx.send(WorkerEvent::CatchUp(CatchUpEvent::Waits { above, snapshot_tx }));
        let Some((meta, image)) = self.await_snapshot(above, snapshot_rx).await? else {
            return Ok(());
        };

        let slot = meta.slot;
        match self.try_restore(meta.clone(), image).await? {
            Ok(()) => {
                tracing::info!(slot = slot.number(), "caught up from a peer's snapshot");
                self.inbox.shared.set_applied(self.applied);
            }
            // During a rollout, it may hold a field that this release lacks. An app keeps its state then.
            Err(error) if self.is_app() => {
                tracing::warn!(slot = slot.number(), %error, "catching up from the log instead of a snapshot");
                let _ = self.events_tx.send(WorkerEvent::CatchUp(CatchUpEvent::Refused(meta)));
            }
            Err(error) => return Err(StopReason::Restore { slot, what: error.to_string() }),
        }
        Ok(())
    }

    fn is_app(&self) -> bool {
        self.guard.audited.as_ref().is_some_and(|audited| audited.audit.subject == Subject::App)
    }

    /// Asks the driver for a snapshot above a slot, and waits for it.
    pub(super) async fn fetch_snapshot(
        &mut self,
        above: Slot,
        source: Option<ReplicaId>,
    ) -> Result<Option<(SnapshotMeta, Image)>, StopReason> {
        let (snapshot_tx, snapshot_rx) = oneshot::channel();
        self.notify_driver(AuditEvent::Repair { above, source, snapshot_tx });
        self.await_snapshot(above, snapshot_rx).await
    }

    /// Returns `None` if the driver gives up. A streamed copy is written over the state meanwhile, and
    /// only its head is returned.
    async fn await_snapshot(
        &mut self,
        above: Slot,
        mut snapshot_rx: oneshot::Receiver<(SnapshotMeta, Image)>,
    ) -> Result<Option<(SnapshotMeta, Image)>, StopReason> {
        while !self.inbox.ended {
            let index = self.inbox.work.iter().position(is_part_of_copy);
            let index = index.filter(|_| !self.is_app());
            match index.and_then(|index| self.inbox.work.remove(index)) {
                Some(Work::Copy(job)) => Box::pin(self.work_on_copy(*job)).await?,
                Some(Work::Synced(slot, result)) => self.on_synced(slot, result).await?,
                Some(Work::Restore(meta, image)) if meta.slot > above => {
                    return Ok(Some((meta, image)));
                }
                Some(Work::Restore(meta, image)) => Box::pin(self.restore(meta, image)).await?,
                Some(_) => unreachable!("no other work is part of a copy"),
                // The files are replaced first.
                None if self.inbox.shared.is_damaged() => break,
                None => tokio::select! {
                    biased;
                    snapshot = &mut snapshot_rx => return Ok(snapshot.ok()),
                    () = self.inbox.listen() => {}
                },
            }
        }
        Ok(None)
    }
}
