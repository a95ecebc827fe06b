//! Trims a group's log early, because the log is over its budget or the disk is short of space.
//!
//! The tail that the group would otherwise keep is given up. A snapshot is made only if trimming
//! through the existing one was not enough.

use core::time::Duration;

use paxos_core::ids::{Slot, Time};

use super::{Deps, Snapshots};

/// Connected peers get this many election timeouts to fetch the slots that will be trimmed.
pub(super) const GRACE_TIMEOUTS: u32 = 2;

/// A trim that the journal asked for.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingTrim {
    pub(super) through: Slot,
    /// The time after which lagging peers no longer delay it.
    grace_until: Time,
}

impl Snapshots {
    /// Also ends the wait after a costly snapshot. A peer's download cancels the trim, and then only
    /// automatic snapshots limit the log.
    fn begin_trim(&mut self, trim: PendingTrim) {
        self.pending_trim = Some(trim);
        self.maker.cost = Duration::ZERO;
    }

    /// Handles the journal's request to trim. The journal repeats it while the group pins the log.
    pub(crate) fn on_trim_wanted(&mut self, deps: &Deps<'_>, excess_bytes: u64, now: Time) {
        if self.jobs_tx.is_none() || self.pending_trim.is_some() {
            return;
        }

        let held = self.newest_held(deps.log.reported());
        let through = held.filter(|held| *held > self.trimmed);
        let through = through.unwrap_or_else(|| deps.replica.committed());
        let through = self.spare_peers(deps, through, excess_bytes, now);
        let grace_until = now.after(deps.env.config.election_timeout * GRACE_TIMEOUTS);
        self.begin_trim(PendingTrim { through, grace_until });
    }

    /// Makes the snapshot that the pending trim needs, and then trims.
    pub(super) fn advance_pending_trim(&mut self, deps: &mut Deps<'_>, now: Time) {
        // Paused tables may wait for an entry that a full log cannot take.
        if let Some(trim) = self.pending_trim.as_mut().filter(|_| deps.is_paused) {
            trim.through = trim.through.min(deps.log.reported());
        }

        let Some(PendingTrim { through, grace_until }) = self.pending_trim else { return };
        self.senders.forget_silent(now);

        // A peer that downloads a snapshot needs the slots after it, or it would never catch up.
        let pinned = match &self.on_disk {
            Some(on_disk) => on_disk.pinned(self.trimmed),
            None => self.senders.lowest().map(|_| Slot::ZERO),
        };
        let through = pinned.map_or(through, |pinned| pinned.min(through));

        if through <= self.trimmed {
            self.pending_trim = None;
        } else if self.newest_held(deps.log.reported()) >= Some(through) {
            let is_needed = deps.replica.peer_prefixes().any(|(_, prefix)| prefix < through);
            if is_needed && now < grace_until {
                return;
            }
            self.pending_trim = None;
            if let Err(error) = self.trim_on_request(deps, Some(through)) {
                tracing::warn!(replica = deps.env.id.number(), %through, %error, "cannot trim the log");
            }
        } else if !self.routine_maker().retry.is_due_if_urgent(now) {
            self.pending_trim = None;
        } else if self.on_disk.is_none()
            && self.maker.since.is_none()
            && deps.log.reported() >= through
            && self.newest().is_none_or(|newest| newest.slot < through)
            && self.has_snapshot_turn(deps.env, deps.links, now)
            && self.may_make(now)
        {
            self.begin_timing_snapshot(deps.env, false, now);
            self.begin_snapshot(deps.env, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::driver::SnapshotInit;
    use crate::types::options::NodeOptions;

    #[test]
    fn costly_snapshot_stops_waiting_even_if_the_trim_is_cancelled() {
        let options = NodeOptions { snapshot_log_bytes: 1 << 20, ..NodeOptions::default() };
        let second = Duration::from_secs(1);
        let applied = Slot::new(9);
        let mut snapshots = Snapshots::new(SnapshotInit::default(), &options, second, Time::ZERO);
        snapshots.maker.cost = second;
        snapshots.count_delivered(applied, 2 << 20);
        assert!(!snapshots.is_due(applied, &options, Time::ZERO));

        snapshots.begin_trim(PendingTrim { through: applied, grace_until: Time::ZERO });
        snapshots.pending_trim = None;
        assert!(snapshots.is_due(applied, &options, Time::ZERO));
    }
}
