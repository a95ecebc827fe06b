//! Leaders' tasks that panic.

use paxos::sim::simulate;
use testkit::{PATIENCE, eventually};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::support::counters::{Counter, patient_cluster};

struct PanicOnDrop;

impl Drop for PanicOnDrop {
    fn drop(&mut self) {
        std::panic::resume_unwind(Box::new("a lock is poisoned"));
    }
}

#[test]
fn task_that_panics_once_runs_again_under_the_same_leader_and_is_reported() {
    simulate(async {
        let cluster = patient_cluster(3);
        let nodes = cluster.start(Counter::default).await.unwrap();
        let (restarts_tx, mut restarts) = mpsc::unbounded_channel();
        let mut tasks = Vec::new();
        for (index, node) in nodes.iter().enumerate() {
            let restarts_tx = restarts_tx.clone();
            let mut previous = None;
            tasks.push(node.while_leading(move |leading| {
                let is_restart = previous.replace(leading) == Some(leading);
                let restarts_tx = restarts_tx.clone();
                async move {
                    if !is_restart {
                        // Printing a backtrace could take long enough to cause an election.
                        std::panic::resume_unwind(Box::new("the mail server is down"));
                    }
                    let _guard = PanicOnDrop;
                    restarts_tx.send(index).unwrap();
                    std::future::pending::<()>().await;
                }
            }));
        }

        let index = timeout(PATIENCE, restarts.recv()).await.unwrap().unwrap();
        let leader = &nodes[index];
        let problem =
            || leader.problems().list().into_iter().find(|it| it.name == "leader_task_panicked");
        assert!(problem().unwrap().cause.contains("the mail server is down"));
        let metrics = leader.prometheus();
        assert!(metrics.contains("\npaxos_leader_task_panics_total 1\n"), "{metrics}");
        assert!(metrics.contains("paxos_problem{name=\"leader_task_panicked\""), "{metrics}");

        tasks[index].cancel();
        eventually("the problem's end", async || problem().is_none().then_some(())).await;
        assert!(leader.prometheus().contains("\npaxos_leader_task_panics_total 2\n"));
    });
}
