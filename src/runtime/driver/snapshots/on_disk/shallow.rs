//! Makes shallow snapshots: takes the head, waits for the state machine's sync, and stores the head.

use paxos_core::ids::{Slot, Time};
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::trace::Event;

use crate::equal_states::audit::AuditStatus;
use crate::equal_states::visibility::{Refusal, Use};
use crate::runtime::driver::snapshots::{Deps, Snapshots};
use crate::runtime::driver::{Env, Log};
use crate::runtime::mailbox::permits::Permit;
use crate::runtime::mailbox::{ApplyMsg, SnapshotJob};
use crate::runtime::snapshot::image::Head;
use crate::runtime::snapshot::status::SnapshotInfo;
use crate::types::error::MakeSnapshotError;

impl Snapshots {
    /// Begins a shallow snapshot if one was requested or is due.
    pub(in super::super) fn sync_if_due(&mut self, deps: &Deps<'_>, now: Time) {
        // A sync during a copy would record a slot that the half-written state does not hold (N13).
        if self.is_replacing_state(deps.env) {
            return;
        }
        // A snapshot would make a replay permanent that differs from what this node has served (H20).
        if let Some(refusal) = deps.env.shared.visibility.refusal(Use::Snapshot) {
            return self.refuse_syncs(deps, refusal);
        }

        let is_due = self.is_sync_due(deps.env, deps.log, now);
        let is_interim_due = self.is_interim_due(deps.env, deps.log.reported(), now);
        let Some(on_disk) = &mut self.on_disk else { return };
        let is_interim_due = is_interim_due && !on_disk.uses_image(deps.log.reported());
        let maker = &mut on_disk.maker;
        let is_requested = !maker.next.is_empty() && deps.log.reported() >= maker.next_includes;
        if maker.since.is_some() || !(is_requested || is_due || is_interim_due) {
            return;
        }

        if on_disk.permit.as_mut().is_none_or(|permit| permit.acquire(0, now)) {
            if is_requested {
                maker.requests = core::mem::take(&mut maker.next);
            }
            maker.since = Some(now);
            self.begin_timing_snapshot(deps.env, !is_requested && !is_due, now);
            deps.env.apply_tx.send(ApplyMsg::Sync);
        }
    }

    /// Commits the slots that an earlier incarnation is known to have applied from its own log. The
    /// record of a state in memory does not show that (D8).
    #[cfg(feature = "service")]
    pub(crate) fn replay_as_survivor(
        &mut self,
        env: &Env,
        replica: &mut paxos_core::replica::Replica,
        now: Time,
    ) {
        let mut recorded = None;
        if let Some(on_disk) = &mut self.on_disk {
            on_disk.is_survivor = true;
            let audit = env.shared.audit().filter(|_| self.unrestorable.is_empty());
            recorded = audit.and_then(|audit| audit.status(AuditStatus::pending_record));
        }
        replica.commit_applied(recorded.unwrap_or(self.self_applied), now);
        if let Some(skips) = env.shared.skips() {
            skips.rules().recover_through(replica.committed());
        }
    }

    /// Fails the requests to a survivor whose replay has ended.
    fn refuse_syncs(&mut self, deps: &Deps<'_>, refusal: Refusal) {
        let Some(on_disk) = &mut self.on_disk else { return };
        // The record's slot counts as applied before the replay has been compared with it.
        let recorded =
            deps.env.shared.audit().and_then(|audit| audit.status(AuditStatus::pending_record));
        let will_compare = recorded.is_some_and(|slot| slot <= deps.replica.committed());
        if on_disk.is_survivor
            && !will_compare
            && deps.log.reported() >= on_disk.maker.next_includes
        {
            self.fail_sync_requests(&refusal.to_string());
        }
    }

    pub(crate) fn fail_sync_requests(&mut self, cause: &str) {
        let Some(on_disk) = &mut self.on_disk else { return };
        for request in on_disk.maker.next.drain(..) {
            // The caller may have stopped waiting.
            let _ = request.send(Err(MakeSnapshotError::Failed(cause.to_owned())));
        }
    }

