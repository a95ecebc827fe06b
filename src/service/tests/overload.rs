//! Runtimes that an application floods or blocks.
#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use testkit::{PATIENCE, eventually};

use super::support::nodes::{Site, Words};
use crate::service::{AppNode, TestCluster};

/// The tasks of a flood. Each takes a millisecond or more, so they would outlast the test.
const FLOOD_TASKS: usize = 200_000;
const FLOOD_TASK_TIME: Duration = Duration::from_millis(1);

/// Waits without the runtime, and returns whether `condition` came to hold.
fn holds_soon(mut condition: impl FnMut() -> bool) -> bool {
    let begin = Instant::now();
    while !condition() && begin.elapsed() < PATIENCE {
        std::thread::sleep(Duration::from_millis(10));
    }
    condition()
}

fn frames_received(node: &AppNode<Words>) -> u64 {
    node.node().unwrap().metrics().transport.frames_received
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn heartbeats_pass_the_tasks_that_flood_the_runtime() {
    let site = Site::new().await;
    let nodes = site.founded().await;
    let is_over = Arc::new(AtomicBool::new(false));
    let finished = Arc::new(AtomicUsize::new(0));

    for index in 0..FLOOD_TASKS {
        let is_over = Arc::clone(&is_over);
        let finished = Arc::clone(&finished);
        tokio::spawn(async move {
            if is_over.load(SeqCst) {
                return;
            }
            std::thread::sleep(FLOOD_TASK_TIME);
            finished.fetch_add(1, SeqCst);

            // A worker whose queue overflows moves tasks to the end of the global queue.
            if index % 16 == 0 {
                (0..512).for_each(|_| drop(tokio::spawn(async {})));
            }
        });
    }

    let has_begun = holds_soon(|| finished.load(SeqCst) > 1000);
    let before = nodes.each_ref().map(frames_received);
    let all_hear = || nodes.iter().zip(before).all(|(node, was)| frames_received(node) > was + 20);
    let have_heard = holds_soon(all_hear);
    is_over.store(true, SeqCst);

    assert!(has_begun && have_heard);
    assert!(finished.load(SeqCst) < FLOOD_TASKS / 2, "the heartbeats waited for the flood");
}

#[tokio::test]
async fn first_slow_call_on_a_runtime_with_one_thread_delays_no_heartbeat() {
    let cluster = TestCluster::new(3).unwrap();
    let nodes = cluster.start(Words::default).await.unwrap();
    let is_blocked = Arc::new(AtomicBool::new(false));

    let flag = Arc::clone(&is_blocked);
    let blocking = nodes[0].read(move |_| {
        flag.store(true, SeqCst);
        holds_soon(|| !flag.load(SeqCst))
    });
    let releasing = async {
        eventually("the slow call", async || is_blocked.load(SeqCst).then_some(())).await;
        let before = frames_received(&nodes[0]);
        eventually("heartbeats", async || (frames_received(&nodes[0]) > before).then_some(()))
            .await;
        is_blocked.store(false, SeqCst);
    };

    let (was_released, ()) = tokio::join!(blocking, releasing);
    assert_eq!(was_released, Ok(true));
}
