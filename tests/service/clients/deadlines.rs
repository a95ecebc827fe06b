//! Every call ends by its deadline, and one that is only slow is neither repeated nor abandoned.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures::future::join_all;
use paxos::app::{Query, Replicated};
use paxos::service::AppType;
use paxos::sim::simulate;
use paxos::sim::spend;
use paxos::tables::Tables;
use paxos::{
    ClientError, Consistency, Group, GroupId, HostService, Kinds, Node, Opener, Rejection, Slot,
    TestCluster, Uncertainty,
};
use testkit::eventually;
use tokio::join;
use tokio::time::{Instant, sleep, timeout};

use crate::support::chores::{
    Chore, ChoreTables, Chores, default_cluster, start_chore_tables, start_chores,
};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
pub(super) const APP_GROUP: GroupId = GroupId::new(1);
const TABLES_GROUP: GroupId = GroupId::new(2);
const TIMED_OUT: Result<u64, ClientError> = Err(ClientError::Rejected(Rejection::TimedOut));
const UNKNOWN: Result<u64, ClientError> = Err(ClientError::Unknown(Uncertainty::Timeout));

/// Returns the result of `call`, and the whole seconds that it took.
async fn timed<T>(call: impl Future<Output = T>) -> (T, u64) {
    let began = Instant::now();
    (call.await, began.elapsed().as_secs())
}

/// Checks a query that fits the default timeout, one of `long` seconds with a timeout of a minute,
/// and one that does not fit.
async fn assert_slow_queries_run_once<A: AppType>(group: &Group<A>, long: u32)
where
    Chore: Query<A::State, Answer = u64>,
{
    let patient = group.clone().with_timeout(MINUTE);
    for (group, cost, outcome) in
        [(group, 3, (Ok(0), 3)), (&patient, long, (Ok(0), long.into())), (group, 7, (TIMED_OUT, 5))]
    {
        let query = Chore::new(cost * SECOND);
        assert_eq!(timed(group.query(query)).await, outcome);
        sleep(3 * SECOND).await;
        assert_eq!(query.runs(), 1, "a query of {cost} s");
    }
}

/// Starts four hosts with a group of each kind, which has three replicas.
pub(super) async fn start_hosts(cluster: &TestCluster) -> Vec<HostService> {
    let open = |settings| async {
        let kinds = Kinds::new().app("app", |_| Chores::default()).queries::<Chores, Chore>();
        let kinds = kinds.tables::<ChoreTables>("tables").queries::<Tables<ChoreTables>, Chore>();
        let node = Opener::new(settings).kinds(kinds).app(Chores::default()).await?;
        node.serve_queries::<Chore>();
        Ok(paxos::Service::clone(&node))
    };
    let nodes = cluster.start_with(open).await.unwrap();
    let hosts: Vec<_> = nodes.iter().map(paxos::Service::host).collect();

    for (group, kind) in [(APP_GROUP, "app"), (TABLES_GROUP, "tables")] {
        eventually("a group", async || hosts[0].create(group, kind).await.ok()).await;
    }
    sleep(5 * SECOND).await;
    hosts
}

pub(super) async fn without_replica<A: AppType>(hosts: &[HostService], group: GroupId) -> Group<A> {
    let voters = hosts[0].placement(group).unwrap().voters;
    let host = hosts.iter().find(|host| !voters.contains(&host.id().unwrap()));
    host.unwrap().group(group).await.unwrap()
}

#[test]
fn calls_end_by_their_deadline_while_a_command_blocks_the_app() {
    simulate(async {
        let cluster = default_cluster(3);
        let nodes = start_chores(&cluster).await;
        nodes[1].execute(Chore::millis(0)).await.unwrap();
        let query = Chore::millis(0);

        let others = async {
            sleep(2 * SECOND).await;
            let group = nodes[1].group();
            let stale = group.query_with(Consistency::AtLeast(Slot::ZERO), query);
            join!(timed(group.execute(Chore::millis(0))), timed(group.query(query)), timed(stale))
        };
        let outcomes = join!(timed(nodes[0].execute(Chore::new(25 * SECOND))), others);
        assert_eq!(outcomes, ((UNKNOWN, 5), ((UNKNOWN, 5), (TIMED_OUT, 5), (TIMED_OUT, 5))));

        let patient = nodes[1].group().with_timeout(MINUTE);
        assert_eq!(patient.query(Chore::millis(0)).await, Ok(3), "chosen commands are applied");
        assert_eq!(query.runs(), 0, "expired queries are dropped");
    });
}

