//! [`TestCluster`]: real nodes in one process, for an application's tests.

use core::fmt;
use core::time::Duration;
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};

use futures::future::{BoxFuture, try_join_all};
use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::{ClusterId, GroupId, ReplicaId};
use paxos_core::membership::{Member, Membership};
use paxos_core::port::Format;
use paxos_env::fs;
use paxos_storage::private;
use tokio::time::timeout;

use crate::app::App;
use crate::low_level::remote::client::session::random_id;
#[cfg(feature = "sim")]
use crate::runtime::mailbox::Control;
use crate::service::blocking::blocking;
use crate::service::directory::{Directory, Record, storage};
use crate::service::{AppNode, AppType, Service, ServiceError, open};
use crate::settings::{AdminSocket, Secret, Settings};
use crate::types::machine::StateMachine;

/// Generous, because other tests may be loading the machine.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const PORT_ATTEMPTS: usize = 20;
#[cfg(feature = "sim")]
const POLL_PAUSE: Duration = Duration::from_millis(1);

/// A cluster for tests and benchmarks: nodes of [`open`] with real logs in a temporary directory,
/// and QUIC on free loopback ports. Dropping it deletes the directory.
///
/// Nodes are numbered from 0, and a method panics if it is given a number that no node has. Each
/// start of a node may use another [`App`] type, as another release would.
///
/// ```
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// # struct Counter(u64);
/// # impl paxos::App for Counter {
/// #     type Command = u64;
/// #     type Reply = ();
/// #     fn apply(&mut self, _: &paxos::Context, amount: u64) { self.0 += amount }
/// # }
/// # type NextCounter = Counter;
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let cluster = paxos::TestCluster::new(3)?;
/// let nodes = cluster.start(Counter::default).await?;
/// nodes[0].execute(5).await?;
///
/// let upgraded = cluster.restart(2, NextCounter::default()).await?;
/// assert_eq!(upgraded.read(|counter| counter.0).await?, 5);
/// # Ok(())
/// # }
/// ```
pub struct TestCluster {
    root: PathBuf,
    /// The settings that all nodes share.
    settings: Settings,
    nodes: Mutex<Vec<TestNode>>,
}

#[derive(Default)]
struct TestNode {
    /// Keeps other tests from taking the port while the node is stopped.
    reservation: Option<UdpSocket>,
    /// Holds a handle of the running node, and shuts it down when awaited.
    shutdown: Option<BoxFuture<'static, ()>>,
}

impl TestCluster {
    /// Reserves ports and a temporary directory for `size` voters. It starts none.
    pub fn new(size: usize) -> Result<Self, ServiceError> {
        let mut settings = Settings::default();
        settings.config.heartbeat_interval = Duration::from_millis(20);
        settings.network.initial_rtt = Duration::from_millis(5);
        settings.network.backoff = (Duration::from_millis(2), Duration::from_millis(200));
        settings.wal.segment_bytes = 256 << 10;
        settings.wal.prewrite = false;
        Self::with_settings(size, settings)
    }

    /// Like [`TestCluster::new`], but with these settings instead of those that suit short tests,
    /// as for a [benchmark](crate::bench). The temporary directory is made in `settings.dir`, if
    /// that is set. Addresses, credentials and admin sockets are always the cluster's own.
    pub fn with_settings(size: usize, mut settings: Settings) -> Result<Self, ServiceError> {
        let parent = settings.dir.take().unwrap_or_else(temp_dir);
        let root = parent.join(format!("paxos-test-{:x}", random_id().bits()));
        let mut peers = Vec::new();
        let mut nodes = Vec::new();
        for _ in 0..size {
            if paxos_env::is_simulated() {
                peers.push(simulated_address());
                nodes.push(TestNode::default());
                continue;
            }

            let no_port = |error| ServiceError::directory(&root, format!("no free port: {error}"));
            let socket = reserve_port().map_err(no_port)?;
            peers.push(socket.local_addr().map_err(no_port)?.to_string());
            nodes.push(TestNode { reservation: Some(socket), shutdown: None });
        }

        settings.dir = Some(root.clone());
        settings.peers = peers;
        settings.expected_peers = 0;
        settings.listen = None;
        settings.advertise = None;
        settings.credentials = Some(Secret::generate().into());
        settings.previous_secret = None;
        settings.member_names.clear();
        settings.client_names.clear();
        settings.admin = AdminSocket::InDir;
        settings.check()?;

        private::create_dir(&root).map_err(|error| ServiceError::directory(&root, error))?;
        Ok(Self { root, settings, nodes: Mutex::new(nodes) })
    }

