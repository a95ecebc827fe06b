//! What the node's task does about snapshots.
//!
//! Owns: the rules by which [`Driver`] has one made, gives one away, takes one in, and trims the log.
//! Invariants: (1) one is made at a time; (2) the log is trimmed after the store said that a snapshot is
//! durable, and keeps a tail; (3) the replica jumps to a snapshot after the state machine did.

use bytes::Bytes;
use paxos_core::ids::{ReplicaId, Slot, Time};
use paxos_core::output::InstallError;
use paxos_core::port::{Channel, Frame, Lane, Sent};
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::trace::Event;

use crate::driver::Driver;
use crate::error::{MakeSnapshotError, TrimLogError};
use crate::mailbox::{
    ApplyMsg, Image, ImageResult, LogRequest, SnapshotEvent, SnapshotJob, SnapshotRequest,
};
use crate::pipeline::waiters::Waiter;
use crate::snapshot::frame::{self, Name, SnapshotFrame};
use crate::snapshot::receive::Act;
use crate::snapshot::status::SnapshotInfo;

/// Who jumps to a snapshot that is durable.
#[derive(Debug)]
enum Jump {
    /// The state machine, to this image, and then the replica.
    Both(Image),
    /// The replica must not jump alone. It asks again for what it lacks.
    Neither,
    /// All of it is committed here.
    Done,
}

/// `image` is none if it was removed, which happens when a newer one is durable; `wanted` is whether the
/// replica lacks what it includes.
fn jump_with(image: Option<Image>, wanted: bool) -> Jump {
    match image {
        Some(image) if wanted => Jump::Both(image),
        None if wanted => Jump::Neither,
        Some(_) | None => Jump::Done,
    }
}

impl<W: Waiter> Driver<W> {
    pub(super) fn on_snapshot_frame(&mut self, from: ReplicaId, bytes: Bytes, now: Time) {
        let Some(frame) = frame::decode(self.group, bytes) else {
            self.shared.meters.dropped_undecodable.add(1);
            return;
        };
        if matches!(frame, SnapshotFrame::Offer(_)) && !self.may_learn_from(from) {
            return;
        }
        let snapshots = &mut self.snapshots;
        let known = &snapshots.known;
        let answer = match frame {
            SnapshotFrame::Ask { above, wanted } => {
                Some(snapshots.senders.ask(from, above, wanted, known, now))
            }
            SnapshotFrame::Read { name, offset, len } => {
                snapshots.senders.read(from, name, (offset, len), known, now)
            }
            SnapshotFrame::Offer(meta) => {
                let replica = &self.replica;
                let is_fit = snapshots.is_fit(&meta);
                let is_welcome = |meta: &SnapshotMeta| match replica.accepts_snapshot(meta) {
                    Ok(()) => is_fit,
                    Err(why) => {
                        tracing::debug!(%from, slot = %meta.slot, %why, "took no snapshot");
                        false
                    }
                };
                if snapshots.jobs_tx.is_some() {
                    snapshots.receiver.offered(from, meta, is_welcome, now);
                }
                None
            }
            SnapshotFrame::Nothing { .. } => {
                snapshots.receiver.refused(from);
                None
            }
            SnapshotFrame::Chunk { name, offset, bytes } => {
                self.shared.meters.snapshot_bytes_received.add(bytes.len() as u64);
                snapshots.receiver.chunk(name, offset, bytes, now);
                None
            }
            SnapshotFrame::Gone { name } => {
                snapshots.receiver.gone(from, name);
                None
            }
        };
        if let Some(answer) = answer {
            if let SnapshotFrame::Offer(meta) = &answer {
                self.offer_checkpoint(from, meta);
            }
            self.send_snapshot(from, &answer);
        }
    }

    fn send_snapshot(&mut self, to: ReplicaId, frame: &SnapshotFrame) -> Sent {
        let frame = Frame {
            lane: Lane::Bulk,
            key: None,
            channel: Channel::Snapshot,
            chunks: frame::encode(self.group, frame),
        };
        self.send_host(to, frame)
    }

    /// What the replica lacks is in no log any more.
    pub(super) fn on_snapshot_wanted(&mut self, from: ReplicaId, above: Slot, now: Time) {
        if self.snapshots.jobs_tx.is_some() {
            self.snapshots.receiver.wanted(from, above, now);
        } else {
            tracing::warn!(
                replica = %self.id, %above,
                "behind the logs of all peers, and the state machine takes no snapshots"
            );
        }
    }

