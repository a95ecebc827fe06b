//! Nodes, their clients and remote clients.

use std::net::UdpSocket;
use std::time::Duration;

use paxos::quic::{
    Carrier, ClientKeys, Identity, Limits, ListenOptions, QuicConnector, QuicListener, QuicOptions,
    QuicTransport,
};
use paxos::storage::MemoryStorage;
use paxos::{
    Applied, AppliedSlot, Ballot, Change, Changed, ClientError, Config, Consistency, Delivery,
    Format, Leadership, Level, Member, Membership, MemoryNetwork, Node, NodeOptions, Rejection,
    RemoteClient, RemoteOptions, ReplicaId, RequestNumber, Room, ServeOptions, SessionId,
    SessionRequest, Slot, StartError, StopReason,
};

use crate::machine::{
    CLUSTER, Counter, IDS, Minimal, OnlySend, OnlySerde, Op, PATIENCE, format, retry,
};

async fn cluster(voters: &[ReplicaId]) -> Vec<Node<Counter>> {
    let network = MemoryNetwork::new();
    let mut nodes = Vec::new();
    for &replica in voters {
        let node = Node::builder()
            .storage(MemoryStorage::formatted(format(replica, voters)))
            .transport(network.transport(replica))
            .config(Config { batch_bytes_max: 64 << 10, ..Config::default() })
            .options(NodeOptions { request_timeout: PATIENCE, ..Default::default() })
            .start(Counter::default());
        // Spawning needs the future to be `Send`.
        nodes.push(tokio::spawn(node).await.unwrap().unwrap());
    }
    retry(async || nodes[0].client().query(()).await).await;
    nodes
}

#[tokio::test]
async fn clients_write_and_read() {
    let node = cluster(&IDS[..1]).await.remove(0);
    let client = node.client().with_timeout(PATIENCE);
    let spawned = client.clone();
    assert_eq!(
        tokio::spawn(async move { spawned.execute(Op::Add(1)).await }).await.unwrap(),
        Ok(1)
    );
    assert_eq!(client.execute_all(vec![Op::Add(1), Op::Add(2)]).await, Ok(vec![2, 4]));
    assert_eq!(client.execute_all_at(vec![Op::Add(1)]).await.unwrap().reply, [5]);
    assert_eq!(client.execute_with(Delivery::AtMostOnce, Op::Add(1)).await.unwrap().reply, 6);
    let Applied { slot, reply } = client.execute_at(Op::Add(1)).await.unwrap();
    assert_eq!(reply, 7);
    for consistency in [
        Consistency::Linearizable,
        Consistency::Quorum,
        Consistency::AtLeast(slot),
        Consistency::Stale { lag_max: Duration::from_secs(1) },
    ] {
        assert_eq!(client.read(consistency, ()).await, Ok(7));
    }
    let applied = node.applied_from(slot).next().await.unwrap();
    assert!(matches!(applied, AppliedSlot::Batch(batch) if batch.commands == [Op::Add(1)]));

    let too_new = Rejection::Level { needed: 1, raised: 0 };
    assert_eq!(client.execute(Op::Double).await, Err(ClientError::Rejected(too_new)));
    let Level { library: _, machine } = node.raise(1).await.unwrap();
    assert_eq!((machine, client.level().machine), (1, 1));
    assert_eq!(client.execute(Op::Double).await, Ok(14));

    assert!(node.metrics().commands_applied > 0);
    assert_eq!((node.status().room, node.status().replica.replica), (Room::Ample, IDS[0]));
    assert!(matches!(node.shutdown().await, StopReason::Shutdown));
    assert_eq!(client.execute(Op::Add(1)).await, Err(ClientError::Rejected(Rejection::Stopped)));
}

#[tokio::test]
async fn a_session_applies_a_request_once_through_any_node() {
    let nodes = cluster(&IDS).await;
    let session = SessionId::new(42);
    let name = |number| SessionRequest {
        session,
        request: RequestNumber::new(number),
        acknowledged_below: RequestNumber::default(),
    };
    let ttl = Duration::from_secs(3600);
    let _: Slot = retry(async || nodes[0].client().open_session(session, ttl).await).await;
    for client in nodes.iter().map(Node::client) {
        assert_eq!(retry(async || client.attempt(name(1), Op::Add(5)).await).await.reply, 5);
        let all = retry(async || client.attempt_all(name(2), vec![Op::Add(1), Op::Add(1)]).await);
        assert_eq!(all.await.reply, [6, 7]);
    }
    retry(async || nodes[0].client().close_session(session).await).await;
    assert_eq!(retry(async || nodes[2].client().query(()).await).await, 7);
}

