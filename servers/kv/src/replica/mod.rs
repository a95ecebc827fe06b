//! Assembles one replica from its log, transport, node and Redis server, and maps node errors to
//! replies.
//!
//! The log is locked before any port is bound, so a second process on the same directory fails
//! without disturbing the first.

mod admin;
pub(crate) mod info;
pub(crate) mod machine;
pub(crate) mod memory;
pub(crate) mod sweeper;

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use paxos::low_level::memory_transport::{MemoryNetwork, MemoryTransport};
use paxos::low_level::node::{Client, Config, Node, NodeOptions, TraceFile};
use paxos::operations::admin::{AdminServing, Probes};
use paxos::process::{Allowance, monitor};
use paxos::quic::{Identity, IdentityError, QuicError, QuicOptions, QuicTransport};
use paxos::storage::{Wal, WalOptions};
use paxos::types::cluster::{ReplicaId, Slot};
use paxos::types::error::{RaiseError, Rejection, StopReason, Uncertainty};
use paxos::{ClientError, Consistency};
use resp_server::server::Shared;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::directory::config::Settings;
use crate::limits::{BATCH_BYTES_MAX, CONNECTIONS_MAX};
use crate::replica::machine::{Machine, Published};
use crate::server::backend::{Backend, Executed, Failure};
use crate::server::command::InfoSection;
use crate::server::handler;
use crate::store::{Command, Op, Query, Read};

const RAISE_PAUSE: Duration = Duration::from_millis(50);

/// Returns log options with small segments, suitable for an example.
pub(crate) fn wal_options() -> WalOptions {
    WalOptions { segment_bytes: 4 << 20, ..WalOptions::default() }
}

/// Returns the default protocol settings, with less memory and a larger batch.
pub(crate) fn protocol_config() -> Config {
    Config { window_bytes_max: 32 << 20, batch_bytes_max: BATCH_BYTES_MAX, ..Config::default() }
}

/// Returns the node's limits. Each connection has at most one request in flight.
pub(crate) fn node_options() -> NodeOptions {
    NodeOptions {
        requests_max: CONNECTIONS_MAX,
        forwarded_bytes_max: 32 << 20,
        ..NodeOptions::default()
    }
}

/// A replica that has locked its log and bound its ports, but has not started.
#[derive(Debug)]
pub(crate) struct Prepared {
    settings: Settings,
    wal: Wal,
    listener: TcpListener,
    peers: Peers,
}

/// The transport to the other replicas.
#[derive(Debug)]
enum Peers {
    Memory(MemoryTransport),
    Sockets(Box<QuicTransport>),
}

/// A running replica.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) settings: Settings,
    node: Arc<Node<Machine>>,
    /// The admin endpoint, which closes on drop.
    pub(crate) admin: Option<AdminServing>,
    server: JoinHandle<()>,
    closing: watch::Sender<bool>,
}

impl Prepared {
    /// Loads the key, locks the log and binds the ports. If no transport is configured, the replica
    /// reaches its peers through `network`.
    pub(crate) async fn new(
        settings: Settings,
        network: &MemoryNetwork,
        allowance: Allowance,
    ) -> Result<Self, String> {
        let identity = Identity::load(&settings.key).map_err(|error| {
            let missing = matches!(error, IdentityError::Missing { .. });
            let action = ": restore it from a backup, or leave this replica off";
            format!("{error}{}", if missing { action } else { "" })
        })?;

        let log =
            WalOptions { recycled_bytes_max: settings.snapshots.every_mib << 20, ..wal_options() };
        let wal =
            Wal::open(&settings.data, &settings.format, log).map_err(|error| error.to_string())?;
        let listener = TcpListener::bind(&settings.clients)
            .await
            .map_err(|error| client_port_error(&settings, &error))?;

        let peers = if let [dialled, others @ ..] = &settings.carriers[..] {
            let options = QuicOptions::new(&settings.format, identity).listen(&settings.listen);
            let options =
                others.iter().copied().fold(options.carrier(*dialled), QuicOptions::also_listen);
            let options = options.limits(allowance.transport_limits());
            Peers::Sockets(
                QuicTransport::new(options)
                    .map_err(|error| transport_error(&settings, &error))?
                    .into(),
            )
        } else {
            Peers::Memory(network.transport(settings.format.replica))
        };
        Ok(Self { settings, wal, listener, peers })
    }

