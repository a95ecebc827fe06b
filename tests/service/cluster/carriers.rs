//! Clusters over a carrier of messages, and the health of a port that replication does not use.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{join, join_all};
use paxos::low_level::memory_transport::MemoryNetwork;
use paxos::operations::admin::Request;
use paxos::quic::{Carrier, MessageCarrier, MessageInbox};
use paxos::service::RemoteAdmin;
use paxos::sim::simulate;
use paxos::{AppNode, GroupId, Kinds, Secret, Settings};
use scratch_space::Scratch;
use testkit::{PATIENCE, eventually};
use tokio::time::{sleep, timeout};

use crate::support::counters::{Counter, Total, patient_cluster};

const ADDRESSES: [&str; 3] = ["node:1", "node:2", "node:3"];

/// Unary calls within the process. A client has no server.
#[derive(Clone, Default)]
struct Calls {
    servers: Arc<Mutex<BTreeMap<String, MessageInbox>>>,
    /// The addresses whose callers get an error.
    closed: Arc<Mutex<BTreeSet<&'static str>>>,
}

impl MessageCarrier for Calls {
    type Endpoint = ();

    fn open(&self, address: Option<&str>, inbox: MessageInbox) -> io::Result<()> {
        self.servers.lock().unwrap().extend(address.map(|address| (address.to_owned(), inbox)));
        Ok(())
    }

    async fn send(&self, (): &(), to: &str, message: Vec<u8>) -> io::Result<Vec<u8>> {
        if self.closed.lock().unwrap().contains(to) {
            return Err(io::Error::other("a firewall is in the way"));
        }
        let server = self.servers.lock().unwrap().get(to).cloned();
        Ok(server.ok_or(io::ErrorKind::ConnectionRefused)?.answer(message).await)
    }
}

/// Three nodes whose addresses only the calls know, so that no other path can reach them.
struct Site {
    scratch: Scratch,
    secret: Secret,
    calls: Calls,
}

impl Site {
    fn new() -> Self {
        Self { scratch: Scratch::new(), secret: Secret::generate(), calls: Calls::default() }
    }

    fn settings(&self, node: usize) -> Settings {
        let dir = self.scratch.path().join(node.to_string());
        let mut settings = Settings::new(dir, ADDRESSES, self.secret.clone());
        settings.wal.segment_bytes = 256 << 10;
        settings.listen(ADDRESSES[node]).message_carrier(self.calls.clone())
    }
}

async fn start(settings: Settings) -> AppNode<Counter> {
    let kinds = Kinds::new().app("counter", |_| Counter(0));
    let node = Box::pin(paxos::Opener::new(settings).kinds(kinds).app(Counter(0))).await.unwrap();
    node.serve_queries::<Total>();
    node.serve_feed(Some);
    timeout(PATIENCE, node.ready()).await.unwrap_or_else(|_| panic!("{}", node.health())).unwrap();
    node
}

fn problem(node: &AppNode<Counter>, name: &str) -> Option<String> {
    let mut problems = node.problems().list().into_iter();
    problems.find(|problem| problem.name == name).map(|problem| problem.cause)
}

#[test]
fn unary_calls_carry_founding_clients_groups_transfers_operators_and_a_wiped_node() {
    simulate(async {
        let site = Site::new();
        let mut nodes = join_all((0..3).map(|node| start(site.settings(node)))).await;

        let client = paxos::connect::<Counter>(site.settings(0)).await.unwrap();
        let mut feed = client.feed::<u64>().await.unwrap();
        assert_eq!(client.execute(1).await, Ok(1));
        assert_eq!(feed.next().await.unwrap().command, 1);
        // The client asks for nothing meanwhile, so only a held call can bring it the event.
        sleep(Duration::from_secs(40)).await;
        nodes[1].execute(2).await.unwrap();
        let event = timeout(Duration::from_millis(200), feed.next()).await.unwrap();
        assert_eq!(event.unwrap().command, 2);

        nodes[0].host().create(GroupId::new(7), "counter").await.unwrap();
        let hosts = paxos::connect_host(site.settings(0)).await.unwrap();
        let group = hosts.group::<Counter>(GroupId::new(7)).await.unwrap();
        assert_eq!(group.execute(5).await, Ok(5));

        let follower = nodes.iter().find(|node| node.id() != node.leader()).unwrap();
        follower.transfer(follower.id()).await.unwrap();

        let admin = RemoteAdmin::new(site.settings(0)).await.unwrap();
        let mut answers = admin.send(ADDRESSES[1], &Request::Status).await.unwrap();
        assert!(answers.next().await.unwrap().is_some());

        nodes[2].shutdown().await.unwrap();
        paxos_env::fs::remove_dir_all(site.settings(2).dir.unwrap()).unwrap();
        nodes[2] = start(site.settings(2)).await;
        assert_eq!(nodes[2].read(|counter| counter.0).await, Ok(3));
        assert_eq!(client.query(Total).await, Ok(3));
    });
}

