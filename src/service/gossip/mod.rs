//! Gossip of the hosts' addresses and load. It is kept in memory only.
//!
//! Each round is a push-pull exchange with one random peer, with a version vector as the digest. Keys
//! and membership stay in group 0. See docs/adr/0037-gossip-and-calls.md.

mod table;
mod version;

pub(super) use self::table::Update;

use core::hash::BuildHasher as _;
use core::time::Duration;
use std::hash::RandomState;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use paxos_core::ids::ReplicaId;
use tokio::time::{MissedTickBehavior, interval};

use self::table::Table;
use crate::machine::StateMachine;
use crate::service::calls;
use crate::service::message::View;
use crate::service::state::State;
use crate::switch::Switch;

/// The size limit of the report given to [`super::HostService::publish_load`].
pub const LOAD_BYTES_MAX: usize = 64 << 10;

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
#[derive(Debug)]
pub(super) struct Gossip(Mutex<Table>);

impl Gossip {
    pub(super) fn new() -> Self {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        Self(Mutex::new(Table::new(u64::try_from(now.as_micros()).unwrap_or_default())))
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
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
            let published = entry.map(|entry| &entry.address).filter(|at| !at.is_empty());
            let address = published.or(member.addresses.first()).cloned().unwrap_or_default();
            let load = entry.map(|entry| Bytes::copy_from_slice(&entry.load)).unwrap_or_default();
            HostInfo { id: member.id, address, load, is_reachable }
        });
        let mut hosts: Vec<_> = hosts.collect();
        hosts.sort_by_key(|host| host.id);
        hosts
    }

    /// Runs one round. `send` carries a message to the peer and returns its answer.
    async fn sync<F: Future<Output = Option<Update>>>(
        &self,
        own: ReplicaId,
        send: impl Fn(Update) -> F,
    ) {
        let digest = self.table().update_for(own, None);
        let Some(reply) = send(digest).await else { return };
        let push = self.table().merge(own, reply);
        if !push.entries.is_empty()
            && let Some(reply) = send(push).await
        {
            self.table().merge(own, reply);
        }
    }
}

/// Answers a peer's message that came over a link.
pub(super) fn answer_call<M: StateMachine>(state: &State<M>, request: &[u8]) -> Option<Bytes> {
    let (own, update) = (state.format.get()?.replica, postcard::from_bytes(request).ok()?);
    let reply = state.gossip.table().merge(own, update);
    encode(&reply)
}

fn encode(update: &Update) -> Option<Bytes> {
    postcard::to_extend(update, Vec::new()).ok().map(Bytes::from)
}

async fn send_over_link(switch: &Switch, peer: ReplicaId, update: Update) -> Option<Update> {
    let reply = calls::call(switch, (peer, calls::GOSSIP), encode(&update)?, EXCHANGE_TIMEOUT);
    postcard::from_bytes(&reply.await.ok()?).ok()
}

fn choose<T>(among: &[T]) -> Option<&T> {
    let random = RandomState::new().hash_one(0_u8);
    among.get(random.checked_rem(among.len() as u64)? as usize)
}

/// Gossips with the linked hosts until it is cancelled.
pub(super) async fn run<M: StateMachine>(state: Arc<State<M>>, switch: Switch) {
    let mut ticks = interval(ROUND_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut rounds, switch) = (FuturesUnordered::new(), &switch);
    loop {
        tokio::select! {
            Some(()) = rounds.next() => continue,
            _ = ticks.tick() => {}
        }
        let Some(view) = state.view().filter(|_| state.node().is_some()) else { continue };
        state.gossip.table().retain(|host| view.membership.contains(host));
        let own = view.membership.members().find(|member| member.id == view.replica);
        if let Some(address) = own.and_then(|own| own.addresses.first()) {
            state.gossip.table().set_address(address, false);
        }
        let others = view.membership.members().map(|host| host.id).filter(|id| *id != view.replica);
        let linked: Vec<_> = others.filter(|id| switch.is_reachable(*id)).collect();
        if let Some(&peer) = choose(&linked) {
            let send = move |update| send_over_link(switch, peer, update);
            rounds.push(state.gossip.sync(view.replica, send));
        }
    }
}
