//! Checks that the groups can do without a host, before it is removed or replaced.

use std::collections::BTreeSet;
use std::sync::Arc;

use paxos_core::ids::{GroupId, ReplicaId};
use paxos_core::membership::Membership;

use crate::service::groups::error::numbers;
use crate::service::groups::moves::next_change;
use crate::service::groups::{GroupError, Groups};

/// Returns `listed`, and the memberships that follow it on the way to `target`. The group may have
/// reached one of them without the catalog knowing yet.
fn memberships_ahead(listed: &Membership, target: &BTreeSet<ReplicaId>) -> Vec<Membership> {
    let promoted = |of: &Membership| of.promoted(*of.joining().first()?).ok();
    let next = |of: &Membership| match next_change(of, target) {
        Some(change) => of.changed(change).ok(),
        None => promoted(of),
    };
    // A joiner that is no longer wanted may be promoted before it is removed.
    let starts = [Some(listed.clone()), promoted(listed)];
    starts.into_iter().flat_map(|start| core::iter::successors(start, next)).collect()
}

fn has_quorum(membership: &Membership, counts: impl Fn(ReplicaId) -> bool) -> bool {
    let (voters, quorums) = (membership.voters_where(counts), membership.quorums());
    quorums.is_prepare_quorum(voters) && quorums.is_accept_quorum(voters)
}

/// Names the first of some groups and counts the others. Returns `None` if there are none.
fn name_groups(mut groups: impl Iterator<Item = GroupId>) -> Option<String> {
    let first = groups.next()?;
    Some(match groups.count() {
        0 => first.to_string(),
        1 => format!("{first} and one other group"),
        others => format!("{first} and {others} other groups"),
    })
}

impl Groups {
    /// Refuses to go from `hosts` to `next` if that would cost a group its quorum, now or during a
    /// move, or if a group could replace a running replica only on a host that it has left.
    ///
    /// A removed host loses its links at once, and its replicas are rebuilt from the other voters.
    /// A group that is created or moved after this check is not protected.
    pub(in crate::service) async fn check_removal(
        self: &Arc<Self>,
        hosts: &Membership,
        next: &Membership,
    ) -> Result<(), GroupError> {
        let stays =
            |id| next.contains(id) && next.joining().iter().all(|new| new.replaces != Some(id));
        if hosts.members().all(|host| stays(host.id)) {
            return Ok(());
        }
        self.refresh().await?;
        let unreachable = self.unreachable_hosts();
        let is_up = |id| hosts.contains(id) && !unreachable.contains(&id);
        let is_endangered = |of: &Membership| {
            has_quorum(of, |id| hosts.contains(id)) && !has_quorum(of, stays)
                || has_quorum(of, is_up) && !has_quorum(of, |id| is_up(id) && stays(id))
        };
        let catalog = self.catalog();
        let endangered = catalog.entries().filter(|(_, entry)| {
            memberships_ahead(&entry.membership, &entry.target).iter().any(is_endangered)
        });
        if let Some(groups) = name_groups(endangered.map(|(group, _)| group)) {
            return Err(GroupError::Refused(format!(
                "{groups} would lose their quorum; nothing has changed. Start every host that is \
                 down or empty from its old directory, and wait until no group is moving. If a \
                 group is lost for good, see `paxosctl retire --help`"
            )));
        }
        // Removing a host that is down takes no replica away, and lets other groups be repaired.
        let remaining = next.members().map(|host| host.id);
        let remaining = remaining.filter(|id| stays(*id) && !unreachable.contains(id)).collect();
        let (mut degraded, mut unusable) = (Vec::new(), BTreeSet::new());
        for (group, entry) in catalog.entries() {
            if entry.target.iter().any(|id| is_up(*id) && !stays(*id)) {
                let needed = entry.unusable_hosts(&remaining);
                degraded.extend((!needed.is_empty()).then_some(group));
                unusable.extend(needed);
            }
        }
        let Some(groups) = name_groups(degraded.into_iter()) else { return Ok(()) };
        Err(GroupError::Refused(format!(
            "{groups} would have too few replicas, because a group cannot return to a host that it \
             has left; nothing has changed. First add a host, start any that is down, or restart \
             these hosts with an empty directory, one at a time (docs/groups.md, \"Shrinking a \
             cluster\"): {}",
            numbers(&Vec::from_iter(unusable))
        )))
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
            ahead.iter().any(|of| !has_quorum(of, |id| id != new))
        };
        let alone = Membership::voters_only([old]).expect("one voter");
        let joining = alone.changed(Change::Replace { old, new: Member::new(new) }).expect("new");
        assert!(!needs_new(&alone, old));
        assert!(needs_new(&alone, new) && needs_new(&joining, new) && needs_new(&joining, old));
    }
}
