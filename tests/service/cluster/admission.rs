//! Bursts and overloads of commands that take time.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use paxos::service::AppType;
use paxos::sim::simulate;
use paxos::{
    App, AppNode, Batch, ClientError, Context, Opener, Rejection, Service, StateMachine,
    TestCluster,
};
use serde::{Deserialize, Serialize};
use tokio::join;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::support::chores::{Chore, Chores, default_cluster, start_chore_tables, start_chores};

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
/// A read at another node waits for about 200 ms of work from each node that takes writes.
const READ_MAX: Duration = Duration::from_millis(1500);
const BUSY: ClientError = ClientError::Rejected(Rejection::Busy);

/// Starts `count` commands at once, and returns the numbers of successes and of refusals.
async fn burst<A: AppType<Request = Chore>>(
    node: &AppNode<A>,
    count: usize,
    millis: u64,
) -> [usize; 2] {
    let chore = Chore::millis(millis);
    let errors = join_all((0..count).map(async |_| node.execute(chore).await.err())).await;
    [None, Some(BUSY)].map(|kind| errors.iter().filter(|error| **error == kind).count())
}

/// Reads ten times a second, and returns the longest time that it took.
async fn slowest_read<A: AppType>(node: &AppNode<A>, seconds: u32) -> Duration {
    let read = async |index| {
        sleep(SECOND / 10 * index).await;
        let began = Instant::now();
        node.read(|_| ()).await.unwrap();
        began.elapsed()
    };
    join_all((0..seconds * 10).map(read)).await.into_iter().max().unwrap()
}

fn cause<A: AppType>(node: &AppNode<A>, name: &str) -> Option<String> {
    let problems = node.probes().report().problems;
    problems.into_iter().find(|problem| problem.name == name).map(|problem| problem.cause)
}

async fn check_bursts<A: AppType<Request = Chore>>(nodes: &[AppNode<A>]) {
    for (writer, reader) in [(0, 1), (1, 2)] {
        assert_eq!(burst(&nodes[writer], 1024, 0).await, [1024, 0]);
        sleep(SECOND).await;

        let ([done, refused], read) =
            join!(burst(&nodes[writer], 1500, 20), slowest_read(&nodes[reader], 6));
        assert!(done >= 220 && done + refused >= 1490, "{done} done, {refused} refused");
        assert!(read < READ_MAX, "{read:?}");

        assert_eq!(burst(&nodes[writer], 220, 20).await, [220, 0]);
    }
}

#[test]
fn slow_burst_leaves_an_app_serving() {
    simulate(async {
        let cluster = default_cluster(3);
        check_bursts(&start_chores(&cluster).await).await;
    });
}

#[test]
#[ignore = "slow"]
fn slow_burst_leaves_tables_serving() {
    simulate(async {
        let cluster = default_cluster(3);
        check_bursts(&start_chore_tables(&cluster).await).await;
    });
}

#[derive(Deserialize, Serialize)]
enum Task {
    Touch(Chore),
    Import(Chore),
}

#[derive(Default, Deserialize, Serialize)]
struct Tasks(Chores);

impl App for Tasks {
    type Command = Task;
    type Reply = u64;

    fn apply(&mut self, context: &Context, task: Task) -> u64 {
        let (Task::Touch(chore) | Task::Import(chore)) = task;
        self.0.apply(context, chore)
    }
}

#[test]
fn import_amid_many_cheap_commands_leaves_an_app_serving() {
    simulate(async {
        let cluster = default_cluster(3);
        let nodes = cluster.start(Tasks::default).await.unwrap();
        for (writer, millis) in [(0, 20), (1, 400)] {
            let node = &nodes[writer];
            let [cheap, slow] = [0, millis].map(Chore::millis);
            let call = async |index| {
                for _ in 0..3 {
                    let _outcome = node.execute(Task::Touch(cheap)).await;
                }
                let task = if index % 4 == 0 { Task::Touch(cheap) } else { Task::Import(slow) };
                let _outcome = node.execute(task).await;
            };

            let (_, read) = join!(join_all((0..1500).map(call)), slowest_read(&nodes[2], 6));
            assert!(read < 3 * SECOND, "{millis} ms: {read:?}");
            sleep(5 * SECOND).await;
        }
    });
}

