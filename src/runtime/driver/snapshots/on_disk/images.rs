//! Makes a full image when a peer or a backup needs one, and abandons it when none does any more.

use core::time::Duration;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::StreamExt;
use paxos_core::ids::{ReplicaId, Slot, Time};
use paxos_core::snapshot::SnapshotMeta;

use super::OnDisk;
use crate::base::problem::Problem;
use crate::equal_states::visibility::Use;
use crate::runtime::driver::snapshots::{Deps, Snapshots};
use crate::runtime::driver::{Env, Log};
use crate::runtime::mailbox::{ApplyMsg, Image, OpenRequest, SnapshotJob};
use crate::runtime::snapshot::frame::{Name, SnapshotFrame};
use crate::runtime::snapshot::status::SnapshotInfo;
use crate::runtime::worker::snapshot::margin_bytes;
use crate::types::error::MakeSnapshotError;

/// The problem that lasts from a failed image until one succeeds, or for [`FAILURE_MEMORY`].
const IMAGE_FAILED: &str = "image_failed";
/// Longer than the longest backoff between attempts.
const FAILURE_MEMORY: Duration = Duration::from_mins(15);

/// The full image being written.
#[derive(Debug)]
pub(super) struct Building {
    /// Without length and digest.
    pub(super) meta: SnapshotMeta,
    is_cancelled: Arc<AtomicBool>,
}

impl OnDisk {
    /// Records the start of an image. Returns the job that writes it until it is cancelled.
    pub(in super::super) fn build(
        &mut self,
        meta: SnapshotMeta,
        head: Bytes,
        image: Image,
    ) -> SnapshotJob {
        let is_cancelled = Arc::new(AtomicBool::new(false));
        self.building =
            Some(Building { meta: meta.clone(), is_cancelled: Arc::clone(&is_cancelled) });

        let chunks = image.0.map(move |chunk| {
            if is_cancelled.load(Ordering::Relaxed) {
                return Err(io::Error::other("it is no longer needed"));
            }
            chunk
        });
        let image = Image(chunks.boxed());
        SnapshotJob::Make {
            meta,
            head,
            image,
            expected_bytes: Some(self.state_bytes),
            is_paced: true,
        }
    }

    pub(in super::super) fn queue_backup(&mut self, includes: Slot, request: OpenRequest) {
        self.backups.push((includes, request));
    }

    fn fail_backups(&mut self, cause: &str) {
        for (_, request) in self.backups.drain(..) {
            // The caller may have stopped waiting.
            let _ = request.send(Err(cause.to_owned()));
        }
    }

    /// Keeps an image that a peer reads, and the log after it.
    pub(in super::super) fn on_read(&mut self, peer: ReplicaId, meta: &SnapshotMeta, now: Time) {
        self.pins.on_transfer(peer, meta, now);
    }
}

impl Snapshots {
    /// Answers a peer's request for a snapshot above `above`.
    pub(in super::super) fn answer_ask(
        &mut self,
        deps: &mut Deps<'_>,
        from: ReplicaId,
        above: Slot,
        wanted: Option<Name>,
        now: Time,
    ) -> SnapshotFrame {
        let nothing = SnapshotFrame::Nothing { above };
        if deps.env.shared.visibility.refuses(Use::Copy) {
            return nothing;
        }

        let Some(on_disk) = &mut self.on_disk else {
            let answer = self.senders.ask(from, above, wanted, &self.known, now);
            return self.prepare_interim(deps, from, above, now).unwrap_or(answer);
        };

        // An image is of no use without the log after it.
        let lowest = self.trimmed.max(self.lost_slot);
        let first = self.known.partition_point(|old| old.slot < lowest || old.slot <= above);
        if first < self.known.len() {
            let answer = self.senders.ask(from, above, wanted, &self.known[first..], now);
            if let SnapshotFrame::Offer(meta) = &answer {
                on_disk.pins.on_transfer(from, meta, now);
            }
            return answer;
        }

        if !self.has_state_above(deps, above, now) {
            return nothing;
        }
        if !self.maker.retry.is_due(now) {
            self.submit_snapshot_job(SnapshotJob::MeasureSpace);
            return nothing;
        }

        let Some(on_disk) = &mut self.on_disk else { return nothing };
        on_disk.pins.on_request(from, above, now);
        let preparing = SnapshotFrame::Preparing { bytes: on_disk.state_bytes };
        if deps.links.releases().has_announced(from) { preparing } else { nothing }
    }

    /// Records the lack of space at once, because the next measurement may already find room.
    pub(in super::super) fn on_image_too_large(
        &mut self,
        deps: &mut Deps<'_>,
        error: String,
        now: Time,
    ) {
        if let Some(on_disk) = &mut self.on_disk {
            on_disk.lacks_space = true;
        }
        self.finish_snapshot(deps, &Err(MakeSnapshotError::Failed(error)), now);
    }

    /// Ends the backoff when a full disk has space again. It may last for minutes, and the group may
    /// have no quorum without the peer that waits.
    pub(in super::super) fn retry_image_if_it_fits(&mut self, free_bytes: u64) {
        let Some(on_disk) = &mut self.on_disk else { return };
        let bytes = on_disk.state_bytes;
        let fits = free_bytes >= bytes.saturating_add(margin_bytes(bytes));
        if core::mem::replace(&mut on_disk.lacks_space, !fits) && fits {
            self.maker.retry.succeeded();
        }
    }

