//! What every part of a service knows: who the node is, how far it has come, and its health.
//!
//! This folder only reads the replicas, and probes other nodes. State with one owner belongs to that
//! owner's folder instead.

mod discovery;
pub(super) mod health;
mod lookups;

use core::time::Duration;
use std::sync::{Arc, OnceLock};

use paxos_core::ballot::Ballot;
use paxos_core::ids::ReplicaId;
use paxos_core::membership::KeyPin;
use paxos_core::port::Format;
use paxos_env::random;
use paxos_transport_quic::ControlEndpoint;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::base::home::HomeRuntime;
use crate::base::problem::Problems;
use crate::service::control::exchange;
use crate::service::control::links::PeerLinks;
use crate::service::directory::opened::Opened;
use crate::service::error::ServiceError;
use crate::service::groups::Groups;
use crate::service::groups::any_replica::AnyReplica;
use crate::service::protocol::addresses::canonical;
use crate::service::protocol::description::{Description, NodeState, Probe, View};
use crate::service::protocol::waiting::Waiting;
use crate::service::state::discovery::Discovery;
use crate::settings::Settings;
use crate::types::error::StopReason;

/// How long an empty node allows members to contact it before it agrees to found a cluster
/// (rule J6).
pub(crate) const FOUNDING_DELAY: Duration = Duration::from_secs(2);

/// How often a starting node checks whether it has caught up.
pub(crate) const POLL_PAUSE: Duration = Duration::from_millis(20);

/// How far a service has come. It never goes back.
#[derive(Clone, Debug)]
pub(crate) enum Phase {
    /// The replica has not started. Holds what the node is waiting for.
    Waiting(Waiting),
    CatchingUp,
    /// Group 0 has caught up, and shows an unfinished restore.
    Restoring,
    /// The replica has caught up once since it started.
    Serving,
    Stopped(ServiceError),
}

pub(crate) struct State {
    pub(crate) endpoint: ControlEndpoint,
    pub(crate) home: HomeRuntime,
    pub(crate) process: u64,
    pub(crate) key: KeyPin,
    pub(crate) codec: &'static str,
    /// Whether the cluster has no main group.
    pub(crate) is_host: bool,
    pub(crate) discovery: Discovery,
    pub(crate) opened_at: Instant,
    /// The setting, which holds until the replica runs.
    request_timeout: Duration,
    /// Set once the directory holds a replica, and before that replica starts.
    pub(crate) format: OnceLock<Format>,
    /// Set when the replica starts.
    pub(crate) links: OnceLock<PeerLinks>,
    pub(crate) running: OnceLock<AnyReplica>,
    /// The host and its groups. Set before `running`.
    pub(crate) groups: OnceLock<Arc<Groups>>,
    pub(crate) problems: Problems,
    pub(crate) phase: watch::Sender<Phase>,
    pub(crate) closing: watch::Sender<bool>,
}

impl State {
    pub(crate) fn new(settings: &Settings, opened: &Opened, endpoint: ControlEndpoint) -> Self {
        let discovery = Discovery::new(settings, opened, &endpoint);
        let mut format = opened.format.clone();
        discovery.known().unstarted = format.take_if(|_| opened.record.is_unstarted);

        Self {
            endpoint,
            home: HomeRuntime::current(),
            process: random::next_u64(),
            key: opened.key.pin(),
            codec: settings.codec.name(),
            is_host: opened.record.is_host,
            discovery,
            opened_at: Instant::now(),
            request_timeout: settings.node.request_timeout,
            format: format.map_or_else(OnceLock::new, OnceLock::from),
            links: OnceLock::new(),
            running: OnceLock::new(),
            groups: OnceLock::new(),
            problems: Problems::default(),
            phase: watch::Sender::new(Phase::Waiting(Waiting::new(
                "starting",
                "looking for the peers",
            ))),
            closing: watch::Sender::new(false),
        }
    }

    pub(crate) fn node(&self) -> Option<&AnyReplica> {
        self.running.get()
    }

    /// Returns the request timeout in effect.
    pub(crate) fn request_timeout(&self) -> Duration {
        self.node().map_or(self.request_timeout, |node| node.access().request_timeout())
    }

    /// Implements [`crate::HostService::timeout_factor`].
    pub(crate) fn timeout_factor(&self) -> u32 {
        let factor = self.request_timeout().as_nanos().div_ceil(self.request_timeout.as_nanos());
        u32::try_from(factor).unwrap_or(u32::MAX)
    }

    /// Returns the time allowed for a membership change or a leadership transfer.
    pub(crate) fn operation_timeout(&self) -> Duration {
        self.request_timeout().saturating_mul(3)
    }

    /// Returns the groups, if this program can run any but the main one.
    pub(crate) fn catalog_groups(&self) -> Option<&Arc<Groups>> {
        self.groups.get().filter(|groups| groups.has_catalog())
    }

