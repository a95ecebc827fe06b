//! Makes, sends, receives and installs snapshots, and trims the log.
//!
//! # Invariants
//!
//! - At most one full image is being made at a time.
//! - The log is trimmed only after a snapshot is durable, and keeps a tail.
//! - The replica installs a snapshot only after the state machine has restored it.

use bytes::Bytes;
use paxos_core::ids::{ReplicaId, Slot, Time};
use paxos_core::output::InstallError;
use paxos_core::port::{Channel, Frame, Lane, Sent, StorageError};
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::trace::Event;

use crate::base::problem::Problem;
use crate::runtime::driver::Driver;
use crate::runtime::driver::snapshot_state::Lack;
use crate::runtime::mailbox::permits::Permit;
use crate::runtime::mailbox::{
    ApplyMsg, Image, ImageResult, OpenRequest, SnapshotEvent, SnapshotJob, SnapshotRequest,
};
use crate::runtime::snapshot::frame::{self, Name, SnapshotFrame};
use crate::runtime::snapshot::image::Head;
use crate::runtime::snapshot::receive::Act;
use crate::runtime::snapshot::status::SnapshotInfo;
use crate::types::error::{MakeSnapshotError, Rejection, TrimLogError};

/// The problem that lasts from a failed snapshot until the next one succeeds.
const SNAPSHOT_FAILED: &str = "snapshot_failed";
/// The problem of a replica that needs a snapshot, and supports none.
const NO_SNAPSHOTS: &str = "no_snapshots";

/// The action to take for a received snapshot.
#[derive(Debug)]
enum Install {
    /// Restore the state machine from this image, then install the snapshot in the replica.
    Both(Image),
    /// The image is gone, and the replica must not install without the state machine. It asks
    /// again.
    Neither,
    /// The replica has already committed all of the snapshot's slots.
    Done,
}

/// `image` is `None` if a newer snapshot replaced it. `is_needed` says whether the replica still
/// lacks its slots.
fn install_plan(image: Option<Image>, is_needed: bool) -> Install {
    match image {
        Some(image) if is_needed => Install::Both(image),
        None if is_needed => Install::Neither,
        Some(_) | None => Install::Done,
    }
}

impl Driver {
    pub(super) fn on_snapshot_frame(&mut self, from: ReplicaId, bytes: Bytes, now: Time) {
        let Some(frame) = frame::decode(self.group, bytes) else {
            self.shared.meters.dropped_undecodable.add(1);
            return;
        };
        if matches!(
            frame,
            SnapshotFrame::Offer(_) | SnapshotFrame::OfferCopy(_) | SnapshotFrame::Preparing { .. }
        ) && !self.may_learn_from(from)
        {
            // The receiver asks for the snapshot again.
            self.prepare_to_learn_from(from);
            return;
        }

        if let Some(answer) = self.answer_snapshot_frame(from, frame, now) {
            if let SnapshotFrame::Offer(meta) | SnapshotFrame::OfferCopy(meta) = &answer {
                self.offer_checkpoint(from, meta);
            }
            self.send_snapshot(from, &answer);
        }
    }

    fn answer_snapshot_frame(
        &mut self,
        from: ReplicaId,
        frame: SnapshotFrame,
        now: Time,
    ) -> Option<SnapshotFrame> {
        let snapshots = &mut self.snapshots;
        let known = if self.shared.withholds_copies() { &[] } else { &snapshots.known[..] };
        match frame {
            SnapshotFrame::Ask { above, wanted } => Some(self.answer_ask(from, above, wanted, now)),
            SnapshotFrame::AskCopy(request) => Some(self.answer_copy_request(from, request, now)),
            SnapshotFrame::Read { name, offset, len } if snapshots.views.serves(from, name) => {
                self.on_view_read(from, name, offset, len, now)
            }
            SnapshotFrame::Read { name, offset, len } => {
                if let Some(on_disk) = &mut snapshots.on_disk
                    && let Some(meta) = known.iter().find(|meta| Name::of(meta) == name)
                    && meta.slot >= snapshots.trimmed
                {
                    on_disk.on_read(from, meta, now);
                }
                snapshots.senders.read(from, name, offset, len, known, now)
            }
            SnapshotFrame::Offer(meta) => {
                self.on_offer(from, meta, now);
                None
            }
            SnapshotFrame::OfferCopy(meta) => {
                self.on_copy_offer(from, meta, now);
                None
            }
            SnapshotFrame::End { name, total } => {
                self.on_copy_total(from, name, total);
                None
            }
            SnapshotFrame::Nothing { .. } => {
                snapshots.receiver.refused(from);
                None
            }
            SnapshotFrame::Preparing { bytes } => {
                self.repair.on_preparing(from, now);
                snapshots.on_preparing(from, bytes, now);
                None
            }
            SnapshotFrame::Chunk { name, offset, bytes } => {
                self.shared.meters.snapshot_bytes_received.add(bytes.len() as u64);
                snapshots.receiver.chunk(name, offset, bytes, now);
                None
            }
            SnapshotFrame::Gone { name } => {
                snapshots.receiver.gone(from, name);
                if snapshots.views.serves(from, name) {
                    self.close_view_of(from);
                }
                None
            }
        }
    }

