//! The state that a service's handles share with its background tasks.

use core::time::Duration;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use futures::future::BoxFuture;
use paxos_core::ballot::Ballot;
use paxos_core::membership::KeyPin;
use paxos_core::port::{ClientLink, Format};
use paxos_transport_quic::ControlEndpoint;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::machine::StateMachine;
use crate::node::Node;
use crate::node::client::Client;
use crate::problem::Problems;
use crate::remote::server::options::ServeOptions;
use crate::service::calls::HandlerSlot;
use crate::service::error::ServiceError;
use crate::service::gossip::Gossip;
use crate::service::groups::Groups;
use crate::service::message::{Description, Standing, View};
use crate::service::rotation::Rotation;

/// How long an empty node allows members to contact it before it agrees to found a cluster
/// (rule J6).
const FOUNDING_DELAY: Duration = Duration::from_millis(1500);
/// The most addresses of members that an empty node remembers.
const CONTACTS_MAX: usize = 64;

/// How far a service has come. It never goes back.
#[derive(Clone, Debug)]
pub(super) enum Phase {
    /// The replica has not started. Holds what the node is waiting for.
    Waiting(String),
    CatchingUp,
    /// The replica has caught up once since it started.
    Serving,
    Stopped(ServiceError),
}

/// The check given to [`super::Service::screen_joins`].
pub(super) type JoinScreen<M> =
    Box<dyn Fn(Client<M>, String) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// The replica, once it runs.
pub(super) struct Running<M: StateMachine> {
    pub(super) node: Node<M>,
    pub(super) client: Client<M>,
}

pub(super) struct State<M: StateMachine> {
    pub(super) endpoint: ControlEndpoint,
    pub(super) process: u64,
    pub(super) key: KeyPin,
    pub(super) codec: &'static str,
    /// Whether the replica is group 0 of a host.
    pub(super) is_host: bool,
    /// The configured peers, sorted.
    pub(super) founders: Vec<String>,
    pub(super) opened_at: Instant,
    pub(super) request_timeout: Duration,
    /// The time allowed for a membership change or a leadership transfer.
    pub(super) operation_timeout: Duration,
    pub(super) remote: ServeOptions,
    /// Set once the directory holds a replica, and before that replica starts.
    pub(super) format: OnceLock<Format>,
    pub(super) running: OnceLock<Running<M>>,
    /// A host's other groups. Set before `running`.
    pub(super) groups: OnceLock<Arc<Groups>>,
    /// Answers the calls of other hosts.
    pub(super) handler: HandlerSlot,
    pub(super) gossip: Gossip,
    pub(super) rotation: Rotation,
    pub(super) problems: Problems,
    /// Takes the links of remote clients, once they are served.
    pub(super) clients: OnceLock<mpsc::Sender<Box<dyn ClientLink>>>,
    /// The addresses of members that contacted this node while it was empty, and are not among
    /// its peers.
    pub(super) contacts: Mutex<BTreeSet<String>>,
    /// Lets the leader add one node at a time.
    pub(super) admitting: tokio::sync::Mutex<()>,
    pub(super) screen: OnceLock<JoinScreen<M>>,
    pub(super) phase: watch::Sender<Phase>,
    pub(super) closing: watch::Sender<bool>,
}

impl<M: StateMachine> State<M> {
    pub(super) fn node(&self) -> Option<&Node<M>> {
        self.running.get().map(|running| &running.node)
    }

    /// Waits until the replica runs. Fails if the service stops before that. Cancel safe.
    pub(super) async fn started(&self) -> Result<&Running<M>, ServiceError> {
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

    /// Records that a member at `address` has contacted this node.
    pub(super) fn note_contact(&self, address: String) {
        let mut contacts = self.contacts();
        let is_new = self.format.get().is_none() && !self.founders.contains(&address);
        if is_new && contacts.len() < CONTACTS_MAX {
            contacts.insert(address);
        }
    }

    pub(super) fn describe(&self) -> Description {
        let standing = self.view().map_or_else(
            || Standing::Empty {
                founders: self.founders.clone(),
                has_waited: self.opened_at.elapsed() >= FOUNDING_DELAY,
                contact: self.contacts().first().cloned(),
            },
            Standing::Member,
        );
        let (codec, is_host) = (self.codec.to_owned(), self.is_host);
        Description { process: self.process, key: self.key, codec, is_host, standing }
    }

    /// Returns this member's view of its cluster, or `None` if the directory is empty.
    pub(super) fn view(&self) -> Option<View> {
        let format = self.format.get()?;
        let (membership, leader) = match self.node() {
            Some(node) => (node.membership(), node.watch().borrow().leader.map(Ballot::leader)),
            None => (format.membership.clone(), None),
        };
        Some(View { cluster: format.cluster, replica: format.replica, membership, leader })
    }
}
