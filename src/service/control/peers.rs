//! Turns a name that several nodes share, such as a headless Service, into their addresses.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpListener};

use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use paxos_core::membership::Membership;
use paxos_core::quorum::VOTERS_MAX;
use paxos_transport_quic::ControlEndpoint;
use tokio::time::timeout;

use crate::service::control::exchange;
use crate::service::protocol::addresses::has_address;

/// Returns the records of `name`, or none if it cannot be resolved soon.
pub(crate) async fn records(endpoint: &ControlEndpoint, name: &str) -> Vec<String> {
    if !endpoint.resolves_names() {
        return Vec::new();
    }

    let found = timeout(exchange::LOOKUP_PATIENCE, endpoint.look_up(name)).await;
    found.ok().and_then(Result::ok).map_or_default(one_per_node)
}

/// Begins the first lookup of each name, and returns how many have ended. If that number grows during
/// a round of probes, the round may have taken a shared name for a single node.
pub(crate) fn count_looked_up(endpoint: &ControlEndpoint, names: &[String]) -> usize {
    names.iter().filter_map(|name| endpoint.first_lookup(name).now_or_never()).count()
}

/// Begins the first lookup of each name, and waits until `needed` of them have ended.
pub(crate) async fn look_up(endpoint: &ControlEndpoint, names: &[String], needed: usize) {
    if count_looked_up(endpoint, names) < needed {
        let lookups: FuturesUnordered<_> =
            names.iter().map(|name| endpoint.first_lookup(name)).collect();
        lookups.take(needed).count().await;
    }
}

/// Drops the records that usually repeat a node: loopback beside others, and IPv6 beside IPv4.
fn one_per_node(mut records: Vec<SocketAddr>) -> Vec<String> {
    if records.iter().any(|record| !record.ip().is_loopback()) {
        records.retain(|record| !record.ip().is_loopback());
    }
    if records.iter().any(SocketAddr::is_ipv4) {
        records.retain(SocketAddr::is_ipv4);
    }

    let records: BTreeSet<_> = records.iter().map(SocketAddr::to_string).collect();
    records.into_iter().take(VOTERS_MAX).collect()
}

/// Returns one address for each node that `peers` names, sorted. Rule J7.
pub(crate) async fn resolve(
    endpoint: &ControlEndpoint,
    peers: &[String],
    expected: usize,
) -> Vec<String> {
    let resolve_name = async |name: &String| {
        let records = records(endpoint, name).await;
        let is_shared = match records.len() {
            0 => false,
            _ if expected > peers.len() => true,
            1 => false,
            // The only peer must not found a cluster alone just because the others are slow.
            _ => leads_to_several(endpoint, &records, peers.len() == 1 && expected == 0).await,
        };
        if is_shared { records } else { vec![name.clone()] }
    };

    let resolved = join_all(peers.iter().map(resolve_name)).await;
    Vec::from_iter(resolved.into_iter().flatten().collect::<BTreeSet<_>>())
}

/// Like [`resolve`], for a member, which needs no probes to tell which names are shared.
pub(crate) async fn resolve_for_member(
    endpoint: &ControlEndpoint,
    peers: &[String],
    membership: &Membership,
) -> Vec<String> {
    let resolve_name = async |peer: &String| {
        let is_member = membership.members().any(|member| has_address(member, peer));
        let may_be_shared = peers.len() == 1 || !is_member;
        let records = if may_be_shared { records(endpoint, peer).await } else { Vec::new() };
        if records.len() > 1 { records } else { vec![peer.clone()] }
    };

    let lookups: Vec<_> = peers.iter().map(resolve_name).collect();
    join_all(lookups).await.concat()
}

async fn leads_to_several(
    endpoint: &ControlEndpoint,
    records: &[String],
    counts_silent: bool,
) -> bool {
    let probes = records.iter().map(|record| exchange::describe(endpoint, record, None));
    let probes = join_all(probes).await;

    let processes: BTreeSet<_> = probes.iter().flatten().map(|node| node.process).collect();
    let mut silent = records.iter().zip(&probes).filter(|(_, probe)| probe.is_err());
    processes.len() > 1 || (counts_silent && silent.any(|(record, _)| !is_own_interface(record)))
}

/// Returns whether the record is an address of this machine, other than loopback.
fn is_own_interface(record: &str) -> bool {
    if paxos_env::is_simulated() {
        return false;
    }

    record.parse().is_ok_and(|address: SocketAddr| {
        !address.ip().is_loopback() && TcpListener::bind((address.ip(), 0)).is_ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_address_family_and_loopback_alias_are_not_further_nodes() {
        let nodes = |records: &str| {
            one_per_node(
                records.split(' ').map(|address| address.parse().expect("an address")).collect(),
            )
        };

        assert_eq!(nodes("[::1]:1 127.0.0.1:1 127.0.0.1:1"), ["127.0.0.1:1"]);
        assert_eq!(nodes("127.0.1.1:1 [fd00::1]:1"), ["[fd00::1]:1"]);
        assert_eq!(nodes("10.0.0.2:1 [fd00::1]:1 10.0.0.1:1"), ["10.0.0.1:1", "10.0.0.2:1"]);
    }
}
