//! Makes interim snapshots, and refers new members to a snapshot although the log is complete.
//! Both spare a replica the replay of slow commands (rules N17 and N18).

use core::time::Duration;
use std::collections::BTreeMap;

use paxos_core::ids::{Incarnation, ReplicaId, Slot, Time};
use paxos_core::message::{Body, Fetch, Fetched, Message};

use super::{Deps, Snapshots};
use crate::runtime::driver::Env;
use crate::runtime::history::HistoryCheck;
use crate::runtime::snapshot::status::SnapshotInfo;
use crate::runtime::wire::in_transit::slowest_transfer;
use crate::types::error::MakeSnapshotError;

/// A new member gets this long to install a snapshot, beyond the time for sending one.
const REFERRAL_TIME: Duration = Duration::from_secs(30);

/// The members without a log that were referred to a snapshot, each with the end of that wait.
pub(super) type Referrals = BTreeMap<ReplicaId, (Incarnation, Time)>;

impl Snapshots {
    /// Returns the time that commands have taken since the start, with the batch in progress.
    fn work(env: &Env, now: Time) -> Duration {
        let meter = &env.shared.meters.apply_time;
        meter.total() + meter.batch_began().map(|began| now.since(began)).unwrap_or_default()
    }

    pub(super) fn is_interim_due(&self, env: &Env, applied: Slot, now: Time) -> bool {
        if let Some(superseded) = self.interim.superseded {
            // The next start would restore it, and so undo what this replay has changed.
            return applied >= superseded && self.maker.retry.is_due(now);
        }

        let newest = self.newest().filter(|_| self.on_disk.is_none());
        let image_bytes = newest.map_or(0, |meta| meta.bytes);
        let work = env.shared.meters.apply_time.total();
        // Such a state machine stores each batch itself, and replays nothing.
        let is_durable = self.on_disk.is_none() && self.included > Slot::ZERO;

        self.interim.is_due(work, image_bytes, &env.options)
            && !is_durable
            && self.last().is_none_or(|last| last.slot < applied)
            && self.routine_maker().retry.is_due(now)
            && self.senders.lowest().is_none()
            && self.receiver.status().is_none()
            && !env.shared.is_diverged()
    }

    pub(super) fn begin_timing_snapshot(&mut self, env: &Env, is_interim: bool, now: Time) {
        let work = Self::work(env, now);
        self.interim.begin(is_interim, work, now);
    }

    /// Notes the slot of the snapshot in progress. Call it before its checkpoint is stored.
    pub(super) fn on_snapshot_captured(&mut self, deps: &mut Deps<'_>, slot: Slot, now: Time) {
        let work = Self::work(deps.env, now);
        let previous = self.last().map_or(Slot::ZERO, |last| last.slot);
        let streams_after = deps.env.shared.unapplied.none_after(slot);
        self.interim.on_captured(slot, previous, streams_after, work, now);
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

    /// Returns the slot of the oldest snapshot to keep, if the newest is of the slot `newest`. Until a
    /// majority has confirmed an interim one, a dispute needs the one before it for its replay.
    pub(super) fn oldest_needed(&self, confirmed: Option<Slot>, newest: Slot) -> Slot {
        let is_interim = self.interim.base_of(newest) < newest;
        let agreed = confirmed.filter(|slot| is_interim && *slot < newest);
        let previous = self.known.iter().map(|meta| meta.slot).rfind(|at| *at < newest);
        previous.filter(|previous| Some(*previous) <= agreed).unwrap_or(newest)
    }

    /// Replaces the first page of a log that has needed an interim snapshot with the answer of a
    /// trimmed log, so that the new member asks for a snapshot.
    pub(crate) fn referral(
        &mut self,
        deps: &Deps<'_>,
        to: ReplicaId,
        message: &Message,
        now: Time,
    ) -> Option<Message> {
        let Body::Fetched(Fetched { first: Slot::FIRST, trimmed: Slot::ZERO, committed, .. }) =
            message.body
        else {
            return None;
        };
        let last = self.last().filter(|_| self.interim.slots.is_some())?;
        let incarnation = deps.links.incarnation_of(to)?;

        let bytes = self.on_disk.as_ref().map_or(last.bytes, |on_disk| on_disk.state_bytes);
        let wait = REFERRAL_TIME + slowest_transfer(usize::try_from(bytes).unwrap_or(usize::MAX));
        self.referrals
            .retain(|peer, (known, _)| deps.links.incarnations().get(peer) == Some(known));
        self.referrals.entry(to).or_insert((incarnation, now.after(wait)));

        // Only the first slot is denied, so a member that gets it after all fetches the rest.
        let first = Slot::FIRST;
        let body = Fetched { first, values: Vec::new(), committed, trimmed: first }.into();
        self.is_referred(deps.env, to, now).then_some(Message { origin: message.origin, body })
    }

    fn is_referred(&self, env: &Env, peer: ReplicaId, now: Time) -> bool {
        self.referrals.get(&peer).is_some_and(|(_, until)| now < *until)
            && !env.shared.withholds_copies()
    }

    /// Sends the first slot to a member that has got no snapshot, and no longer asks for the log.
    pub(crate) fn review_referral(
        &mut self,
        deps: &mut Deps<'_>,
        from: ReplicaId,
        message: &Message,
        now: Time,
    ) {
        let Body::Heartbeat(heartbeat) = &message.body else { return };
        if heartbeat.committed > Slot::ZERO {
            self.referrals.remove(&from);
        } else if self.referrals.contains_key(&from) && !self.is_referred(deps.env, from, now) {
            let body = Fetch { from: Slot::FIRST, through: Slot::FIRST }.into();
            deps.replica.handle_message(from, Message { origin: message.origin, body }, now);
        }
    }
}
