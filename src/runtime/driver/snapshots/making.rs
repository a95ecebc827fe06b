//! Makes full images, on request or when one is due, and lends them to backups.
//!
//! At most one is being made at a time.

use paxos_core::ids::{Slot, Time};
use paxos_core::replica::Replica;
use paxos_core::snapshot::SnapshotMeta;

use super::{Deps, Snapshots};
use crate::base::problem::Problem;
use crate::equal_states::visibility::Use;
use crate::runtime::driver::{Env, Links};
use crate::runtime::mailbox::permits::Permit;
use crate::runtime::mailbox::{ApplyMsg, ImageResult, OpenRequest, SnapshotJob, SnapshotRequest};
use crate::runtime::snapshot::image::Head;
use crate::runtime::snapshot::status::SnapshotInfo;
use crate::types::error::{MakeSnapshotError, Rejection};

/// The problem that lasts from a failed snapshot until the next one succeeds.
const SNAPSHOT_FAILED: &str = "snapshot_failed";

impl Snapshots {
    /// Queues a request for a new snapshot.
    pub(super) fn queue_snapshot(
        &mut self,
        env: &Env,
        replica: &Replica,
        request: SnapshotRequest,
    ) {
        if self.jobs_tx.is_none() {
            // The caller may have stopped waiting.
            let _ = request.send(Err(MakeSnapshotError::NotSupported));
        } else if env.shared.is_incomplete() {
            let cause = "this replica is receiving a copy of the state".to_owned();
            let _ = request.send(Err(MakeSnapshotError::Failed(cause)));
        } else if env.shared.applied() == Slot::ZERO {
            let _ = request.send(Err(MakeSnapshotError::Nothing));
        } else {
            // Include everything acknowledged so far, even if it is not yet applied here.
            let maker = self.routine_maker_mut();
            maker.next_includes = replica.committed();
            maker.next.push(request);
        }
    }

    pub(super) fn make_if_due(&mut self, env: &Env, links: &Links, now: Time) {
        let applied = env.shared.applied();
        if self.jobs_tx.is_none() || self.maker.since.is_some() {
            return;
        }

        let is_requested = !self.maker.next.is_empty() && applied >= self.maker.next_includes;
        let is_due = !is_requested
            && (self.is_due(applied, &env.options, now)
                || applied >= self.included && self.has_shrunk(&env.shared.state_size, now));
        let is_interim = !is_requested && !is_due && self.is_interim_due(env, applied, now);
        // The snapshot would keep a replay that differs from what this node has served, and the log
        // that shows the difference would be trimmed (H15).
        let is_due = (is_due || is_interim) && !env.shared.visibility.refuses(Use::Snapshot);
        // The peer that waits for it may hold the turn, for an image that is queued behind its backlog.
        let is_wanted = self.interim.is_wanted;
        if !(is_requested || is_due && (is_wanted || self.has_snapshot_turn(env, links, now))) {
            return;
        }

        if !self.may_make(now) {
            return;
        }

        if is_requested {
            self.maker.requests = core::mem::take(&mut self.maker.next);
        }
        self.begin_timing_snapshot(env, is_interim, now);
        self.begin_snapshot(env, now);
    }

    /// Asks the state machine for an image. No snapshot may be in progress, and `may_make` must
    /// have allowed it.
    pub(super) fn begin_snapshot(&mut self, env: &Env, now: Time) {
        self.maker.since = Some(now);
        let above = self.newest().map_or(Slot::ZERO, |meta| meta.slot);
        self.turns.is_encoding = true;
        env.apply_tx.send(ApplyMsg::Image { above });
    }

    /// Handles the apply task's reply to a request for an image.
    pub(crate) fn on_image(&mut self, deps: &mut Deps<'_>, result: ImageResult, now: Time) {
        self.end_snapshot_turn(deps.env, deps.links, now);

        match result {
            // A crash could leave a snapshot of a slot that this node's log never had (D8).
            ImageResult::Image(ref head, _) if deps.log.is_ahead(head.slot) => {
                self.early_image = Some(Box::new(result));
            }
            ImageResult::Image(head, image) => {
                let Some(meta) = Self::describe_snapshot(deps, &head) else {
                    let reason = format!("the membership after {} is not known yet", head.slot);
                    let failed = Err(MakeSnapshotError::Failed(reason));
                    return self.finish_snapshot(deps, &failed, now);
                };

                if self.on_disk.is_none() {
                    self.on_snapshot_captured(deps, meta.slot, now);
                }
                self.checkpoint_own(deps.history, &meta);
                let head = head.encode();
                let job = match &mut self.on_disk {
                    Some(on_disk) => on_disk.build(meta, head, image),
                    None => SnapshotJob::Make {
                        meta,
                        head,
                        image,
                        expected_bytes: None,
                        is_paced: self.maker.is_paced,
                    },
                };
                self.submit_snapshot_job(job);
            }
            ImageResult::Unchanged => {
                // A snapshot found damaged in the meantime does not count.
                let newest = self.newest().filter(|meta| meta.slot >= self.lost_slot);
                let newest = newest.map(SnapshotInfo::of);
                self.finish_snapshot(deps, &newest.ok_or(MakeSnapshotError::Nothing), now);
            }
            ImageResult::Nothing(error) => {
                self.finish_snapshot(deps, &Err(MakeSnapshotError::Failed(error)), now);
            }
        }
    }

