//! Checks that a change of the hosts costs no group its quorum or a replica.

use std::collections::BTreeSet;
use std::sync::Arc;

use paxos_core::ids::{GroupId, ReplicaId};
use paxos_core::membership::Membership;

use crate::operations::admin::has_quorum;
use crate::service::groups::census::Census;
use crate::service::groups::error::numbers;
use crate::service::groups::moves::next_change;
use crate::service::groups::{Catalog, GroupError, Groups};
use crate::types::cluster::replica_ids::RETURNED_ID_MIN;

/// Returns `listed`, and the memberships that follow it on the way to `target`. The group may have
/// reached one of them without the catalog knowing yet.
fn memberships_ahead(listed: &Membership, target: &BTreeSet<ReplicaId>) -> Vec<Membership> {
    let promoted =
        |membership: &Membership| membership.promoted(*membership.joining().first()?).ok();
    let next = |membership: &Membership| match next_change(membership, target) {
        Some(change) => membership.changed(change).ok(),
        None => promoted(membership),
    };

    // A joiner that is no longer wanted may be promoted before it is removed.
    let starts = [Some(listed.clone()), promoted(listed)];
    starts.into_iter().flat_map(|start| core::iter::successors(start, next)).collect()
}

/// Names the first of some groups and counts the others. Returns `None` if there are none.
pub(super) fn name_groups(mut groups: impl Iterator<Item = GroupId>) -> Option<String> {
    let first = groups.next()?;
    Some(match groups.count() {
        0 => first.to_string(),
        1 => format!("{first} and one other group"),
        others => format!("{first} and {others} other groups"),
    })
}

/// Returns whether a host is still a member once all pending promotions are done.
pub(super) fn stays(hosts: &Membership, id: ReplicaId) -> bool {
    hosts.contains(id) && hosts.joining().iter().all(|new| new.replaces != Some(id))
}

/// Group 0's membership before and after a change.
struct HostChange<'a> {
    hosts: &'a Membership,
    next: &'a Membership,
}

impl HostChange<'_> {
    /// Returns whether this change removes a host, or names a successor for it.
    fn drops(&self, id: ReplicaId) -> bool {
        let is_removed = self.hosts.contains(id) && !self.next.contains(id);
        is_removed || stays(self.hosts, id) && !stays(self.next, id)
    }

    /// Requires a live quorum without the dropped hosts in each of their groups, now and at every
    /// step of a move. A host that is down does not count, because it may never return.
    fn check_quorums(&self, catalog: &Catalog, census: &Census) -> Result<(), GroupError> {
        let endangered = catalog.entries().filter(|(group, entry)| {
            // A future voter has no replica yet, and is promoted only once that runs.
            let is_live = |id| match entry.membership.voter_index(id) {
                Some(_) => census.runs(id, *group),
                None => census.is_up(id),
            };
            memberships_ahead(&entry.membership, &entry.target).iter().any(|membership| {
                // A group that is lost already must not keep the others from being repaired.
                has_quorum(membership, |id| self.hosts.contains(id))
                    && membership.voters().iter().any(|voter| self.drops(voter.id))
                    && !has_quorum(membership, |id| is_live(id) && stays(self.next, id))
            })
        });

        let endangered: Vec<_> = endangered.collect();
        let Some(groups) = name_groups(endangered.iter().map(|(group, _)| *group)) else {
            return Ok(());
        };

        let reason = format!(
            "{groups} would lose their quorum; nothing has changed. Start every host that is down \
             or empty from its old directory, and wait until `paxosctl groups` shows no group as \
             stopped or moving. If a group is lost for good, use `paxosctl recover-groups`"
        );
        let mut destinations = endangered.iter().flat_map(|(_, entry)| {
            entry.target.iter().filter(|id| entry.membership.voter_index(**id).is_none())
        });
        let Some(host) = destinations.find(|id| self.drops(**id) && !census.is_up(**id)) else {
            return Err(GroupError::Refused(reason));
        };

        // The move needs another destination, and the lost host's address stays taken until then.
        let has_room = catalog.check_room_without(&BTreeSet::from([*host])).is_ok();
        let first_step = if has_room { "" } else { "add a host at a new address, and " };
        Err(GroupError::Refused(format!(
            "{reason}. A group is moving to {host}; if that has lost its directory, {first_step}run \
             `paxosctl decommission --replica {} DIR`",
            host.number()
        )))
    }

    /// Requires that no group could replace a running replica only on a host that it has left.
    /// Removing a host that is down takes no replica away, and lets other groups be repaired.
    fn check_replicas(&self, catalog: &Catalog, census: &Census) -> Result<(), GroupError> {
        if catalog.is_elastic() {
            return Ok(());
        }

        let is_down = |id| self.hosts.contains(id) && !census.is_up(id);
        let remaining = self.next.members().map(|host| host.id);
        let remaining = remaining.filter(|id| stays(self.next, *id) && !is_down(*id)).collect();

        let mut degraded = Vec::new();
        let mut unusable = BTreeSet::new();
        for (group, entry) in catalog.entries() {
            if entry.target.iter().any(|id| census.is_up(*id) && self.drops(*id)) {
                let needed = entry.unusable_hosts(&remaining);
                degraded.extend((!needed.is_empty()).then_some(group));
                unusable.extend(needed);
            }
        }

        let Some(groups) = name_groups(degraded.into_iter()) else { return Ok(()) };
        Err(GroupError::Refused(format!(
            "{groups} would have too few replicas; nothing has changed. Add a host, or upgrade every \
             host and run `paxosctl raise`. Until then, groups cannot return to these hosts: {}",
            numbers(&Vec::from_iter(unusable))
        )))
    }
}

