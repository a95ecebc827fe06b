//! The version vector that summarizes what a host has learned by gossip.

use std::collections::BTreeMap;

use paxos_core::ids::ReplicaId;
use serde::{Deserialize, Serialize};

/// The version of one host's entry, ordered by boot and then by counter. Only that host advances it.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) struct Version {
    /// Increases with each start of the host.
    pub(crate) boot: u64,
    /// Counts the changes of the entry during a boot.
    pub(crate) counter: u64,
}

/// The newest known [`Version`] of each host's entry. A missing host is older than any version.
///
/// Vectors are partially ordered: each of two may be ahead of the other, for different hosts.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct VersionVector(BTreeMap<ReplicaId, Version>);

impl VersionVector {
    pub(crate) fn get(&self, host: ReplicaId) -> Option<Version> {
        self.0.get(&host).copied()
    }

    /// Returns the hosts for which this vector is newer than `other`, in ascending order.
    pub(super) fn ahead_of(&self, other: &Self) -> Vec<ReplicaId> {
        self.0.keys().copied().filter(|host| self.get(*host) > other.get(*host)).collect()
    }
}

impl FromIterator<(ReplicaId, Version)> for VersionVector {
    fn from_iter<I: IntoIterator<Item = (ReplicaId, Version)>>(versions: I) -> Self {
        Self(versions.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vector(versions: &[(u16, u64, u64)]) -> VersionVector {
        let entry = |&(host, boot, counter)| (ReplicaId::new(host), Version { boot, counter });
        versions.iter().map(entry).collect()
    }

    #[test]
    fn concurrent_vectors_are_each_ahead_for_their_own_news() {
        let one = vector(&[(1, 1, 5), (2, 1, 1), (3, 1, 1), (4, 0, 0)]);
        let other = vector(&[(1, 1, 4), (2, 1, 2), (3, 1, 1)]);
        assert_eq!(one.ahead_of(&other), [1, 4].map(ReplicaId::new));
        assert_eq!(other.ahead_of(&one), [ReplicaId::new(2)]);
        assert_eq!(one.ahead_of(&one), []);
    }

    #[test]
    fn later_boot_outranks_any_counter() {
        let before = vector(&[(1, 1, u64::MAX)]);
        let after = vector(&[(1, 2, 0)]);
        assert_eq!(after.ahead_of(&before), [ReplicaId::new(1)]);
        assert_eq!(before.ahead_of(&after), []);
    }
}