    fn on_offer(&mut self, from: ReplicaId, meta: SnapshotMeta, now: Time) {
        let repair_above = self.state_wanted_above();
        let snapshots = &mut self.snapshots;
        if !snapshots.may_download(meta.bytes) {
            return snapshots.receiver.refused(from);
        }

        let replica = &self.replica;
        let is_restorable = snapshots.is_restorable(&meta);
        let is_acceptable = |meta: &SnapshotMeta| match replica.accepts_snapshot(meta) {
            Ok(()) => is_restorable,
            Err(InstallError::Old { .. })
                if repair_above.is_some_and(|above| meta.slot > above) =>
            {
                is_restorable
            }
            Err(error) => {
                tracing::debug!(
                    %from,
                    slot = meta.slot.number(),
                    %error,
                    "ignored a snapshot offer"
                );
                false
            }
        };

        // An offer may come so late that the permit has been returned.
        let may_receive = snapshots.receive_permit.as_ref().is_none_or(Permit::is_held);
        if snapshots.jobs_tx.is_some() && may_receive {
            snapshots.receiver.offered(from, meta, is_acceptable, now);
        }
    }

    pub(super) fn send_snapshot(&mut self, to: ReplicaId, frame: &SnapshotFrame) -> Sent {
        let frame = Frame {
            lane: Lane::Bulk,
            key: None,
            channel: Channel::Snapshot,
            chunks: frame::encode(self.group, frame),
        };
        self.send_host(to, frame)
    }

    /// Starts fetching a snapshot, because no peer's log has the missing slots.
    pub(super) fn on_snapshot_wanted(&mut self, from: ReplicaId, above: Slot, now: Time) {
        if self.repair.is_fetching() {
            // The replica asks again.
            return;
        }

        if self.snapshots.jobs_tx.is_some() {
            let above = self.state_wanted_above().unwrap_or(above);
            self.snapshots.fetch(from, above, now);
        } else {
            let (lack, remedy) = match self.snapshots.lack {
                Lack::Storage => (
                    "the storage has no snapshot store",
                    "implement `Storage::snapshots`, or replace this node with one on another storage",
                ),
                Lack::Machine => {
                    ("the state machine has no snapshots", "implement its `snapshot` and `restore`")
                }
            };
            let cause = format!("cannot catch up: no peer has the missing slots, and {lack}");
            self.shared.problems.report(Problem::unready(NO_SNAPSHOTS, cause, remedy));
            self.snapshots.stuck_at = Some(above);
        }
    }

    /// Ends the problem of a replica without snapshots if a peer had the missing slots after all.
    pub(super) fn clear_no_snapshots(&mut self, committed: Slot) {
        if self.snapshots.stuck_at.take_if(|stuck_at| *stuck_at < committed).is_some() {
            self.shared.problems.clear(NO_SNAPSHOTS);
        }
    }

