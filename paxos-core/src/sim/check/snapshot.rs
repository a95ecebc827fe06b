//! Checks for creating, persisting, restoring and installing snapshots.

use super::{Check, Invariant};
use crate::ids::{LogClock, ReplicaId, Slot};
use crate::port::Recovered;
use crate::sim::env::disk::FaultImpact;
use crate::snapshot::SnapshotMeta;

/// Returns the slot of the newest recovered snapshot.
pub(super) fn newest_of(recovered: &Recovered) -> Slot {
    recovered.snapshot.as_ref().map_or(Slot::ZERO, |meta| meta.slot)
}

impl Check {
    /// Returns the hash of a replica's state machine after its last applied slot.
    pub(crate) fn state_of(&self, id: ReplicaId) -> u64 {
        self.replicas[usize::from(id.number()) - 1].state
    }

    /// Returns the highest batch clock up to `slot` within the chosen prefix.
    pub(crate) fn clock_through(&self, slot: Slot) -> LogClock {
        let history = self.slots.get(slot.min(self.chosen_prefix));
        history.map_or_default(|history| history.clock)
    }

    /// Checks a snapshot that a replica starts to create from its applied state.
    pub(crate) fn snapshot_made(&mut self, by: ReplicaId, meta: &SnapshotMeta) {
        let applied = self.replica(by).applied;
        self.require(meta.slot <= applied, Invariant::SnapshotFirst, || {
            format!("{by} creates a snapshot of {} but applied only {applied}", meta.slot)
        });

        let governs = self.governs_above(meta.slot);
        self.require(meta.governs == governs, Invariant::SnapshotFirst, || {
            format!(
                "{by} snapshots {} with memberships {:?}, not {governs:?}",
                meta.slot, meta.governs
            )
        });
        self.require_same_image(by, meta);
    }

    fn require_same_image(&mut self, by: ReplicaId, meta: &SnapshotMeta) {
        let Some(images) = &mut self.images else { return };
        let known = images.entry(meta.slot).or_insert_with(|| meta.clone());
        let same = *known == *meta;
        self.require(same, Invariant::SnapshotFirst, || {
            format!("the snapshot by {by} of {} differs from its peers'", meta.slot)
        });
    }

    /// Checks a snapshot that became durable.
    pub(crate) fn snapshot_kept(&mut self, by: ReplicaId, meta: &SnapshotMeta) {
        self.require_prefix(by, meta.slot, "keeps a snapshot of");
        self.require_same_image(by, meta);

        let clock = self.clock_through(meta.slot);
        self.require(meta.clock == clock, Invariant::ClockMonotonic, || {
            format!("{by} keeps a snapshot of {} whose clock is not {clock:?}", meta.slot)
        });

        let replica = self.replica(by);
        replica.snapshot = replica.snapshot.max(meta.slot);
    }

    /// Returns whether a replica recovered an older snapshot than its newest durable one.
    pub(crate) fn lacks_a_snapshot(&self, id: ReplicaId, recovered: &Recovered) -> bool {
        let found = newest_of(recovered);
        Slot::ZERO < found && found < self.replicas[usize::from(id.number()) - 1].snapshot
    }

    /// Checks that a recovered replica has its newest snapshot and a state that covers its trimmed
    /// slots.
    pub(super) fn check_snapshot(&mut self, by: ReplicaId, recovered: &Recovered, applied: Slot) {
        let found = newest_of(recovered);
        let kept = self.replica(by).snapshot;
        // A damaged snapshot may fall back to the previous one if the log reaches back that far.
        let harms = &self.replica(by).harms;
        let may_differ = harms.contains(&FaultImpact::Damage) || harms.contains(&FaultImpact::Gap);
        self.require(found >= kept || may_differ, Invariant::RecoveryExact, || {
            format!("{by} kept a snapshot of {kept} and recovers {found}")
        });

        if let Some(meta) = &recovered.snapshot {
            self.require_prefix(by, found, "recovers a snapshot of");
            self.require_same_image(by, meta);
        }

        let trimmed = recovered.trimmed;
        let held = found.max(applied);
        self.require(trimmed <= held, Invariant::SnapshotFirst, || {
            format!("{by} has trimmed {trimmed} and recovers a state of {held}")
        });
    }

    /// Checks the state that a starting replica restored from a snapshot.
    pub fn restored(&mut self, by: ReplicaId, slot: Slot, state: u64) {
        let common = self.state_at(slot);
        self.require(state == common, Invariant::EqualState, || {
            format!("{by} restores a state of {slot} that differs from its peers'")
        });
    }

    /// Checks an installed snapshot. `state` is its state hash, if the simulator can see it.
    pub(crate) fn installed(&mut self, by: ReplicaId, slot: Slot, state: Option<u64>) {
        self.require_prefix(by, slot, "installs a snapshot of");
        let common = self.state_at(slot);
        let replica = self.replica(by);
        let applied = replica.applied;
        let kept = replica.snapshot;
        replica.applied = slot;
        replica.state = state.unwrap_or(common);
        self.require(slot > applied, Invariant::AppliedInOrder, || {
            format!("{by} installs a snapshot of {slot} after applying {applied}")
        });
        self.require(slot <= kept, Invariant::SnapshotFirst, || {
            format!("{by} installs a snapshot of {slot}, but its newest durable one is of {kept}")
        });
        self.restored(by, slot, state.unwrap_or(common));
    }
}
