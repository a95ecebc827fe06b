//! The handle through which request handlers reach the node and build response headers.

pub(crate) mod clocks;
pub(crate) mod machine;
pub(crate) mod peers;
pub(crate) mod quota;
pub(crate) mod roster;
pub(crate) mod upkeep;

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use etcd_api::messages::ResponseHeader;
use paxos::low_level::node::{Client, Node};
use paxos::operations::status::Leadership;
use paxos::types::cluster::{Ballot, Slot};
use paxos::{Consistency, Service};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tonic::Status;

use crate::api::{fault, snapshot};
use crate::config::options::Options;
use crate::hub::Hub;
use crate::member::clocks::Clocks;
use crate::member::machine::{Answer, Machine, Query, Summary};
use crate::member::roster::Roster;
use crate::memory::calls::Budget;
use crate::metrics::Metrics;
use crate::server::drain::Stopping;
use crate::store::attributes::CORRUPT;
use crate::store::entry::Revision;
use crate::store::{Command, Reply};

/// How long a read that can do without a quorum waits for one.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(1);

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Freshness {
    /// Sees every acknowledged write.
    Linearizable,
    /// Sees the local state, without contacting other members.
    Serializable,
}

impl From<Freshness> for Consistency {
    fn from(freshness: Freshness) -> Self {
        match freshness {
            Freshness::Linearizable => Self::Linearizable,
            Freshness::Serializable => Self::AtLeast(Slot::ZERO),
        }
    }
}

/// The node of a member.
#[derive(Clone)]
pub(crate) enum NodeHandle {
    /// Under `serve`.
    Node(Arc<Node<Machine>>),
    /// Under `run`, once the service has joined a cluster.
    Service(Service<Machine>),
}

impl NodeHandle {
    pub(crate) fn probes(&self) -> paxos::operations::admin::Probes {
        match self {
            Self::Node(node) => node.probes(),
            Self::Service(service) => service.probes(),
        }
    }
}

impl Deref for NodeHandle {
    type Target = Node<Machine>;

    fn deref(&self) -> &Node<Machine> {
        match self {
            Self::Node(node) => node,
            Self::Service(service) => service.node().expect("the service has joined"),
        }
    }
}

/// The state that a machine shares with the front end.
#[derive(Clone)]
pub(crate) struct Views {
    pub(crate) clocks: Arc<Clocks>,
    summary: watch::Receiver<Summary>,
    hub: Arc<Hub>,
}

impl Views {
    /// Creates an empty machine and its views.
    pub(crate) fn with_machine() -> (Self, Machine) {
        let clocks = Arc::new(Clocks::default());
        let machine = Machine::new(Arc::clone(&clocks));
        (Self { clocks, summary: machine.summary(), hub: machine.hub() }, machine)
    }

    /// Returns the last slot that the machine has applied.
    pub(crate) fn applied(&self) -> Slot {
        self.summary.borrow().applied
    }
}

/// A handle to the local member. Clones belong to the same client connection.
#[derive(Clone)]
pub(crate) struct Member(Arc<Parts>);

impl Deref for Member {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.0
    }
}

/// What a [`Member`] refers to. Each call clones the handle, so these share one reference count.
#[derive(Clone)]
pub(crate) struct Parts {
    pub(crate) node: NodeHandle,
    client: Client<Machine>,
    pub(crate) clocks: Arc<Clocks>,
    pub(crate) summary: watch::Receiver<Summary>,
    pub(crate) roster: Arc<Roster>,
    pub(crate) options: Arc<Options>,
    pub(crate) hub: Arc<Hub>,
    /// Number of watches across all clients of this member.
    pub(crate) watches: Arc<AtomicU64>,
    /// One permit for each `Snapshot` call that may start.
    pub(crate) snapshots: Arc<Semaphore>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) stopping: Stopping,
}

impl Member {
    pub(crate) fn new(
        node: NodeHandle,
        views: Views,
        roster: Roster,
        options: Options,
        stopping: Stopping,
    ) -> Self {
        let Views { clocks, summary, hub } = views;
        let roster = Arc::new(roster);
        let options = Arc::new(options);
        let watches = Arc::clone(&hub.watches);
        let client = node.client();
        let metrics = Metrics::start(node.leadership());
        let snapshots = Arc::new(Semaphore::new(snapshot::CALLS_MAX));
        let budget = Budget::new(&options);
        Self(Arc::new(Parts {
            node,
            client,
            clocks,
            summary,
            roster,
            options,
            hub,
            watches,
            snapshots,
            metrics,
            budget,
            stopping,
        }))
    }