    /// Returns the settings that all nodes share. A change applies to each node's next start.
    pub fn settings_mut(&mut self) -> &mut Settings {
        &mut self.settings
    }

    /// Returns a node's settings. They also work for [`super::connect`].
    pub fn settings(&self, index: usize) -> Settings {
        let mut settings = self.settings.clone().listen(&self.settings.peers[index]);
        settings.dir = Some(self.dir(index));
        settings
    }

    /// Returns a node's directory.
    pub fn dir(&self, index: usize) -> PathBuf {
        self.root.join(index.to_string())
    }

    /// Starts all nodes, after stopping those that run, and waits until they are ready. `make`
    /// returns the initial state.
    ///
    /// # Errors
    ///
    /// Fails if a node cannot start, stops, or is not ready within a minute.
    pub async fn start<A: App>(
        &self,
        make: impl Fn() -> A,
    ) -> Result<Vec<AppNode<A>>, ServiceError> {
        self.start_apps(|index| self.open(index, make())).await
    }

    pub(crate) async fn start_apps<A: AppType, F>(
        &self,
        open: impl Fn(usize) -> F,
    ) -> Result<Vec<AppNode<A>>, ServiceError>
    where
        F: Future<Output = Result<AppNode<A>, ServiceError>>,
    {
        self.prepare().await?;
        let nodes = try_join_all((0..self.settings.peers.len()).map(open)).await?;

        let services: Vec<_> = nodes.iter().map(|node| Service::clone(node)).collect();
        self.elect(&services).await?;
        Ok(nodes)
    }

    /// Like [`TestCluster::start`], for nodes that `open` starts from their settings, for example
    /// with [`crate::Opener::on_disk`].
    pub async fn start_with<M: StateMachine, F>(
        &self,
        open: impl Fn(Settings) -> F,
    ) -> Result<Vec<Service<M>>, ServiceError>
    where
        F: Future<Output = Result<Service<M>, ServiceError>>,
    {
        self.prepare().await?;
        let mut nodes = Vec::new();
        for index in 0..self.settings.peers.len() {
            nodes.push(self.open_with(index, &open));
        }

        let nodes = try_join_all(nodes).await?;
        self.elect(&nodes).await?;
        Ok(nodes)
    }

    /// Like [`TestCluster::restart`], for a node that `open` starts from its settings.
    pub async fn restart_with<M: StateMachine, F>(
        &self,
        index: usize,
        open: impl FnOnce(Settings) -> F,
    ) -> Result<Service<M>, ServiceError>
    where
        F: Future<Output = Result<Service<M>, ServiceError>>,
    {
        let node = self.open_with(index, open).await?;
        ready(&node).await?;
        Ok(node)
    }

    /// Like [`TestCluster::restart_with`], but does not wait until the node is ready.
    pub async fn open_with<M: StateMachine, F>(
        &self,
        index: usize,
        open: impl FnOnce(Settings) -> F,
    ) -> Result<Service<M>, ServiceError>
    where
        F: Future<Output = Result<Service<M>, ServiceError>>,
    {
        let node = open(self.release(index).await).await?;
        self.track(index, &node);
        Ok(node)
    }

    /// Starts one node, after stopping it if it runs, and waits until it is ready.
    ///
    /// # Errors
    ///
    /// As [`TestCluster::start`].
    pub async fn restart<A: App>(
        &self,
        index: usize,
        state: A,
    ) -> Result<AppNode<A>, ServiceError> {
        Self::when_ready(self.open(index, state).await?).await
    }

    pub(crate) async fn when_ready<A: AppType>(
        node: AppNode<A>,
    ) -> Result<AppNode<A>, ServiceError> {
        ready(&node).await?;
        Ok(node)
    }

    /// Like [`TestCluster::restart`], but does not wait until the node is ready.
    pub async fn open<A: App>(&self, index: usize, state: A) -> Result<AppNode<A>, ServiceError> {
        let node = open(self.release(index).await, state).await?;
        self.track(index, &node);
        Ok(node)
    }

    /// Shuts a node down, if it runs. Its directory stays.
    pub async fn stop(&self, index: usize) {
        let Some(shutdown) = self.nodes()[index].shutdown.take() else { return };
        shutdown.await;

        if !paxos_env::is_simulated() {
            self.nodes()[index].reservation = UdpSocket::bind(&self.settings.peers[index]).ok();
        }
    }

    /// Stops all nodes, and creates their replicas if none has run yet.
    async fn prepare(&self) -> Result<(), ServiceError> {
        let mut indexes = 0..self.settings.peers.len();
        for index in indexes.clone().rev() {
            self.stop(index).await;
        }

        if indexes.any(|index| fs::is_present(self.dir(index))) {
            Ok(())
        } else {
            self.format().await
        }
    }