    /// Resumes with the image that waited for its slot to become durable.
    pub(crate) fn resume_early_image(&mut self, deps: &mut Deps<'_>, now: Time) {
        if let Some(image) = self.early_image.take() {
            self.on_image(deps, *image, now);
        }
    }

    /// Returns a new snapshot's metadata without length and digest, if its memberships are known.
    pub(super) fn describe_snapshot(deps: &Deps<'_>, head: &Head) -> Option<SnapshotMeta> {
        Some(SnapshotMeta {
            group: deps.env.group,
            slot: head.slot,
            clock: head.clock,
            governs: deps.replica.memberships_above(head.slot)?,
            bytes: 0,
            digest: paxos_core::snapshot::ImageDigest::default(),
        })
    }

    /// Records the outcome of making a snapshot and answers the requests for it.
    pub(super) fn finish_snapshot(
        &mut self,
        deps: &mut Deps<'_>,
        result: &Result<SnapshotInfo, MakeSnapshotError>,
        now: Time,
    ) {
        self.make_permit.iter_mut().for_each(Permit::release);
        if self.on_disk.is_some() {
            return self.finish_image(deps.env, result, now);
        }

        if let Some(records) = &self.records {
            self.maker.cost = records.snapshot_cost();
        }
        self.maker.finish(result, deps.env.id, &deps.env.shared.meters, now);
        self.end_timing_snapshot(deps.history, result, now);
        Self::report_snapshot(deps.env, result);
        self.maker.answer(result);
    }

    /// Publishes the outcome of a snapshot that lets the log be trimmed.
    pub(super) fn report_snapshot(env: &Env, result: &Result<SnapshotInfo, MakeSnapshotError>) {
        if let Err(MakeSnapshotError::Failed(cause)) = result {
            env.shared.problems.report(
                Problem::warning(
                    SNAPSHOT_FAILED,
                    format!("cannot make a snapshot, so the log grows and backups fail: {cause}"),
                    "correct the cause, and confirm it with `paxosctl snapshot`",
                )
                .quoting_data(),
            );
        } else if result.is_ok() {
            env.shared.problems.clear(SNAPSHOT_FAILED);
        }
        env.mark_status_changed();
    }

    /// Sets whether the rate limit applies to the following images of a state in memory.
    pub(crate) fn set_paced(&mut self, is_paced: bool) {
        self.maker.is_paced = is_paced;
    }

    /// Replaces the warning about a failed snapshot, for a replica that cannot lead without one (B13).
    pub(crate) fn report_floor_unsaved(env: &Env, error: &MakeSnapshotError) {
        env.shared.problems.report(Problem::unready(
            SNAPSHOT_FAILED,
            format!("the restored or recovered group elects no leader before its first snapshot: {error}"),
            "free disk space, or start a release that can write the state; the node keeps trying",
        ).quoting_data());
    }

    #[cfg(feature = "service")]
    pub(crate) fn on_snapshot_damaged(&mut self, meta: &SnapshotMeta, now: Time) {
        if self.known.contains(meta) {
            self.mark_damaged(meta, now);
        }
    }

    /// Opens a full image that includes the newest snapshot, for a backup.
    pub(crate) fn open_newest_snapshot(&mut self, env: &Env, request: OpenRequest) {
        let includes = self.last().map_or(Slot::ZERO, |info| info.slot);
        if env.shared.visibility.refuses(Use::Export) {
            return drop(request.send(Err(Rejection::Diverged.to_string())));
        }
        if let Some(on_disk) = &mut self.on_disk {
            return on_disk.queue_backup(includes, request);
        }

        match self.newest().cloned() {
            Some(newest) => self.submit_snapshot_job(SnapshotJob::Lend(newest, request)),
            // The caller may have stopped waiting.
            None => drop(request.send(Err("there is no snapshot".to_owned()))),
        }
    }

    /// Opens the newest snapshot at or below a slot at which a majority had this replica's state.
    pub(crate) fn open_agreed_snapshot(&self, confirmed: Option<Slot>, request: OpenRequest) {
        match self.known.iter().rfind(|meta| Some(meta.slot) <= confirmed).cloned() {
            Some(meta) => self.submit_snapshot_job(SnapshotJob::Lend(meta, request)),
            // The caller may have stopped waiting.
            None => drop(request.send(Err("no majority has confirmed a snapshot".to_owned()))),
        }
    }
}