#[test]
fn health_names_the_cost_while_the_application_is_the_bottleneck() {
    simulate(async {
        let cluster = default_cluster(3);
        let nodes = start_chores(&cluster).await;
        burst(&nodes[0], 50, 20).await;
        sleep(3 * SECOND).await;
        assert_eq!(cause(&nodes[0], "slow_application"), None);

        burst(&nodes[0], 1500, 20).await;
        sleep(SECOND / 5).await;
        for node in &nodes {
            let cause = cause(node, "slow_application").unwrap();
            assert!(cause.contains("a command takes 20."), "{cause}");
            assert!(node.probes().report().ready);
        }
        assert!(cause(&nodes[0], "overloaded").unwrap().starts_with("the state machine"));

        // The warning of an overload outlasts that of the cost, and must keep its cause.
        for _ in 0..60 {
            sleep(SECOND / 4).await;
            let cause = cause(&nodes[0], "overloaded");
            assert!(
                cause.as_ref().is_none_or(|cause| cause.starts_with("the state machine")),
                "{cause:?}"
            );
        }
        assert_eq!(cause(&nodes[0], "slow_application"), None);
    });
}

#[test]
fn health_names_the_cost_of_queries_that_hold_up_commands() {
    simulate(async {
        let cluster = default_cluster(3);
        let nodes = start_chores(&cluster).await;
        let read = async || nodes[1].read(|_| paxos::sim::spend(SECOND)).await.unwrap();
        read().await;
        sleep(3 * SECOND).await;
        assert_eq!(cause(&nodes[1], "slow_application"), None);

        for _ in 0..6 {
            read().await;
        }
        sleep(SECOND / 5).await;
        let found = cause(&nodes[1], "slow_application").unwrap();
        assert!(found.contains("a query takes 1.0s"), "{found}");
        assert_eq!(cause(&nodes[0], "slow_application"), None);

        sleep(15 * SECOND).await;
        assert_eq!(cause(&nodes[1], "slow_application"), None);
    });
}

/// Offers `tenths` of the peak rate at these nodes, and checks the rate and another node's reads.
async fn check_overload<A: AppType<Request = Chore>>(
    nodes: &[AppNode<A>],
    writers: usize,
    millis: u32,
    tenths: u32,
) {
    const SECONDS: u32 = 20;
    let chore = Chore::millis(millis.into());
    let peak = SECONDS * 1000 / millis;
    let began = Instant::now();
    let end = began + SECOND * SECONDS;

    let writing = async {
        let mut calls = Vec::new();
        for index in 0..peak * tenths / 10 {
            sleep_until(began + MILLI * (millis * index * 10 / tenths)).await;
            let node = nodes[index as usize % writers].clone();
            let call = async move { node.execute(chore).await.is_ok() && Instant::now() <= end };
            calls.push(tokio::spawn(call));
        }
        try_join_all(calls).await.unwrap().into_iter().filter(|is_done| *is_done).count()
    };
    let (done, read) = join!(writing, slowest_read(&nodes[2], SECONDS));

    let story =
        format!("{tenths} tenths, {millis} ms, {writers} nodes: {done} of {peak}, {read:?}");
    assert!(done >= peak as usize * 9 / 10 && read < READ_MAX, "{story}");
    sleep(SECOND).await;
}

/// Each has the number of nodes that take writes, the cost in milliseconds, and tenths of the peak.
const OVERLOADS: [(usize, u32, u32); 4] = [(1, 20, 12), (3, 20, 30), (1, 20, 100), (3, 20, 100)];