async fn leader(nodes: &[Node<Counter>]) -> &Node<Counter> {
    let leads = |node: &&Node<Counter>| matches!(*node.leadership().borrow(), Leadership::Leads(_));
    retry(async || nodes.iter().find(leads).ok_or("no leader")).await
}

#[tokio::test]
async fn leadership_moves_and_the_membership_changes() {
    let nodes = cluster(&IDS).await;
    let first: Ballot = retry(async || leader(&nodes).await.make_way().await).await;
    let second: Ballot = retry(async || {
        let node = leader(&nodes).await;
        let to = if node.status().replica.replica == IDS[0] { IDS[1] } else { IDS[0] };
        node.transfer(to).await
    })
    .await;
    assert!(second > first);

    let node = cluster(&IDS[..1]).await.remove(0);
    let observer = Member { id: ReplicaId::new(4), addresses: Vec::new(), keys: Vec::new() };
    let changed: Changed = node.reconfigure(Change::AddObserver(observer)).await.unwrap();
    assert_eq!(changed.epoch.number(), 2);
    retry(async || (node.membership().observers().len() == 1).then_some(()).ok_or("stale")).await;
    assert!(!node.memberships().is_empty() && node.watch().borrow().is_leader);
}

#[tokio::test]
async fn a_state_machine_needs_only_the_required_methods_and_bounds() {
    let builder = || Node::builder().transport(MemoryNetwork::new().transport(IDS[0]));
    assert!(matches!(builder().start(Minimal(0)).await, Err(StartError::Missing(_))));
    let storage = MemoryStorage::formatted(format(IDS[0], &IDS[..1]));
    let node = builder().storage(storage).start(Minimal(1)).await.unwrap();
    let client = node.client().with_timeout(PATIENCE);
    assert_eq!(client.execute(OnlySerde(2)).await.unwrap().0, 1);
    assert_eq!(client.query(OnlySend(0.into())).await.unwrap().0.get(), 2);
    assert!(matches!(node.snapshot().await, Err(paxos::MakeSnapshotError::NotSupported)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_remote_client_reaches_nodes_over_quic() {
    let keys = IDS.map(|_| Identity::generate().unwrap());
    let sockets = IDS.map(|_| UdpSocket::bind("127.0.0.1:0").unwrap());
    let members: Vec<_> = (0..3)
        .map(|at| Member {
            addresses: vec![sockets[at].local_addr().unwrap().to_string()],
            keys: vec![keys[at].pin()],
            ..Member::new(IDS[at])
        })
        .collect();
    let membership = Membership::majority(members.clone()).unwrap();
    let client_key = Identity::generate().unwrap();
    let (mut running, mut ports) = (Vec::new(), Vec::new());
    for ((member, key), socket) in members.into_iter().zip(keys).zip(sockets) {
        let format = Format { membership: membership.clone(), ..format(member.id, &IDS) };
        let options = QuicOptions::new(&format, key.clone())
            .socket(socket)
            .carrier(Carrier::Quic)
            .limits(Limits { handshakes_max: 32, ..Limits::default() });
        let allowed = ClientKeys::Pinned(vec![client_key.pin()]);
        let listener = ListenOptions::new(&format, key, allowed).listen("127.0.0.1:0");
        let listener = QuicListener::new(listener).unwrap();
        ports
            .push(Member { addresses: vec![listener.local_addr().unwrap().to_string()], ..member });
        let node = Node::builder()
            .storage(MemoryStorage::formatted(format))
            .transport(QuicTransport::new(options).unwrap());
        let node = node.start(Counter::default()).await.unwrap();
        let options = ServeOptions { links_max: 16, ..ServeOptions::default() };
        running.push((node.serve(listener, options).unwrap(), node));
    }

    let client = retry(async || {
        let connector = QuicConnector::new(&ports, client_key.clone()).unwrap();
        let mut options = RemoteOptions::new(CLUSTER);
        options.follow_leader = true;
        RemoteClient::<Counter>::connect(connector, options).await
    });
    let client = client.await.with_timeout(PATIENCE);
    assert_eq!(retry(async || client.query(()).await).await, 0);
    assert_eq!(client.execute(Op::Add(1)).await, Ok(1));
    assert_eq!(client.execute_all(vec![Op::Add(1), Op::Add(1)]).await, Ok(vec![2, 3]));
    assert_eq!(client.execute_with(Delivery::ExactlyOnce, Op::Add(1)).await.unwrap().reply, 4);
    let slot = client.execute_at(Op::Add(1)).await.unwrap().slot;
    assert_eq!(client.read(Consistency::AtLeast(slot), ()).await, Ok(5));
    assert!(running.iter().any(|(serving, _)| serving.status().requests > 0));
}
