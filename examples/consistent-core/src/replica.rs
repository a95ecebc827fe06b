//! One member, from its directory to its clients.
//!
//! Owns: [`Replica`], and the order in which its parts are put together. Invariant: nothing is listened to before the
//! log is locked, so that a second process on one directory disturbs nobody.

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
use crate::server;

/// A request of etcd may have a mebibyte and a half.
const BATCH_BYTES_MAX: usize = 2 << 20;
/// Below the five seconds for which `etcdctl` waits, so that it is told why there is no answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// A member that runs.
pub(crate) struct Replica {
    pub(crate) layout: Arc<Layout>,
    node: Arc<Node<Machine>>,
    /// Closes with it.
    _admin: Option<AdminServing>,
    tasks: [JoinHandle<()>; 2],
}

/// Waits until the state has what its log has, and what the others have, if they can be asked: whoever asks this member
/// alone would be answered from a state out of the past, and be told of old changes as new ones.
async fn catch_up(node: &Node<Machine>) {
    let own = Consistency::AtLeast(node.status().replica.committed);
    let replayed = node.client().with_timeout(Duration::MAX).read(own, Query::Leases).await;
    // Without a majority it serves what it has.
    let caught_up = node.client().query(Query::Leases).await;
    if let Err(error) = replayed.and(caught_up) {
        tracing::info!(%error, "serves what it has: the others were not asked");
    }
}

impl Replica {
    /// Starts the member of a directory. The error is one line.
    pub(crate) async fn start(
        layout: Layout,
        carriers: &[Carrier],
        allowance: Allowance,
    ) -> Result<Self, String> {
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
        let transport = transport.map_err(|error| format!("no transport to the peers: {error}"))?;
        let clocks = Arc::new(Clocks::default());
        let machine = Machine::new(Arc::clone(&clocks));
        let pulse = machine.pulse();
        let node = Node::builder()
            .storage(log)
            .transport(transport)
            .config(Config { batch_bytes_max: BATCH_BYTES_MAX, ..Config::default() })
            .options(NodeOptions { request_timeout: REQUEST_TIMEOUT, ..NodeOptions::default() })
            .start(machine)
            .await
            .map_err(|error| error.to_string())?;
        let admin = node.serve_admin(AdminOptions::socket(layout.admin_socket())).await;
        let admin = admin.map_err(|error| tracing::warn!(%error, "no admin socket")).ok();
        let node = Arc::new(node);
        let keeper = clocks::keep(Arc::clone(&clocks), node.client(), node.leadership());
        let member = Member::new(Arc::clone(&node), clocks, pulse, Arc::clone(&layout));
        let serving = async move {
            catch_up(&member.node).await;
            server::serve(listener, member, allowance.clients).await;
        };
        let tasks = [tokio::spawn(serving), tokio::spawn(keeper)];
        Ok(Self { layout, node, _admin: admin, tasks })
    }

    /// Resolves when the node has stopped by itself.
    pub(crate) async fn stopped(&self) -> StopReason {
        self.node.stopped().await
    }

    /// Ends connections, node and log.
    pub(crate) async fn shutdown(self) -> StopReason {
        for task in self.tasks {
            task.abort();
            // It says that it was aborted.
            let _ended = task.await;
        }
        self.node.begin_shutdown();
        self.node.stopped().await
    }
}
