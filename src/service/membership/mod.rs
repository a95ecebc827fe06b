//! Who the members are: founding, joining, moving, voting and leaving (docs/protocol.md §20).
//!
//! This folder owns [`Members`]. It may probe other nodes, and change group 0's membership and the
//! catalog's hosts. It passes other clusters and copies of this node to `lineage`.
//! `rejoin` may set this node's replica aside. `plan` and `policy` decide without I/O.

pub(super) mod address;
pub(super) mod admin;
pub(super) mod admit;
pub(super) mod bootstrap;
pub(super) mod contact;
pub(super) mod decommission;
pub(super) mod earlier_cluster;
pub(super) mod forward;
mod newcomers;
pub(crate) mod own_name;
pub(super) mod plan;
mod policy;
pub(super) mod reach;
pub(super) mod rejoin;
pub(super) mod rotation;
pub(super) mod secret_check;
pub(super) mod strays;
pub(super) mod transports;
pub(super) mod voters;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::ReplicaId;

use crate::service::groups::any_replica::AnyReplica;
use crate::service::lineage::Disputes;
use crate::service::lineage::contest::order_after_stop;
use crate::service::lineage::first_start::sighting_of_caller;
use crate::service::lineage::verdict::is_outdated_contact;
use crate::service::membership::policy::Policy;
use crate::service::membership::rotation::Rotation;
use crate::service::protocol::addresses::canonical;
use crate::service::protocol::description::{Description, NodeState};
use crate::service::protocol::presence::Presence;
use crate::service::state::State;
use crate::settings::Settings;

/// The most descriptions of callers that wait to be examined.
const CALLERS_MAX: usize = 128;
/// The most addresses of members that an empty node remembers.
const CONTACTS_MAX: usize = 64;

/// The check given to [`crate::Service::screen_joins`].
pub(crate) type JoinScreen =
    Box<dyn Fn(&AnyReplica, String) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// A node's knowledge of the other members, and its means to change them.
pub(crate) struct Members {
    state: Arc<State>,
    disputes: Arc<Disputes>,
    policy: Policy,
    presence: Mutex<Presence>,
    /// The members that have probed this node, by address.
    callers: Mutex<BTreeMap<String, Description>>,
    /// Where members were found, if the membership has another address for them.
    found_at: Mutex<BTreeMap<ReplicaId, String>>,
    rotation: Rotation,
    /// Lets the leader add one node at a time.
    admitting: tokio::sync::Mutex<()>,
    pub(crate) screen: OnceLock<JoinScreen>,
}

impl Members {
    pub(crate) fn new(state: Arc<State>, disputes: Arc<Disputes>, settings: &Settings) -> Self {
        Self {
            state,
            disputes,
            policy: Policy::of(settings),
            presence: Mutex::default(),
            callers: Mutex::default(),
            found_at: Mutex::default(),
            rotation: Rotation::default(),
            admitting: tokio::sync::Mutex::default(),
            screen: OnceLock::new(),
        }
    }

    fn presence(&self) -> MutexGuard<'_, Presence> {
        self.presence.lock()
    }

    fn found_at(&self) -> MutexGuard<'_, BTreeMap<ReplicaId, String>> {
        self.found_at.lock()
    }

    pub(crate) fn callers(&self) -> MutexGuard<'_, BTreeMap<String, Description>> {
        self.callers.lock()
    }

    fn note_caller(&self, address: String, description: Description) {
        let mut callers = self.callers();
        if callers.len() < CALLERS_MAX || callers.contains_key(&address) {
            callers.insert(address, description);
        }
    }

    /// Records that a member at `address` has contacted this node. Call it before answering.
    pub(crate) async fn note_contact(&self, address: String, description: Option<Description>) {
        let discovery = &self.state.discovery;
        let own = self.state.describe();
        if description.as_ref().is_some_and(|member| own.is_unrelated_to(member)) {
            return;
        }

        let caller = description.as_ref();
        if caller.is_some_and(Description::has_stopped) {
            if let Some(order) = caller.and_then(|node| order_after_stop(&own, node))
                && let Err(error) = discovery.lineage.update(|lineage| lineage.add(order)).await
            {
                tracing::warn!(%error, "cannot record that a replaced node has stopped");
            }
            return;
        }

        if let Some(sighting) = caller.and_then(|node| sighting_of_caller(&own, &address, node))
            && let Err(error) = discovery.lineage.update(|lineage| lineage.see(sighting)).await
        {
            tracing::warn!(%error, "cannot record a caller, which may wait for that");
        }

        if let NodeState::Empty { founders, .. } = &own.node_state {
            let contacts = &mut discovery.known().contacts;
            let is_outdated =
                description.is_some_and(|member| is_outdated_contact(&member, founders));
            if !is_outdated
                && !founders.contains(&canonical(&address))
                && contacts.len() < CONTACTS_MAX
            {
                contacts.insert(address);
            }
        } else if let Some(description) = description {
            self.note_caller(address, description);
        }
    }
}