    /// Handles the apply task's reply to a request for an image.
    pub(super) fn on_image(&mut self, result: ImageResult, now: Time) {
        self.end_snapshot_turn(now);

        match result {
            // Rule D8.
            ImageResult::Image(ref head, _) if self.early.is_ahead(head.slot) => {
                self.early.image = Some(Box::new(result));
            }
            ImageResult::Image(head, image) => {
                let Some(meta) = self.describe_snapshot(&head) else {
                    let reason = format!("the membership after {} is not known yet", head.slot);
                    return self.finish_snapshot(&Err(MakeSnapshotError::Failed(reason)), now);
                };

                if self.snapshots.on_disk.is_none() {
                    self.on_snapshot_captured(meta.slot, now);
                }
                self.checkpoint_own(&meta);
                let head = head.encode();
                let job = match &mut self.snapshots.on_disk {
                    Some(on_disk) => on_disk.build(meta, head, image),
                    None => SnapshotJob::Make { meta, head, image, expected_bytes: None },
                };
                self.submit_snapshot_job(job);
            }
            ImageResult::Unchanged => {
                // A snapshot found damaged in the meantime does not count.
                let newest =
                    self.snapshots.newest().filter(|meta| meta.slot >= self.snapshots.lost_slot);
                let newest = newest.map(SnapshotInfo::of);
                self.finish_snapshot(&newest.ok_or(MakeSnapshotError::Nothing), now);
            }
            ImageResult::Nothing(error) => {
                self.finish_snapshot(&Err(MakeSnapshotError::Failed(error)), now);
            }
        }
    }

    /// Returns a new snapshot's metadata without length and digest, if its memberships are known.
    pub(super) fn describe_snapshot(&self, head: &Head) -> Option<SnapshotMeta> {
        Some(SnapshotMeta {
            group: self.group,
            slot: head.slot,
            clock: head.clock,
            governs: self.replica.memberships_above(head.slot)?,
            bytes: 0,
            digest: paxos_core::snapshot::ImageDigest::default(),
        })
    }

    pub(super) fn submit_snapshot_job(&mut self, job: SnapshotJob) {
        if let Some(jobs_tx) = &self.snapshots.jobs_tx {
            jobs_tx.push(job);
        }
    }

    /// Handles a result from the snapshot thread.
    pub(super) fn on_snapshot_event(&mut self, event: SnapshotEvent, now: Time) {
        let replica = self.id.number();
        match event {
            SnapshotEvent::Made(Ok(meta)) => {
                let info = SnapshotInfo::of(&meta);
                self.replica.handle_snapshot(&meta);
                self.trace(now, || Event::SnapshotKept { slot: info.slot });
                self.snapshots.insert_known(meta);
                self.finish_snapshot(&Ok(info), now);
                self.trim_and_prune(now);
            }
            SnapshotEvent::Made(Err(error)) => {
                self.finish_snapshot(&Err(MakeSnapshotError::Failed(error)), now);
            }
            SnapshotEvent::SavedShallow(saved) => self.on_shallow_saved(saved, now),
            SnapshotEvent::SavedCopied(saved) => self.on_copy_saved(saved, now),
            SnapshotEvent::ViewPolled(id, polled) => self.on_view_polled(id, polled, now),
            SnapshotEvent::Space(free_bytes) => {
                self.abandon_views_if_short(free_bytes, now);
                self.interrupt_copy_if_short(free_bytes, now);
                self.begin_copy_if_it_fits(free_bytes, now);
            }
            SnapshotEvent::Began(name, held) => self.snapshots.receiver.began(name, held, now),
            SnapshotEvent::Written(name, held) => self.snapshots.receiver.written(name, held, now),
            SnapshotEvent::Failed(name, error) => {
                tracing::warn!(
                    replica,
                    slot = name.slot.number(),
                    %error,
                    "cannot receive a snapshot"
                );
                if name.slot > self.replica.committed() {
                    self.report_image(Some(error.to_string()), now);
                }
                self.snapshots.download.short_since = self.snapshots.on_disk.as_ref().map(|_| now);
                self.snapshots.receiver.failed(name, now);
            }
            SnapshotEvent::HasSpace => self.snapshots.download.short_since = None,
            SnapshotEvent::Finished(meta, result) => self.on_downloaded(meta, &result, now),
            SnapshotEvent::Read(request, read) => {
                if let Err(error) = &read {
                    let slot = request.meta.slot.number();
                    tracing::warn!(
                        replica,
                        slot,
                        %error,
                        "cannot read a snapshot; making a new one"
                    );
                    self.snapshots.mark_damaged(&request.meta, now);
                }
                self.snapshots.senders.was_read(&request, read.ok().flatten());
            }
            SnapshotEvent::Opened(meta, opened) => self.on_opened(meta, opened, now),
            SnapshotEvent::Removed(Ok(known)) => {
                self.snapshots.replace_known(known);
            }
            SnapshotEvent::Removed(Err(error)) => {
                tracing::warn!(replica, %error, "cannot remove old snapshots");
            }
        }
    }

