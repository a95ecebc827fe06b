//! The leader's side of a join: picks the new member's id, and the member that it replaces.

use core::time::Duration;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::{Change, KeyPin, Member, Membership};

use crate::runtime::wire::{OUTDATED, UPGRADE_STEPS};
use crate::service::control::exchange;
use crate::service::error::OperationError;
use crate::service::groups::any_replica::AnyReplica;
use crate::service::membership::policy::as_standby;
use crate::service::membership::{Members, voters};
use crate::service::protocol::addresses::has_address;
use crate::service::state::{Phase, State};
use crate::types::cluster::standby::is_standby;

/// Adds the empty node that has `key` and listens at `address`, unless it is a member already.
pub(crate) async fn admit(
    members: &Members,
    node: &AnyReplica,
    address: &str,
    key: KeyPin,
    as_observer: bool,
) -> Result<(), OperationError> {
    let state = &members.state;
    let unavailable = |reason| Err(OperationError::Unavailable(reason));
    let _admission_guard = members.admitting.lock().await;
    // The joiner must get a membership in which the only member's address is current.
    if node.membership().members().count() == 1
        && !matches!(*state.phase.borrow(), Phase::Restoring | Phase::Serving)
    {
        return unavailable("the leader is still starting".to_owned());
    }

    // Without this, a node with a wrong address in its settings could displace a healthy member.
    match exchange::describe(&state.endpoint, address, None).await {
        Ok(description) if description.paths().is_none() => {
            return Err(OperationError::Refused(format!("{address} {OUTDATED}; {UPGRADE_STEPS}")));
        }
        Ok(description) if description.key == key && description.view().is_none() => {}
        Ok(_) => return unavailable(format!("{address} leads to another node")),
        Err(reason) => return unavailable(format!("the leader cannot reach {address}: {reason}")),
    }
    if let Some(screen) = members.screen.get()
        && holder_of(&node.membership(), address).is_none()
    {
        screen(node, address.to_owned()).await.map_err(OperationError::Refused)?;
    }
    loop {
        let membership = node.membership();
        if membership.members().any(|member| member.keys.contains(&key)) {
            return Ok(());
        }

        let holder = holder_of(&membership, address).map(|holder| holder.id);
        if let Some(id) = holder.filter(|id| is_running(state, *id)) {
            return unavailable(format!("{id} has the address {address} and is still running"));
        }

        let mut change = next_change(&membership, address, key).map_err(OperationError::Refused)?;
        if let Change::AddVoter(new) = &change {
            let presence = voters::observe(members, &membership, Duration::ZERO);
            if as_observer {
                change = Change::AddObserver(new.clone());
            } else if !voters::policy(members).may_add(
                &membership,
                &presence,
                new,
                node.identity.replica,
            ) {
                change = Change::AddObserver(as_standby(new));
            }
        } else if as_observer && let Change::Replace { old, .. } = change {
            return Err(OperationError::Refused(format!(
                "{address} is the address of the voter {old}; remove it, or unset `observer`"
            )));
        }
        // Rule J5: the id is unused only if no other change came first.
        voters::make_change(state, node, &membership, change).await?;

        let added =
            node.membership().members().find(|new| new.keys.contains(&key)).map(|new| new.id);
        match (added, holder) {
            (Some(new), Some(old)) => tracing::info!(address, "{new} joins and replaces {old}"),
            (Some(new), None) => tracing::info!(address, "{new} joins"),
            (None, _) => {}
        }
    }
}

/// After a restart, a member's host makes a link and answers heartbeats before its replica counts as connected.
fn is_running(state: &State, member: ReplicaId) -> bool {
    let switch = state.groups.get().map(|groups| &groups.host.resources().switch);
    state.up_members().contains(&member)
        || switch.is_some_and(|switch| switch.is_reachable(member) || switch.is_connecting(member))
}

/// Returns the member with this address: an observer if there is one, else a voter.
fn holder_of<'a>(membership: &'a Membership, address: &str) -> Option<&'a Member> {
    let mut members = membership.observers().iter().chain(membership.voters());
    members.find(|member| has_address(member, address))
}

/// Returns the highest id that a member has ever had. Rule J5.
pub(super) fn highest_id(membership: &Membership) -> ReplicaId {
    let former = membership.former().iter().map(|former| former.id);
    let ids = membership.members().map(|member| member.id).chain(former);
    ids.max().expect("a membership has a voter")
}

/// Returns the next change toward a membership that includes the node.
pub(crate) fn next_change(
    membership: &Membership,
    address: &str,
    key: KeyPin,
) -> Result<Change, String> {
    let id = highest_id(membership).number().checked_add(1);
    let id = id.ok_or("all replica ids have been used: restore a backup into a new cluster")?;
    let new =
        Member { id: ReplicaId::new(id), addresses: vec![address.to_owned()], keys: vec![key] };
    let Some(holder) = holder_of(membership, address) else {
        return Ok(Change::AddVoter(new));
    };

    let old = holder.id;
    Ok(if membership.voter_index(old).is_some() {
        Change::Replace { old, new }
    } else if membership.joining().iter().any(|joining| joining.id == old) {
        // An earlier node at this address was wiped before its promotion.
        Change::Remove(old)
    } else {
        let new = if is_standby(holder) { as_standby(&new) } else { new };
        let others = membership.observers().iter().filter(|observer| observer.id != old);
        Change::Set {
            voters: membership.voters().to_vec(),
            observers: others.cloned().chain([new]).collect(),
            rule: membership.quorums().rule().clone(),
        }
    })
}
