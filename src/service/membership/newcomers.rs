//! Links a member to the members that joined while it was away (rule M13).
//!
//! It learns their keys from the log, but they may be the only ones left to fetch the log from.

use paxos_core::membership::{Member, Membership};

use crate::service::protocol::description::View;
use crate::service::state::State;

/// Lets the transport link to the members that `theirs` has and `own` is yet to learn of.
pub(crate) fn admit(state: &State, own: &View, theirs: &View) {
    let Some(groups) = state.groups.get() else { return };
    let members = newcomers(own, theirs);
    if members.is_empty() {
        return;
    }

    let epoch = theirs.membership.epoch();
    if groups.host.resources().switch.admit_newcomers(&own.membership, epoch, members) {
        tracing::info!("linking to the new members of {epoch}, which {} reports", theirs.replica);
    }
}

fn newcomers(own: &View, theirs: &View) -> Vec<Member> {
    let has_leader = own.leader.is_some_and(|leader| own.membership.contains(leader));
    let is_later = theirs.membership.epoch() > own.membership.epoch();
    if has_leader || theirs.cluster != own.cluster || !is_later {
        return Vec::new();
    }
    theirs.membership.members().filter(|member| is_new(&own.membership, member)).cloned().collect()
}

/// Returns whether no member or former member has the id of `member`, or one of its keys.
fn is_new(membership: &Membership, member: &Member) -> bool {
    let current = membership.members().map(|known| (known.id, &known.keys));
    let former = membership.former().iter().map(|known| (known.id, &known.keys));
    current
        .chain(former)
        .all(|(id, keys)| id != member.id && !member.keys.iter().any(|key| keys.contains(key)))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use paxos_core::ids::{ClusterId, ReplicaId};
    use paxos_core::membership::Change;

    use super::*;

    fn member(id: u16, key: u8) -> Member {
        Member { keys: vec![[key; 32]], ..Member::new(ReplicaId::new(id)) }
    }

    fn view(changes: impl IntoIterator<Item = Change>) -> View {
        let first = Membership::majority(vec![member(1, 1), member(2, 2)]).unwrap();
        let membership =
            changes.into_iter().fold(first, |old, change| old.changed(change).unwrap());
        View { cluster: ClusterId::new(1), replica: ReplicaId::new(1), membership, leader: None }
    }

    #[test]
    fn only_new_members_of_a_later_membership_are_admitted() {
        let own = view([Change::AddObserver(member(3, 3)), Change::Remove(ReplicaId::new(3))]);
        // The first has the removed member's id, and the second its key.
        let later = view([member(3, 9), member(4, 3), member(5, 5)].map(Change::AddObserver));
        assert_eq!(newcomers(&own, &later), [member(5, 5)]);

        assert_eq!(newcomers(&own, &view([Change::AddObserver(member(5, 5))])), []);
        assert_eq!(newcomers(&View { cluster: ClusterId::new(2), ..own.clone() }, &later), []);
        assert_eq!(newcomers(&View { leader: Some(ReplicaId::new(2)), ..own }, &later), []);
    }
}
