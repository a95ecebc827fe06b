//! The part that keeps the state equal to the peers': audits, skips, the agreement of builds, the
//! checks of a replay, and repairs. No other part uses their rules.
//!
//! It tells [the rule on showing state](crate::equal_states::visibility) what it finds, and the other
//! parts ask that rule.

mod agreement;
mod audit;
mod machine_record;
mod records;
mod repair;
mod rerun;
mod skips;

use core::time::Duration;

use paxos_core::ids::Slot;
use paxos_core::value::Batch;

use self::audit::Audited;
use self::machine_record::MachineRecord;
pub(super) use self::rerun::{Second, SecondMachine};
use super::Untyped;
use crate::equal_states::agreement::TablesDigest;
use crate::equal_states::audit::Marker;
use crate::equal_states::visibility::ReplayCheck;
use crate::types::error::StopReason;

#[derive(Default)]
pub(super) struct Guard {
    /// Present if the node takes part in audits.
    audited: Option<Box<Audited>>,
    /// Present instead for any other state machine in memory, if the node has a directory.
    machine_record: Option<Box<MachineRecord>>,
    /// The slot of the record that the replay is checked against, or zero.
    recorded_slot: Slot,
    /// The last slot in the log at the start. It may have been answered, though its commit was not stored.
    stored_at_start: Slot,
    /// Whether the tables wait before the next slot, until the driver says how to go on.
    is_paused: bool,
    /// Whether the peers get the digest of each slot, and the digests that wait for the next sync.
    sends_digests: bool,
    unsent: Vec<(Slot, TablesDigest)>,
}

impl Guard {
    #[inline]
    pub(super) fn is_paused(&self) -> bool {
        self.is_paused
    }

    #[inline]
    pub(super) fn is_recorded(&self, slot: Slot) -> bool {
        slot == self.recorded_slot
    }

    #[inline]
    pub(super) fn has_markers(batch: &Batch) -> bool {
        Marker::fills(batch)
    }

    /// Returns whether the state has undone a command, at any time.
    pub(super) fn has_panicked(&self) -> bool {
        let last_panic = |audited: &Audited| audited.records.recorder.state().last_panic();
        self.audited.as_deref().is_some_and(|audited| last_panic(audited) > Slot::ZERO)
    }

    /// Notes that commands have waited while the state was measured.
    pub(super) fn note_measurement(&self, cost: Duration) {
        self.audited.iter().for_each(|audited| audited.pauses.on_measured(cost));
    }

    /// Call it after a failure. The state may hold a part of a slot, which must not be recorded.
    pub(super) fn abandon_record(&mut self) {
        self.machine_record = None;
    }
}

impl Untyped {
    pub(crate) fn set_stored_at_start(&mut self, slot: Slot) {
        self.guard.stored_at_start = slot;
    }

    /// Compares the state with the record of the slot that was just applied. Rules H15 and H27.
    pub(super) async fn check_replay(&mut self) -> Result<(), StopReason> {
        if self.guard.audited.is_some() {
            self.check_audited_replay().await;
        } else {
            self.check_machine_replay()?;
        }
        self.end_replay_check();
        Ok(())
    }

    /// Frees the record once the state has passed its slot, by the replay or by a jump.
    pub(super) fn end_replay_check(&mut self) {
        if self.applied < self.guard.recorded_slot {
            return;
        }
        match &mut self.guard.audited {
            Some(audited) => audited.records.forget_expected(),
            None => self.set_replay_check(ReplayCheck::Passed),
        }
    }

    fn set_replay_check(&self, check: ReplayCheck) {
        self.inbox.shared.visibility.change(|facts| facts.audit.replay = check);
    }
}
