//! Turns away a member that has dialled the former address of another cluster's name (rule J6).
//!
//! A member keeps a name's last address while its lookups fail. The name may be deleted, and the
//! address may belong to a new cluster, which the member's calls would keep from being founded.
//!
//! # Invariants
//!
//! - In doubt, the call counts. A founder that waits loses nothing, but a second cluster takes writes.

use futures::future::join;

use crate::service::control::exchange::wait_for_lookup;
use crate::service::error::OperationError;
use crate::service::protocol::addresses::is_same;
use crate::service::protocol::description::{Description, View};
use crate::service::state::State;

/// Fails if the call of `member`, which is at `address` and cannot resolve `name`, is not for this node.
pub(crate) async fn check(
    state: &State,
    name: &str,
    address: &str,
    member: &Description,
) -> Result<(), OperationError> {
    let own = state.describe();
    let own_address = state.own_address(&own);
    let resolved_peers = state.discovery.known().resolved_peers.clone();
    let is_known = |other: &str| {
        addresses(&own).chain(&own_address).chain(&resolved_peers).any(|own| is_same(own, other))
    };
    if is_known(name) || addresses(member).any(|other| is_known(other)) || is_kin(&own, member) {
        return Ok(());
    }

    // This node may have the name without knowing it. A resolver that is silent, or that fails for
    // the member's own name too, does not show otherwise.
    let endpoint = &state.endpoint;
    state.discovery.known().pending_contacts += 1;
    let (_, lookup) =
        join(wait_for_lookup(endpoint, name), wait_for_lookup(endpoint, address)).await;
    state.discovery.known().pending_contacts -= 1;
    if lookup.is_err() || endpoint.has_lookup_failed(address) || !endpoint.has_lookup_failed(name) {
        return Ok(());
    }

    Err(OperationError::Unavailable(
        "its name does not resolve, and a node of another cluster has its last address".to_owned(),
    ))
}

/// Returns the addresses of a node's members and listed peers.
fn addresses(node: &Description) -> impl Iterator<Item = &String> {
    let peers = node.profile.iter().flat_map(|profile| &profile.peers);
    node.view().into_iter().flat_map(View::addresses).chain(peers)
}

/// Returns whether the two are of one cluster, or an order of one names the other's.
fn is_kin(own: &Description, member: &Description) -> bool {
    own.cluster().zip(member.cluster()).is_some_and(|(ours, theirs)| {
        ours == theirs || own.order_for(theirs).is_some() || member.order_for(ours).is_some()
    })
}