    fn on_downloaded(&mut self, meta: SnapshotMeta, result: &Result<(), StorageError>, now: Time) {
        if let Err(error) = result {
            let slot = meta.slot.number();
            tracing::warn!(replica = self.id.number(), slot, %error, "cannot receive a snapshot");
        }

        let name = Name::of(&meta);
        self.snapshots.receiver.finished(name, result.is_ok(), now);
        if result.is_ok() {
            self.replica.handle_snapshot(&meta);
            self.shared.meters.snapshots_received.add(1);
            self.report_image(None, now);
            self.trace(now, || Event::SnapshotKept { slot: meta.slot });
            self.snapshots.insert_known(meta);
        }
    }

    fn on_opened(
        &mut self,
        meta: SnapshotMeta,
        opened: Result<Option<Image>, StorageError>,
        now: Time,
    ) {
        if self.repair.is_fetching() {
            return self.finish_repair(meta, opened.ok().flatten());
        }

        // The missing slots may have arrived from a peer's log in the meantime.
        let is_needed = self.replica.accepts_snapshot(&meta).is_ok() || self.shared.is_incomplete();
        match opened.map(|image| install_plan(image, is_needed)) {
            Ok(Install::Both(image)) => self.apply_tx.send(ApplyMsg::Restore(meta, image)),
            Ok(Install::Neither) => self.snapshots.receiver.restored(),
            Ok(Install::Done) => self.on_restored(&meta, now),
            Err(error) => {
                let slot = meta.slot.number();
                tracing::warn!(
                    replica = self.id.number(),
                    slot,
                    %error,
                    "a snapshot cannot be read"
                );
                self.snapshots.receiver.restored();
            }
        }
    }

    /// Installs a snapshot in the replica, now that the state machine includes it.
    pub(super) fn on_restored(&mut self, meta: &SnapshotMeta, now: Time) {
        self.on_state_copied(meta.slot);
        self.snapshots.interim.on_restored(self.shared.meters.apply_time.total());
        match self.replica.install(meta, now) {
            Ok(()) => {
                let slot = meta.slot;
                tracing::info!(
                    replica = self.id.number(),
                    slot = slot.number(),
                    "installed a snapshot"
                );
                self.shared.meters.snapshots_restored.add(1);
                self.trace(now, || Event::Installed { slot });
                self.history.on_installed(meta);
                if let Some(skips) = self.shared.skips.get() {
                    skips.rules().on_installed(slot);
                }
                self.intake.delivered = self.intake.delivered.max(slot);
                self.snapshots.trimmed = self.snapshots.trimmed.max(slot);
                self.end_rounds(slot, now);
            }
            Err(InstallError::Old { .. } | InstallError::Halted) => {}
            Err(error) => tracing::warn!(
                replica = self.id.number(),
                %error,
                "cannot install a snapshot"
            ),
        }

        self.end_copy(false, now);
        self.snapshots.receiver.restored();
        self.trim_and_prune(now);
    }