#[test]
#[ignore = "slow"]
fn overloaded_app_keeps_its_rate_and_fast_reads() {
    simulate(async {
        let cluster = default_cluster(3);
        let nodes = start_chores(&cluster).await;
        for (writers, millis, tenths) in OVERLOADS {
            check_overload(&nodes, writers, millis, tenths).await;
        }
    });
}

#[test]
#[ignore = "slow"]
fn overloaded_tables_keep_their_rate_and_fast_reads() {
    simulate(async {
        let cluster = default_cluster(3);
        let nodes = start_chore_tables(&cluster).await;
        for (writers, millis, tenths) in OVERLOADS {
            check_overload(&nodes, writers, millis, tenths).await;
        }
    });
}

#[test]
#[ignore = "long: repeats the overloads with cheaper commands"]
fn overload_of_cheaper_commands_keeps_the_rate_and_fast_reads() {
    for (writers, tenths) in [(3, 12), (1, 30), (3, 100)] {
        simulate(async move {
            let cluster = default_cluster(3);
            check_overload(&start_chores(&cluster).await, writers, 1, tenths).await;
        });
        simulate(async move {
            let cluster = default_cluster(3);
            check_overload(&start_chore_tables(&cluster).await, writers, 1, tenths).await;
        });
    }
}

#[test]
fn callers_that_give_up_make_no_room_in_the_log() {
    simulate(async {
        let cluster = default_cluster(3);
        let nodes = start_chores(&cluster).await;
        let chore = Chore::new(2 * SECOND);
        nodes[0].execute(chore).await.unwrap();

        for _ in 0..100 {
            let (outcome, ()) =
                join!(timeout(SECOND / 5, nodes[0].execute(chore)), sleep(SECOND / 5));
            assert!(!matches!(outcome, Ok(Ok(_))));
        }
        sleep(7 * SECOND).await;
        assert!(slowest_read(&nodes[1], 1).await < SECOND);
    });
}

#[test]
fn remote_clients_that_retry_keep_the_rate() {
    simulate(async {
        let cluster = default_cluster(3);
        let nodes = start_chores(&cluster).await;
        for node in &nodes {
            node.serve_clients();
        }
        let client = paxos::connect::<Chores>(cluster.settings(0)).await.unwrap();
        let chore = Chore::millis(20);
        let end = Instant::now() + 24 * SECOND;

        let call = async |_| {
            let mut done = 0;
            while Instant::now() < end {
                match client.execute(chore).await {
                    Ok(_) => done += u32::from(Instant::now() <= end),
                    Err(_) => sleep(SECOND / 2).await,
                }
            }
            done
        };
        let (done, read) = join!(join_all((0..500).map(call)), slowest_read(&nodes[2], 24));

        let done: u32 = done.into_iter().sum();
        assert!(done >= 1080 && read < READ_MAX, "{done} of 1200, {read:?}");
    });
}

/// Takes a time for each command that a query sets, so that it can differ between nodes.
#[derive(Default)]
struct Paced(std::sync::Mutex<Duration>);

#[paxos::async_trait]
impl StateMachine for Paced {
    type Command = ();
    type Reply = ();
    type Query = Option<Duration>;
    type Answer = ();

    async fn apply(&mut self, batch: Batch<()>) -> Vec<()> {
        let cost = *self.0.get_mut().unwrap();
        sleep(cost * batch.commands.len() as u32).await;
        batch.commands
    }

    async fn query(&self, cost: Option<Duration>) {
        if let Some(cost) = cost {
            *self.0.lock().unwrap() = cost;
        }
    }
}

/// Starts three nodes with these costs in milliseconds. The first leads.
async fn start_paced(cluster: &TestCluster, costs: [u32; 3]) -> Vec<Service<Paced>> {
    let open = |settings| Opener::new(settings).machine(Paced::default());
    let mut nodes = cluster.start_with(open).await.unwrap();
    nodes.sort_by_key(|node| node.id() != node.leader());

    for (node, cost) in nodes.iter().zip(costs) {
        node.client().await.unwrap().query(Some(MILLI * cost)).await.unwrap();
    }
    nodes
}

