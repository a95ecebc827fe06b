//! An operator who does only what health says.

use std::collections::HashSet;

use paxos_core::ids::ReplicaId;

use crate::equal_states::audit::Remedy;
use crate::node::Bug;
use crate::world::{Step, World};

/// The audits that pass before the operator looks at health.
const AUDITS_MAX: usize = 2;
/// A restart with the previous release, and then one choice.
const REMEDIES_MAX: usize = 2;

/// Returns the quorums with an up-to-date state.
pub(crate) fn quorums(world: &World) -> impl Iterator<Item = Vec<ReplicaId>> {
    world.subsets().filter(|ids| world.is_quorum(ids) && ids.iter().any(|id| !world.is_behind(*id)))
}

/// Returns whether each quorum with an up-to-date state gets back into service, while all other
/// replicas stay down, and whichever state the operator chooses. `passed` has the hashes of the
/// quorums that are known to.
pub(crate) fn restores_service(world: &World, passed: &mut HashSet<u64>) -> bool {
    quorums(world).all(|running| {
        let hash = world.hash_of(&running);
        passed.contains(&hash)
            || follow_health(&mut world.clone(), &running, REMEDIES_MAX) && passed.insert(hash)
    })
}

/// Returns whether audits alone make all of these replicas serve.
pub(crate) fn settles(world: &mut World, running: &[ReplicaId]) -> bool {
    // A copy with a panic needs one more, to confirm it.
    let audits = AUDITS_MAX + usize::from(world.bug.panics());
    (0..audits).any(|_| {
        world.take(&Step::Audit(running.to_vec(), None));
        running.iter().all(|id| world.nodes[id].serves() && !world.is_behind(*id))
    })
}

fn follow_health(world: &mut World, running: &[ReplicaId], remedies: usize) -> bool {
    if settles(world, running) {
        return !world.has_broken_promise();
    }
    let Some(remedies) = remedies.checked_sub(1) else { return false };

    let advised = |wanted| {
        let remedy = |id: &ReplicaId| Some(world.nodes[id].status.fault()?.1);
        let current = running.iter().copied().filter(|id| !world.is_behind(*id));
        current.filter(|id| remedy(id) == Some(wanted)).collect::<Vec<_>>()
    };
    let choices = advised(Remedy::Choice);
    let rollbacks = advised(Remedy::PreviousRelease);

    let is_kept = |id: &ReplicaId| {
        let mut next = world.clone();
        next.take(&Step::KeepState(*id));
        follow_health(&mut next, running, 0)
            && next.nodes[id].state.effects == world.nodes[id].state.effects
    };
    if !choices.iter().all(is_kept) {
        return false;
    }
    if rollbacks.is_empty() {
        return !choices.is_empty();
    }

    for id in rollbacks {
        let node = &world.nodes[&id];
        let unrecorded = if world.bug == Bug::ReleasePanics { 0 } else { node.release };
        let release = node.record.as_ref().map_or(unrecorded, |record| record.release);
        world.take(&Step::Restart { id, release, is_clean: true });
    }
    follow_health(world, running, remedies)
}