    /// Starts the node, its admin endpoint and the Redis server.
    pub(crate) async fn start(self, shared: Arc<Shared>) -> Result<Replica, String> {
        let published = Published::default();
        let snapshots = self.settings.snapshots;
        let log_bytes = snapshots.every_mib << 20;
        let rate = snapshots.mib_per_second << 20;
        let mut options = NodeOptions {
            snapshot_log_bytes: log_bytes,
            trim_reserve_bytes: log_bytes,
            snapshot_write_bytes_per_second: rate,
            snapshot_send_bytes_per_second: rate,
            snapshot_receive_bytes_per_second: rate,
            ..node_options()
        };

        if let Some(path) = &self.settings.trace_out {
            let file = TraceFile::create(path);
            let file = file.map_err(|error| format!("{}: {error}", path.display()))?;
            options.trace = Some(Arc::new(file));
        }

        let builder = match self.peers {
            Peers::Memory(transport) => Node::builder().transport(transport),
            Peers::Sockets(transport) => Node::builder().transport(*transport),
        };
        let node = builder
            .storage(self.wal)
            .config(protocol_config())
            .options(options)
            .memory_quota_bytes(memory::configured_quota()?)
            .start(Machine::new(published.clone()))
            .await
            .map_err(|error| error.to_string())?;

        let admin = admin::open(&node, &self.settings).await?;
        monitor(&node.probes(), [shared.port()]);
        let node = Arc::new(node);
        let backend = NodeBackend {
            client: node.client(),
            consistency: self.settings.reads,
            node: Arc::clone(&node),
            published,
            shared: Arc::clone(&shared),
        };

        let (closing, closed) = watch::channel(false);
        let server = tokio::spawn(async move {
            tokio::select! {
                () = handler::serve(self.listener, backend.clone(), shared, closed) => {}
                () = sweeper::run(|| Some(&*backend.node), &backend.published) => {}
            }
        });
        Ok(Replica { settings: self.settings, node, admin, server, closing })
    }
}

/// Returns whether the replica is ready, or at least has its final role and has replayed its log.
pub(crate) fn has_data(node: &Node<Machine>) -> bool {
    let status = node.status();
    let membership = node.membership();
    let own = status.replica.replica;
    let has_joined = membership.members().any(|member| member.id == own)
        && !membership.joining().iter().any(|joining| joining.id == own);

    (has_joined && status.replica.applied >= status.replica.committed)
        || node.probes().report().ready
}

/// Formats the error for a client port that cannot be bound.
fn client_port_error(settings: &Settings, error: &io::Error) -> String {
    let clients = &settings.clients;
    let file = settings.file.display();
    let why = if error.kind() == io::ErrorKind::AddrInUse {
        format!("the port is in use: stop the process that uses it, or change `clients` in {file}")
    } else {
        error.to_string()
    };
    format!("cannot listen for clients on {clients}: {why}")
}

/// Formats the error for a peer transport that cannot start.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "errors that the library adds later use its own message"
)]
fn transport_error(settings: &Settings, error: &QuicError) -> String {
    let key = settings.key.display();
    let file = settings.file.display();
    match error {
        QuicError::OwnKey { .. } => {
            format!("{error}: restore this replica's own {key}, or its `pin` in {file}")
        }
        QuicError::InUse { .. } => format!(
            "cannot listen for peers: {error}: stop the process that uses it, or change `listen` in {file}, \
             and announce it with `paxosctl move`"
        ),
        QuicError::Address { .. } => {
            format!("cannot listen for peers: {error}: see `listen` in {file}")
        }
        _ => format!("cannot start the peer transport: {error}"),
    }
}

impl Replica {
    pub(crate) fn id(&self) -> ReplicaId {
        self.settings.format.replica
    }

    pub(crate) fn probes(&self) -> Probes {
        self.node.probes()
    }

    /// Resolves when the node has stopped by itself.
    pub(crate) async fn stopped(&self) -> (ReplicaId, StopReason) {
        (self.id(), self.node.stopped().await)
    }

    /// Answers the requests already received, then closes the connections, the node and the log.
    pub(crate) async fn shutdown(self) -> StopReason {
        self.closing.send_replace(true);
        if let Err(error) = self.server.await {
            tracing::error!(%error, "the Redis server task failed");
        }
        self.node.begin_shutdown();
        self.node.stopped().await
    }
}

