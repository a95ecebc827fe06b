//! Lets an app start as if it had made no interim snapshot. Rule N19.

use paxos_core::ids::Slot;
use paxos_core::port::{Recovered, SnapshotStore};

use crate::equal_states::audit::Subject;
use crate::runtime::history::Checkpoints;
use crate::types::machine::any::AnyMachine;

/// Returns the slot from which an app would have replayed, had it not made the interim snapshot of `slot`.
fn base_of(
    slot: Slot,
    store: &mut dyn SnapshotStore,
    recovered: &Recovered,
    machine: &AnyMachine,
) -> Option<Slot> {
    machine.state_access().filter(|access| access.subject == Subject::App)?;
    let slots = Checkpoints::load(store, recovered.format.group).interim?;
    slots.contains(slot).then_some(slots.base)
}

/// Returns whether the replica would have started with a replay of its whole log, had it not made
/// the snapshot of `slot`. Only an app is known to keep its initial state when a restore fails.
pub(super) fn is_dispensable(
    slot: Slot,
    store: &mut dyn SnapshotStore,
    recovered: &Recovered,
    machine: &AnyMachine,
) -> bool {
    recovered.trimmed == Slot::ZERO && base_of(slot, store, recovered, machine) == Some(Slot::ZERO)
}

/// Makes the start replay from the last ordinary snapshot. Each node makes its interim ones at other
/// slots, and so would recompute other commands. Returns the slot of the snapshot that it passes over.
pub(super) fn pass_over(
    store: &mut dyn SnapshotStore,
    recovered: &mut Recovered,
    machine: &AnyMachine,
) -> Option<Slot> {
    let slot = recovered.snapshot.as_ref()?.slot;
    let base = base_of(slot, store, recovered, machine)?;
    // The restore that follows lists them too, and reports a failure.
    let stored = store.list(recovered.format.group).ok()?;
    let ordinary = stored.into_iter().find(|meta| meta.slot == base);

    let replica = recovered.format.replica.number();
    if recovered.trimmed > base || ordinary.is_none() && base > Slot::ZERO {
        tracing::warn!(
            replica,
            "the snapshot of slot {base} is gone, so `accept_changed_replay` affects only the commands after slot {slot}"
        );
        return None;
    }

    tracing::info!(replica, "replaying after slot {base}, because `accept_changed_replay` is set");
    recovered.snapshot = ordinary;
    Some(slot)
}
