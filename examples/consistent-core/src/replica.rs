//! Assembles one member from its log, transport, node and gRPC server.
//!
//! The log is locked before any port is bound, so a second process on the same directory fails
//! without disturbing the first.

use std::sync::Arc;
use std::time::Duration;

use paxos::admin::{AdminOptions, AdminServing};
use paxos::quic::{Carrier, QuicOptions, QuicTransport};
use paxos::{Config, Consistency, Node, NodeOptions, StopReason};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use crate::clocks::{self, Clocks};
use crate::descriptors::Allowance;
use crate::layout::Layout;
use crate::machine::{Machine, Query};
use crate::member::Member;
use crate::options::Options;
use crate::{server, upkeep};

/// Shorter than `etcdctl`'s five-second timeout, so that it receives the reason for a failure.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// A running member.
pub(crate) struct Replica {
    pub(crate) layout: Arc<Layout>,
    node: Arc<Node<Machine>>,
    /// The admin endpoint, which closes on drop.
    _admin: Option<AdminServing>,
    tasks: [JoinHandle<()>; 3],
}

/// Waits until the state machine has replayed the local log and, if a quorum is reachable, caught
/// up with the cluster. Otherwise serializable reads would see an old state, and watches would
/// report old changes as new.
async fn catch_up(node: &Node<Machine>) {
    let own = Consistency::AtLeast(node.status().replica.committed);
    let replayed = node.client().with_timeout(Duration::MAX).read(own, Query::Leases).await;
    // Without a quorum this fails, and the member serves its local state.
    let caught_up = node.client().query(Query::Leases).await;
    if let Err(error) = replayed.and(caught_up) {
        tracing::info!(%error, "cannot catch up with the cluster; serving the local state");
    }
}

impl Replica {
    /// Starts the member.
    pub(crate) async fn start(
        layout: Layout,
        carriers: &[Carrier],
        allowance: Allowance,
    ) -> Result<Self, String> {
        Self::start_with(layout, carriers, allowance, Options::default()).await
    }

    /// Starts the member with the given tuning flags.
    pub(crate) async fn start_with(
        layout: Layout,
        carriers: &[Carrier],
        allowance: Allowance,
        tuning: Options,
    ) -> Result<Self, String> {
        tuning.check()?;
        let layout = Arc::new(layout);
        let (identity, log) = (layout.identity()?, layout.log()?);
        let listener = TcpListener::bind(layout.clients()).await.map_err(|error| {
            format!("cannot listen for clients on {}: {error}", layout.clients())
        })?;
        let mut options = QuicOptions::new(&layout.format, identity);
        if let [dialled, others @ ..] = carriers {
            options = options.carrier(*dialled);
            options = others.iter().fold(options, |options, other| options.also_listen(*other));
        }
        let transport = QuicTransport::new(options.limits(allowance.transport_limits()));
        let transport =
            transport.map_err(|error| format!("cannot start the peer transport: {error}"))?;
        let clocks = Arc::new(Clocks::default());
        let machine = Machine::new(Arc::clone(&clocks));
        let (summary, hub) = (machine.summary(), machine.hub());
        let node = Node::builder()
            .storage(log)
            .transport(transport)
            .config(Config { batch_bytes_max: tuning.batch_bytes_max(), ..Config::default() })
            .options(NodeOptions { request_timeout: REQUEST_TIMEOUT, ..NodeOptions::default() })
            .start(machine)
            .await
            .map_err(|error| error.to_string())?;
        let admin = node.serve_admin(AdminOptions::socket(layout.admin_socket())).await;
        let admin = admin.map_err(|error| tracing::warn!(%error, "no admin socket")).ok();
        let node = Arc::new(node);
        let expiry = clocks::expire_leases(Arc::clone(&clocks), node.client(), node.leadership());
        let member =
            Member::new(Arc::clone(&node), clocks, summary, Arc::clone(&layout), hub, tuning);
        let upkeep = upkeep::run(member.clone());
        let serving = async move {
            catch_up(&member.node).await;
            server::serve(listener, member, allowance.clients).await;
        };
        let tasks = [tokio::spawn(serving), tokio::spawn(expiry), tokio::spawn(upkeep)];
        Ok(Self { layout, node, _admin: admin, tasks })
    }

    /// Resolves when the node has stopped by itself.
    pub(crate) async fn stopped(&self) -> StopReason {
        self.node.stopped().await
    }

    /// Closes the connections, the node and the log.
    pub(crate) async fn shutdown(self) -> StopReason {
        for task in self.tasks {
            task.abort();
            // The result only reports the abort.
            let _ended = task.await;
        }
        self.node.begin_shutdown();
        self.node.stopped().await
    }
}