    /// Stops a node, frees its port and returns its settings.
    pub(crate) async fn release(&self, index: usize) -> Settings {
        self.stop(index).await;
        self.nodes()[index].reservation = None;
        self.settings(index)
    }

    pub(crate) fn track<M: StateMachine>(&self, index: usize, node: &Service<M>) {
        let node = node.clone();
        // The test's own handle reports a failure.
        let shutdown = async move { drop(node.shutdown().await) };
        self.nodes()[index].shutdown = Some(Box::pin(shutdown));
    }

    async fn elect<M: StateMachine>(&self, nodes: &[Service<M>]) -> Result<(), ServiceError> {
        // Without this, or if it times out, the nodes hold an election of their own.
        #[cfg(feature = "sim")]
        let _ = timeout(self.settings.config.election_timeout, campaign(&nodes[0])).await;
        try_join_all(nodes.iter().map(ready)).await.map(drop)
    }

    fn nodes(&self) -> MutexGuard<'_, Vec<TestNode>> {
        self.nodes.lock()
    }

    /// Creates every replica. Founding would first wait for an existing cluster to make contact.
    async fn format(&self) -> Result<(), ServiceError> {
        let founders = self.settings.peers.iter().cloned().enumerate().map(|(index, address)| {
            let dir = self.dir(index);
            blocking(move || founder(&dir, ReplicaId::new(index as u16 + 1), address))
        });
        let founders = try_join_all(founders).await?;
        let members = founders.iter().map(|(_, member)| member.clone()).collect();
        let membership = Membership::majority(members)
            .map_err(|error| ServiceError::directory(&self.root, error))?;

        let cluster = ClusterId::new(random_id().bits());
        let created = founders.into_iter().map(|(directory, member)| {
            let group = GroupId::default();
            let membership = membership.clone();
            let format = Format { cluster, group, replica: member.id, membership };
            let settings = self.settings.clone();
            blocking(move || {
                let record = Record { cluster: Some(cluster), ..Record::default() };
                storage::create_replica(&directory, &settings, &format, &record)
            })
        });
        try_join_all(created).await.map(drop)
    }
}

fn temp_dir() -> PathBuf {
    if paxos_env::is_simulated() { "/".into() } else { std::env::temp_dir() }
}

/// Returns a loopback address with a port that the seed chooses.
fn simulated_address() -> String {
    format!("127.0.0.1:{}", 10_000 + paxos_env::random::next_u64() % 50_000)
}

/// Reserves a UDP port whose number is free for TCP too, as the settings may choose either.
fn reserve_port() -> io::Result<UdpSocket> {
    let attempt = || UdpSocket::bind(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?);
    (1..PORT_ATTEMPTS).find_map(|_| attempt().ok()).map_or_else(attempt, Ok)
}

fn founder(
    dir: &Path,
    id: ReplicaId,
    address: String,
) -> Result<(Directory, Member), ServiceError> {
    let directory = Directory::lock(dir)?;
    let key = directory.pending_key()?.pin();
    Ok((directory, Member { id, addresses: vec![address], keys: vec![key] }))
}

/// Starts a campaign as soon as `node` reaches a quorum, instead of after the election timeout.
#[cfg(feature = "sim")]
async fn campaign<M: StateMachine>(node: &Service<M>) {
    let Some(replica) = node.node() else { return };
    let peers_needed = replica.membership().voters().len() / 2;
    while replica.status().replica.connected_peers.len() < peers_needed {
        tokio::time::sleep(POLL_PAUSE).await;
    }
    if peers_needed > 0 && node.leader().is_none() {
        replica.access().request(Control::Campaign);
    }
}

async fn ready<M: StateMachine>(node: &Service<M>) -> Result<(), ServiceError> {
    timeout(READY_TIMEOUT, node.ready()).await.unwrap_or_else(|_| {
        let reason = format!("a node is not ready after {READY_TIMEOUT:?}: {}", node.health());
        Err(ServiceError::Unreachable(reason))
    })
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        self.nodes().clear();
        // Nodes stop in the background. After the rename they cannot create further files.
        let deleted = self.root.with_extension("deleted");
        // Windows refuses it while they have files open.
        let is_renamed = fs::rename(&self.root, &deleted).is_ok();
        let _ = fs::remove_dir_all(if is_renamed { &deleted } else { &self.root });
    }
}

impl fmt::Debug for TestCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestCluster")
            .field("root", &self.root)
            .field("peers", &self.settings.peers)
            .finish_non_exhaustive()
    }
}