    /// Requests a graceful stop, and waits for it. Fails if the service stopped for another reason.
    pub(crate) async fn shutdown(&self) -> Result<(), ServiceError> {
        self.closing.send_replace(true);

        let error = self.stopped().await;
        if matches!(error, ServiceError::Stopped(StopReason::Shutdown)) {
            Ok(())
        } else {
            Err(error)
        }
    }

    /// Waits until the replica runs. Fails if the service stops before that. Cancel safe.
    pub(crate) async fn started(&self) -> Result<&AnyReplica, ServiceError> {
        if self.running.get().is_none() {
            let mut phase = self.phase.subscribe();
            // Cannot fail: `self` holds the sender.
            drop(phase.wait_for(|phase| !matches!(phase, Phase::Waiting(_))).await);
        }

        match self.running.get() {
            Some(running) => Ok(running),
            None => Err(self.stopped().await),
        }
    }

    /// Waits until the service has stopped and released its directory and port. Cancel safe.
    pub(crate) async fn stopped(&self) -> ServiceError {
        let mut phases = self.phase.subscribe();
        loop {
            if let Phase::Stopped(error) = &*phases.borrow_and_update() {
                return error.clone();
            }
            // Cannot fail: `self` holds the sender.
            let _ = phases.changed().await;
        }
    }

    /// Waits until a shutdown is requested. Cancel safe.
    pub(crate) async fn closing(&self) {
        drop(self.closing.subscribe().wait_for(|closing| *closing).await);
    }

    /// Returns whether this process listens at exactly this address, and so need not dial it.
    pub(crate) fn is_bound_to(&self, address: &str) -> bool {
        self.endpoint.local_addr().is_some_and(|bound| address.parse() == Ok(bound))
    }

    /// Returns `address` in the form in which this node dials and stores it.
    pub(crate) fn spell(&self, address: &str) -> String {
        self.discovery.spelling.spell(address)
    }

    /// Asks the node at `address` for its description, and gives it this member's.
    pub(crate) async fn introduce(&self, address: &str) -> Probe {
        let own = self.describe();
        let own_address = self.own_address(&own);
        exchange::describe(&self.endpoint, address, own_address.zip(Some(Box::new(own)))).await
    }

    /// Returns the address that this node, described by `own`, gives to others.
    pub(crate) fn own_address(&self, own: &Description) -> Option<String> {
        let new_address = self.discovery.known().new_address.clone();
        new_address.or_else(|| own.view()?.own_address().cloned())
    }

    pub(crate) fn describe(&self) -> Description {
        // In this order, a node that starts meanwhile is never described as empty.
        let unstarted = self.discovery.known().unstarted.clone();
        let started = self.view();
        let unstarted = unstarted.filter(|_| started.is_none());
        let mut profile = self.discovery.profile(unstarted.is_some(), self.connected());
        let running = self.node().map(AnyReplica::access);
        profile.incarnation =
            running.map(|access| access.published(|own| own.status.incarnation.bits()));

        let view = started.or_else(|| unstarted.map(|format| self.view_of(&format)));
        let node_state =
            view.map_or_else(|| self.empty_state(profile.only_joins), NodeState::Member);
        Description {
            process: self.process,
            key: self.key,
            codec: self.codec.to_owned(),
            is_host: self.is_host,
            node_state,
            profile: Some(profile),
        }
    }

    fn empty_state(&self, only_joins: bool) -> NodeState {
        let known = self.discovery.known();
        let founders = known.resolved_peers.iter().map(|peer| canonical(peer)).collect();
        let is_settled = known.pending_contacts == 0 && !known.awaits_backups;
        // Founders of an earlier release know neither `only_joins` nor `evidence`.
        let may_found = !only_joins && known.evidence.is_none();
        let has_waited = may_found && is_settled && self.opened_at.elapsed() >= FOUNDING_DELAY;
        NodeState::Empty { founders, has_waited, contact: known.contacts.first().cloned() }
    }

    /// Returns this member's view of its cluster, or `None` if it is not a member yet.
    pub(crate) fn view(&self) -> Option<View> {
        self.format.get().map(|format| self.view_of(format))
    }

    fn view_of(&self, format: &Format) -> View {
        let membership =
            self.node().map_or_else(|| format.membership.clone(), |node| node.membership());
        let leader = self.node().and_then(|node| node.events().leader.map(Ballot::leader));
        View { cluster: format.cluster, replica: format.replica, membership, leader }
    }

    /// Returns the other members with which heartbeats flow in both directions.
    pub(crate) fn connected(&self) -> Vec<ReplicaId> {
        let Some(node) = self.node() else { return Vec::new() };
        node.access().published(|published| published.status.connected_peers.clone())
    }

    /// Returns the connected members and this one.
    pub(crate) fn up_members(&self) -> Vec<ReplicaId> {
        let mut up = self.connected();
        up.extend(self.format.get().map(|format| format.replica));
        up
    }
}
