//! Tests of exactly-once execution across leader changes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use paxos::{
    Client, ClientError, Consistency, Delivery, Node, NodeOptions, Rejection, RequestNumber,
    SessionId, SessionRequest,
};

use crate::support::{Cluster, Marks, Op, id, mark, marked, simulate, soon, until};

const COUNTER: u64 = 7;
const INCREMENTS: u64 = 10_000;
const WORKERS: u64 = 20;
/// Number of nodes that serve clients. The others are killed when they lead.
const ASKED: usize = 2;

/// Counts of the increments' outcomes.
#[derive(Debug, Default)]
struct Ends {
    acknowledged: u64,
    rejected: u64,
    unknown: u64,
}

/// Counters shared by all workers.
#[derive(Debug, Default)]
struct Progress {
    done: AtomicU64,
    unknown: AtomicU64,
}

/// Increments the counter with a group of commands and checks that nothing is interleaved.
async fn mark_together(client: &Client<Marks>, together: u64) -> Result<(), ClientError> {
    let marks = vec![Op::Mark(COUNTER); together as usize];
    let counts = client.execute_all(marks).await?;
    let first = counts[0];
    assert_eq!(counts, (first..first + together).collect::<Vec<_>>());
    Ok(())
}

/// Sends increments in groups of `together`, retrying those that were rejected.
async fn work(
    client: Client<Marks>,
    delivery: Delivery,
    together: u64,
    progress: Arc<Progress>,
) -> Ends {
    let mut ends = Ends::default();
    for _ in 0..INCREMENTS / WORKERS / together {
        loop {
            let marked = if together > 1 {
                mark_together(&client, together).await
            } else {
                client.execute_with(delivery, Op::Mark(COUNTER)).await.map(drop)
            };
            match marked {
                Ok(()) => ends.acknowledged += together,
                Err(ClientError::Rejected(_)) => {
                    ends.rejected += 1;
                    continue;
                }
                Err(_) => {
                    ends.unknown += 1;
                    progress.unknown.fetch_add(1, Ordering::SeqCst);
                }
            }
            break;
        }
        progress.done.fetch_add(together, Ordering::SeqCst);
    }
    ends
}

/// Kills the leader, or isolates it if it serves clients.
async fn depose(cluster: &mut Cluster) {
    let leader = cluster.leader().await;
    let others: Vec<_> = (0..5).filter(|place| *place != leader).collect();
    if leader < ASKED {
        cluster.network.isolate(id(leader));
        cluster.leader_among(&others).await;
        cluster.network.heal();
    } else {
        drop(cluster.nodes[leader].take());
        cluster.leader_among(&others).await;
        cluster.start_node(leader, Marks::default()).await;
    }
}

/// Repeatedly cuts a link that has commands in flight, until a reply is lost.
async fn lose_replies(cluster: &Cluster, progress: &Progress) {
    let leader = cluster.leader().await;
    let asked = usize::from(leader == 0);
    let metrics = || cluster.node(asked).metrics();
    let lost = || metrics().replies_recalled + progress.unknown.load(Ordering::SeqCst);
    let before = lost();
    for attempt in 0..40 {
        // A node that lost its leader sends nothing until it finds one again.
        let sent = metrics().forwards_sent;
        let is_done = || progress.done.load(Ordering::SeqCst) >= INCREMENTS;
        until("a forwarded batch", || metrics().forwards_sent > sent || is_done()).await;

        // Only some cuts fall between a command and its reply.
        tokio::time::sleep(Duration::from_millis(attempt % 4)).await;
        cluster.network.cut(id(asked), id(leader));
        tokio::time::sleep(Duration::from_millis(3)).await;
        cluster.network.heal();
        if lost() > before {
            break;
        }
    }
}

/// Increments the counter through two of five nodes while leaders are deposed and links are cut.
async fn increment(delivery: Delivery, blows: u64) -> (Cluster, Ends) {
    let mut cluster = Cluster::start(5).await;
    cluster.leader().await;
    let progress = Arc::new(Progress::default());
    let mut workers = Vec::new();
    for worker in 0..WORKERS {
        let client = cluster.node(worker as usize % ASKED).client();
        let client = client.with_timeout(Duration::from_secs(60));
        // With sessions, half of the workers send groups.
        let together = if delivery == Delivery::ExactlyOnce && worker % 4 < 2 { 5 } else { 1 };
        workers.push(tokio::spawn(work(client, delivery, together, Arc::clone(&progress))));
    }
    for blow in 1..=blows {
        let due = blow * INCREMENTS / (blows + 1);
        until("some increments", || progress.done.load(Ordering::SeqCst) >= due).await;
        if blow % 2 == 1 {
            lose_replies(&cluster, &progress).await;
        } else {
            depose(&mut cluster).await;
        }
    }
    let mut ends = Ends::default();
    for worker in workers {
        let told = soon("all increments", worker).await.unwrap();
        ends.acknowledged += told.acknowledged;
        ends.rejected += told.rejected;
        ends.unknown += told.unknown;
    }
    (cluster, ends)
}

fn again(cluster: &Cluster) -> u64 {
    (0..ASKED).map(|place| cluster.node(place).metrics().requests_again).sum()
}

