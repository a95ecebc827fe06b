//! Sends, receives and installs snapshots, and advances all of this part's work in each step.
//!
//! The replica installs a snapshot only after the state machine has restored it.

use bytes::Bytes;
use paxos_core::ids::{ReplicaId, Slot, Time};
use paxos_core::output::InstallError;
use paxos_core::port::{Channel, Frame, Lane, Sent, StorageError};
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::trace::Event;

use super::{Deps, Lack, Snapshots};
use crate::base::clock::earliest;
use crate::base::problem::Problem;
use crate::equal_states::visibility::Use;
use crate::runtime::driver::{Env, Links};
use crate::runtime::mailbox::permits::Permit;
use crate::runtime::mailbox::{ApplyMsg, Image, SnapshotEvent, SnapshotJob};
use crate::runtime::snapshot::frame::{self, Name, SnapshotFrame};
use crate::runtime::snapshot::receive::Act;
use crate::runtime::snapshot::status::SnapshotInfo;
use crate::types::error::MakeSnapshotError;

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

impl Snapshots {
    pub(crate) fn on_snapshot_frame(
        &mut self,
        deps: &mut Deps<'_>,
        from: ReplicaId,
        bytes: Bytes,
        now: Time,
    ) {
        let Some(frame) = frame::decode(deps.env.group, bytes) else {
            deps.env.shared.meters.dropped_undecodable.add(1);
            return;
        };
        if matches!(
            frame,
            SnapshotFrame::Offer(_) | SnapshotFrame::OfferCopy(_) | SnapshotFrame::Preparing { .. }
        ) && !deps.history.may_learn_from(from)
        {
            // The receiver asks for the snapshot again.
            deps.history.prepare_to_learn_from(deps.env, deps.links, from);
            return;
        }

        if let Some(answer) = self.answer_snapshot_frame(deps, from, frame, now) {
            if let SnapshotFrame::Offer(meta) | SnapshotFrame::OfferCopy(meta) = &answer {
                deps.history.offer(from, meta);
            }
            Self::send_snapshot(deps.env, deps.links, from, &answer);
        }
    }

    fn answer_snapshot_frame(
        &mut self,
        deps: &mut Deps<'_>,
        from: ReplicaId,
        frame: SnapshotFrame,
        now: Time,
    ) -> Option<SnapshotFrame> {
        // A peer that read on would install a state that has lost an audit (H12).
        let known =
            if deps.env.shared.visibility.refuses(Use::Copy) { &[] } else { &self.known[..] };
        match frame {
            SnapshotFrame::Ask { above, wanted } => {
                Some(self.answer_ask(deps, from, above, wanted, now))
            }
            SnapshotFrame::AskCopy(request) => {
                Some(self.answer_copy_request(deps, from, request, now))
            }
            SnapshotFrame::Read { name, offset, len } if self.views.serves(from, name) => {
                self.on_view_read(deps.env, from, name, offset, len, now)
            }
            SnapshotFrame::Read { name, offset, len } => {
                if let Some(on_disk) = &mut self.on_disk
                    && let Some(meta) = known.iter().find(|meta| Name::of(meta) == name)
                    && meta.slot >= self.trimmed
                {
                    on_disk.on_read(from, meta, now);
                }
                self.senders.read(from, name, offset, len, known, now)
            }
            SnapshotFrame::Offer(meta) => {
                self.on_offer(deps, from, meta, now);
                None
            }
            SnapshotFrame::OfferCopy(meta) => {
                self.on_copy_offer(deps, from, meta, now);
                None
            }
            SnapshotFrame::End { name, total } => {
                self.on_copy_total(from, name, total);
                None
            }
            SnapshotFrame::Nothing { .. } => {
                self.receiver.refused(from);
                if self.receiver.status().is_none() {
                    self.repair.on_refused(from);
                }
                None
            }
            SnapshotFrame::Preparing { bytes } => {
                // A stuck peer would say so for ever, while this replica could apply its backlog.
                if self.on_disk.is_some() || !self.repair.is_optional() {
                    self.repair.on_preparing(from, now);
                }
                self.on_preparing(from, bytes, now);
                None
            }
            SnapshotFrame::Chunk { name, offset, bytes } => {
                deps.env.shared.meters.snapshot_bytes_received.add(bytes.len() as u64);
                self.receiver.chunk(name, offset, bytes, now);
                None
            }
            SnapshotFrame::Gone { name } => {
                self.receiver.gone(from, name);
                if self.views.serves(from, name) {
                    self.close_view_of(from);
                }
                None
            }
        }
    }

