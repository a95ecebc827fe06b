//! Opens views of a state on disk, and replaces the state in place with a peer's copy.
//!
//! # Invariants
//!
//! - The state is durably marked as incomplete before it is changed (N13).
//! - While it is, values and syncs are parked, and nothing is read from it but its holdings.

use core::task::{Context, Poll, ready};
use std::io;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use paxos_core::ids::Slot;
use paxos_core::snapshot::{ImageHasher, SnapshotMeta};
use tokio::sync::mpsc;

use super::kept::KeptSlot;
use super::{Untyped, not_restored};
use crate::equal_states::visibility::Use;
use crate::runtime::mailbox::copies::{
    CopyEvent, CopyFailure, CopyJob, Holdings, NoViews, OpenedViews, Piece,
};
use crate::runtime::mailbox::{Image, WorkerEvent};
use crate::runtime::snapshot::image;
use crate::runtime::snapshot::view::Total;
use crate::types::error::StopReason;
use crate::types::machine::any::AnyMachine;
use crate::types::machine::{SnapshotError, SnapshotStream};

/// The bytes of a peer's view, which end with an error unless they match its digest.
struct Verified {
    pieces_rx: mpsc::UnboundedReceiver<Piece>,
    hasher: ImageHasher,
    outcome: Arc<OnceLock<Result<(), CopyFailure>>>,
    events_tx: mpsc::UnboundedSender<WorkerEvent>,
}

impl Verified {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        if self.outcome.get().is_some() {
            return Poll::Ready(None);
        }

        let outcome = match ready!(self.pieces_rx.poll_recv(cx)) {
            Some(Piece::Bytes(bytes)) => {
                self.hasher.update(&bytes);
                let consumed = CopyEvent::Consumed(self.hasher.len());
                // The driver may have stopped already.
                let _ = self.events_tx.send(WorkerEvent::Copy(Box::new(consumed)));
                return Poll::Ready(Some(Ok(bytes)));
            }
            Some(Piece::End(total)) if total == Total::of(&self.hasher) => Ok(()),
            Some(Piece::End(_)) => Err(CopyFailure::Corrupt),
            None => Err(CopyFailure::Interrupted),
        };

        self.outcome.get_or_init(|| outcome);
        Poll::Ready(outcome.err().map(|_| Err(io::Error::other("the peer's copy has failed"))))
    }
}

/// Restores in place, and then reads the stream to its end, where it is verified.
pub(crate) async fn overwrite(
    machine: &mut AnyMachine,
    slot: Slot,
    state: SnapshotStream,
) -> Result<(), SnapshotError> {
    let state = Arc::new(Mutex::new(state.fuse()));
    let reader = || {
        let state = Arc::clone(&state);
        stream::poll_fn(move |cx| state.lock().poll_next_unpin(cx)).boxed()
    };

    let mut rest = reader();
    machine.restore_in_place(slot, reader()).await?;
    while rest.try_next().await.map_err(SnapshotError::Io)?.is_some() {}
    Ok(())
}

/// Makes a restored state durable through `slot`.
pub(crate) async fn sync_restored(machine: &mut AnyMachine, slot: Slot) -> io::Result<()> {
    let unsupported = || io::Error::other("the state machine does not implement `sync_state`");
    machine.sync_state(slot).ok_or_else(unsupported)?.await?;

    let applied = machine.applied();
    if applied != slot {
        return Err(io::Error::other(format!("`applied()` is {applied} after restoring {slot}")));
    }
    Ok(())
}