    /// The state machine's task answered the question for an image.
    pub(super) fn on_image(&mut self, given: ImageResult, now: Time) {
        match given {
            ImageResult::Image(head, image) => {
                let (slot, clock) = (head.slot, head.clock);
                let Some(governs) = self.replica.governs_above(slot) else {
                    let what = format!("not yet known here who votes after slot {slot}");
                    return self.is_made(&Err(MakeSnapshotError::Failed(what)), now);
                };
                let meta = SnapshotMeta {
                    group: self.group,
                    slot,
                    clock,
                    governs,
                    bytes: 0,
                    digest: paxos_core::snapshot::ImageDigest::default(),
                };
                self.checkpoint_own(&meta);
                self.job(SnapshotJob::Make { meta, head: head.encode(), image });
            }
            ImageResult::Unchanged => {
                // One that was found damaged meanwhile is none.
                let newest =
                    self.snapshots.newest().filter(|meta| meta.slot >= self.snapshots.lacks);
                let newest = newest.map(SnapshotInfo::of);
                self.is_made(&newest.ok_or(MakeSnapshotError::Nothing), now);
            }
            ImageResult::Nothing(why) => self.is_made(&Err(MakeSnapshotError::Failed(why)), now),
        }
    }

    pub(super) fn job(&mut self, job: SnapshotJob) {
        if let Some(jobs_tx) = &self.snapshots.jobs_tx {
            // A thread that is gone has said why.
            let _ = jobs_tx.send(job);
        }
    }

    /// The store did something.
    pub(super) fn on_snapshot_event(&mut self, brought: SnapshotEvent, now: Time) {
        match brought {
            SnapshotEvent::Made(Ok(meta)) => {
                let info = SnapshotInfo::of(&meta);
                self.replica.handle_snapshot(&meta);
                self.trace(now, || Event::SnapshotKept { slot: info.slot });
                self.snapshots.learn(meta);
                self.is_made(&Ok(info), now);
                self.look(now);
            }
            SnapshotEvent::Made(Err(why)) => {
                self.is_made(&Err(MakeSnapshotError::Failed(why)), now)
            }
            SnapshotEvent::Began(name, held) => self.snapshots.receiver.began(name, held, now),
            SnapshotEvent::Written(name, held) => self.snapshots.receiver.written(name, held, now),
            SnapshotEvent::Failed(name, error) => {
                tracing::warn!(replica = %self.id, slot = %name.slot, %error, "received no snapshot");
                self.snapshots.receiver.failed(name, now);
            }
            SnapshotEvent::Finished(meta, result) => {
                if let Err(error) = &result {
                    let slot = meta.slot;
                    tracing::warn!(replica = %self.id, %slot, %error, "received no snapshot");
                }
                let name = Name::of(&meta);
                self.snapshots.receiver.finished(name, result.is_ok(), now);
                if result.is_ok() {
                    self.replica.handle_snapshot(&meta);
                    self.shared.meters.snapshots_received.add(1);
                    self.trace(now, || Event::SnapshotKept { slot: meta.slot });
                    self.snapshots.learn(meta);
                }
            }
            SnapshotEvent::Read(wanted, read) => {
                if let Err(error) = &read {
                    let slot = wanted.meta.slot;
                    tracing::warn!(replica = %self.id, %slot, %error, "a snapshot cannot be read: another is made");
                    self.snapshots.is_damaged(&wanted.meta, now);
                }
                self.snapshots.senders.was_read(&wanted, read.ok().flatten());
            }
            SnapshotEvent::Opened(meta, opened) => self.on_opened(meta, opened, now),
            SnapshotEvent::Removed(Ok(known)) => {
                self.snapshots.relearn(known);
            }
            SnapshotEvent::Removed(Err(error)) => {
                tracing::warn!(replica = %self.id, %error, "old snapshots were not removed");
            }
        }
    }

    fn on_opened(
        &mut self,
        meta: SnapshotMeta,
        opened: Result<Option<Image>, paxos_core::port::StorageError>,
        now: Time,
    ) {
        // What made the replica want it may have come from a log meanwhile.
        let wanted = self.replica.accepts_snapshot(&meta).is_ok();
        match opened.map(|image| jump_with(image, wanted)) {
            Ok(Jump::Both(image)) => self.tell(ApplyMsg::Restore(meta, image)),
            Ok(Jump::Neither) => self.snapshots.receiver.restored(),
            Ok(Jump::Done) => self.on_restored(&meta, now),
            Err(error) => {
                let slot = meta.slot;
                tracing::warn!(replica = %self.id, %slot, %error, "a snapshot cannot be read");
                self.snapshots.receiver.restored();
            }
        }
    }