    /// Returns a handle for a new connection. The node schedules connections fairly.
    pub(crate) fn connect(&self) -> Self {
        Self(Arc::new(Parts { client: self.node.client(), ..Parts::clone(self) }))
    }

    /// Replicates a command if it fits in the quota. A refusal becomes etcd's error for it.
    pub(crate) async fn execute(&self, command: Command) -> Result<Reply, Status> {
        if !quota::fits(self, &command) {
            Box::pin(quota::enforce(self, &command)).await?;
        }
        let reply = self.propose(command).await?;
        if let Reply::Refused(why) = reply { Err(fault::refused(why)) } else { Ok(reply) }
    }

    /// Replicates a command, after raising the log's level if the command needs that.
    ///
    /// The level is never raised earlier, because a cluster cannot return to the previous release
    /// afterwards.
    pub(crate) async fn propose(&self, command: Command) -> Result<Reply, Status> {
        let is_exempt = matches!(command, Command::Renew(_) | Command::SetAttribute { .. });
        if !is_exempt && self.summary.borrow().is_corrupt {
            // The alarm may just have been cleared through another member.
            if !Box::pin(self.attributes(Freshness::Linearizable, CORRUPT)).await?.is_empty() {
                return Err(Status::data_loss("etcdserver: corrupt cluster"));
            }
        }

        let needed = command.level();
        if needed > 0 && needed > self.level() {
            Box::pin(self.node.raise_level(needed)).await.map_err(fault::raise_error)?;
        }
        self.metrics.proposal(self.client.execute(command)).await.map_err(fault::client_error)
    }

    /// Returns the level to which the log has been raised.
    pub(crate) fn level(&self) -> u32 {
        self.client.level().machine
    }

    /// Returns the attributes whose names start with `prefix`, without that prefix.
    pub(crate) async fn attributes(
        &self,
        freshness: Freshness,
        prefix: &'static str,
    ) -> Result<Vec<(String, Bytes)>, Status> {
        attributes(&self.client, freshness, prefix).await
    }

    pub(crate) async fn ask(&self, freshness: Freshness, query: Query) -> Result<Answer, Status> {
        self.client.read(freshness.into(), query).await.map_err(fault::client_error)
    }

    /// Reads linearizably if a quorum answers soon, and otherwise from the local state.
    pub(crate) async fn freshest<T, F>(&self, read: impl Fn(Freshness) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        if self.leader().is_some()
            && let Ok(Ok(found)) = timeout(QUORUM_TIMEOUT, read(Freshness::Linearizable)).await
        {
            return Ok(found);
        }
        read(Freshness::Serializable).await
    }

    /// Returns the leader's ballot, if this member knows a leader.
    pub(crate) fn leader(&self) -> Option<Ballot> {
        match *self.node.leadership().borrow() {
            Leadership::Leads(ballot) | Leadership::Follows(ballot) => Some(ballot),
            _ => None,
        }
    }

    /// Returns whether this member has no vote.
    pub(crate) fn is_learner(&self) -> bool {
        self.node.membership().voter_index(self.node.status().replica.replica).is_none()
    }

    /// Returns the header that every response carries. The ballot's round serves as etcd's term.
    pub(crate) fn header(&self, revision: Revision) -> ResponseHeader {
        let promised = || self.node.status().replica.promised;
        let ballot = self.leader().or_else(promised);
        ResponseHeader {
            cluster_id: self.roster.cluster_number(),
            member_id: self.roster.id,
            revision: revision.0,
            raft_term: ballot.map_or(0, Ballot::round),
        }
    }

    /// Returns a header with this member's latest revision.
    pub(crate) fn header_now(&self) -> ResponseHeader {
        let revision = self.summary.borrow().revision;
        self.header(revision)
    }
}

/// Like [`Member::attributes`], for a caller that has only a client.
pub(crate) async fn attributes(
    client: &Client<Machine>,
    freshness: Freshness,
    prefix: &'static str,
) -> Result<Vec<(String, Bytes)>, Status> {
    let answer = client.read(freshness.into(), Query::Attributes(prefix)).await;
    match answer.map_err(fault::client_error)? {
        Answer::Attributes(found) => Ok(found),
        _ => Err(Status::internal("the answer type does not match the query")),
    }
}
