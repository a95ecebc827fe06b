//! Lets hosts find each other on new addresses, and records those in group 0.
//!
//! Keys stay pinned, so a false address costs only a failed handshake. An address enters the
//! membership only after its host has confirmed it over a link, and has answered there.

use std::collections::BTreeMap;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::Member;
use tokio::time::{sleep, timeout};

use crate::runtime::switch::Switch;
use crate::service::control::calls;
use crate::service::control::exchange::describe;
use crate::service::gossip::{Gossip, ROUND_INTERVAL, choose, send_over_link};
use crate::service::membership::address::record;
use crate::service::protocol::addresses::has_address;
use crate::service::protocol::description::View;
use crate::service::protocol::gossip_table::Table;

/// Returns the published addresses that the membership lacks.
pub(super) fn learned(table: &Table, view: &View) -> BTreeMap<ReplicaId, String> {
    let learned = view.membership.members().filter_map(|member| {
        let address = &table.entry(view.replica, member.id)?.address;
        (!address.is_empty() && !has_address(member, address)).then(|| (member.id, address.clone()))
    });
    learned.collect()
}

/// Records the hosts' new addresses while this one leads group 0. Runs until it is cancelled.
pub(super) async fn keep_recorded(gossip: &Gossip, switch: &Switch) {
    loop {
        if record_next(gossip, switch).await.is_none() {
            sleep(ROUND_INTERVAL).await;
        }
    }
}

/// Records one address. Returns `None` if there is none to record, or if that failed.
async fn record_next(gossip: &Gossip, switch: &Switch) -> Option<()> {
    let state = &gossip.state;
    let node = state.node()?;
    let view = state.view()?;
    view.leader.filter(|leader| *leader == view.replica)?;

    let new_address = |member: &Member| {
        let table = gossip.shared.table();
        let entry = table.entry(view.replica, member.id)?;
        (entry.has_moved && !has_address(member, &entry.address)).then(|| entry.address.clone())
    };

    // At random, so that one wrong address does not hold up the others.
    let has_moved = |host: &&Member| new_address(host).is_some() && switch.is_reachable(host.id);
    let moved: Vec<_> = view.membership.members().filter(has_moved).collect();
    let member = *choose(&moved)?;
    // The entry may be from an earlier run of that host.
    let send = |update| send_over_link(switch, member.id, calls::GOSSIP, update);
    gossip.shared.sync(view.replica, send).await?;

    let address = new_address(member)?;
    // The link may be one that the host has dialed. Rule J13.
    let description = describe(&state.endpoint, &address, None).await.ok()?;
    if !member.keys.contains(&description.key) {
        return None;
    }

    let changing = record(node, &view, member, &address);
    if let Err(error) = timeout(state.operation_timeout(), changing).await.ok()? {
        tracing::debug!(%error, address, "cannot record the new address of {} yet", member.id);
        return None;
    }
    Some(())
}