    /// The state machine holds the state of this snapshot, or a newer one.
    pub(super) fn on_restored(&mut self, meta: &SnapshotMeta, now: Time) {
        match self.replica.install(meta, now) {
            Ok(()) => {
                let slot = meta.slot;
                tracing::info!(replica = %self.id, %slot, "jumped to a snapshot");
                self.shared.meters.snapshots_restored.add(1);
                self.trace(now, || Event::Installed { slot });
                self.history.on_installed(meta);
                self.intake.handed = self.intake.handed.max(slot);
                self.snapshots.trimmed = self.snapshots.trimmed.max(slot);
                self.end_rounds(slot, now);
            }
            Err(InstallError::Old { .. } | InstallError::Halted) => {}
            Err(why) => tracing::warn!(replica = %self.id, %why, "installed no snapshot"),
        }
        self.snapshots.receiver.restored();
        self.look(now);
    }

    /// Has done what is due: makes one, asks for more of one, sends more of one, trims.
    pub(super) fn tend_snapshots(&mut self, now: Time) {
        self.take_snapshot_requests();
        self.take_log_requests();
        self.make_if_due(now);
        if self.snapshots.jobs_tx.is_none() {
            return;
        }
        let (committed, applied) = (self.replica.committed(), self.shared.applied());
        self.snapshots.receiver.tend(committed, applied, now);
        for act in self.snapshots.receiver.take_acts() {
            match act {
                // What is lost is asked for again.
                Act::Send(to, frame) => drop(self.send_snapshot(to, &frame)),
                Act::Hold(meta) => self.job(SnapshotJob::Hold(meta)),
                Act::Write(bytes) => self.job(SnapshotJob::Write(bytes)),
                Act::Finish(meta) => {
                    self.checkpoint_received(&meta);
                    self.job(SnapshotJob::Finish(meta));
                }
                Act::LetGo => self.job(SnapshotJob::LetGo),
                Act::Restore(meta) => self.job(SnapshotJob::Open(meta)),
            }
        }
        while let Some(wanted) = self.snapshots.senders.next(now) {
            self.job(SnapshotJob::Read(wanted));
        }
        self.flush_snapshot_chunks();
        if now.since(self.snapshots.looked_at) >= self.config.election_timeout {
            self.look(now);
        }
    }

    /// Sends what was read for peers, as far as the lanes take it.
    fn flush_snapshot_chunks(&mut self) {
        let (group, transport, meters) = (self.group, &mut self.transport, &self.shared.meters);
        self.snapshots.senders.flush(|to, frame| {
            let chunk =
                if let SnapshotFrame::Chunk { bytes, .. } = frame { bytes.len() } else { 0 };
            let (lane, channel) = (Lane::Bulk, Channel::Snapshot);
            let chunks = frame::encode(group, frame);
            match transport.send(to, Frame { lane, key: None, channel, chunks }) {
                // It leaves once the lane has room.
                Sent::Full => false,
                Sent::Queued => {
                    meters.snapshot_bytes_sent.add(chunk as u64);
                    true
                }
                // The peer asks again.
                Sent::Down | Sent::TooLarge => true,
            }
        });
    }

    fn take_snapshot_requests(&mut self) {
        for order in self.shared.take_snapshot_requests() {
            if self.snapshots.jobs_tx.is_none() {
                // Whoever is gone does not mind.
                let _ = order.send(Err(MakeSnapshotError::NotSupported));
            } else if self.shared.applied() == Slot::ZERO {
                let _ = order.send(Err(MakeSnapshotError::Nothing));
            } else {
                // What anybody was told of is in it, whether or not it is applied here yet.
                self.snapshots.maker.next_includes = self.replica.committed();
                self.snapshots.maker.next.push(order);
            }
        }
    }

    fn take_log_requests(&mut self) {
        for order in self.shared.take_log_requests() {
            match (order, self.snapshots.newest().cloned()) {
                (LogRequest::Lend(order), Some(newest)) => {
                    self.job(SnapshotJob::Lend(newest, order))
                }
                // Whoever is gone does not mind.
                (LogRequest::Lend(order), None) => {
                    let _ = order.send(Err("there is none".to_owned()));
                }
                (LogRequest::Trim(through, order), _) => {
                    let _ = order.send(self.trim_on_request(through));
                }
            }
        }
    }

