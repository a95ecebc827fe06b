//! Work that calls `spend` takes simulated time, and holds up only what waits for it.

use std::time::Duration;

use futures::future::join_all;
use paxos::sim::simulate;
use paxos::sim::{Question, Simulation};
use tokio::join;
use tokio::time::{Instant, sleep};

use crate::support::chores::{
    Bulk, Chore, Chores, default_cluster, done, start_chore_tables, start_chores,
};

const SECOND: Duration = Duration::from_secs(1);

/// Returns the result of `call`, and the whole seconds that it took.
async fn timed<T>(call: impl Future<Output = T>) -> (T, u64) {
    let began = Instant::now();
    (call.await, began.elapsed().as_secs())
}

#[test]
fn slow_command_of_an_app_holds_up_its_reads() {
    simulate(async {
        let cluster = default_cluster(3);
        let nodes = start_chores(&cluster).await;
        let chore = Chore::new(3 * SECOND);

        let read = async {
            sleep(SECOND).await;
            nodes[1].read(|chores| chores.done).await
        };
        let outcomes = join!(timed(nodes[0].execute(chore)), timed(read));

        assert_eq!(outcomes, ((Ok(1), 3), (Ok(1), 3)));
        assert_eq!(chore.runs(), 3);
    });
}

#[test]
fn slow_query_of_an_app_holds_up_only_its_node() {
    simulate(async {
        let cluster = default_cluster(3);
        let nodes = start_chores(&cluster).await;
        let group = nodes[0].group();

        let write = async |node: usize| {
            sleep(SECOND).await;
            nodes[node].execute(Chore::millis(0)).await.unwrap();
        };
        let query = group.query(Chore::new(3 * SECOND));
        let outcomes = join!(timed(query), timed(write(0)), timed(write(1)));

        assert_eq!(outcomes, ((Ok(0), 3), ((), 3), ((), 1)));
    });
}

#[test]
fn slow_queries_of_tables_run_beside_commands_and_each_other() {
    simulate(async {
        let cluster = default_cluster(1);
        let nodes = start_chore_tables(&cluster).await;
        let group = nodes[0].group();

        let queries = join_all([2, 3].map(|cost| timed(group.query(Chore::new(cost * SECOND)))));
        let write = async {
            sleep(SECOND / 2).await;
            nodes[0].execute(Chore::new(SECOND)).await.unwrap().unwrap();
            nodes[0].read(done).await
        };
        let (answers, written) = join!(queries, timed(write));

        assert_eq!(answers, [(Ok(0), 2), (Ok(0), 3)]);
        assert_eq!(written, (Ok(1), 1));
    });
}

#[test]
fn costs_below_a_millisecond_keep_their_mean() {
    simulate(async {
        let cluster = default_cluster(1);
        let nodes = start_chores(&cluster).await;
        let group = nodes[0].group();

        let chore = Chore::new(Duration::from_micros(300));
        let began = Instant::now();
        let answers = join_all((0..1000).map(|_| group.query(chore))).await;

        assert!(answers.iter().all(Result::is_ok));
        let millis = began.elapsed().as_millis();
        assert!(millis >= 250 && (millis < 400 || !paxos_env::is_simulated()), "{millis} ms");
    });
}

#[test]
fn restart_takes_the_time_of_a_large_state() {
    simulate(async {
        let cluster = default_cluster(1);
        let large = || Chores { done: 0, bulk: Bulk(SECOND) };
        let nodes = cluster.start(large).await.unwrap();
        nodes[0].execute(Chore::millis(0)).await.unwrap();

        let (node, seconds) = timed(Box::pin(cluster.restart(0, large()))).await;

        assert_eq!(node.unwrap().read(|chores| chores.done).await, Ok(1));
        assert!(seconds >= 2, "the state is written and read, but that took {seconds} s");
    });
}

#[test]
fn slow_commands_hold_up_simulated_nodes_until_the_faults_end() {
    let unknown_outcomes = |cost| {
        let chore = Chore::new(cost);
        let simulation = Simulation::for_app(Chores::default, move |_| Question::Command(chore));
        simulation.seeds(0..4).run().unwrap().totals.unknown
    };

    assert!(unknown_outcomes(3600 * SECOND) > unknown_outcomes(Duration::ZERO));
}
