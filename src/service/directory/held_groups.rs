//! The groups that a storage adapter must hold, so that a node notices when it has forgotten one.
//!
//! # Invariants
//!
//! - A replica is recorded after the adapter has created it, and before it runs.
//! - A retirement is recorded before the adapter performs it.
//!
//! So every replica that has voted is recorded, and no crash makes a correct adapter fail the check.

use std::collections::BTreeMap;

use paxos_core::ids::{GroupId, ReplicaId};
use paxos_core::port::Format;
use serde::{Deserialize, Serialize};

#[derive(Deserialize, Serialize)]
struct Held {
    group: GroupId,
    replica: ReplicaId,
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    may_be_retired: bool,
}

/// The replicas that the adapter has held since the last start, including retired ones.
#[derive(Default, Deserialize, Serialize)]
#[serde(transparent)]
pub(crate) struct HeldGroups(Vec<Held>);

impl HeldGroups {
    pub(super) fn add<'a>(&mut self, formats: impl IntoIterator<Item = &'a Format>) {
        let new = replicas(formats);
        self.0.retain(|held| !new.contains_key(&held.group));
        let held = |(group, replica)| Held { group, replica, may_be_retired: false };
        self.0.extend(new.into_iter().map(held));
    }

    pub(super) fn allow_retirement(&mut self, groups: &[GroupId]) {
        for held in &mut self.0 {
            held.may_be_retired |= groups.contains(&held.group);
        }
    }

    /// Replaces the list with the groups that a start has found, or returns one that is missing.
    pub(super) fn confirm(
        &mut self,
        formats: &[&Format],
        is_retired: impl Fn(GroupId) -> bool,
    ) -> Result<(), GroupId> {
        let found = replicas(formats.iter().copied());
        let is_kept = |held: &Held| match found.get(&held.group) {
            Some(replica) => *replica >= held.replica,
            // An old copy of the catalog would create the replica again unless its id is retired.
            None => held.may_be_retired && is_retired(held.group),
        };
        if let Some(forgotten) = self.0.iter().find(|held| !is_kept(held)) {
            return Err(forgotten.group);
        }

        self.0.clear();
        self.add(formats.iter().copied());
        Ok(())
    }
}

fn replicas<'a>(formats: impl IntoIterator<Item = &'a Format>) -> BTreeMap<GroupId, ReplicaId> {
    formats.into_iter().map(|format| (format.group, format.replica)).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use paxos_core::ids::ClusterId;
    use paxos_core::membership::Membership;

    use super::*;

    const GROUP: GroupId = GroupId::new(7);

    fn format(replica: u16) -> Format {
        let replica = ReplicaId::new(replica);
        let membership = Membership::voters_only([replica]).unwrap();
        Format { cluster: ClusterId::new(1), group: GROUP, replica, membership }
    }

    fn retiring() -> HeldGroups {
        let mut held = HeldGroups::default();
        held.add([&format(1)]);
        held.allow_retirement(&[GROUP]);
        held
    }

    #[test]
    fn group_of_an_interrupted_creation_is_required_only_once_it_was_found() {
        let mut held = HeldGroups::default();
        assert_eq!(held.confirm(&[], |_| false), Ok(()));
        assert_eq!(held.confirm(&[&format(1)], |_| false), Ok(()));
        assert_eq!(held.confirm(&[], |_| false), Err(GROUP));
        assert_eq!(held.confirm(&[], |_| true), Err(GROUP));
    }

    #[test]
    fn retirement_may_be_interrupted_but_not_forgotten() {
        assert_eq!(retiring().confirm(&[&format(1)], |_| false), Ok(()));
        assert_eq!(retiring().confirm(&[], |_| true), Ok(()));
        assert_eq!(retiring().confirm(&[], |_| false), Err(GROUP));
    }

    #[test]
    fn return_may_be_interrupted_but_not_forgotten() {
        assert_eq!(retiring().confirm(&[&format(40_000)], |_| false), Ok(()));

        let mut held = retiring();
        held.add([&format(40_000)]);
        assert_eq!(held.confirm(&[], |_| true), Err(GROUP));
        assert_eq!(held.confirm(&[&format(1)], |_| false), Err(GROUP));
    }
}