#[test]
#[ignore = "slow"]
fn session_increments_apply_exactly_once_under_faults() {
    simulate(async {
        let (cluster, ends) = increment(Delivery::ExactlyOnce, 10).await;
        assert_eq!((ends.acknowledged, ends.unknown), (INCREMENTS, 0), "{ends:?}");
        for place in 0..5 {
            assert_eq!(marked(&cluster.node(place).client(), COUNTER).await, INCREMENTS);
        }
        assert!(again(&cluster) > 0, "no leader failed with commands in flight");
        let recalled = |place| cluster.node(place).metrics().replies_recalled;
        assert!((0..ASKED).map(recalled).sum::<u64>() > 0, "no applied command lost its reply");
    });
}

#[test]
#[ignore = "slow"]
fn sessionless_increments_include_all_acknowledged_ones() {
    simulate(async {
        let (cluster, ends) = increment(Delivery::AtMostOnce, 3).await;
        assert_eq!(ends.acknowledged + ends.unknown, INCREMENTS, "{ends:?}");
        let total = marked(&cluster.node(0).client(), COUNTER).await;
        let possible = ends.acknowledged..=ends.acknowledged + ends.unknown;
        assert!(possible.contains(&total), "{total} after {ends:?}");
        assert!(ends.unknown > 0, "no leader failed with commands in flight");
        assert_eq!(again(&cluster), 0);
    });
}

/// The latest client of each node, which may have stopped.
type Doors = Arc<Mutex<Vec<Client<Marks>>>>;

fn door(cluster: &Cluster, place: usize) -> Client<Marks> {
    cluster.node(place).client().with_timeout(Duration::from_secs(2))
}

