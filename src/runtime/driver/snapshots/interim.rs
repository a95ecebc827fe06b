//! Makes interim snapshots, which spare a restart the replay of slow commands. Rule N17.

use core::time::Duration;

use paxos_core::ids::{ReplicaId, Slot, Time};

use super::{Deps, Snapshots};
use crate::equal_states::audit::Subject;
use crate::equal_states::visibility::Use;
use crate::runtime::driver::Env;
use crate::runtime::history::HistoryCheck;
use crate::runtime::snapshot::frame::SnapshotFrame;
use crate::runtime::snapshot::status::SnapshotInfo;
use crate::types::error::MakeSnapshotError;

impl Snapshots {
    /// Returns the time that commands have taken since the start, with the batch in progress.
    fn work(env: &Env, now: Time) -> Duration {
        let meter = &env.shared.meters.apply_time;
        meter.total() + meter.batch_began().map_or_default(|began| now.since(began))
    }

    pub(super) fn is_interim_due(&self, env: &Env, applied: Slot, now: Time) -> bool {
        if let Some(superseded) = self.interim.superseded {
            // The next start would restore it, and so undo what this replay has changed.
            return applied >= superseded && self.maker.retry.is_due(now);
        }

        let work = env.shared.meters.apply_time.total();
        // Such a state machine stores each batch itself, and replays nothing.
        let is_durable = self.on_disk.is_none() && self.included > Slot::ZERO;

        self.interim.is_due(work, self.replaced_bytes(), &env.options)
            && !is_durable
            && self.last().is_none_or(|last| last.slot < applied)
            && self.routine_maker().retry.is_due(now)
            && self.senders.lowest().is_none()
            && self.receiver.status().is_none()
            && !env.shared.visibility.refuses(Use::Reply)
    }

    /// Makes a snapshot for a peer to which the last one is of little use, if commands are slow here too.
    /// Returns the answer that tells it to wait. Rule N18.
    pub(super) fn prepare_interim(
        &mut self,
        deps: &Deps<'_>,
        peer: ReplicaId,
        above: Slot,
        now: Time,
    ) -> Option<SnapshotFrame> {
        let bytes = self.newest().filter(|meta| meta.slot <= above)?.bytes;
        let applied = deps.log.reported();
        let may_wait = deps.links.releases().has_announced(peer);
        if applied <= above || self.interim.slots.is_none() || !may_wait {
            return None;
        }

        self.interim.is_wanted = true;
        let is_coming = self.maker.since.is_some() || self.is_interim_due(deps.env, applied, now);
        self.interim.is_wanted = is_coming;
        is_coming.then_some(SnapshotFrame::Preparing { bytes })
    }

    pub(super) fn begin_timing_snapshot(&mut self, env: &Env, is_interim: bool, now: Time) {
        let work = Self::work(env, now);
        self.interim.begin(is_interim, work, now);
    }

    /// Notes the slot of the snapshot in progress. Call it before its checkpoint is stored.
    pub(super) fn on_snapshot_captured(&mut self, deps: &mut Deps<'_>, slot: Slot, now: Time) {
        let work = Self::work(deps.env, now);
        let previous = self.last().map_or(Slot::ZERO, |last| last.slot);
        let past = deps.env.shared.unapplied.past(slot);
        self.interim.on_captured(slot, previous, past.streams_after, work, now);
        deps.history.set_past(past);
        deps.history.set_interim(self.interim.slots);
    }

    pub(super) fn end_timing_snapshot(
        &mut self,
        history: &mut HistoryCheck,
        result: &Result<SnapshotInfo, MakeSnapshotError>,
        now: Time,
    ) {
        self.interim.finish(result.as_ref().ok().map(|info| info.slot), now);
        history.set_interim(self.interim.slots);
        self.save_checkpoints(history);
    }

    /// Returns the slot of the one older image that an app may keep beside that of `newest`. It is the
    /// ordinary one, for a replay with other code (N19). Without one, it is an image that a majority has
    /// confirmed, for a dispute's replay. After a failed snapshot, the disk may need its space.
    pub(super) fn spared(&self, deps: &Deps<'_>, newest: Slot) -> Option<Slot> {
        if deps.env.audit_subject() != Some(Subject::App) || self.maker.failed.is_some() {
            return None;
        }

        let base = self.interim.base_of(newest);
        let agreed = deps.confirmed.filter(|confirmed| *confirmed < newest);
        let slots = self.known.iter().map(|meta| meta.slot);
        let mut replayable = slots.filter(|slot| (base.max(self.trimmed)..newest).contains(slot));
        replayable.find(|slot| *slot == base || Some(*slot) <= agreed)
    }
}
