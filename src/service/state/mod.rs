//! The state that a service's handles share with its background tasks.

use core::time::Duration;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use futures::future::BoxFuture;
use paxos_core::ballot::Ballot;
use paxos_core::ids::ReplicaId;
use paxos_core::membership::KeyPin;
use paxos_core::port::{ClientLink, Format};
use paxos_transport_quic::ControlEndpoint;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::error::StopReason;
use crate::problem::Problems;
use crate::remote::server::options::ServeOptions;
use crate::service::backup_schedule::BackupMeters;
use crate::service::backups::{DumpSlot, OpenImages};
use crate::service::calls::HandlerSlot;
use crate::service::discovery::Discovery;
use crate::service::error::ServiceError;
use crate::service::gossip::{Gossip, LeaderHints};
use crate::service::groups::Groups;
use crate::service::leading::Supervisor;
use crate::service::lineage::first_start::sighting_of_caller;
use crate::service::lineage::is_outdated_contact;
use crate::service::message::{self, Description, Probe, Standing, View};
use crate::service::rotation::Rotation;
use crate::service::routing::Routing;
use crate::service::running::Running;

/// How long an empty node allows members to contact it before it agrees to found a cluster
/// (rule J6).
pub(super) const FOUNDING_DELAY: Duration = Duration::from_millis(1500);
/// The most addresses of members that an empty node remembers.
const CONTACTS_MAX: usize = 64;

/// How far a service has come. It never goes back.
#[derive(Clone, Debug)]
pub(super) enum Phase {
    /// The replica has not started. Holds what the node is waiting for.
    Waiting(String),
    CatchingUp,
    /// Group 0 has caught up, and shows an unfinished restore.
    Restoring,
    /// The replica has caught up once since it started.
    Serving,
    Stopped(ServiceError),
}

/// The check given to [`super::Service::screen_joins`].
pub(super) type JoinScreen =
    Box<dyn Fn(&Running, String) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

pub(super) struct State {
    pub(super) endpoint: ControlEndpoint,
    pub(super) process: u64,
    pub(super) key: KeyPin,
    pub(super) codec: &'static str,
    /// Whether the cluster has no main group.
    pub(super) is_host: bool,
    pub(super) discovery: Discovery,
    pub(super) opened_at: Instant,
    pub(super) request_timeout: Duration,
    /// The time allowed for a membership change or a leadership transfer.
    pub(super) operation_timeout: Duration,
    pub(super) remote: ServeOptions,
    /// Set once the directory holds a replica, and before that replica starts.
    pub(super) format: OnceLock<Format>,
    pub(super) running: OnceLock<Running>,
    /// The host and its groups. Set before `running`.
    pub(super) groups: OnceLock<Arc<Groups>>,
    /// Answers the calls of other hosts.
    pub(super) handler: HandlerSlot,
    pub(super) dump: DumpSlot,
    pub(super) open_images: OpenImages,
    /// Lets this host bootstrap one successor of a lost group at a time.
    pub(super) recovering: tokio::sync::Mutex<()>,
    pub(super) routing: Routing,
    pub(super) gossip: Gossip,
    pub(super) leader_hints: LeaderHints,
    /// The text given to [`super::HostService::publish_metrics`].
    pub(super) application_metrics: watch::Sender<String>,
    pub(super) rotation: Rotation,
    pub(super) problems: Problems,
    pub(super) supervisor: Supervisor,
    pub(super) backup_meters: BackupMeters,
    /// Takes the links of remote clients, once they are served.
    pub(super) clients: OnceLock<mpsc::Sender<Box<dyn ClientLink>>>,
    /// The addresses of members that contacted this node while it was empty, and are not among
    /// its peers.
    pub(super) contacts: Mutex<BTreeSet<String>>,
    /// Lets the leader add one node at a time.
    pub(super) admitting: tokio::sync::Mutex<()>,
    pub(super) screen: OnceLock<JoinScreen>,
    pub(super) phase: watch::Sender<Phase>,
    pub(super) closing: watch::Sender<bool>,
}

impl State {
    pub(super) fn node(&self) -> Option<&Running> {
        self.running.get()
    }

    /// Returns the groups, if this program can run any but the main one.
    pub(super) fn catalog_groups(&self) -> Option<&Arc<Groups>> {
        self.groups.get().filter(|groups| groups.has_catalog())
    }

