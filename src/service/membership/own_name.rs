//! Corrects a host name that a node without `advertise` took from an outdated DNS record (rule J13).
//!
//! # Invariants
//!
//! - A name is replaced only by the one listed peer that leads to this node, and only after the
//!   members have failed to reach this node under the old name and succeeded under the new one.

use core::convert::Infallible;
use core::future::pending;
use core::time::Duration;
use std::net::SocketAddr;

use tokio::time::{Instant, sleep};

use super::Members;
use super::address::{ask_members, is_own_address, listed_address, move_to};
use crate::service::control::peers;
use crate::service::groups::any_replica::AnyReplica;
use crate::service::protocol::addresses::has_address;
use crate::settings::Settings;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The time that DNS gets to correct itself, before a node takes a name that another member has.
const DNS_DELAY: Duration = Duration::from_secs(30);

/// Runs until it is cancelled. It sends nothing while a confirmed name keeps its DNS records.
pub(crate) async fn keep_correct(
    members: &Members,
    node: &AnyReplica,
    settings: &Settings,
) -> Infallible {
    let is_name = |peer: &&String| peer.parse::<SocketAddr>().is_err();
    let names: Vec<_> = settings.peers.iter().filter(is_name).collect();
    if settings.advertise.is_some() || names.is_empty() {
        return pending().await;
    }

    let state = &members.state;
    let mut confirmed = None;
    let mut wrong_since = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(view) = state.view() else { continue };
        let Some(own) = view.own() else { continue };
        let Some(&name) = names.iter().find(|name| has_address(own, name)) else { continue };

        let current = Some((name, peers::records(&state.endpoint, name).await));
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

        let Some(address) = listed_address(state).await else { continue };
        let wrong_for = wrong_since.get_or_insert_with(Instant::now).elapsed();
        if (!view.has_address(&address) || wrong_for >= DNS_DELAY)
            && let Err(error) = move_to(members, node, &view, own, &address).await
        {
            tracing::warn!(%error, "{address} leads to this node, but cannot replace {name} yet");
        }
    }
}