    /// Trims up to this slot, or to all that the newest snapshot includes. Rule N1.
    fn trim_on_request(&mut self, through: Option<Slot>) -> Result<Slot, TrimLogError> {
        if self.snapshots.jobs_tx.is_none() {
            return Err(TrimLogError::NotSupported);
        }
        // One that comes from a peer counts once the state machine was restored from it.
        let snapshot = self.snapshots.newest_held(self.intake.reported).unwrap_or(Slot::ZERO);
        let asked = through.unwrap_or(snapshot);
        let refused = TrimLogError::NotIncluded { asked, snapshot };
        if asked > snapshot || self.replica.trim(asked).is_err() {
            return Err(refused);
        }
        if asked > self.snapshots.trimmed {
            tracing::info!(replica = %self.id, through = %asked, "trimmed the log, as it was told to");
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
        let is_asked_for =
            !snapshots.maker.next.is_empty() && applied >= snapshots.maker.next_includes;
        if !is_asked_for && !snapshots.is_due(applied, &self.options, now) {
            return;
        }
        let maker = &mut snapshots.maker;
        maker.since = Some(now);
        if is_asked_for {
            maker.orders = core::mem::take(&mut maker.next);
        }
        let above = snapshots.newest().map_or(Slot::ZERO, |meta| meta.slot);
        self.tell(ApplyMsg::Image { above });
    }

    /// One was made, or not: tells whoever waits.
    fn is_made(&mut self, made: &Result<SnapshotInfo, MakeSnapshotError>, now: Time) {
        let maker = &mut self.snapshots.maker;
        let began = maker.since.take().unwrap_or(now);
        match made {
            Ok(info) => {
                (maker.took, maker.last_at, maker.failed) = (now.since(began), now, None);
                maker.retry.succeeded();
                self.shared.meters.snapshots_made.add(1);
                let (took, SnapshotInfo { slot, bytes, .. }) = (maker.took, info);
                tracing::info!(replica = %self.id, %slot, bytes, ?took, "made a snapshot");
            }
            Err(why) => {
                let again_in = maker.retry.failed(now);
                maker.failed = Some(why.to_string());
                tracing::warn!(replica = %self.id, %why, ?again_in, "made no snapshot");
            }
        }
        let orders: Vec<SnapshotRequest> = core::mem::take(&mut maker.orders);
        for order in orders {
            // Whoever is gone does not mind.
            let _ = order.send(made.clone());
        }
        self.timer.published = None;
    }

    /// Trims the log up to what the newest snapshot includes, but for a tail, and for what connected
    /// peers still lack; and removes snapshots that nobody reads.
    fn look(&mut self, now: Time) {
        let snapshots = &mut self.snapshots;
        snapshots.looked_at = now;
        let Some(newest) = snapshots.newest_held(self.intake.reported) else { return };
        snapshots.senders.forget_silent(now);
        let below = snapshots.senders.lowest().map_or(newest, |slot| slot.min(newest));
        if snapshots.known.first().is_some_and(|meta| meta.slot < below) {
            self.job(SnapshotJob::Remove(below));
        }
        let lacking = self.replica.peer_prefixes().map(|(_, prefix)| prefix).min();
        let through = self.snapshots.trimmable(self.intake.reported, lacking, &self.options);
        if through <= self.snapshots.trimmed {
            return;
        }
        match self.replica.trim(through) {
            Ok(()) => {
                tracing::debug!(replica = %self.id, %through, "trimmed the log");
                self.snapshots.trimmed = through;
                self.snapshots.log.forget(through);
            }
            Err(why) => tracing::warn!(replica = %self.id, %through, %why, "trimmed nothing"),
        }
    }

    /// When something is due.
    pub(super) fn snapshots_wake_at(&self, now: Time) -> Option<Time> {
        let snapshots = &self.snapshots;
        snapshots.jobs_tx.as_ref()?;
        let newest = snapshots.newest().map_or(Slot::ZERO, |meta| meta.slot);
        let interval = self
            .options
            .snapshot_interval
            .filter(|_| snapshots.maker.since.is_none() && self.shared.applied() > newest);
        let due = interval.map(|interval| {
            snapshots.maker.last_at.after(interval).max(snapshots.maker.retry.at())
        });
        let look = (snapshots.trimmed < newest || snapshots.known.len() > 1)
            .then(|| snapshots.looked_at.after(self.config.election_timeout));
        let times = [due, look, snapshots.senders.wake_at(), snapshots.receiver.wake_at()];
        // One in the past is looked at with the next step.
        times.into_iter().flatten().filter(|at| *at > now).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::StreamExt;

    /// A replica that jumped to an image that had been removed went on without its state machine, and
    /// its directory, trimmed and without that snapshot, never started again.
    #[test]
    fn a_replica_never_jumps_without_its_state_machine() {
        let image = || Some(Image(futures::stream::empty().boxed()));
        assert!(matches!(jump_with(image(), true), Jump::Both(_)));
        assert!(matches!(jump_with(None, true), Jump::Neither));
        assert!(matches!(jump_with(image(), false), Jump::Done));
        assert!(matches!(jump_with(None, false), Jump::Done));
    }
}