    /// Requests a graceful stop, and waits for it. Fails if the service stopped for another reason.
    pub(super) async fn shutdown(&self) -> Result<(), ServiceError> {
        self.closing.send_replace(true);

        let error = self.stopped().await;
        if matches!(error, ServiceError::Stopped(StopReason::Shutdown)) {
            Ok(())
        } else {
            Err(error)
        }
    }

    /// Waits until the replica runs. Fails if the service stops before that. Cancel safe.
    pub(super) async fn started(&self) -> Result<&Running, ServiceError> {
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
    pub(super) async fn stopped(&self) -> ServiceError {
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
    pub(super) async fn closing(&self) {
        drop(self.closing.subscribe().wait_for(|closing| *closing).await);
    }

    pub(super) fn contacts(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.contacts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a member at `address` has contacted this node. Call it before answering.
    pub(super) async fn note_contact(&self, address: String, description: Option<Description>) {
        let own = self.describe();
        if description.as_ref().is_some_and(|member| own.is_unrelated_to(member)) {
            return;
        }

        let caller = description.as_ref();
        if let Some(sighting) = caller.and_then(|node| sighting_of_caller(&own, &address, node))
            && let Err(error) = self.discovery.lineage.update(|lineage| lineage.see(sighting)).await
        {
            tracing::warn!(%error, "cannot record a caller, which may wait for that");
        }

        if let Standing::Empty { founders, .. } = &own.standing {
            let mut contacts = self.contacts();
            let is_outdated =
                description.is_some_and(|member| is_outdated_contact(&member, founders));
            if !is_outdated && !founders.contains(&address) && contacts.len() < CONTACTS_MAX {
                contacts.insert(address);
            }
        } else if let Some(description) = description {
            self.discovery.note_caller(address, description);
        }
    }

    /// Asks the node at `address` for its description, and gives it this member's.
    pub(super) async fn introduce(&self, address: &str) -> Probe {
        let own = self.describe();
        let own_address = self.own_address(&own);
        message::describe(&self.endpoint, address, own_address.zip(Some(Box::new(own)))).await
    }

    /// Returns the address that this node, described by `own`, gives to others.
    pub(super) fn own_address(&self, own: &Description) -> Option<String> {
        let new_address = self.discovery.known().new_address.clone();
        new_address.or_else(|| own.view()?.own_address().cloned())
    }

    pub(super) fn describe(&self) -> Description {
        // In this order, a node that starts meanwhile is never described as empty.
        let unstarted = self.discovery.known().unstarted.clone();
        let started = self.view();
        let unstarted = unstarted.filter(|_| started.is_none());
        let profile = self.discovery.profile(unstarted.is_some(), self.connected());

        let view = started.or_else(|| unstarted.map(|format| self.view_of(&format)));
        let standing =
            view.map_or_else(|| self.empty_standing(profile.only_joins), Standing::Member);
        Description {
            process: self.process,
            key: self.key,
            codec: self.codec.to_owned(),
            is_host: self.is_host,
            standing,
            profile: Some(profile),
        }
    }

    fn empty_standing(&self, only_joins: bool) -> Standing {
        let founders = self.discovery.known().resolved_peers.clone();
        // Founders of an earlier release do not know `only_joins`.
        let has_waited = !only_joins && self.opened_at.elapsed() >= FOUNDING_DELAY;
        Standing::Empty { founders, has_waited, contact: self.contacts().first().cloned() }
    }

    /// Returns this member's view of its cluster, or `None` if it is not a member yet.
    pub(super) fn view(&self) -> Option<View> {
        self.format.get().map(|format| self.view_of(format))
    }

    fn view_of(&self, format: &Format) -> View {
        let membership = self.node().map_or_else(|| format.membership.clone(), Running::membership);
        let leader = self.node().and_then(|node| node.watch().borrow().leader.map(Ballot::leader));
        View { cluster: format.cluster, replica: format.replica, membership, leader }
    }

    /// Returns the other members with which heartbeats flow in both directions.
    pub(super) fn connected(&self) -> Vec<ReplicaId> {
        let Some(node) = self.node() else { return Vec::new() };
        node.shared().published(|published| published.status.connected_peers.clone())
    }

    /// Returns the connected members and this one.
    pub(super) fn up_members(&self) -> Vec<ReplicaId> {
        let mut up = self.connected();
        up.extend(self.format.get().map(|format| format.replica));
        up
    }
}
