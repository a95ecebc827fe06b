//! Gossip of the hosts' addresses and load. It is kept in memory only.
//!
//! This folder owns [`Gossip`]. It may call other hosts, and record a confirmed address in group 0.
//!
//! Each round is a push-pull exchange with one random peer, with a version vector as the digest. Keys
//! and membership stay in group 0. See docs/adr/groups.md.

mod addresses;
mod leaders;

use core::time::Duration;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::{ClusterId, ReplicaId};
use paxos_core::port::Format;
use paxos_env::{random, time};
use tokio::time::{MissedTickBehavior, interval};

use crate::runtime::switch::Switch;
use crate::service::control::{calls, exchange};
use crate::service::error::OperationError;
use crate::service::gossip::leaders::LeaderHints;
use crate::service::membership::address::moved_to;
use crate::service::protocol::description::View;
use crate::service::protocol::gossip_table::{LOAD_BYTES_MAX, Table, Update};
use crate::service::protocol::message::{Request, Response};
use crate::service::state::{Phase, State};
use crate::settings::Settings;

const ROUND_INTERVAL: Duration = Duration::from_millis(200);
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);

/// One host, as another knows it by gossip.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct HostInfo {
    /// The host's id.
    pub id: ReplicaId,
    /// The address that it has published, or else its address in the membership.
    pub address: String,
    /// Its latest load report, which may be old. Empty if none has arrived.
    pub load: Bytes,
    /// Whether it is the local host, or answers that host's heartbeats.
    pub is_reachable: bool,
}

/// A host's state of gossip.
pub(crate) struct Gossip {
    state: Arc<State>,
    /// The addresses and load reports.
    pub(super) shared: SharedTable,
    pub(super) leader_hints: LeaderHints,
}

impl Gossip {
    pub(super) fn new(state: Arc<State>) -> Self {
        Self { state, shared: SharedTable::new(), leader_hints: LeaderHints::new() }
    }
}

/// A table that tasks share.
#[derive(Debug)]
pub(super) struct SharedTable(Mutex<Table>);

impl SharedTable {
    fn new() -> Self {
        let now = time::system_now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Self(Mutex::new(Table::new(u64::try_from(now.as_micros()).unwrap_or_default())))
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock()
    }

    pub(super) fn publish_load(&self, load: &[u8]) {
        if load.len() > LOAD_BYTES_MAX {
            let bytes = load.len();
            tracing::error!(
                "ignoring a load report of {bytes} bytes; the limit is {LOAD_BYTES_MAX}"
            );
            return;
        }
        self.table().set_load(load);
    }

    /// Returns the members of `view` in ascending order.
    pub(super) fn hosts(&self, view: &View, switch: &Switch) -> Vec<HostInfo> {
        let hosts = view.membership.members().map(|member| {
            let is_reachable = switch.is_reachable(member.id);
            let table = self.table();
            let entry = table.entry(view.replica, member.id);
            let published = entry.map(|entry| &entry.address).filter(|address| !address.is_empty());
            let address = published.or(member.addresses.first()).cloned().unwrap_or_default();
            let load = entry.map_or_default(|entry| Bytes::copy_from_slice(&entry.load));
            HostInfo { id: member.id, address, load, is_reachable }
        });

        let mut hosts: Vec<_> = hosts.collect();
        hosts.sort_by_key(|host| host.id);
        hosts
    }

    /// Runs one round. `send` carries a message to the peer and returns its answer, or `None`
    /// if that fails.
    async fn sync<F: Future<Output = Option<Update>>>(
        &self,
        own: ReplicaId,
        send: impl Fn(Update) -> F,
    ) -> Option<()> {
        let digest = self.table().update_for(own, None);
        let reply = send(digest).await?;
        let push = self.table().merge(own, reply);
        if !push.entries.is_empty() {
            let reply = send(push).await?;
            self.table().merge(own, reply);
        }
        Some(())
    }
}

/// Answers a peer's message that came over a link.
pub(super) fn answer_call(gossip: &Gossip, service: u64, request: &[u8]) -> Option<Bytes> {
    let own = gossip.state.format.get()?.replica;
    let update = postcard::from_bytes(request).ok()?;
    let shared =
        if service == calls::LEADERS { &gossip.leader_hints.shared } else { &gossip.shared };
    let reply = shared.table().merge(own, update);
    encode(&reply)
}

