//! Closures that run on their callers' tasks.

use std::time::Duration;

use futures::future::join_all;
use paxos_core::ids::Slot;
use paxos_env::cost::spend;
use tokio::join;
use tokio::time::{Instant, sleep};

use super::simulate;
use super::support::nodes::{Site, Words, say};
use crate::runtime::pipeline::direct_reads::QUICK_RUNS;
use crate::service::AppNode;
use crate::types::error::{ClientError, Rejection};
use crate::types::request::Consistency;

const SECOND: Duration = Duration::from_secs(1);
const ANY_STATE: Consistency = Consistency::AtLeast(Slot::ZERO);

tokio::task_local! {
    static CALLER: ();
}

/// Does `work` in a closure. Returns the count of "word", and whether it ran on this task.
async fn look(
    node: &AppNode<Words>,
    consistency: Consistency,
    work: fn(),
) -> Result<(u64, bool), ClientError> {
    let read = move |words: &Words| {
        work();
        (words.0.get("word").copied().unwrap_or_default(), CALLER.try_with(|()| ()).is_ok())
    };
    CALLER.scope((), node.read_with(consistency, read)).await
}

async fn prove_quick(node: &AppNode<Words>) {
    for _ in 0..QUICK_RUNS {
        let (_, is_direct) = look(node, Consistency::Linearizable, || ()).await.unwrap();
        assert!(!is_direct);
    }
}

/// **R15** Reads on their callers' tasks share one request to the driver. A read joins it only until
/// the driver takes it, which is before the driver reads its clock and requests a read index.
#[test]
fn concurrent_reads_at_a_follower_see_every_acknowledged_write() {
    simulate(async {
        let site = Site::new().await;
        let nodes = site.founded().await;
        for (writer, reader) in [(0, 1), (1, 2), (2, 0)].map(|(a, b)| (&nodes[a], &nodes[b])) {
            prove_quick(reader).await;
            let acknowledged = core::cell::Cell::new(0);
            let write = async {
                for _ in 0..30 {
                    acknowledged.set(say(writer, "word").await);
                }
            };
            let reads = (0..300).map(async |index| {
                sleep(Duration::from_millis(index / 2)).await;
                let least = acknowledged.get();
                let (count, is_direct) =
                    look(reader, Consistency::Linearizable, || ()).await.unwrap();
                assert!(count >= least, "{count} after {least}");
                is_direct
            });

            let ((), were_direct) = join!(write, join_all(reads));
            assert!(were_direct.iter().filter(|is_direct| **is_direct).count() > 250);
        }
    });
}

#[test]
fn stale_read_ends_with_its_lag_and_no_read_outlives_the_node() {
    simulate(async {
        let site = Site::new().await;
        let nodes = site.founded().await;
        let stale = Consistency::Stale { lag_max: 100 * SECOND };
        for node in &nodes {
            prove_quick(node).await;
            assert_eq!(look(node, stale, || ()).await, Ok((0, true)));
        }
        for node in &nodes[1..] {
            node.shutdown().await.unwrap();
        }
        assert!(look(&nodes[1], ANY_STATE, || ()).await.is_err());

        assert!(look(&nodes[0], stale, || ()).await.is_ok());
        sleep(100 * SECOND).await;
        for consistency in [stale, Consistency::Linearizable, Consistency::AtLeast(Slot::MAX)] {
            let began = Instant::now();
            assert!(look(&nodes[0], consistency, || ()).await.is_err());
            assert_eq!(began.elapsed().as_secs(), 5, "{consistency:?}");
        }
    });
}

/// **R16** A read runs on its caller's task only between two pieces of the apply task's work, and
/// only if the replica may show all of its state. Every other read is answered by the apply task.
#[test]
fn closure_that_turns_slow_holds_up_only_commands_and_then_times_out_again() {
    simulate(async {
        let site = Site::new().await;
        let nodes = site.founded().await;
        prove_quick(&nodes[0]).await;
        let slow = || spend(20 * SECOND);

        let write = async |node: &AppNode<Words>| {
            sleep(SECOND).await;
            node.execute("word".to_owned()).await.is_ok()
        };
        let outcomes = join!(look(&nodes[0], ANY_STATE, slow), write(&nodes[0]), write(&nodes[1]));
        assert_eq!(outcomes, (Ok((0, true)), false, true));

        let timed_out = Err(ClientError::Rejected(Rejection::TimedOut));
        assert_eq!(look(&nodes[0], ANY_STATE, slow).await, timed_out);
    });
}

#[test]
fn closures_that_turn_slow_together_run_one_after_another() {
    simulate(async {
        let site = Site::new().await;
        let nodes = site.founded().await;
        prove_quick(&nodes[0]).await;

        let began = Instant::now();
        let outcomes = join_all((0..3).map(|_| look(&nodes[0], ANY_STATE, || spend(SECOND)))).await;
        assert_eq!(outcomes, [true, false, false].map(|is_direct| Ok((0, is_direct))));
        assert_eq!(began.elapsed().as_secs(), 3);
    });
}

#[test]
fn panic_fails_only_its_read_and_a_doubted_state_is_not_lent() {
    simulate(async {
        let site = Site::new().await;
        let nodes = site.founded().await;
        prove_quick(&nodes[0]).await;

        let failed = look(&nodes[0], ANY_STATE, || panic!("a bug")).await.unwrap_err();
        assert!(failed.to_string().contains("panicked: a bug"), "{failed}");
        assert_eq!(say(&nodes[0], "word").await, 1);
        assert_eq!(look(&nodes[0], ANY_STATE, || ()).await, Ok((1, true)));

        let node = nodes[0].node().unwrap();
        node.shared().visibility.change(|facts| facts.is_stuck = true);
        assert_ne!(look(&nodes[0], ANY_STATE, || ()).await, Ok((1, true)));
    });
}