    /// Advances all snapshot work: making, receiving, sending and trimming.
    pub(super) fn tend_snapshots(&mut self, now: Time) {
        if self.snapshots.on_disk.is_some() {
            self.tend_incoming(now);
            self.tend_images(now);
            self.sync_if_due(now);
        } else {
            self.make_if_due(now);
        }
        if self.snapshots.jobs_tx.is_none() {
            return;
        }

        let committed = self.state_wanted_above().unwrap_or(self.replica.committed());
        let applied = self.shared.applied();
        if let Some((from, above)) = self.snapshots.deferred.take()
            && committed <= above
        {
            self.snapshots.fetch(from, above, now);
        }

        self.snapshots.receiver.tend(committed, applied, now);
        for action in self.snapshots.receiver.take_acts() {
            match action {
                Act::Send(to, SnapshotFrame::Ask { above, wanted }) => {
                    self.send_ask(to, above, wanted, now);
                }
                // A lost request is retried.
                Act::Send(to, frame) => drop(self.send_snapshot(to, &frame)),
                action if self.snapshots.incoming.is_active() => self.feed_copy(action),
                Act::Hold(meta) => {
                    let others = self.snapshots.download.share.others_bytes();
                    let others_bytes = self.snapshots.on_disk.as_ref().map(|_| others);
                    self.submit_snapshot_job(SnapshotJob::Hold { meta, others_bytes });
                }
                Act::Write(bytes) => self.submit_snapshot_job(SnapshotJob::Write(bytes)),
                Act::Finish(meta) => {
                    self.checkpoint_received(&meta);
                    self.submit_snapshot_job(SnapshotJob::Finish(meta));
                }
                Act::Abandon => self.submit_snapshot_job(SnapshotJob::Abandon),
                Act::Restore(meta) => self.submit_snapshot_job(SnapshotJob::Open(meta)),
            }
        }

        // A peer's next chunk is read only once its last has been sent.
        self.flush_snapshot_chunks();
        while let Some(wanted) = self.snapshots.senders.next(now) {
            self.read_chunk(wanted, now);
        }

        self.tend_views(now);
        self.advance_pending_trim(now);
        self.tend_snapshot_turn(now);
        self.snapshots.settle_permits(now);

        if now.since(self.snapshots.checked_at) >= self.config.election_timeout {
            self.trim_and_prune(now);
        }
    }

    /// Sends the chunks read for peers, until their lanes are full.
    fn flush_snapshot_chunks(&mut self) {
        let group = self.group;
        let transport = &mut self.transport;
        let meters = &self.shared.meters;
        self.snapshots.senders.flush(|to, frame| {
            let chunk_bytes =
                if let SnapshotFrame::Chunk { bytes, .. } = frame { bytes.len() } else { 0 };
            let lane = Lane::Bulk;
            let channel = Channel::Snapshot;
            let chunks = frame::encode(group, frame);
            match transport.send(to, Frame { lane, key: None, channel, chunks }) {
                // Kept until the lane has room.
                Sent::Full => false,
                Sent::Queued => {
                    meters.snapshot_bytes_sent.add(chunk_bytes as u64);
                    true
                }
                // The peer asks again.
                Sent::Down | Sent::TooLarge => true,
            }
        });
    }

    /// Queues a request for a new snapshot.
    pub(super) fn queue_snapshot(&mut self, request: SnapshotRequest) {
        if self.snapshots.jobs_tx.is_none() {
            // The caller may have stopped waiting.
            let _ = request.send(Err(MakeSnapshotError::NotSupported));
        } else if self.shared.is_incomplete() {
            let cause = "this replica is receiving a copy of the state".to_owned();
            let _ = request.send(Err(MakeSnapshotError::Failed(cause)));
        } else if self.shared.applied() == Slot::ZERO {
            let _ = request.send(Err(MakeSnapshotError::Nothing));
        } else {
            // Include everything acknowledged so far, even if it is not yet applied here.
            let maker = self.snapshots.routine_maker_mut();
            maker.next_includes = self.replica.committed();
            maker.next.push(request);
        }
    }

    /// Opens a full image that includes the newest snapshot, for a backup.
    pub(super) fn open_newest_snapshot(&mut self, request: OpenRequest) {
        let includes = self.snapshots.last().map_or(Slot::ZERO, |info| info.slot);
        if let Some(on_disk) = &mut self.snapshots.on_disk
            && !self.shared.is_diverged()
        {
            return on_disk.queue_backup(includes, request);
        }

        match self.snapshots.newest().cloned() {
            _ if self.shared.is_diverged() => {
                drop(request.send(Err(Rejection::Diverged.to_string())));
            }
            Some(newest) => self.submit_snapshot_job(SnapshotJob::Lend(newest, request)),
            // The caller may have stopped waiting.
            None => drop(request.send(Err("there is no snapshot".to_owned()))),
        }
    }

