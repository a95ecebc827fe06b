//! Tests of remote clients over real QUIC and TCP sockets while their nodes are killed.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use paxos::quic::{
    Carrier, ClientKeys, Identity, Limits, ListenOptions, QuicConnector, QuicError, QuicListener,
};
use paxos::{
    ClientError, ClusterId, ConnectError, Format, GroupId, Member, Membership, RemoteClient,
    RemoteOptions, ServeOptions, Serving,
};

use crate::support::{Cluster, Marks, Op, PATIENCE, id, soon};

const REPLICAS: usize = 3;

/// A cluster with in-memory peer links that serves clients over a real carrier.
struct Ports {
    cluster: Cluster,
    over: Carrier,
    identities: Vec<Identity>,
    membership: Membership,
    clients: ClientKeys,
    /// The nodes as their clients know them.
    nodes: Vec<Member>,
    serving: Vec<Option<Serving>>,
}

impl Ports {
    async fn open(over: Carrier, clients: ClientKeys) -> Self {
        let cluster = Cluster::start(REPLICAS).await;
        let identities: Vec<_> = (0..REPLICAS).map(|_| Identity::generate().unwrap()).collect();
        let member = |(place, identity): (usize, &Identity)| Member {
            keys: vec![identity.pin()],
            ..Member::new(id(place))
        };
        let nodes: Vec<_> = identities.iter().enumerate().map(member).collect();
        let membership = Membership::majority(nodes.clone()).unwrap();
        let serving = (0..REPLICAS).map(|_| None).collect();
        let mut ports = Self { cluster, over, identities, membership, clients, nodes, serving };
        for place in 0..REPLICAS {
            let address = ports.serve(place, "127.0.0.1:0").await;
            ports.nodes[place].addresses.push(address.to_string());
        }
        ports
    }

    /// Serves clients at `address`, waiting for the previous owner to release the port.
    async fn serve(&mut self, place: usize, address: &str) -> SocketAddr {
        let format = Format {
            cluster: ClusterId::new(7),
            group: GroupId::default(),
            replica: id(place),
            membership: self.membership.clone(),
        };
        let begin = Instant::now();
        let listener = loop {
            let identity = self.identities[place].clone();
            let options = ListenOptions::new(&format, identity, self.clients.clone());
            let options = if self.over == Carrier::Tcp {
                options.listen_tcp(address)
            } else {
                options.listen(address)
            };
            match QuicListener::new(options) {
                Ok(listener) => break listener,
                Err(error @ QuicError::InUse { .. }) => {
                    assert!(begin.elapsed() < PATIENCE, "{error}");
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                Err(error) => panic!("{error}"),
            }
        };
        let address = listener.local_addr().unwrap();
        let node = self.cluster.node(place);
        self.serving[place] = Some(node.serve(listener, ServeOptions::default()).unwrap());
        address
    }

    async fn client(&self, identity: Identity) -> Result<RemoteClient<Marks>, ConnectError> {
        let connector = if self.over == Carrier::Tcp {
            QuicConnector::over_tcp(&self.nodes, identity, Limits::default())
        } else {
            QuicConnector::new(&self.nodes, identity)
        };
        let connector = connector.unwrap();
        let options = RemoteOptions::new(ClusterId::new(7));
        soon("a link", RemoteClient::connect(connector, options)).await
    }

    /// Kills and restarts the leader.
    async fn kill_leader(&mut self) {
        let leader = self.cluster.leader().await;
        drop(self.serving[leader].take());
        drop(self.cluster.nodes[leader].take());
        self.cluster.start_node(leader, Marks::default()).await;
        let address = self.nodes[leader].addresses[0].clone();
        self.serve(leader, &address).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_over_quic_are_applied_once_while_their_nodes_are_killed() {
    commands_are_applied_once(Carrier::Quic).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn commands_over_tcp_are_applied_once_while_their_nodes_are_killed() {
    commands_are_applied_once(Carrier::Tcp).await;
}

async fn commands_are_applied_once(over: Carrier) {
    const MARKS: u64 = 150;
    let identity = Identity::generate().unwrap();
    let mut ports = Ports::open(over, ClientKeys::Pinned(vec![identity.pin()])).await;
    let client = ports.client(identity).await.unwrap().with_timeout(PATIENCE * 2);
    let sender = client.clone();
    let marking = tokio::spawn(async move {
        let mut replies = Vec::new();
        for _ in 0..MARKS {
            replies.push(sender.execute(Op::Mark(1)).await);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        replies
    });
    for _ in 0..3 {
        ports.kill_leader().await;
    }
    let replies = soon("all replies", marking).await.unwrap();
    let expected: Vec<Result<u64, ClientError>> = (1..=MARKS).map(Ok).collect();
    assert_eq!(replies, expected);
    assert_eq!(soon("an answer", client.query(1)).await, Ok(MARKS));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_rejects_client_with_unknown_key() {
    let identity = Identity::generate().unwrap();
    let ports = Ports::open(Carrier::Quic, ClientKeys::Pinned(vec![identity.pin()])).await;
    let stranger = ports.client(Identity::generate().unwrap()).await;
    let Err(ConnectError::Unreachable(tried)) = stranger else { panic!("{stranger:?}") };
    assert_eq!(tried.len(), REPLICAS);
    for (replica, why) in tried {
        assert!(why.contains("not an allowed client key"), "{replica}: {why}");
    }
}

/// Runs the example as a separate process, as a user would.
#[test]
#[ignore = "slow: calls cargo"]
fn the_example_runs() {
    let program = testkit::built(&["remote_client"]).join("remote_client");
    let output = testkit::command(program).output().unwrap();
    let words = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(words, "the counter is 7\nread anywhere: 7\n");
}
