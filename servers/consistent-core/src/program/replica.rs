//! Assembles a member of `serve` from its log, transport, node and client port. `run` shares the
//! node's settings and the background tasks.
//!
//! The log is locked before any port is bound, so a second process on the same directory fails
//! without disturbing the first.

use std::sync::Arc;
use std::time::Duration;

use paxos::Consistency;
use paxos::low_level::node::{Config, Node, NodeOptions};
use paxos::operations::admin::{AdminOptions, AdminServing, Probes};
use paxos::process::{Allowance, Port, bind, monitor};
use paxos::quic::{Carrier, QuicOptions, QuicTransport};
use paxos::types::error::StopReason;
use tokio::task::JoinSet;

use crate::config::layout::Layout;
use crate::config::options::Options;
use crate::member::machine::{Machine, Query};
use crate::member::roster::Roster;
use crate::member::{Member, NodeHandle, Views, clocks, quota, upkeep};
use crate::server::Scope;
use crate::server::drain::Ports;
use crate::server::listen::{Backend, Listener};

/// Shorter than `etcdctl`'s five-second timeout, so that it receives the reason for a failure.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// A running member.
pub(crate) struct Replica {
    pub(crate) layout: Arc<Layout>,
    node: Arc<Node<Machine>>,
    /// The admin endpoint, which closes on drop.
    _admin: Option<AdminServing>,
    tasks: JoinSet<()>,
    ports: Ports,
}

pub(crate) fn protocol_config(options: &Options) -> Config {
    let default = Config::default();
    Config {
        batch_bytes_max: options.batch_bytes_max(),
        window_bytes_max: options.queue_bytes(default.window_bytes_max),
        tail_bytes_max: options.queue_bytes(default.tail_bytes_max),
        apply_bytes_max: options.queue_bytes(default.apply_bytes_max),
        ..default
    }
}

pub(crate) fn node_options(options: &Options) -> NodeOptions {
    let default = NodeOptions::default();
    let forwarded_bytes_max = options.queue_bytes(default.forwarded_bytes_max);
    NodeOptions { request_timeout: REQUEST_TIMEOUT, forwarded_bytes_max, ..default }
}

/// Starts a member's background work: lease expiry, compaction and checks of the quota.
pub(crate) fn spawn_duties(member: &Member, tasks: &mut JoinSet<()>) {
    let node = &member.node;
    let clocks = Arc::clone(&member.clocks);
    tasks.spawn(clocks::expire_leases(clocks, node.client(), node.leadership()));
    tasks.spawn(upkeep::run(member.clone()));
    tasks.spawn(quota::monitor(member.clone()));
}

/// Waits until the state machine has replayed the local log and, if a quorum is reachable, caught
/// up with the cluster. Otherwise serializable reads would see an old state, and watches would
/// report old changes as new.
pub(crate) async fn catch_up(node: &Node<Machine>) {
    let own = Consistency::AtLeast(node.status().replica.committed);
    let replayed = node.client().with_timeout(Duration::MAX).read(own, Query::Leases).await;
    // Without a quorum this fails, and the member serves its local state.
    let caught_up = node.client().query(Query::Leases).await;
    if let Err(error) = replayed.and(caught_up) {
        tracing::info!(%error, "cannot catch up with the cluster");
    }
}

impl Replica {
    /// Starts the member with the given tuning flags.
    pub(crate) async fn start_with(
        layout: Layout,
        carriers: &[Carrier],
        allowance: Allowance,
        tuning: Options,
    ) -> Result<Self, String> {
        tuning.check()?;
        let layout = Arc::new(layout);
        let identity = layout.identity()?;
        let log = layout.log()?;
        let listener = bind("clients", layout.clients()).await?;
        let mut options = QuicOptions::new(&layout.format, identity);
        if let [dialled, others @ ..] = carriers {
            options = options.carrier(*dialled);
            options = others.iter().fold(options, |options, other| options.also_listen(*other));
        }

        let transport = QuicTransport::new(options.limits(allowance.transport_limits()));
        let transport =
            transport.map_err(|error| format!("cannot start the peer transport: {error}"))?;
        let (views, machine) = Views::with_machine();
        let node = Node::builder()
            .storage(log)
            .transport(transport)
            .config(protocol_config(&tuning))
            .options(node_options(&tuning))
            .start(machine)
            .await
            .map_err(|error| error.to_string())?;

        let admin = node.serve_admin(AdminOptions::socket(layout.admin_socket())).await;
        let admin = admin.map_err(|error| tracing::warn!(%error, "no admin socket")).ok();
        let node = Arc::new(node);
        let roster = Roster::of_layout(Arc::clone(&layout));
        let mut ports = Ports::default();
        let member = Member::new(
            NodeHandle::Node(Arc::clone(&node)),
            views,
            roster,
            tuning,
            ports.stopping(),
        );
        let mut tasks = JoinSet::new();
        spawn_duties(&member, &mut tasks);

        let port = Port::new("clients", allowance.clients, None);
        monitor(&node.probes(), [port.clone()]);
        let listener = {
            let node = Arc::clone(&node);
            async move {
                catch_up(&node).await;
                Listener::plain(listener, port)
            }
        };
        ports.serve(listener, move || Backend::Member(member.connect(), Scope::Clients));
        Ok(Self { layout, node, _admin: admin, tasks, ports })
    }

    pub(crate) fn probes(&self) -> Probes {
        self.node.probes()
    }

    #[cfg(test)]
    pub(crate) fn problems(&self) -> &paxos::operations::status::Problems {
        self.node.problems()
    }

    /// Resolves when the node has stopped by itself.
    pub(crate) async fn stopped(&self) -> StopReason {
        self.node.stopped().await
    }

    /// Answers the calls in progress, then closes the node and the log.
    pub(crate) async fn shutdown(mut self) -> StopReason {
        self.ports.drain(REQUEST_TIMEOUT).await;
        self.tasks.shutdown().await;
        self.node.begin_shutdown();
        self.node.stopped().await
    }
}