    fn on_offer(&mut self, deps: &Deps<'_>, from: ReplicaId, meta: SnapshotMeta, now: Time) {
        let repair_above = self.state_wanted_above(deps.env);
        if self.declines_slow_copy(deps.env, from, meta.bytes) || !self.may_download(meta.bytes) {
            return self.receiver.refused(from);
        }

        let is_restorable = self.is_restorable(&meta);
        let is_acceptable = |meta: &SnapshotMeta| match deps.replica.accepts_snapshot(meta) {
            Ok(()) => is_restorable,
            // The replica has these slots, but the state that it built from them is what must be
            // replaced.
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
        let may_receive = self.receive_permit.as_ref().is_none_or(Permit::is_held);
        if self.jobs_tx.is_some() && may_receive {
            self.receiver.offered(from, meta, is_acceptable, now);
        }
    }

    pub(super) fn send_snapshot(
        env: &Env,
        links: &mut Links,
        to: ReplicaId,
        frame: &SnapshotFrame,
    ) -> Sent {
        let frame = Frame {
            lane: Lane::Bulk,
            key: None,
            channel: Channel::Snapshot,
            chunks: frame::encode(env.group, frame),
        };
        links.send_host(env, to, frame)
    }

    /// Starts fetching a snapshot, because no peer's log has the missing slots.
    pub(crate) fn on_snapshot_wanted(
        &mut self,
        env: &Env,
        from: ReplicaId,
        above: Slot,
        now: Time,
    ) {
        if self.repair.is_fetching() {
            // The replica asks again.
            return;
        }

        if self.jobs_tx.is_some() {
            let above = self.state_wanted_above(env).unwrap_or(above);
            self.fetch(from, above, now);
        } else {
            let (lack, remedy) = match self.lack {
                Lack::Storage => (
                    "the storage has no snapshot store",
                    "implement `Storage::snapshots`, or replace this node with one on another storage",
                ),
                Lack::Machine => {
                    ("the state machine has no snapshots", "implement its `snapshot` and `restore`")
                }
            };
            let cause = format!("cannot catch up: no peer has the missing slots, and {lack}");
            env.shared.problems.report(Problem::unready(NO_SNAPSHOTS, cause, remedy));
            self.stuck_at = Some(above);
        }
    }

    /// Ends the problem of a replica without snapshots if a peer had the missing slots after all.
    pub(crate) fn clear_no_snapshots(&mut self, env: &Env, committed: Slot) {
        if self.stuck_at.take_if(|stuck_at| *stuck_at < committed).is_some() {
            env.shared.problems.clear(NO_SNAPSHOTS);
        }
    }

    pub(super) fn submit_snapshot_job(&self, job: SnapshotJob) {
        if let Some(jobs_tx) = &self.jobs_tx {
            jobs_tx.push(job);
        }
    }

    /// Handles a result from the snapshot thread. Returns a snapshot that needs no restore, and
    /// counts as restored.
    pub(crate) fn on_snapshot_event(
        &mut self,
        deps: &mut Deps<'_>,
        event: SnapshotEvent,
        now: Time,
    ) -> Option<SnapshotMeta> {
        let replica = deps.env.id.number();
        match event {
            SnapshotEvent::Made(Ok(meta)) => {
                let info = SnapshotInfo::of(&meta);
                deps.replica.handle_snapshot(&meta);
                deps.env.trace(now, || Event::SnapshotKept { slot: info.slot });
                self.insert_known(meta);
                self.finish_snapshot(deps, &Ok(info), now);
                self.trim_and_prune(deps, now);
            }
            SnapshotEvent::Made(Err(error)) => {
                self.finish_snapshot(deps, &Err(MakeSnapshotError::Failed(error)), now);
            }
            SnapshotEvent::DoesNotFit(error) => self.on_image_too_large(deps, error, now),
            SnapshotEvent::SavedShallow(saved) => self.on_shallow_saved(deps, saved, now),
            SnapshotEvent::SavedCopied(saved) => self.on_copy_saved(deps, saved, now),
            SnapshotEvent::ViewPolled(id, polled) => self.on_view_polled(deps.env, id, polled, now),
            SnapshotEvent::Space(free_bytes) => {
                self.retry_image_if_it_fits(free_bytes);
                self.abandon_views_if_short(deps, free_bytes, now);
                self.interrupt_copy_if_short(deps.env, free_bytes, now);
                self.begin_copy_if_it_fits(deps, free_bytes, now);
            }
            SnapshotEvent::Began(name, held) => self.receiver.began(name, held, now),
            SnapshotEvent::Written(name, held) => self.receiver.written(name, held, now),
            SnapshotEvent::Failed(name, error) => {
                tracing::warn!(
                    replica,
                    slot = name.slot.number(),
                    %error,
                    "cannot receive a snapshot"
                );
                if name.slot > deps.replica.committed() {
                    self.report_image(deps.env, Some(error.to_string()), now);
                }
                self.download.short_since = self.on_disk.as_ref().map(|_| now);
                self.receiver.failed(name, now);
            }
            SnapshotEvent::HasSpace => self.download.short_since = None,
            SnapshotEvent::Finished(meta, result) => self.on_downloaded(deps, meta, &result, now),
            SnapshotEvent::Read(request, read) => {
                if let Err(error) = &read {
                    let slot = request.meta.slot.number();
                    tracing::warn!(
                        replica,
                        slot,
                        %error,
                        "cannot read a snapshot; making a new one"
                    );
                    self.mark_damaged(&request.meta, now);
                }
                self.senders.was_read(&request, read.ok().flatten());
            }
            SnapshotEvent::Opened(meta, opened) => return self.on_opened(deps, meta, opened, now),
            SnapshotEvent::Removed(Ok(known)) => {
                self.replace_known(known);
            }
            SnapshotEvent::Removed(Err(error)) => {
                tracing::warn!(replica, %error, "cannot remove old snapshots");
            }
        }
        None
    }

    fn on_downloaded(
        &mut self,
        deps: &mut Deps<'_>,
        meta: SnapshotMeta,
        result: &Result<(), StorageError>,
        now: Time,
    ) {
        if let Err(error) = result {
            let slot = meta.slot.number();
            tracing::warn!(replica = deps.env.id.number(), slot, %error, "cannot receive a snapshot");
        }

        let name = Name::of(&meta);
        self.receiver.finished(name, result.is_ok(), now);
        if result.is_ok() {
            deps.replica.handle_snapshot(&meta);
            deps.env.shared.meters.snapshots_received.add(1);
            self.report_image(deps.env, None, now);
            deps.env.trace(now, || Event::SnapshotKept { slot: meta.slot });
            self.insert_known(meta);
        }
    }

    fn on_opened(
        &mut self,
        deps: &Deps<'_>,
        meta: SnapshotMeta,
        opened: Result<Option<Image>, StorageError>,
        now: Time,
    ) -> Option<SnapshotMeta> {
        if self.repair.is_fetching() {
            self.finish_repair(meta, opened.ok().flatten(), now);
            return None;
        }

        // The missing slots may have arrived from a peer's log in the meantime.
        let is_needed =
            deps.replica.accepts_snapshot(&meta).is_ok() || deps.env.shared.is_incomplete();
        match opened.map(|image| install_plan(image, is_needed)) {
            Ok(Install::Both(image)) => deps.env.apply_tx.send(ApplyMsg::Restore(meta, image)),
            Ok(Install::Neither) => self.receiver.restored(),
            Ok(Install::Done) => return Some(meta),
            Err(error) => {
                let slot = meta.slot.number();
                tracing::warn!(
                    replica = deps.env.id.number(),
                    slot,
                    %error,
                    "a snapshot cannot be read");
                self.receiver.restored();
            }
        }
        None
    }

    /// Installs a snapshot in the replica, now that the state machine includes it. Returns whether
    /// the replica took it.
    pub(crate) fn install(&mut self, deps: &mut Deps<'_>, meta: &SnapshotMeta, now: Time) -> bool {
        self.interim.on_restored(deps.env.shared.meters.apply_time.total());
        let installed = deps.replica.install(meta, now);
        match &installed {
            Ok(()) => {
                let slot = meta.slot;
                tracing::info!(
                    replica = deps.env.id.number(),
                    slot = slot.number(),
                    "installed a snapshot"
                );
                deps.env.shared.meters.snapshots_restored.add(1);
                deps.env.trace(now, || Event::Installed { slot });
                deps.history.on_installed(meta);
                if let Some(skips) = deps.env.shared.skips() {
                    skips.rules().on_installed(slot);
                }

                self.trimmed = self.trimmed.max(slot);
            }
            Err(InstallError::Old { .. } | InstallError::Halted) => {}
            Err(error) => tracing::warn!(
                replica = deps.env.id.number(),
                %error,
                "cannot install a snapshot"
            ),
        }

        self.end_copy(deps.env, deps.links, false, now);
        self.receiver.restored();
        self.trim_and_prune(deps, now);
        if installed.is_ok() && self.on_disk.is_none() {
            // The log reports the slot as applied only later, and the next download needs the space.
            self.remove_older(deps, meta.slot, now);
        }
        installed.is_ok()
    }

    /// Advances all snapshot work: making, receiving, sending and trimming.
    pub(crate) fn tend_snapshots(&mut self, deps: &mut Deps<'_>, now: Time) {
        self.tend_repair(deps, now);
        if self.on_disk.is_some() {
            self.tend_incoming(deps, now);
            self.tend_images(deps, now);
            self.sync_if_due(deps, now);
        } else {
            self.make_if_due(deps.env, deps.links, now);
        }
        if self.jobs_tx.is_none() {
            return;
        }

        let committed = self.state_wanted_above(deps.env).unwrap_or(deps.replica.committed());
        // An apply task that waits for the snapshot leaves the CPU to the download.
        let applied = self.repair.wanted_above().unwrap_or_else(|| deps.env.shared.applied());
        self.tend_catch_up(deps);
        if let Some((from, above)) = self.deferred.take()
            && committed <= above
        {
            self.fetch(from, above, now);
        }

        self.receiver.tend(committed, applied, now);
        for action in self.receiver.take_acts() {
            match action {
                Act::Send(to, SnapshotFrame::Ask { above, wanted }) => {
                    self.send_ask(deps, to, above, wanted, now);
                }
                // A lost request is retried.
                Act::Send(to, frame) => drop(Self::send_snapshot(deps.env, deps.links, to, &frame)),
                action if self.incoming.is_active() => self.feed_copy(deps.env, action),
                Act::Hold(meta) => {
                    let others = self.download.share.others_bytes();
                    let others_bytes = self.on_disk.as_ref().map(|_| others);
                    self.submit_snapshot_job(SnapshotJob::Hold { meta, others_bytes });
                }
                Act::Write(bytes) => self.submit_snapshot_job(SnapshotJob::Write(bytes)),
                Act::Finish(meta) => {
                    self.checkpoint_received(deps.history, &meta);
                    self.submit_snapshot_job(SnapshotJob::Finish(meta));
                }
                Act::Abandon => self.submit_snapshot_job(SnapshotJob::Abandon),
                Act::Restore(meta) => self.submit_snapshot_job(SnapshotJob::Open(meta)),
            }
        }

        // A peer's next chunk is read only once its last has been sent.
        self.flush_snapshot_chunks(deps.env, deps.links);
        while let Some(wanted) = self.senders.next(now) {
            self.read_chunk(deps.env, wanted, now);
        }

        self.tend_views(deps.env, now);
        self.advance_pending_trim(deps, now);
        self.tend_snapshot_turn(deps.env, deps.links, now);
        self.settle_permits(now);

        if now.since(self.checked_at) >= deps.env.config.election_timeout {
            self.trim_and_prune(deps, now);
        }
    }

    /// Sends the chunks read for peers, until their lanes are full.
    fn flush_snapshot_chunks(&mut self, env: &Env, links: &mut Links) {
        let group = env.group;
        let transport = links.transport_mut();
        let meters = &env.shared.meters;
        self.senders.flush(|to, frame| {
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

    /// Does the periodic work one last time before quiescence. Returns false if a snapshot is being
    /// made, sent or received.
    pub(crate) fn settle_snapshots(&mut self, deps: &mut Deps<'_>, now: Time) -> bool {
        let Self { maker, senders, receiver, receive_permit, .. } = &*self;
        let is_busy = maker.since.is_some()
            || self
                .on_disk
                .as_ref()
                .is_some_and(|on_disk| on_disk.is_busy() || self.newest().is_some())
            || self.is_replacing_state(deps.env)
            || self.views.is_busy()
            || self.incoming.is_announcing()
            || self.turns.is_busy()
            || self.repair.is_busy()
            || !maker.next.is_empty()
            || receive_permit.as_ref().is_some_and(Permit::is_held)
            || senders.wake_at().or(receiver.wake_at()).is_some()
            || senders.lowest().is_some();

        if !is_busy && self.jobs_tx.is_some() {
            self.trim_and_prune(deps, now);
        }
        !is_busy
    }

    pub(crate) fn wake_at(&self, env: &Env, is_quiescent: bool, now: Time) -> Option<Time> {
        let record = self.records.as_ref().and_then(|schedule| schedule.wake_at());
        earliest([self.repair.wake_at(), record, self.transfers_wake_at(env, is_quiescent, now)])
    }

    fn transfers_wake_at(&self, env: &Env, is_quiescent: bool, now: Time) -> Option<Time> {
        self.jobs_tx.as_ref()?;

        let maker = self.routine_maker();
        let newest = self.last().map_or(Slot::ZERO, |info| info.slot);
        let interval = env
            .options
            .snapshot_interval
            .filter(|_| maker.since.is_none() && env.shared.applied() > newest);
        let due = interval.map(|interval| maker.last_at.after(interval).max(maker.retry.at()));
        let check = (!is_quiescent && (self.trimmed < newest || self.known.len() > 1))
            .then(|| self.checked_at.after(env.config.election_timeout));

        // The apply task does not wake the driver for every slot, so poll.
        let sync_permit = self.on_disk.as_ref().and_then(|on_disk| on_disk.permit.as_ref());
        let is_in_line = sync_permit.or(self.make_permit.as_ref()).is_some_and(Permit::is_waiting);
        let trim = self.pending_trim.filter(|_| !is_in_line);
        let trim = trim.map(|_| now.after(env.config.heartbeat_interval));
        let times = [
            due,
            check,
            trim,
            self.senders.wake_at(),
            self.receiver.wake_at(),
            self.views.wake_at(),
            self.make_permit.as_ref().and_then(Permit::wake_at),
            self.receive_permit.as_ref().and_then(Permit::wake_at),
            sync_permit.and_then(Permit::wake_at),
        ];
        // A past deadline is handled in the next step anyway.
        earliest(times.map(|at| at.filter(|at| *at > now)))
    }

    /// Ends the copies to and from a node that stops.
    pub(crate) fn close_copies(&mut self) {
        self.close_views("the replica has stopped");
        self.incoming.interrupt();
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
