//! Tests that `shutdown` releases a node's resources, and that a node reports a dropped runtime.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use paxos::core::port::Transport;
use paxos::quic::{
    Carrier, ClientKeys, Identity, Limits, ListenOptions, QuicConnector, QuicListener, QuicOptions,
    QuicTransport,
};
use paxos::storage::{Wal, WalOptions};
use paxos::{
    ClientError, ClusterId, Format, GroupId, Leadership, Member, Membership, MemoryNetwork, Node,
    NodeOptions, Rejection, RemoteClient, RemoteOptions, Role, ServeOptions, StopReason,
};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use crate::support::{Marks, Op, config, id, mark, soon, until};

const CLUSTER: ClusterId = ClusterId::new(7);

/// The keys, addresses and directories of a cluster.
struct Site {
    carrier: Carrier,
    scratch: TempDir,
    identities: Vec<Identity>,
    members: Vec<Member>,
    addresses: Vec<SocketAddr>,
}

/// Binds the address and returns it, with the port that the system chose.
fn bind(carrier: Carrier, address: SocketAddr) -> std::io::Result<SocketAddr> {
    if carrier == Carrier::Quic {
        UdpSocket::bind(address)?.local_addr()
    } else {
        TcpListener::bind(address)?.local_addr()
    }
}

impl Site {
    fn new(carrier: Carrier, replicas: usize) -> Self {
        let mut addresses = Vec::new();
        while addresses.len() < replicas {
            let address = bind(carrier, ([127, 0, 0, 1], 0).into()).unwrap();
            addresses.extend((!addresses.contains(&address)).then_some(address));
        }
        let identities: Vec<_> = (0..replicas).map(|_| Identity::generate().unwrap()).collect();
        let member = |place: usize| Member {
            keys: vec![identities[place].pin()],
            addresses: vec![addresses[place].to_string()],
            ..Member::new(id(place))
        };
        let members = (0..replicas).map(member).collect();
        Self { carrier, scratch: tempfile::tempdir().unwrap(), identities, members, addresses }
    }

    fn format(&self, place: usize) -> Format {
        let membership = Membership::majority(self.members.clone()).unwrap();
        Format { cluster: CLUSTER, group: GroupId::default(), replica: id(place), membership }
    }

    fn transport(&self, place: usize) -> QuicTransport {
        let options = QuicOptions::new(&self.format(place), self.identities[place].clone());
        let options = options.carrier(self.carrier).listen(self.addresses[place].to_string());
        QuicTransport::new(options).unwrap()
    }

    async fn start_on(
        &self,
        place: usize,
        transport: impl Transport + 'static,
        options: NodeOptions,
    ) -> Node<Marks> {
        let dir = self.scratch.path().join(place.to_string());
        let log = WalOptions { segment_bytes: 1 << 20, ..WalOptions::default() };
        let storage = Wal::open_or_format(dir, &self.format(place), log).unwrap();
        let builder = Node::builder().storage(storage).transport(transport).config(config());
        builder.options(options).start(Marks::default()).await.unwrap()
    }

    async fn start(&self, place: usize) -> Node<Marks> {
        self.start_on(place, self.transport(place), NodeOptions::default()).await
    }

