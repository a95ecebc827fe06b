//! Keeps the address of a node without `advertise` in line with `peers` (rule J13): after the hosts
//! were renamed or an alias was moved, or if it took its name from an outdated DNS record.
//!
//! # Invariants
//!
//! - An address is replaced only by an earlier one or by the one listed peer that leads to this node,
//!   and only after a member has reached this node there.
//! - A listed name is replaced only after the members have failed to reach this node under it.

use core::future::pending;
use core::time::Duration;
use std::net::SocketAddr;

use tokio::time::{Instant, sleep};

use super::Members;
use super::address::{
    RETRY_PAUSE, ask_members, earlier_address, is_own_address, listed_address, move_to,
};
use crate::base::problem::Problem;
use crate::service::control::peers;
use crate::service::groups::any_replica::AnyReplica;
use crate::service::protocol::addresses::has_address;
use crate::service::state::State;
use crate::settings::Settings;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The time that DNS gets to correct itself, before a node takes a name that another member has.
const DNS_DELAY: Duration = Duration::from_secs(30);
/// How long a start waits to record a new name, while the old one works.
const RENAME_PATIENCE: Duration = Duration::from_secs(5);

/// Replaces a recorded address that still leads here, if `peers` lists another in its place.
/// Returns the new one.
pub(crate) async fn follow_peers(
    members: &Members,
    node: &AnyReplica,
    settings: &Settings,
) -> Option<String> {
    let state = &members.state;
    let address = new_name(state, settings).await?;
    let deadline = Instant::now() + RENAME_PATIENCE;
    loop {
        let view = state.view()?;
        let own = view.own()?;
        if has_address(own, &address) {
            return Some(address);
        }

        if let Err(error) = move_to(members, node, &view, own, &address).await
            && Instant::now() >= deadline
        {
            let recorded = view.own_address()?;
            let cause = format!("`peers` has {address}, which cannot replace {recorded}: {error}");
            let remedy = "keep the old address until the other members can dial the new one, and \
                          then restart this node";
            state.problems.report(Problem::warning("old_address", cause, remedy));
            return None;
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Returns this node's entry in `peers`, if that is no member's recorded address.
async fn new_name(state: &State, settings: &Settings) -> Option<String> {
    let view = state.view()?;
    let own = view.own()?;
    let listed = &state.discovery.peers;
    let is_new = |peer: &String| !view.has_address(peer);
    let is_listed = listed.iter().any(|peer| has_address(own, peer));
    if settings.advertise.is_some() || is_listed || !listed.iter().any(is_new) {
        return None;
    }

    // A lone entry may stand for all nodes, and lead only here at the moment. It is this node's if
    // it is a second name for the same socket.
    if let [lone] = &listed[..] {
        let name = view.own_address().filter(|own| own.parse::<SocketAddr>().is_err())?;
        let records = peers::records(&state.endpoint, name).await;
        if records.is_empty() || records != peers::records(&state.endpoint, lone).await {
            return None;
        }
    }
    listed_address(state).await.filter(|address| listed.contains(address) && is_new(address))
}

/// Runs until it is cancelled. It sends nothing while a confirmed name keeps its DNS records.
pub(crate) async fn keep_correct(members: &Members, node: &AnyReplica, settings: &Settings) -> ! {
    if settings.advertise.is_some() {
        pending::<!>().await;
    }

    let state = &members.state;
    let mut confirmed = None;
    let mut wrong_since = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(view) = state.view() else { continue };
        let Some(own) = view.own() else { continue };
        let is_name = |address: &&String| address.parse::<SocketAddr>().is_err();
        let Some(name) = own.addresses.iter().find(is_name) else { continue };

        let name = &state.spell(name);
        let current = Some((name.clone(), peers::records(&state.endpoint, name).await));
        if current == confirmed || is_own_address(state, name).await {
            confirmed = current;
            wrong_since = None;
            continue;
        }

        // Behind NAT, only others may be able to reach this node. Their DNS records may also be
        // older, so they are asked again. A leader may have nobody to ask.
        if !state.connected().is_empty() && ask_members(members, &view, name).await.is_ok() {
            wrong_since = None;
            sleep(DNS_DELAY).await;
            continue;
        }

        let (earlier, listed) = tokio::join!(earlier_address(state, &view), listed_address(state));
        let Some(address) = earlier.or(listed) else { continue };
        let wrong_for = wrong_since.get_or_insert_with(Instant::now).elapsed();
        if (!view.has_address(&address) || wrong_for >= DNS_DELAY)
            && let Err(error) = move_to(members, node, &view, own, &address).await
        {
            tracing::warn!(%error, "{address} leads to this node, but cannot replace {name} yet");
        }
    }
}