fn encode(update: &Update) -> Option<Bytes> {
    postcard::to_vec(update).ok().map(Bytes::from)
}

async fn send_over_link(
    switch: &Switch,
    peer: ReplicaId,
    service: u64,
    update: Update,
) -> Option<Update> {
    let reply = calls::call(switch, peer, service, encode(&update)?, EXCHANGE_TIMEOUT);
    postcard::from_bytes(&reply.await.ok()?).ok()
}

fn choose<T>(items: &[T]) -> Option<&T> {
    let random = random::next_u64();
    items.get(random.checked_rem(items.len() as u64)? as usize)
}

/// Answers a message that came over a control connection.
pub(super) fn answer_control(
    gossip: &Gossip,
    cluster: ClusterId,
    update: Update,
) -> Result<Update, OperationError> {
    let format = gossip.state.format.get().filter(|own| own.cluster == cluster);
    let refused = || OperationError::Refused(format!("this is not a host of cluster {cluster}"));
    Ok(gossip.shared.table().merge(format.ok_or_else(refused)?.replica, update))
}

async fn send_over_control(gossip: &Gossip, to: String, update: Update) -> Option<Update> {
    let Format { cluster, replica, .. } = *gossip.state.format.get()?;
    let address = gossip.shared.table().entry(replica, replica)?.address.clone();
    let request = Request::Gossip { cluster, address, update };
    match exchange::call(&gossip.state.endpoint, &to, &request, EXCHANGE_TIMEOUT).await {
        Ok((Response::Gossip(reply), _)) => Some(reply),
        other => {
            tracing::debug!(error = %exchange::failure(other), to, "cannot gossip");
            None
        }
    }
}

/// Gossips, and acts on new addresses, until it is cancelled.
pub(super) async fn run(gossip: Arc<Gossip>, switch: Switch, settings: Settings) {
    if gossip.state.started().await.is_ok() {
        let recording = addresses::keep_recorded(&gossip, &switch);
        futures::join!(run_rounds(&gossip, &switch, &settings), recording);
    }
}

async fn run_rounds(gossip: &Gossip, switch: &Switch, settings: &Settings) {
    let state = &gossip.state;
    let mut ticks = interval(ROUND_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    let mut rounds = FuturesUnordered::new();
    // Once the membership agrees with the settings, an operator may change it.
    let mut is_recorded = false;
    loop {
        tokio::select! {
            Some(_) = rounds.next() => continue,
            _ = ticks.tick() => {}
        }
        let is_caught_up = matches!(*state.phase.borrow(), Phase::Restoring | Phase::Serving);
        let Some(view) = state.view() else { continue };
        let Some(own) = view.membership.members().find(|host| host.id == view.replica) else {
            continue;
        };
        let moved = moved_to(settings, own).filter(|_| !is_recorded);
        is_recorded |= is_caught_up && moved.is_none();
        let learned = {
            let mut table = gossip.shared.table();
            table.retain(|host| view.membership.contains(host));
            if let Some(address) = moved.as_ref().or(own.addresses.first()) {
                table.set_address(address, moved.is_some());
            }
            addresses::learned(&table, &view)
        };
        switch.set_learned_addresses(&view.membership, &learned);

        let hosts = view.membership.members().map(|host| host.id);
        let peers: Vec<_> = hosts.filter(|id| *id != own.id && switch.is_reachable(*id)).collect();
        let hints = Some(&gossip.leader_hints).filter(|hints| hints.is_enabled());
        if let Some((hints, groups)) = hints.zip(state.groups.get()) {
            hints.update(groups, &view);
        }
        if let Some(&peer) = choose(&peers) {
            let hints = hints.map(|hints| (&hints.shared, calls::LEADERS));
            for (shared, service) in [(&gossip.shared, calls::GOSSIP)].into_iter().chain(hints) {
                let send = move |update| send_over_link(switch, peer, service, update);
                rounds.push(shared.sync(own.id, send).left_future());
            }
        }

        let unlinked = core::mem::take(&mut state.discovery.known().unlinked);
        for address in unlinked {
            let send = move |update| send_over_control(gossip, address.clone(), update);
            rounds.push(gossip.shared.sync(own.id, send).right_future());
        }
    }
}
