//! Lets hosts find each other on new addresses, and records those in group 0.
//!
//! Keys stay pinned, so a false address costs only a failed handshake. An address enters the
//! membership only after its host has confirmed it over a link.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::{Change, Member};
use tokio::time::{sleep, timeout};

use crate::machine::StateMachine;
use crate::node::control::reconfigure_from;
use crate::service::gossip::table::Table;
use crate::service::gossip::{ROUND_INTERVAL, send_over_link};
use crate::service::message::View;
use crate::service::plan::canonical;
use crate::service::state::State;
use crate::settings::Settings;
use crate::switch::Switch;

fn has_address(member: &Member, address: &str) -> bool {
    member.addresses.iter().any(|known| canonical(known) == canonical(address))
}

/// Returns this host's address according to its settings, if the membership lacks it.
///
/// Without `advertise`, `listen` counts only if it can be dialled and nothing suggests that the
/// recorded address still leads here: a name may resolve to it, and one in `peers` may be a proxy.
pub(super) fn moved_to(settings: &Settings, own: &Member) -> Option<String> {
    let listen = || {
        let listen: SocketAddr = settings.listen.as_ref()?.parse().ok()?;
        let can_be_dialled = !listen.ip().is_unspecified() && listen.port() != 0;
        let is_obsolete = own.addresses.iter().all(|known| known.parse::<SocketAddr>().is_ok())
            && !settings.peers.is_empty()
            && !settings.peers.iter().any(|peer| has_address(own, peer));
        (can_be_dialled && is_obsolete).then(|| listen.to_string())
    };
    let configured = settings.advertise.as_deref().map(canonical).or_else(listen);
    configured.filter(|address| !has_address(own, address))
}

/// Returns the published addresses that the membership lacks.
pub(super) fn learned(table: &Table, view: &View) -> BTreeMap<ReplicaId, String> {
    let learned = view.membership.members().filter_map(|member| {
        let address = &table.entry(view.replica, member.id)?.address;
        (!address.is_empty() && !has_address(member, address)).then(|| (member.id, address.clone()))
    });
    learned.collect()
}

/// Records the hosts' new addresses while this one leads group 0. Runs until it is cancelled.
pub(super) async fn keep_recorded<M: StateMachine>(state: &State<M>, switch: &Switch) {
    loop {
        if record_next(state, switch).await.is_none() {
            sleep(ROUND_INTERVAL).await;
        }
    }
}

/// Records one address. Returns `None` if there is none to record, or if that failed.
async fn record_next<M: StateMachine>(state: &State<M>, switch: &Switch) -> Option<()> {
    let (node, view) = (state.node()?, state.view()?);
    view.leader.filter(|leader| *leader == view.replica)?;
    let wanted = |member: &Member| {
        let table = state.gossip.table();
        let entry = table.entry(view.replica, member.id)?;
        (entry.has_moved && !has_address(member, &entry.address)).then(|| entry.address.clone())
    };
    let mut members = view.membership.members();
    let member = members.find(|host| wanted(host).is_some() && switch.is_reachable(host.id))?;
    // The entry may be from an earlier run of that host.
    state.gossip.sync(view.replica, |update| send_over_link(switch, member.id, update)).await?;
    let address = wanted(member)?;
    let change = Change::Addresses(Member { addresses: vec![address.clone()], ..member.clone() });
    let shared = node.shared();
    let changing = reconfigure_from(&shared, change, Some(view.membership.epoch()));
    if let Err(error) = timeout(state.operation_timeout, changing).await.ok()? {
        tracing::debug!(%error, address, "cannot record the new address of {} yet", member.id);
        return None;
    }
    tracing::info!(address, "recorded the new address of {}", member.id);
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Secret;

    #[test]
    fn listen_is_a_new_address_only_if_the_recorded_one_is_obsolete() {
        let moved = |recorded: &str, peer: &str, listen: &str, advertise: Option<&str>| {
            let mut settings = Settings::new("dir", [peer], Secret::generate()).listen(listen);
            settings.advertise = advertise.map(str::to_owned);
            let addresses = vec![recorded.to_owned()];
            moved_to(&settings, &Member { addresses, ..Member::new(ReplicaId::new(1)) })
        };
        let (old, new, seed) = ("127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3");
        assert_eq!(moved(old, seed, new, None).as_deref(), Some(new));
        assert_eq!(moved(old, old, new, Some("B:4")).as_deref(), Some("b:4"));
        assert_eq!(moved(old, seed, new, Some(old)), None);
        assert_eq!(moved(old, seed, old, None), None);
        assert_eq!(moved(old, old, new, None), None);
        assert_eq!(moved("a:1", seed, new, None), None);
        assert_eq!(moved(old, seed, "0.0.0.0:2", None), None);
    }
}