    /// Trims through the given slot, or through the newest snapshot. Rule N1.
    pub(super) fn trim_on_request(&mut self, through: Option<Slot>) -> Result<Slot, TrimLogError> {
        if self.snapshots.jobs_tx.is_none() {
            return Err(TrimLogError::NotSupported);
        }

        // A peer's snapshot counts only once the state machine has restored it.
        let snapshot = self.snapshots.newest_held(self.intake.reported).unwrap_or(Slot::ZERO);
        let asked = through.unwrap_or(snapshot);
        let refused = TrimLogError::NotIncluded { asked, snapshot };
        if asked > snapshot || self.replica.trim(asked).is_err() {
            return Err(refused);
        }

        if asked > self.snapshots.trimmed {
            // A host asks a group whose state is on disk every few seconds.
            if self.snapshots.on_disk.is_none() {
                tracing::info!(
                    replica = self.id.number(),
                    through = %asked,
                    "trimmed the log on request"
                );
            }
            self.snapshots.trimmed = asked;
            self.snapshots.log.forget(asked);
        }
        Ok(self.snapshots.trimmed)
    }

    fn make_if_due(&mut self, now: Time) {
        let applied = self.shared.applied();
        let snapshots = &mut self.snapshots;
        if snapshots.jobs_tx.is_none() || snapshots.maker.since.is_some() {
            return;
        }

        let is_requested =
            !snapshots.maker.next.is_empty() && applied >= snapshots.maker.next_includes;
        let is_due = !is_requested
            && (snapshots.is_due(applied, &self.options, now)
                || applied >= snapshots.included
                    && snapshots.has_shrunk(&self.shared.state_size, now));
        let is_interim = !is_requested && !is_due && self.is_interim_due(applied, now);
        let is_due = (is_due || is_interim) && self.shared.replay_objection().is_none();
        if !(is_requested || is_due && self.has_snapshot_turn(now)) {
            return;
        }

        let snapshots = &mut self.snapshots;
        if !snapshots.may_make(now) {
            return;
        }

        if is_requested {
            snapshots.maker.requests = core::mem::take(&mut snapshots.maker.next);
        }
        self.begin_timing_snapshot(is_interim, now);
        self.begin_snapshot(now);
    }

    /// Asks the state machine for an image. No snapshot may be in progress, and `may_make` must
    /// have allowed it.
    pub(super) fn begin_snapshot(&mut self, now: Time) {
        self.snapshots.maker.since = Some(now);
        let above = self.snapshots.newest().map_or(Slot::ZERO, |meta| meta.slot);
        self.turns.is_encoding = true;
        self.apply_tx.send(ApplyMsg::Image { above });
    }

    /// Records the outcome of making a snapshot and answers the requests for it.
    fn finish_snapshot(&mut self, result: &Result<SnapshotInfo, MakeSnapshotError>, now: Time) {
        self.snapshots.make_permit.iter_mut().for_each(Permit::release);
        if self.snapshots.on_disk.is_some() {
            return self.finish_image(result, now);
        }

        if let Some(records) = &self.records {
            self.snapshots.maker.cost = records.snapshot_cost();
        }
        self.snapshots.maker.finish(result, self.id, &self.shared.meters, now);
        self.end_timing_snapshot(result, now);
        self.report_snapshot(result);
        self.snapshots.maker.answer(result);
    }

    /// Publishes the outcome of a snapshot that lets the log be trimmed.
    pub(super) fn report_snapshot(&mut self, result: &Result<SnapshotInfo, MakeSnapshotError>) {
        if let Err(MakeSnapshotError::Failed(cause)) = result {
            self.shared.problems.report(Problem::warning(
                SNAPSHOT_FAILED,
                format!("cannot make a snapshot, so the log grows and backups fail: {cause}"),
                "correct the cause, and confirm it with `paxosctl snapshot`",
            ));
        } else if result.is_ok() {
            self.shared.problems.clear(SNAPSHOT_FAILED);
        }
        self.timer.published = None;
    }

    /// Removes old snapshots that no peer is reading, and returns the last slot that may be trimmed.
    fn prune(&mut self, now: Time) -> Slot {
        let newest = self.snapshots.newest_held(self.intake.reported);
        let Some(needed) = newest.map(|slot| self.oldest_needed(slot)) else { return Slot::ZERO };
        let snapshots = &mut self.snapshots;
        snapshots.senders.forget_silent(now);

        let below = snapshots.senders.lowest().map_or(needed, |slot| slot.min(needed));
        let shallow = snapshots.shallow.take_if(|meta| meta.slot < below);
        let spared = newest.and_then(|slot| snapshots.spared(slot));
        let is_unused = |meta: &SnapshotMeta| meta.slot < below && Some(meta.slot) != spared;
        if shallow.is_some() || snapshots.known.iter().any(is_unused) {
            self.submit_snapshot_job(SnapshotJob::Remove { below, spared });
        }

        let lowest_peer_prefix = self.replica.peer_prefixes().map(|(_, prefix)| prefix).min();
        self.snapshots.trimmable(self.intake.reported, lowest_peer_prefix, &self.options)
    }