#[test]
fn calls_end_when_a_blocked_node_stops() {
    simulate(async {
        let cluster = default_cluster(1);
        let nodes = start_chores(&cluster).await;
        let group = nodes[0].group().with_timeout(MINUTE);

        let query = timed(group.query(Chore::new(MINUTE / 2)));
        let stop = async {
            sleep(SECOND).await;
            cluster.stop(0).await;
        };
        let ((outcome, seconds), ()) = join!(query, stop);

        assert_eq!(outcome, Err(ClientError::Rejected(Rejection::Stopped)));
        assert!(seconds < 10, "{seconds} s");
    });
}

#[test]
fn slow_query_of_an_app_runs_once() {
    simulate(async {
        let cluster = default_cluster(3);
        let nodes = start_chores(&cluster).await;
        let client = paxos::connect::<Chores>(cluster.settings(0)).await.unwrap();

        assert_slow_queries_run_once(&client.group(), 58).await;
        assert_slow_queries_run_once(&nodes[0].group(), 6).await;
    });
}

#[test]
#[ignore = "slow"]
fn slow_query_of_tables_runs_once() {
    simulate(async {
        let cluster = default_cluster(3);
        let _nodes = start_chore_tables(&cluster).await;
        let client = paxos::connect::<Tables<ChoreTables>>(cluster.settings(0)).await.unwrap();

        assert_slow_queries_run_once(&client.group(), 58).await;
    });
}

#[test]
#[ignore = "slow"]
fn slow_query_runs_once_through_a_gateway_and_between_hosts() {
    simulate(async {
        let cluster = default_cluster(4);
        let hosts = start_hosts(&cluster).await;
        let client = paxos::connect_host(cluster.settings(0)).await.unwrap();

        assert_slow_queries_run_once::<Chores>(&client.group(APP_GROUP).await.unwrap(), 18).await;
        assert_slow_queries_run_once::<Chores>(&without_replica(&hosts, APP_GROUP).await, 18).await;

        let tables = client.group::<Tables<ChoreTables>>(TABLES_GROUP).await.unwrap();
        assert_slow_queries_run_once(&tables, 18).await;
        let tables = without_replica::<Tables<ChoreTables>>(&hosts, TABLES_GROUP).await;
        assert_slow_queries_run_once(&tables, 18).await;
    });
}

#[test]
#[ignore = "slow"]
fn cheap_calls_pass_a_slow_query_of_the_same_client_and_all_run_once() {
    simulate(async {
        let cluster = default_cluster(4);
        let hosts = start_hosts(&cluster).await;
        let client = paxos::connect_host(cluster.settings(0)).await.unwrap();
        // The first slow query is to block the leader, to which the client moves by itself.
        sleep(SECOND).await;
        let groups: [(Group<Chores>, u64); 3] = [
            (client.group(GroupId::new(0)).await.unwrap(), 4),
            (client.group(APP_GROUP).await.unwrap(), 3),
            (without_replica(&hosts, APP_GROUP).await, 3),
        ];

        for (group, replicas) in &groups {
            let slow = Chore::new(12 * SECOND);
            let patient = group.clone().with_timeout(MINUTE);
            let cheap_calls = (1..48).map(async |quarters| {
                sleep(quarters * SECOND / 4).await;
                let [query, command] = [Chore::millis(0), Chore::millis(0)];
                let outcomes = join!(group.query(query), group.execute(command));
                assert!(outcomes.0.is_ok() && outcomes.1.is_ok(), "{quarters}: {outcomes:?}");
                (query, command)
            });
            let ((answer, seconds), cheap) =
                join!(timed(patient.query(slow)), join_all(cheap_calls));

            sleep(5 * SECOND).await;
            assert_eq!((answer.is_ok(), seconds, slow.runs()), (true, 12, 1));
            for (query, command) in cheap {
                assert_eq!((query.runs(), command.runs()), (1, *replicas));
            }
        }
    });
}

#[test]
fn queries_that_arrive_with_a_slow_one_pass_it_and_all_run_once() {
    simulate(async {
        let cluster = default_cluster(3);
        let _nodes = start_chores(&cluster).await;
        let client = paxos::connect::<Chores>(cluster.settings(0)).await.unwrap();
        let group = client.group().with_timeout(MINUTE);
        // The client moves to the leader by itself, and a link's first request is served alone.
        sleep(SECOND).await;
        group.query(Chore::millis(0)).await.unwrap();

        let queries = [0, 0, 12_000, 0, 0].map(Chore::millis);
        let outcomes = join_all(queries.map(|query| timed(group.query(query)))).await;
        let seconds: Vec<_> = outcomes.iter().map(|(_, seconds)| *seconds).collect();
        assert!(outcomes.iter().all(|(answer, _)| answer.is_ok()), "{outcomes:?}");
        assert!(matches!(seconds[..], [0, 0, 12, ..5, ..5]), "{seconds:?}");
        assert_eq!(queries.map(Chore::runs), [1; 5]);
    });
}