    /// Returns whether this node can copy a state of a slot above `above`.
    pub(super) fn has_state_above(&self, deps: &mut Deps<'_>, above: Slot, now: Time) -> bool {
        // The peer may be too far behind to vote for the slots that an image must include. It asks
        // again, and meanwhile tries the others.
        if deps.log.reported() < self.included {
            deps.replica.commit_reproposed(self.included, now);
            return false;
        }
        deps.log.reported() > above
            && !self.is_replacing_state(deps.env)
            && !deps.env.shared.visibility.refuses(Use::Copy)
    }

    /// Gives each backup its views, if the state machine streams.
    fn stream_backups(&mut self, env: &Env, log: &Log) {
        let is_replacing_state = self.is_replacing_state(env);
        let Some(on_disk) = &mut self.on_disk else { return };

        if is_replacing_state {
            on_disk.fail_backups("this replica is receiving a copy of the state");
        } else if self.views.is_enabled && log.reported() >= self.included {
            for (_, request) in core::mem::take(&mut on_disk.backups) {
                self.open_views_for_backup(env, request);
            }
        }
    }

    /// Hands the newest image to those who wait for it, and begins or cancels the next one.
    pub(in super::super) fn tend_images(&mut self, deps: &Deps<'_>, now: Time) {
        self.hand_out_image();
        self.stream_backups(deps.env, deps.log);

        let Some(on_disk) = &mut self.on_disk else { return };
        if on_disk.failed_at.take_if(|at| now.since(*at) >= FAILURE_MEMORY).is_some() {
            deps.env.shared.problems.clear(IMAGE_FAILED);
        }

        if deps.env.leader.is_none() && deps.replica.committed() < self.included {
            on_disk.fail_backups(
                "the state is ahead of what is known to be committed, and there is no leader",
            );
        }

        on_disk.backups.retain(|(_, request)| !request.is_closed());
        if let Some(building) = &on_disk.building
            && !on_disk.wants_image()
            && self.maker.requests.is_empty()
        {
            building.is_cancelled.store(true, Ordering::Relaxed);
        }

        if on_disk.wants_image()
            && (self.maker.retry.is_due(now) || !on_disk.backups.is_empty())
            && self.maker.since.is_none()
            && deps.log.reported() >= self.included
            && self.newest().is_none_or(|newest| newest.slot <= deps.log.reported())
            && self.may_make(now)
        {
            self.maker.since = Some(now);
            deps.env.apply_tx.send(ApplyMsg::Image { above: Slot::ZERO });
        }
    }

    /// Gives the newest image to the peers and backups for which it is new enough.
    fn hand_out_image(&mut self) {
        let Some(on_disk) = &mut self.on_disk else { return };
        let Some(newest) = self.known.last() else { return };
        on_disk.image_bytes = newest.bytes;
        if newest.slot >= self.trimmed.max(self.lost_slot) {
            on_disk.pins.on_image(newest.slot);
        }

        // An unused image may be deleted before the snapshot thread can open it.
        let is_kept = on_disk.uses_image(newest.slot);
        let Some(jobs_tx) = self.jobs_tx.as_ref().filter(|_| is_kept) else { return };
        for (_, request) in on_disk.backups.extract_if(.., |(slot, _)| *slot <= newest.slot) {
            jobs_tx.push(SnapshotJob::Lend(newest.clone(), request));
        }
    }

    /// Handles the outcome of making a full image.
    pub(in super::super) fn finish_image(
        &mut self,
        env: &Env,
        result: &Result<SnapshotInfo, MakeSnapshotError>,
        now: Time,
    ) {
        self.hand_out_image();
        let Some(on_disk) = &mut self.on_disk else { return };
        let maker = &mut self.maker;
        let building = on_disk.building.take();
        if result.is_err() && building.is_some_and(|own| own.is_cancelled.load(Ordering::Relaxed)) {
            tracing::info!(
                replica = env.id.number(),
                "abandoned an image that is no longer needed"
            );
            maker.since = None;
            on_disk.maker.next.append(&mut maker.requests);
            return;
        }

        maker.finish(result, env.id, &env.shared.meters, now);
        maker.answer(result);
        let failure = result.as_ref().err().map(ToString::to_string);
        if let Some(cause) = &failure {
            on_disk.fail_backups(cause);
            self.submit_snapshot_job(SnapshotJob::MeasureSpace);
        }
        self.report_image(env, failure, now);
    }

    /// Reports the failure to make or receive an image of a state on disk, or else a success.
    pub(in super::super) fn report_image(&mut self, env: &Env, failure: Option<String>, now: Time) {
        let Some(on_disk) = &mut self.on_disk else { return };
        on_disk.failed_at = failure.is_some().then_some(now);
        env.mark_status_changed();

        let Some(cause) = failure else { return env.shared.problems.clear(IMAGE_FAILED) };
        env.shared.problems.report(
            Problem::warning(
                IMAGE_FAILED,
                format!("cannot copy the state, which backups and new replicas need: {cause}"),
                "correct the cause; a replica tries again by itself",
            )
            .quoting_data(),
        );
    }
}