    /// Removes unused snapshots and trims the log, keeping a tail and the slots that peers need.
    pub(super) fn trim_and_prune(&mut self, now: Time) {
        self.snapshots.checked_at = now;
        let is_on_disk = self.snapshots.on_disk.is_some();
        let through = if is_on_disk { self.prune_on_disk(now) } else { self.prune(now) };
        if through <= self.snapshots.trimmed {
            return;
        }

        match self.replica.trim(through) {
            Ok(()) => {
                tracing::debug!(replica = self.id.number(), %through, "trimmed the log");
                self.snapshots.trimmed = through;
                self.snapshots.log.forget(through);
            }
            Err(error) => {
                tracing::warn!(replica = self.id.number(), %through, %error, "cannot trim the log");
            }
        }
    }

    /// Does the periodic work one last time before quiescence. Returns false if a snapshot is being
    /// made, sent or received.
    pub(super) fn settle_snapshots(&mut self, now: Time) -> bool {
        let super::Snapshots { maker, senders, receiver, receive_permit, .. } = &self.snapshots;
        let is_busy = maker.since.is_some()
            || self
                .snapshots
                .on_disk
                .as_ref()
                .is_some_and(|on_disk| on_disk.is_busy() || self.snapshots.newest().is_some())
            || self.is_replacing_state()
            || self.snapshots.views.is_busy()
            || self.snapshots.incoming.is_announcing()
            || self.turns.is_busy()
            || !maker.next.is_empty()
            || receive_permit.as_ref().is_some_and(Permit::is_held)
            || senders.wake_at().or(receiver.wake_at()).is_some()
            || senders.lowest().is_some();

        if !is_busy && self.snapshots.jobs_tx.is_some() {
            self.trim_and_prune(now);
        }
        !is_busy
    }

    /// Returns the next deadline.
    pub(super) fn snapshots_wake_at(&self, now: Time) -> Option<Time> {
        let snapshots = &self.snapshots;
        snapshots.jobs_tx.as_ref()?;

        let maker = snapshots.routine_maker();
        let newest = snapshots.last().map_or(Slot::ZERO, |info| info.slot);
        let interval = self
            .options
            .snapshot_interval
            .filter(|_| maker.since.is_none() && self.shared.applied() > newest);
        let due = interval.map(|interval| maker.last_at.after(interval).max(maker.retry.at()));
        let check = (!self.is_quiescent()
            && (snapshots.trimmed < newest || snapshots.known.len() > 1))
            .then(|| snapshots.checked_at.after(self.config.election_timeout));

        // The apply task does not wake the driver for every slot, so poll.
        let sync_permit = snapshots.on_disk.as_ref().and_then(|on_disk| on_disk.permit.as_ref());
        let is_in_line =
            sync_permit.or(snapshots.make_permit.as_ref()).is_some_and(Permit::is_waiting);
        let trim = snapshots.pending_trim.filter(|_| !is_in_line);
        let trim = trim.map(|_| now.after(self.config.heartbeat_interval));
        let permits =
            snapshots.make_permit.iter().chain(&snapshots.receive_permit).chain(sync_permit);
        let times = [
            due,
            check,
            trim,
            snapshots.senders.wake_at(),
            snapshots.receiver.wake_at(),
            snapshots.views.wake_at(),
        ];
        // A past deadline is handled in the next step anyway.
        times.into_iter().chain(permits.map(Permit::wake_at)).flatten().filter(|at| *at > now).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::StreamExt;

    /// Installing a removed image would leave a trimmed log without its snapshot, which cannot
    /// restart.
    #[test]
    fn replica_never_installs_snapshot_without_state_machine() {
        let image = || Some(Image(futures::stream::empty().boxed()));
        assert!(matches!(install_plan(image(), true), Install::Both(_)));
        assert!(matches!(install_plan(None, true), Install::Neither));
        assert!(matches!(install_plan(image(), false), Install::Done));
        assert!(matches!(install_plan(None, false), Install::Done));
    }
}