/// The [`Backend`] of a running node.
#[derive(Debug)]
pub(crate) struct NodeBackend {
    client: Client<Machine>,
    consistency: Consistency,
    node: Arc<Node<Machine>>,
    published: Published,
    shared: Arc<Shared>,
}

// A derive would require the state machine to be `Clone`.
impl Clone for NodeBackend {
    fn clone(&self) -> Self {
        Self {
            client: self.client.clone(),
            consistency: self.consistency,
            node: Arc::clone(&self.node),
            published: self.published.clone(),
            shared: Arc::clone(&self.shared),
        }
    }
}

impl Backend for NodeBackend {
    async fn execute(&self, command: Command) -> Result<Executed<Op>, Failure> {
        execute(&self.node, &self.client, command).await
    }

    async fn is_held_below(&self, level: u32) -> bool {
        is_held_below(&self.node, level).await
    }

    fn read(&self, query: Query) -> impl Future<Output = Result<Executed<Read>, Failure>> + Send {
        let asked = self.client.read(self.consistency, query);
        async { asked.await.map_err(failure) }
    }

    async fn read_stale(&self, query: Query) -> Result<Executed<Read>, Failure> {
        self.client.read(Consistency::AtLeast(Slot::ZERO), query).await.map_err(failure)
    }

    fn has_data(&self) -> bool {
        has_data(&self.node)
    }

    fn info(&self, section: InfoSection) -> String {
        info::text(
            section,
            &self.node.status(),
            &self.node.metrics(),
            &self.published.summary(),
            &self.shared,
        )
    }
}

/// Replicates a command, after raising the log's level if the command needs that.
///
/// The level is never raised earlier, because a cluster cannot return to an older release afterwards.
pub(crate) async fn execute(
    node: &Node<Machine>,
    client: &Client<Machine>,
    command: Command,
) -> Result<Executed<Op>, Failure> {
    if command.level() > 0 && command.level() > client.level().machine {
        Box::pin(raise(node, command.level())).await?;
    }

    client.execute(command).await.map_err(|error| match (error, node.shortage()) {
        (ClientError::Rejected(Rejection::StorageFull), Some(shortage)) => {
            Failure::Busy(shortage.to_string())
        }
        (error, _) => failure(error),
    })
}

/// Raises the level if it can. Returns whether a replica has announced that it cannot follow.
pub(crate) async fn is_held_below(node: &Node<Machine>, level: u32) -> bool {
    node.client().level().machine < level
        && matches!(Box::pin(node.raise_level(level)).await, Err(RaiseError::Members(members))
            if members.iter().any(|(_, announced)| announced.is_some()))
}

/// Raises the level. A replica that has just started may first have to hear from the others.
async fn raise(node: &Node<Machine>, level: u32) -> Result<(), Failure> {
    let deadline = Instant::now() + node_options().request_timeout;
    while node.client().level().machine < level {
        match node.raise_level(level).await {
            Ok(_) => break,
            Err(RaiseError::Client(error)) => return Err(failure(error).before_writing()),
            Err(_) if Instant::now() < deadline => tokio::time::sleep(RAISE_PAUSE).await,
            Err(error) => {
                let why = format!("the command needs this release on every replica: {error}");
                return Err(Failure::Busy(why));
            }
        }
    }
    Ok(())
}

/// Maps a node error to the reply that the client gets.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "errors that the library adds later use its own message"
)]
pub(crate) fn failure(error: ClientError) -> Failure {
    match error {
        ClientError::Rejected(rejection) => match rejection {
            Rejection::NoLeader
            | Rejection::Superseded
            | Rejection::TimedOut
            | Rejection::NoQuorum
            | Rejection::Unsettled { .. } => Failure::NoLeader(rejection.to_string()),
            Rejection::Busy | Rejection::StorageFull | Rejection::Stopped => {
                Failure::Busy(rejection.to_string())
            }
            Rejection::TooLarge { .. } => Failure::TooLarge(rejection.to_string()),
            other => Failure::Fault(other.to_string()),
        },
        ClientError::Unknown(uncertainty) => Failure::Unknown(match uncertainty {
            Uncertainty::Timeout => "timed out waiting for the reply".into(),
            other => other.to_string(),
        }),
        other => Failure::Unknown(other.to_string()),
    }
}