#[test]
#[ignore = "slow"]
fn command_that_is_slow_on_all_replicas_is_sent_once() {
    simulate(async {
        let cluster = default_cluster(4);
        let hosts = start_hosts(&cluster).await;
        let client = paxos::connect_host(cluster.settings(0)).await.unwrap();
        let groups: [Group<Chores>; 3] = [
            client.group(GroupId::new(0)).await.unwrap(),
            client.group(APP_GROUP).await.unwrap(),
            without_replica(&hosts, APP_GROUP).await,
        ];

        for group in groups.map(|group| group.with_timeout(MINUTE)) {
            let before = group.execute(Chore::millis(0)).await.unwrap();
            assert_eq!(timed(group.execute(Chore::millis(4500))).await, (Ok(before + 1), 4));
            sleep(SECOND).await;

            let replicas = hosts.iter().filter_map(|host| host.running_node(group.id()));
            let repeats = replicas
                .map(|node: Arc<Node<Replicated<Chores>>>| node.metrics().commands_repeated);
            assert_eq!(repeats.max(), Some(0));
        }
    });
}

#[test]
#[ignore = "slow"]
fn callers_leave_a_replica_that_hangs_in_a_read() {
    simulate(async {
        let cluster = default_cluster(4);
        let hosts = start_hosts(&cluster).await;
        let client = paxos::connect_host(cluster.settings(0)).await.unwrap();
        let main: Group<Chores> = client.group(GroupId::new(0)).await.unwrap();
        let routed: Group<Chores> = without_replica(&hosts, APP_GROUP).await;

        for group in [main, routed] {
            group.execute(Chore::millis(0)).await.unwrap();
            let mut local = Vec::new();
            for host in &hosts {
                local.push(host.group::<Chores>(group.id()).await.unwrap());
            }
            let leads = |index: &usize| local[*index].leader() == hosts[*index].id();
            let leader = (0..hosts.len()).find(leads).unwrap();

            let hang = local[leader].read(|_| spend(10 * SECOND));
            let calls = async {
                sleep(SECOND / 10).await;
                join!(timed(group.execute(Chore::millis(0))), timed(group.query(Chore::millis(0))))
            };
            let (_, (written, (read, seconds))) = join!(hang, calls);

            assert_eq!(written, (Ok(2), 2));
            assert_eq!((read.is_ok(), seconds), (true, 2));
        }
    });
}

#[test]
fn commands_that_wait_in_the_queue_of_a_blocked_node_move_on() {
    simulate(async {
        let cluster = default_cluster(3);
        let nodes = start_chores(&cluster).await;
        let client = paxos::connect_host(cluster.settings(0)).await.unwrap();
        let group: Group<Chores> = client.group(GroupId::new(0)).await.unwrap();
        group.execute(Chore::millis(0)).await.unwrap();
        let leader = nodes.iter().find(|node| node.group().leader() == node.id()).unwrap();

        let calls = async {
            sleep(SECOND / 10).await;
            join_all((0..50).map(|_| group.execute(Chore::millis(0)))).await
        };
        let (_, outcomes) = join!(leader.read(|_| spend(10 * SECOND)), calls);

        assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
    });
}

/// Blocks an app's real thread twice in a row, with a quick read in between.
async fn block_a_thread() {
    let cluster = TestCluster::new(1).unwrap();
    let nodes = start_chores(&cluster).await;
    let group = nodes[0].group().with_timeout(MINUTE);
    let hasty = group.clone().with_timeout(SECOND / 5);
    let start_read = |is_blocking: bool| {
        let (release, released) = mpsc::channel::<()>();
        let (begin_tx, begun) = tokio::sync::oneshot::channel();
        let read =
            move |_: &Chores| begin_tx.send(()).is_ok() && is_blocking && released.recv().is_ok();
        let group = group.clone();
        (tokio::spawn(async move { group.read(read).await }), begun, release)
    };
    let assert_calls_time_out = async || {
        let calls = async { join!(hasty.execute(Chore::millis(0)), hasty.query(Chore::millis(0))) };
        assert_eq!(timeout(MINUTE / 2, calls).await, Ok((UNKNOWN, TIMED_OUT)));
    };

    group.execute(Chore::millis(0)).await.unwrap();
    let (_first, begun, release_first) = start_read(true);
    begun.await.unwrap();

    let (quick, _begun, _release) = start_read(false);
    sleep(SECOND / 5).await;
    let (_second, begun, _release_second) = start_read(true);
    sleep(SECOND / 5).await;
    assert_calls_time_out().await;

    drop(release_first);
    begun.await.unwrap();
    assert_eq!(timeout(MINUTE / 2, quick).await.unwrap().unwrap(), Ok(false));
    assert_calls_time_out().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow"]
async fn calls_end_while_an_app_blocks_its_thread_beside_one_worker() {
    block_a_thread().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn calls_end_while_an_app_blocks_one_of_two_workers() {
    block_a_thread().await;
}