/// Increments `times` times in its own session, retrying on any node until each succeeds. Returns
/// the numbers of lost replies and of retries.
async fn increment_anywhere(doors: Doors, own: u64, times: u64) -> (u64, u64) {
    let mut place = own as usize;
    let mut next = || {
        place += 1;
        let doors = doors.lock().unwrap();
        doors[place % doors.len()].clone()
    };
    let mut ids = (1..).map(|attempt| SessionId::new(u128::from(own) << 100 | attempt));
    let session = loop {
        let id = ids.next().unwrap();
        if next().open_session(id, Duration::from_secs(600)).await.is_ok() {
            break id;
        }
    };
    let (mut lost, mut again) = (0, 0);
    for number in (1..=times).map(RequestNumber::new) {
        let name = SessionRequest { session, request: number, acknowledged_below: number };
        loop {
            match next().execute_in_session(name, Op::Mark(COUNTER)).await {
                Ok(_) => break,
                Err(ClientError::ReplyNotKept { .. }) => {
                    lost += 1;
                    break;
                }
                Err(error) => {
                    let unknown = ClientError::Rejected(Rejection::SessionUnknown);
                    assert_ne!(error, unknown, "the session was never closed");
                    again += 1;
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            }
        }
    }
    while next().close_session(session).await.is_err() {}
    (lost, again)
}

/// The client's node may be killed too; the request is then retried on another.
#[test]
fn explicit_session_survives_node_failures() {
    simulate(async {
        const TIMES: u64 = 150;
        let mut cluster = Cluster::start(3).await;
        cluster.leader().await;
        let doors: Doors =
            Arc::new(Mutex::new((0..3).map(|place| door(&cluster, place)).collect()));
        let workers: Vec<_> = (0..WORKERS)
            .map(|own| tokio::spawn(increment_anywhere(Arc::clone(&doors), own, TIMES)))
            .collect();
        for blow in 1..=4 {
            until("some increments", || {
                let applied = |node: &Node<Marks>| node.metrics().commands_applied;
                let most = cluster.nodes.iter().flatten().map(applied).max();
                most >= Some(blow * WORKERS * TIMES / 6)
            })
            .await;
            let leader = cluster.leader().await;
            drop(cluster.nodes[leader].take());
            let others: Vec<_> = (0..3).filter(|place| *place != leader).collect();
            cluster.leader_among(&others).await;
            cluster.start_node(leader, Marks::default()).await;
            doors.lock().unwrap()[leader] = door(&cluster, leader);
        }
        let mut again = 0;
        for worker in workers {
            let (lost, more) = soon("its increments", worker).await.unwrap();
            // In-memory machines replay the log, which rebuilds every cached reply.
            assert_eq!(lost, 0);
            again += more;
        }
        assert!(again > 0, "no request was retried");
        for place in 0..3 {
            assert_eq!(marked(&door(&cluster, place), COUNTER).await, WORKERS * TIMES);
        }
    });
}

/// **S9** A request may hold several state machine commands. Either all are applied, in order and
/// with nothing in between, or none is. Their replies are cached as one.
///
/// Here a group is sent again by every node.
#[test]
fn retried_group_returns_original_replies() {
    simulate(async {
        let cluster = Cluster::start(3).await;
        cluster.leader().await;
        let clients = [0, 1, 2].map(|place| door(&cluster, place));
        let session = SessionId::new(9);
        soon("a session", clients[0].open_session(session, Duration::from_secs(600)))
            .await
            .unwrap();
        let name = |request| {
            let request = RequestNumber::new(request);
            SessionRequest { session, request, acknowledged_below: RequestNumber::new(1) }
        };
        let marks = |count| vec![Op::Mark(COUNTER); count];
        for client in &clients {
            let told = soon("three replies", client.execute_all_in_session(name(1), marks(3)))
                .await
                .unwrap();
            assert_eq!(told.reply, [1, 2, 3]);
        }
        let next = soon("two replies", clients[1].execute_all_in_session(name(2), marks(2)))
            .await
            .unwrap();
        assert_eq!(next.reply, [4, 5]);
        // The size limit counts each command of a group at its full size.
        let many = clients[0].execute_all(marks(100_000)).await;
        assert!(matches!(many, Err(ClientError::Rejected(Rejection::TooLarge { .. }))), "{many:?}");
        assert_eq!(clients[0].execute_all(Vec::new()).await, Ok(Vec::new()));
        assert_eq!(marked(&clients[2], COUNTER).await, 5);
    });
}

#[test]
fn rejects_unknown_session_and_stale_request() {
    simulate(async {
        let cluster = Cluster::start(1).await;
        let client = cluster.node(0).client();
        assert_eq!(mark(&client, COUNTER).await, Ok(1));
        let session = SessionId::new(77);
        let name = |request, below| SessionRequest {
            session,
            request: RequestNumber::new(request),
            acknowledged_below: RequestNumber::new(below),
        };
        let ask = |name| client.execute_in_session(name, Op::Mark(COUNTER));
        let unknown = Err(ClientError::Rejected(Rejection::SessionUnknown));
        assert_eq!(ask(name(1, 1)).await, unknown);
        let opened = client.open_session(session, Duration::from_secs(600)).await.unwrap();
        let first = ask(name(1, 1)).await.unwrap();
        assert!(first.slot > opened);
        assert_eq!(first.reply, 2);
        let again = ask(name(1, 1)).await.unwrap();
        assert_eq!((again.reply, again.slot > first.slot), (2, true));
        assert_eq!(ask(name(3, 3)).await.unwrap().reply, 3);
        let stale = Err(ClientError::Rejected(Rejection::StaleRequest));
        assert_eq!((ask(name(1, 1)).await, ask(name(2, 1)).await), (stale.clone(), stale));
        assert!(client.close_session(session).await.is_ok());
        assert_eq!(ask(name(4, 4)).await, unknown);
        assert_eq!(marked(&client, COUNTER).await, 3);
        let metrics = cluster.node(0).metrics();
        assert_eq!((metrics.commands_repeated, metrics.replies_recalled), (1, 1));
        assert_eq!((metrics.commands_astray, metrics.commands_refused), (2, 2));
    });
}

/// Sessions expire by the log's clock, which follows the leader's wall clock in milliseconds.
#[test]
fn expired_session_is_replaced_transparently() {
    simulate(async {
        let options =
            NodeOptions { session_ttl: Duration::from_millis(5), ..NodeOptions::default() };
        let cluster = Cluster::with(3, options).await;
        let client = cluster.node(0).client();
        for count in 1..=5 {
            assert_eq!(mark(&client, 1).await, Ok(count));
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let metrics = cluster.node(0).metrics();
        assert!(metrics.sessions_expired >= 4 && metrics.requests_again >= 4, "{metrics}");
        assert!(metrics.commands_astray >= 4, "{metrics}");
    });
}

#[test]
fn all_clients_of_a_node_share_one_session() {
    simulate(async {
        let cluster = Cluster::start(3).await;
        let mut asked = Vec::new();
        for name in 0..300 {
            let client = cluster.node(name as usize % 3).client();
            asked.push(tokio::spawn(async move { mark(&client, name).await }));
        }
        for asked in asked {
            assert_eq!(soon("a mark", asked).await.unwrap(), Ok(1));
        }
        let single = cluster.node(0).client().execute_with(Delivery::AtMostOnce, Op::Mark(5)).await;
        assert_eq!(single.unwrap().reply, 2);
        for place in 0..3 {
            let client = cluster.node(place).client();
            assert_eq!(marked(&client, 5).await, 2);
            // One per node, plus any reopened because the first attempt timed out.
            let sessions = cluster.node(place).metrics().sessions;
            assert!((3..10).contains(&sessions), "{sessions}");
        }
    });
}

/// A write on one node is seen by a read on another that names the write's slot.
#[test]
fn the_slot_of_a_write_lets_other_nodes_read_it() {
    simulate(async {
        let cluster = Cluster::start(3).await;
        let writer = cluster.node(0).client().with_timeout(Duration::from_secs(30));
        assert_eq!(mark(&writer, 1).await, Ok(1));
        for count in 2..50 {
            let applied = soon("a reply", writer.execute_at(Op::Mark(1))).await.unwrap();
            assert_eq!(applied.reply, count);
            let reader = cluster.node(count as usize % 3).client();
            let read = reader.read(Consistency::AtLeast(applied.slot), 1);
            assert_eq!(soon("a read", read).await, Ok(count));
        }
    });
}