/// **F10** A replica that keeps up with the log, but has more than one slot and 400 ms of work left
/// to apply, reports the excess to the leader. It then counts as backlogged for that long, and at
/// most for 200 ms. While another replica is backlogged, and the voters that are not do not form an
/// accept quorum, the leader holds back the commands of nodes that are not backlogged.
#[test]
#[ignore = "slow"]
fn rate_is_that_of_a_quorum() {
    // The costs, the node that writes, and the one that completes the fastest quorum.
    for (costs, writer, median) in
        [([5, 20, 20], 0, 1), ([20, 5, 20], 1, 2), ([5, 5, 20], 0, 1), ([20, 5, 5], 1, 2)]
    {
        simulate(async move {
            let cluster = default_cluster(3);
            let nodes = start_paced(&cluster, costs).await;
            let client = nodes[writer].client().await.unwrap();
            let end = Instant::now() + 20 * SECOND;

            let write = async |_| {
                let mut done = 0;
                while Instant::now() < end {
                    done += u32::from(client.execute(()).await.is_ok());
                }
                done
            };
            let done: u32 = join_all((0..64).map(write)).await.into_iter().sum();

            let began = Instant::now();
            let read = nodes[median].client().await.unwrap().query(None).await;
            let story = format!("{costs:?}: {done} done, {read:?} after {:?}", began.elapsed());
            assert!(done >= 18_000 / costs[median], "{story}");
            // The median has at most two batches of 64 commands left.
            assert!(read.is_ok() && began.elapsed() < 3 * SECOND, "{story}");
        });
    }
}

#[test]
fn slow_job_at_any_node_leaves_room_for_cheap_commands_at_any() {
    simulate(async {
        let cluster = default_cluster(3);
        let mut nodes = start_chores(&cluster).await;
        nodes[0].execute(Chore::millis(0)).await.unwrap();
        nodes.sort_by_key(|node| node.group().leader() != node.id());

        for (slow, cheap, callers, millis) in
            [(0, 1, 1, 500), (1, 0, 1, 500), (0, 0, 1, 1000), (1, 0, 120, 20)]
        {
            let end = Instant::now() + 8 * SECOND;
            let job = async |_| {
                while Instant::now() < end {
                    nodes[slow].execute(Chore::millis(millis)).await.unwrap();
                }
            };
            let round = async |round: u32| {
                sleep(SECOND / 10 * round).await;
                burst(&nodes[cheap], 10, 0).await
            };

            let (_, rounds) = join!(join_all((0..callers).map(job)), join_all((0..80).map(round)));

            assert_eq!(rounds, [[10, 0]; 80], "{callers} of {millis} ms at {slow}, beside {cheap}");
        }
    });
}

#[test]
fn slow_burst_soon_after_a_cheap_one_leaves_the_nodes_serving() {
    simulate(async {
        let cluster = default_cluster(3);
        let nodes = start_chores(&cluster).await;
        assert_eq!(burst(&nodes[0], 1024, 0).await, [1024, 0]);
        sleep(100 * MILLI).await;

        let (_, read) = join!(burst(&nodes[0], 1000, 20), slowest_read(&nodes[1], 6));

        assert!(read < READ_MAX, "{read:?}");
    });
}

#[test]
fn leader_does_not_wait_for_followers_that_run_queries() {
    simulate(async {
        let cluster = default_cluster(3);
        let nodes = start_chores(&cluster).await;
        nodes[0].execute(Chore::millis(0)).await.unwrap();
        let (leaders, followers): (Vec<_>, Vec<_>) =
            nodes.iter().partition(|node| node.group().leader() == node.id());
        let queries = followers.iter().map(|node| node.read(|_| paxos::sim::spend(4 * SECOND)));
        let writes = async {
            for _ in 0..200 {
                timeout(SECOND, leaders[0].execute(Chore::millis(10))).await.unwrap().unwrap();
            }
        };

        let (answers, ()) = join!(try_join_all(queries), writes);

        answers.unwrap();
    });
}
