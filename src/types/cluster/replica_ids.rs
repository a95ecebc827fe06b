//! Maps the replicas of a group to their hosts. See "Returning to a host" in protocol.md.
//!
//! A group's first replica on a host has the host's id. A later one is a *returned* replica: it has
//! an id of its own, and its address names its host.

use paxos_core::ids::ReplicaId;
use paxos_core::membership::{Member, Membership};
use paxos_core::port::Format;

/// The lowest id of a returned replica.
pub(crate) const RETURNED_ID_MIN: ReplicaId = ReplicaId::new(1 << 15);

const ADDRESS_PREFIX: &str = "host=";

/// Returns the member for a replica on a host.
#[cfg(any(test, feature = "service"))]
pub(crate) fn member_on(host: ReplicaId, id: ReplicaId) -> Member {
    let address = (id != host).then(|| format!("{ADDRESS_PREFIX}{}", host.number()));
    Member { addresses: address.into_iter().collect(), ..Member::new(id) }
}

pub(crate) fn host_of(member: &Member) -> ReplicaId {
    let address = member.addresses.first().filter(|_| member.id >= RETURNED_ID_MIN);
    let number = address.and_then(|address| address.strip_prefix(ADDRESS_PREFIX)?.parse().ok());
    number.map_or(member.id, ReplicaId::new)
}

/// Returns the host of a member, or `replica` itself if it is none.
pub(crate) fn host_in(membership: &Membership, replica: ReplicaId) -> ReplicaId {
    membership.members().find(|member| member.id == replica).map_or(replica, host_of)
}

/// Returns the member on a host, or `host` itself if there is none.
pub(crate) fn replica_in(membership: &Membership, host: ReplicaId) -> ReplicaId {
    membership.members().find(|member| host_of(member) == host).map_or(host, |member| member.id)
}

pub(crate) fn is_returned(format: &Format) -> bool {
    host_in(&format.membership, format.replica) != format.replica
}