#[test]
fn send_that_fails_is_named_although_the_member_dials_the_link_itself() {
    simulate(async {
        let site = Site::new();
        let mut nodes = join_all((0..3).map(|node| start(site.settings(node)))).await;
        nodes[0].shutdown().await.unwrap();
        let own = Calls { closed: Arc::default(), ..site.calls.clone() };
        own.closed.lock().unwrap().insert(ADDRESSES[1]);
        nodes[0] = start(site.settings(0).message_carrier(own.clone())).await;

        let cause = eventually("the warning", async || problem(&nodes[0], "carrier_failed")).await;
        assert!(cause.contains("node:2") && cause.contains("a firewall is in the way"), "{cause}");
        assert!(nodes[0].health().is_ready());
        assert_eq!(nodes[0].execute(1).await, Ok(1));

        own.closed.lock().unwrap().clear();
        let has_ended = async || problem(&nodes[0], "carrier_failed").is_none().then_some(());
        eventually("the end of the warning", has_ended).await;

        nodes[2].shutdown().await.unwrap();
        own.closed.lock().unwrap().insert(ADDRESSES[2]);
        sleep(Duration::from_secs(40)).await;
        assert_eq!(problem(&nodes[0], "carrier_failed"), None, "a member that is only down");
    });
}

#[test]
fn closed_port_beside_an_adapter_is_a_warning_and_a_stopped_member_is_not() {
    simulate(async {
        let site = Site::new();
        let network = MemoryNetwork::new();
        let settings = |node| {
            let network = network.clone();
            site.settings(node).transport_adapter(move |format, _| {
                std::future::ready(Ok(network.transport(format.replica)))
            })
        };
        let nodes = join_all((0..3).map(|node| start(settings(node)))).await;
        let warning = || problem(&nodes[0], "port_unreachable");

        nodes[2].shutdown().await.unwrap();
        for _ in 0..30 {
            sleep(Duration::from_secs(1)).await;
            assert_eq!(warning(), None);
        }

        site.calls.closed.lock().unwrap().insert(ADDRESSES[1]);
        sleep(Duration::from_secs(23)).await;
        assert!(warning().unwrap().contains("its port at node:2 cannot be reached"));
        assert!(nodes[..2].iter().all(|node| node.health().is_ready()));
        assert_eq!(nodes[0].execute(1).await, Ok(1));

        site.calls.closed.lock().unwrap().clear();
        eventually("the end of the warning", async || warning().is_none().then_some(())).await;
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn remote_client_keeps_its_writes_through_a_switch_to_messages_and_back() {
    let mut cluster = patient_cluster(3);
    let quic = cluster.settings_mut().clone();
    let calls = Calls::default();
    let mut nodes = cluster.start(Counter::default).await.unwrap();
    nodes.iter().for_each(AppNode::serve_queries::<Total>);

    let both = cluster.settings(0).transport([Carrier::Tcp, Carrier::Quic]);
    let client = paxos::connect::<Counter>(both.message_carrier(calls.clone())).await.unwrap();
    let is_switching = Cell::new(true);
    let writing = async {
        let mut total = 0;
        while is_switching.get() {
            total += 1;
            assert_eq!(client.execute(1).await, Ok(total));
            sleep(Duration::from_millis(20)).await;
        }
        total
    };

    let switching = async {
        for settings in [quic.clone().message_carrier(calls), quic] {
            *cluster.settings_mut() = settings;
            for (index, node) in nodes.iter_mut().enumerate() {
                *node = cluster.restart(index, Counter(0)).await.unwrap();
                node.serve_queries::<Total>();
            }
            let is_done = |node| problem(node, "transport_mismatch").is_none();
            eventually("the end of the switch", async || nodes.iter().all(is_done).then_some(()))
                .await;
        }
        is_switching.set(false);
    };
    let (total, ()) = join(writing, Box::pin(switching)).await;
    assert_eq!(client.query(Total).await, Ok(total));
}