impl Untyped {
    pub(in super::super) async fn work_on_copy(&mut self, job: CopyJob) -> Result<(), StopReason> {
        let event = match job {
            CopyJob::OpenViews { id, count, holdings } => {
                CopyEvent::Opened(id, self.open_views(count, holdings).await)
            }
            CopyJob::Keep { cut, slot, count } => {
                self.images.kept.push(KeptSlot { cut, slot, count });
                return Ok(());
            }
            CopyJob::OpenKept { cut } => {
                self.open_kept(Some(cut)).await;
                return Ok(());
            }
            CopyJob::DropKept { cut } => {
                self.images.kept.retain(|kept| kept.cut != cut);
                return Ok(());
            }
            CopyJob::ListHoldings => {
                let listed = self.inbox.drive(self.machine.holdings()).await;
                let list = listed.map_err(|panic| panic.in_slot(self.applied))?;
                let state_bytes = self.machine.state_bytes();
                CopyEvent::Holdings(Holdings { discards: self.discards(), state_bytes, list })
            }
            CopyJob::Receive { meta, discards, .. }
                if discards != self.discards() || meta.slot <= self.applied =>
            {
                CopyEvent::Failed(CopyFailure::Outdated)
            }
            CopyJob::Receive { meta, pieces_rx, .. } => self.receive(&meta, pieces_rx).await?,
        };

        // The driver may have stopped already.
        let _ = self.events_tx.send(WorkerEvent::Copy(Box::new(event)));
        Ok(())
    }

    fn discards(&self) -> Slot {
        if self.inbox.shared.is_incomplete() { Slot::ZERO } else { self.applied.max(self.included) }
    }

    pub(super) async fn open_views(
        &mut self,
        count: usize,
        holdings: Bytes,
    ) -> Result<OpenedViews, NoViews> {
        if self.inbox.shared.is_incomplete() || self.applied < self.included {
            return Err(NoViews::Incomplete);
        }
        self.inbox.shared.visibility.refusal(Use::Copy).map_or(Ok(()), Err)?;

        self.report_skipped();
        let mut images = Vec::new();
        for _ in 0..count {
            let opening = if holdings.is_empty() {
                self.machine.snapshot()
            } else {
                self.machine.snapshot_for(holdings.clone())
            };
            // A peer's holdings must not stop this node, so a panic only fails the copy.
            let opened = self.inbox.drive(opening).await.map_err(io::Error::other)?;
            images.push(Image(opened?));
        }

        let head = self.dedup.head(self.applied).map_err(io::Error::other)?;
        Ok(OpenedViews { head, state_bytes: self.machine.state_bytes(), images })
    }

    async fn receive(
        &mut self,
        meta: &SnapshotMeta,
        pieces_rx: mpsc::UnboundedReceiver<Piece>,
    ) -> Result<CopyEvent, StopReason> {
        let slot = meta.slot;
        let outcome = Arc::new(OnceLock::new());
        let mut verified = Verified {
            pieces_rx,
            hasher: ImageHasher::new(),
            outcome: Arc::clone(&outcome),
            events_tx: self.events_tx.clone(),
        };
        let failure = move || outcome.get().copied().and_then(Result::err);

        let bytes = stream::poll_fn(move |cx| verified.poll_next(cx)).boxed();
        let opened =
            self.inbox.drive(image::open(bytes, meta)).await.map_err(not_restored(slot))?;
        let bounds = self.dedup.table().bounds();
        let Some((head, state)) = opened.ok().filter(|(head, _)| head.table(bounds).is_ok()) else {
            return Ok(CopyEvent::Failed(failure().unwrap_or(CopyFailure::Corrupt)));
        };
        head.check_level(self.machine.level()).map_err(not_restored(slot))?;

        // A state that is ahead of its log lacks only the head.
        self.await_sync().await?;
        if slot > self.included {
            self.mark_incomplete().await?;
            // Damaged files get no mark, because the operator may yet declare them intact.
            if self.inbox.shared.is_damaged() {
                return Ok(CopyEvent::Failed(CopyFailure::Interrupted));
            }

            self.machine.expect_image_at(head.level.machine);
            let written = self.inbox.drive(overwrite(&mut *self.machine, slot, state)).await;
            let written = written.map_err(not_restored(slot))?;
            if let Some(failure) = failure() {
                return Ok(CopyEvent::Failed(failure));
            }
            written.map_err(not_restored(slot))?;
        }

        self.sync_copy(slot.max(self.included)).await?;
        Ok(CopyEvent::Synced { head, state_bytes: self.machine.state_bytes() })
    }