    /// Checks the port and the directory's lock without letting a current-thread runtime run.
    fn assert_released(&self, place: usize) {
        let lock = self.scratch.path().join(place.to_string()).join("LOCK");
        // A child process that another test is spawning shares our descriptors until its exec.
        let check = || {
            bind(self.carrier, self.addresses[place])?;
            std::fs::File::open(&lock)?.try_lock().map_err(std::io::Error::from)
        };
        testkit::retry_within(testkit::PATIENCE, check).expect("the node has released both");
    }
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

#[tokio::test]
async fn shutdown_frees_port_and_lock_with_one_peer_up_and_one_down() {
    for carrier in [Carrier::Quic, Carrier::Tcp] {
        let site = Site::new(carrier, 3);
        let _peer = site.start(1).await;
        for count in 1..=2 {
            let transport = site.transport(0);
            // A handle that outlives the node does not keep the port.
            let _handle = transport.handle();
            let node = site.start_on(0, transport, NodeOptions::default()).await;
            assert_eq!(mark(&node.client(), 1).await, Ok(count));
            soon("the shutdown", node.shutdown()).await;
            site.assert_released(0);
        }
    }
}

#[tokio::test]
async fn a_transport_that_never_started_frees_its_port_when_dropped() {
    let site = Site::new(Carrier::Quic, 1);
    soon("the shutdown", site.start(0).await.shutdown()).await;
    drop(site.transport(0));
    site.assert_released(0);
}

#[tokio::test]
async fn shutdown_frees_the_client_port_while_a_client_is_connected() {
    for (carrier, drops_serving) in
        [(Carrier::Quic, false), (Carrier::Quic, true), (Carrier::Tcp, false), (Carrier::Tcp, true)]
    {
        let site = Site::new(carrier, 1);
        let transport = MemoryNetwork::new().transport(id(0));
        let node = site.start_on(0, transport, NodeOptions::default()).await;
        let (key, address) = (Identity::generate().unwrap(), site.addresses[0].to_string());
        let clients = ClientKeys::Pinned([key.pin()].into());
        let options = ListenOptions::new(&site.format(0), site.identities[0].clone(), clients);
        let (options, connector) = if carrier == Carrier::Tcp {
            let connector = QuicConnector::over_tcp(&site.members, key, Limits::default());
            (options.listen_tcp(address), connector)
        } else {
            (options.listen(address), QuicConnector::new(&site.members, key))
        };
        let listener = QuicListener::new(options).unwrap();
        let _handle = listener.handle();
        let serving = node.serve(listener, ServeOptions::default()).unwrap();
        mark(&node.client(), 1).await.unwrap();
        let client =
            RemoteClient::<Marks>::connect(connector.unwrap(), RemoteOptions::new(CLUSTER));
        let client = client.await.unwrap();
        assert_eq!(client.execute(Op::Mark(1)).await, Ok(2));
        let _serving = (!drops_serving).then_some(serving);
        soon("the shutdown", node.shutdown()).await;
        site.assert_released(0);
    }
}

#[tokio::test]
async fn shutdown_abandons_a_rate_limited_snapshot() {
    let site = Site::new(Carrier::Quic, 1);
    let options = NodeOptions { snapshot_write_bytes_per_second: 1, ..NodeOptions::default() };
    let node = site.start_on(0, site.transport(0), options).await;
    for name in 0..8 {
        mark(&node.client(), name).await.unwrap();
    }
    assert!(tokio::time::timeout(Duration::from_millis(200), node.snapshot()).await.is_err());
    soon("the shutdown", node.shutdown()).await;
    site.assert_released(0);
}

/// Dropping a runtime waits for its blocking pool, so a lookup that hangs there blocks the exit.
#[test]
fn name_lookups_and_backups_stay_off_the_blocking_pool() {
    let runtime = Builder::new_current_thread().max_blocking_threads(1).enable_all().build();
    let runtime = runtime.unwrap();
    let (_unblock, blocked) = std::sync::mpsc::channel::<()>();
    runtime.spawn_blocking(move || blocked.recv());
    let mut site = Site::new(Carrier::Quic, 2);
    for (member, address) in site.members.iter_mut().zip(&site.addresses) {
        member.addresses = vec![format!("localhost:{}", address.port())];
    }
    runtime.block_on(async {
        let nodes = [site.start(0).await, site.start(1).await];
        assert_eq!(mark(&nodes[0].client(), 1).await, Ok(1));
        soon("a backup", nodes[0].export(site.scratch.path().join("backup"))).await.unwrap();
    });
}

fn assert_reports_stopped(node: &Node<Marks>) {
    let status = node.status();
    assert!(status.stopped.is_some(), "{status:?}");
    assert_eq!((status.replica.role, status.replica.leader), (Role::Follower, None));
    assert_eq!(*node.leadership().borrow(), Leadership::Unknown);
    assert!(!node.watch().borrow().is_leader);
}

#[test]
fn a_node_whose_runtime_was_dropped_reports_that_it_stopped() {
    for has_run in [true, false] {
        let (site, first) = (Site::new(Carrier::Quic, 1), runtime());
        let node = first.block_on(site.start(0));
        if has_run {
            first.block_on(mark(&node.client(), 1)).unwrap();
        }
        drop(first);
        assert_reports_stopped(&node);
        runtime().block_on(async {
            let outcome = node.client().execute(Op::Mark(1)).await;
            assert_eq!(outcome, Err(ClientError::Rejected(Rejection::Stopped)));
            let reason = soon("the shutdown", node.shutdown()).await;
            assert!(reason.to_string().contains("runtime was dropped"), "{reason}");
        });
        site.assert_released(0);
    }
}

#[test]
fn a_node_whose_endpoint_died_reports_that_it_stopped() {
    for carrier in [Carrier::Quic, Carrier::Tcp] {
        let (site, network) = (Site::new(carrier, 1), runtime());
        let transport = network.block_on(async { site.transport(0) });
        runtime().block_on(async {
            let node = site.start_on(0, transport, NodeOptions::default()).await;
            mark(&node.client(), 1).await.unwrap();
            network.shutdown_background();
            until("the node to stop", || node.status().stopped.is_some()).await;
            assert_reports_stopped(&node);
            let reason = soon("the shutdown", node.shutdown()).await;
            assert!(matches!(reason, StopReason::Transport), "{reason}");
            site.assert_released(0);
        });
    }
}