impl Groups {
    /// Returns the hosts on which any group is meant to have a replica.
    pub(crate) fn target_hosts(&self) -> BTreeSet<ReplicaId> {
        self.catalog().entries().flat_map(|(_, entry)| entry.target.iter().copied()).collect()
    }

    /// Returns what keeps the `leaving` hosts from being emptied and removed, if anything does.
    pub(crate) fn obstacle_to_leaving(&self, leaving: &BTreeSet<ReplicaId>) -> Option<String> {
        leaving.first()?;
        let unavailable = self.survey().unavailable;
        let mut down = self.unreachable_hosts();
        let catalog = self.catalog();

        let is_affected = |group: &GroupId| {
            let entry = catalog.entry(*group);
            entry.is_ok_and(|entry| leaving.iter().any(|host| entry.membership.contains(*host)))
        };
        if let Some(groups) = name_groups(unavailable.into_iter().filter(is_affected)) {
            return Some(format!("{groups} cannot move without a quorum; see `paxosctl groups`"));
        }
        if let Err(error) = catalog.check_room_without(leaving) {
            return Some(error.to_string());
        }

        down.retain(|host| !catalog.roster().is_excluded(*host));
        (!down.is_empty()).then(|| format!("hosts that may be needed are down: {}", numbers(&down)))
    }

    /// Refuses to go from `hosts` to `next` if that could cost a group its quorum or a replica.
    ///
    /// A removed host loses its links at once, and its replicas are rebuilt from the other voters.
    pub(crate) async fn check_removal(
        self: &Arc<Self>,
        hosts: &Membership,
        next: &Membership,
    ) -> Result<(), GroupError> {
        let mut added = next.members().filter(|host| !hosts.contains(host.id));
        if added.any(|host| host.id >= RETURNED_ID_MIN) && self.catalog().is_elastic() {
            return Err(GroupError::Refused(format!(
                "a host's id must be below {}; if all are used, restore a backup into a new cluster",
                RETURNED_ID_MIN.number()
            )));
        }

        let change = HostChange { hosts, next };
        if !hosts.members().any(|host| change.drops(host.id)) {
            return Ok(());
        }

        // An announcement restricts every host for a while, so a refused change makes none.
        self.check_change(&change, &[]).await?;
        let departing: Vec<_> =
            hosts.members().map(|host| host.id).filter(|id| change.drops(*id)).collect();
        self.check_change(&change, &departing).await
    }

    /// Like [`Groups::check_removal`], for a change that is not about to be made.
    pub(crate) async fn check_unannounced(
        self: &Arc<Self>,
        hosts: &Membership,
        next: &Membership,
    ) -> Result<(), GroupError> {
        self.check_change(&HostChange { hosts, next }, &[]).await
    }

    async fn check_change(
        self: &Arc<Self>,
        change: &HostChange<'_>,
        announced: &[ReplicaId],
    ) -> Result<(), GroupError> {
        let census = self.census(change.hosts, announced).await;
        self.refresh().await?;

        let catalog = self.catalog();
        change.check_quorums(&catalog, &census)?;
        change.check_replicas(&catalog, &census)
    }
}

#[cfg(test)]
mod tests {
    use paxos_core::membership::{Change, Member};

    use super::*;

    #[test]
    fn destination_of_a_move_counts_before_it_is_a_listed_voter() {
        let [old, new] = [1, 2].map(ReplicaId::new);
        let needs_new = |listed: &Membership, target| {
            let ahead = memberships_ahead(listed, &BTreeSet::from([target]));
            ahead.iter().any(|membership| !has_quorum(membership, |id| id != new))
        };

        let alone = Membership::voters_only([old]).expect("one voter");
        let joining = alone.changed(Change::Replace { old, new: Member::new(new) }).expect("new");
        assert!(!needs_new(&alone, old));
        assert!(needs_new(&alone, new) && needs_new(&joining, new) && needs_new(&joining, old));
    }
}