    /// Replaces an incomplete state with a staged image, and returns the image's head.
    pub(super) async fn overwrite_from(
        &mut self,
        meta: &SnapshotMeta,
        image: Image,
    ) -> Result<Image, StopReason> {
        let slot = meta.slot;
        let machine = &mut *self.machine;
        let writing = async {
            let (head, state) = image::open(image.0, meta).await?;
            head.check_level(machine.level())?;
            machine.expect_image_at(head.level.machine);
            overwrite(machine, meta.slot, state).await.map(|()| head)
        };
        let written = self.inbox.drive(writing).await.map_err(not_restored(slot))?;
        let head = written.map_err(not_restored(slot))?;

        self.sync_copy(meta.slot).await?;
        Ok(Image(stream::iter([Ok(head.encode())]).boxed()))
    }

    async fn sync_copy(&mut self, slot: Slot) -> Result<(), StopReason> {
        let synced = self.inbox.drive(sync_restored(&mut *self.machine, slot)).await;
        let synced = synced.map_err(not_restored(slot))?;
        synced.map_err(|error| StopReason::SyncState { slot, error: error.into() })?;
        self.included = slot;
        Ok(())
    }

    /// Gives the state up. The driver then fetches a copy.
    pub(super) async fn mark_incomplete(&mut self) -> Result<(), StopReason> {
        self.await_sync().await?;
        self.included = Slot::ZERO;
        self.skipped = None;
        if self.inbox.shared.is_incomplete() {
            return Ok(());
        }

        self.inbox.shared.set_incomplete(true);
        self.write_mark(Some(self.applied)).await
    }

    /// Resumes work on a state that is synced, and whose snapshot is durable. Rule N14.
    pub(super) async fn mark_complete(&mut self) -> Result<(), StopReason> {
        self.write_mark(None).await?;
        self.inbox.shared.set_applied(self.applied);
        self.inbox.shared.set_incomplete(false);
        self.unpark();
        Ok(())
    }

    pub(in super::super) async fn write_mark(
        &mut self,
        slot: Option<Slot>,
    ) -> Result<(), StopReason> {
        let mark =
            self.images.mark.as_ref().expect("only a state with a mark is replaced in place");
        let written = self.inbox.drive((mark.write)(slot.map(|slot| slot.max(mark.floor)))).await;
        written.map_err(io::Error::other).flatten().map_err(|cause| {
            let what = format!("cannot record whether the state is complete: {cause}");
            StopReason::Restore { slot: self.applied, what }
        })
    }
}

#[cfg(test)]
mod tests {
    use core::task::Waker;

    use super::*;

    #[test]
    fn copy_ends_with_an_error_unless_it_matches_its_digest() {
        let ends_well = |sent: Option<&str>| {
            let (pieces_tx, pieces_rx) = mpsc::unbounded_channel();
            let mut hasher = ImageHasher::new();
            hasher.update(sent.unwrap_or_default().as_bytes());
            let end = sent.map(|_| Piece::End(Total::of(&hasher)));
            for piece in [Piece::Bytes("state".into())].into_iter().chain(end) {
                assert!(pieces_tx.send(piece).is_ok());
            }
            drop(pieces_tx);

            let (events_tx, _) = mpsc::unbounded_channel();
            let mut verified = Verified {
                pieces_rx,
                hasher: ImageHasher::new(),
                outcome: Arc::default(),
                events_tx,
            };
            let mut cx = Context::from_waker(Waker::noop());
            assert!(matches!(verified.poll_next(&mut cx), Poll::Ready(Some(Ok(_)))));
            matches!(verified.poll_next(&mut cx), Poll::Ready(None))
        };

        assert_eq!([Some("state"), Some("stale"), None].map(ends_well), [true, false, false]);
    }
}
