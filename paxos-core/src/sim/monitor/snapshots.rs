//! Checks snapshots, trims and installs (N1–N8).
//!
//! # Invariants
//!
//! - Every trimmed slot is covered by a snapshot on the same disk.

use super::event::{Acceptor, Snapshot};
use super::verdict::{Invariant, Rule, StepResult, require};
use super::{Monitor, Replica};

impl Replica {
    /// Returns whether the disk records the prefix gained from a snapshot. A replica may announce
    /// that prefix only afterwards (N4).
    pub(super) fn has_recorded_install(&self) -> bool {
        self.memory.installed <= self.disk.trimmed.max(self.disk.committed)
    }
}

impl Monitor {
    pub(super) fn trimmed(&mut self, at: Acceptor, through: u64) -> StepResult {
        let replica = self.replica(at);
        let snapshot = replica.disk.snapshot;
        let voter = replica.is_voter();
        let memory = &mut replica.memory;
        let applied = memory.applied;
        let before = memory.trimmed;
        require(through <= applied && through >= before, Rule::L5, Invariant::S17, || {
            format!("{at} trims up to {through}; it applied {applied} and trimmed {before}")
        })?;
        memory.trimmed = through;
        require(through <= snapshot || !voter, Rule::N1, Invariant::S17, || {
            format!("{at} trims up to {through}; its disk has a snapshot of {snapshot}")
        })
    }

    pub(super) fn trim_durable(&mut self, at: Acceptor, through: u64) {
        let replica = self.replica(at);
        if replica.is_voter() {
            replica.disk.trimmed = through.max(replica.disk.trimmed);
        }
    }

    pub(super) fn snapshot_durable(&mut self, at: Acceptor, snapshot: &Snapshot<'_>) -> StepResult {
        let Snapshot { slot, image, clock, governs } = *snapshot;
        let prefix = self.chosen_prefix();
        require(slot <= prefix, Rule::N2, Invariant::S17, || {
            format!("{at} keeps a snapshot of {slot}, beyond the chosen prefix {prefix}")
        })?;

        let first = *self.images.entry(slot).or_insert(image);
        require(first == image, Rule::N2, Invariant::S12, || {
            format!("{at} has image {image:x} of slot {slot}, another had {first:x}")
        })?;

        let highest = slot.checked_sub(1).map_or(0, |before| self.clocks[before as usize]);
        require(clock == highest, Rule::N7, Invariant::S14, || {
            format!("{at} keeps a snapshot of {slot} with clock {clock}, a batch had {highest}")
        })?;

        let wanted = self.memberships.known_after(slot);
        require(governs == wanted, Rule::M1, Invariant::S18, || {
            format!("{at} records memberships {governs:x?} after {slot}, not {wanted:x?}")
        })?;

        let replica = self.replica(at);
        if replica.is_voter() {
            replica.disk.snapshot = slot.max(replica.disk.snapshot);
        }
        Ok(())
    }

    pub(super) fn snapshot_wanted(&mut self, at: Acceptor, from: Acceptor) -> StepResult {
        let memory = &self.replica(at).memory;
        let committed = memory.committed;
        let begins = memory.trims.get(&from).map(|said| said.1);
        require(begins > Some(committed), Rule::N6, Invariant::S17, || {
            format!(
                "{at} needs the slots after {committed} and asks {from}, which trimmed {begins:?}"
            )
        })
    }

    pub(super) fn installed(&mut self, at: Acceptor, slot: u64) -> StepResult {
        let prefix = self.chosen_prefix();
        let replica = self.replica(at);
        let held = replica.disk.snapshot >= slot || !replica.is_voter();
        let before = replica.memory.committed;
        require(held && before < slot && slot <= prefix, Rule::N4, Invariant::S17, || {
            format!("{at} installs a snapshot of {slot} and has committed {before}")
        })?;
        self.skip_proposals(at, before, slot);

        let memory = &mut self.replica(at).memory;
        memory.committed = slot;
        memory.applied = slot;
        memory.installed = slot;
        memory.known = memory.known.split_off(&(slot + 1));
        Ok(())
    }
}
