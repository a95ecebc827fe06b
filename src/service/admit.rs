//! The leader's side of a join: picks the new member's id, and the member that it replaces.

use paxos_core::ids::ReplicaId;
use paxos_core::membership::{Change, KeyPin, Member, Membership};

use crate::machine::StateMachine;
use crate::node::{Node, control};
use crate::service::error::OperationError;
use crate::service::plan::canonical;
use crate::service::state::State;
use crate::service::{forward, message};

/// Adds the empty node that has `key` and listens at `address`, unless it is a member already.
pub(super) async fn admit<M: StateMachine>(
    state: &State<M>,
    node: &Node<M>,
    address: &str,
    key: KeyPin,
) -> Result<(), OperationError> {
    let unavailable = |reason| Err(OperationError::Unavailable(reason));
    let _alone = state.admitting.lock().await;
    // Without this, a node with a wrong address in its settings could displace a healthy member.
    match message::describe(&state.endpoint, address, None).await {
        Ok(found) if found.key == key && found.view().is_none() => {}
        Ok(_) => return unavailable(format!("{address} leads to another node")),
        Err(why) => return unavailable(format!("the leader cannot reach {address}: {why}")),
    }
    if let Some(screen) = state.screen.get()
        && holder_of(&node.membership(), address).is_none()
    {
        screen(node.client(), address.to_owned()).await.map_err(OperationError::Refused)?;
    }
    loop {
        let membership = node.membership();
        if membership.members().any(|member| member.keys.contains(&key)) {
            return Ok(());
        }
        let status = node.status().replica;
        let holder = holder_of(&membership, address).map(|holder| holder.id);
        if let Some(id) =
            holder.filter(|id| *id == status.replica || status.connected_peers.contains(id))
        {
            return unavailable(format!("{id} has the address {address} and is still running"));
        }
        let change = next_change(&membership, address, key).map_err(OperationError::Refused)?;
        // The old directory becomes useless once its host is replaced, and a group may need it.
        if holder.is_some() {
            forward::check_groups(state, node, &change).await?;
        }
        // Rule J5: the id is unused only if no other change came first.
        let based_on = Some(membership.epoch());
        control::reconfigure_from(&node.shared(), change, based_on)
            .await
            .map_err(forward::of_change)?;
        let added =
            node.membership().members().find(|new| new.keys.contains(&key)).map(|new| new.id);
        match (added, holder) {
            (Some(new), Some(old)) => tracing::info!(address, "{new} joins and replaces {old}"),
            (Some(new), None) => tracing::info!(address, "{new} joins"),
            (None, _) => {}
        }
    }
}

/// Returns the member with this address: an observer if there is one, else a voter.
fn holder_of<'a>(membership: &'a Membership, address: &str) -> Option<&'a Member> {
    let mut members = membership.observers().iter().chain(membership.voters());
    members.find(|member| member.addresses.iter().any(|own| canonical(own) == address))
}

/// Returns the next change toward a membership that includes the node.
pub(super) fn next_change(
    membership: &Membership,
    address: &str,
    key: KeyPin,
) -> Result<Change, String> {
    let former = membership.former().iter().map(|former| former.id);
    let highest = membership.members().map(|member| member.id).chain(former).max();
    let id = highest.map_or(0, ReplicaId::number).checked_add(1);
    let id = id.ok_or("all replica ids have been used: restore a backup into a new cluster")?;
    let new =
        Member { id: ReplicaId::new(id), addresses: vec![address.to_owned()], keys: vec![key] };
    let Some(old) = holder_of(membership, address).map(|holder| holder.id) else {
        return Ok(Change::AddVoter(new));
    };
    Ok(if membership.voter_index(old).is_some() {
        Change::Replace { old, new }
    } else if membership.joining().iter().any(|joining| joining.id == old) {
        // An earlier node at this address was wiped before its promotion.
        Change::Remove(old)
    } else {
        let others = membership.observers().iter().filter(|observer| observer.id != old);
        Change::Set {
            voters: membership.voters().to_vec(),
            observers: others.cloned().chain([new]).collect(),
            rule: membership.quorums().rule().clone(),
        }
    })
}