    fn is_sync_due(&self, env: &Env, log: &Log, now: Time) -> bool {
        let Some(on_disk) = &self.on_disk else { return false };
        let applied = log.reported();
        let synced = self.shallow.as_ref().map_or(Slot::ZERO, |meta| meta.slot);
        if applied <= synced || on_disk.uses_image(applied) || !on_disk.maker.retry.is_due(now) {
            return false;
        }

        // A full image can be deleted only after a shallow snapshot has replaced it.
        let held = self.newest_held(applied).unwrap_or_default();
        let trim = self.pending_trim.map_or(Slot::ZERO, |trim| trim.through);
        let is_needed = |slot: Slot| synced < slot && slot <= applied;
        let age = now.since(on_disk.maker.last_at);
        let base = self.growth_base(synced);

        [held, trim, self.lost_slot].into_iter().any(is_needed)
            || self.log.above(base) >= env.options.snapshot_log_bytes
            || applied.distance_from(base) >= env.options.snapshot_slots
            || env.options.snapshot_interval.is_some_and(|interval| age >= interval)
    }

    /// Describes the snapshot now, while the memberships and the history digest of its slot are
    /// still known.
    pub(crate) fn on_sync_began(
        &mut self,
        deps: &mut Deps<'_>,
        head: &Head,
        state_bytes: u64,
        now: Time,
    ) {
        let Some(meta) = Self::describe_snapshot(deps, head) else { return };
        let Some(on_disk) = &mut self.on_disk else { return };

        let (meta, head) = head.to_shallow(meta);
        on_disk.state_bytes = state_bytes;
        on_disk.syncing = Some((meta.clone(), head));

        let building = on_disk.building.iter().map(|building| &building.meta);
        building.chain(&self.shallow).for_each(|meta| deps.history.keep_checkpoint(meta));
        self.on_snapshot_captured(deps, meta.slot, now);
        self.checkpoint_own(deps.history, &meta);
    }

    /// Stores the head, now that the state is durable through its slot. Rule N9.
    pub(crate) fn on_synced(&mut self, deps: &mut Deps<'_>, now: Time) {
        let Some(on_disk) = &mut self.on_disk else { return };
        let Some((meta, head)) = on_disk.syncing.take() else {
            let reason = "the membership after the applied slot is not known yet";
            return self.on_shallow_saved(deps, Err(reason.to_owned()), now);
        };

        if !on_disk.uses_image(meta.slot) {
            return self.submit_snapshot_job(SnapshotJob::SaveShallow(meta, head));
        }

        // A store keeps one snapshot per slot, and the full image serves both purposes.
        let maker = &mut on_disk.maker;
        match self.known.iter().find(|full| full.slot == meta.slot) {
            Some(full) => maker.answer(&Ok(SnapshotInfo::of(full))),
            None => self.maker.requests.append(&mut maker.requests),
        }
        maker.since = None;
    }

    pub(in super::super) fn on_shallow_saved(
        &mut self,
        deps: &mut Deps<'_>,
        saved: Result<SnapshotMeta, String>,
        now: Time,
    ) {
        let Some(on_disk) = &mut self.on_disk else { return };
        let result = saved.as_ref().map(SnapshotInfo::of_shallow);
        let result = result.map_err(|error| MakeSnapshotError::Failed(error.clone()));
        on_disk.permit.iter_mut().for_each(Permit::release);
        on_disk.maker.finish(&result, deps.env.id, &deps.env.shared.meters, now);
        self.end_timing_snapshot(deps.history, &result, now);
        Self::report_snapshot(deps.env, &result);

        if let Ok(meta) = saved {
            deps.replica.handle_snapshot(&meta);
            deps.env.trace(now, || Event::SnapshotKept { slot: meta.slot });
            // Rule N11: only full images are listed for peers and backups.
            self.known.retain(|full| full.slot != meta.slot);
            self.shallow = Some(meta);
            self.trim_and_prune(deps, now);
        }
        self.routine_maker_mut().answer(&result);
    }
}
