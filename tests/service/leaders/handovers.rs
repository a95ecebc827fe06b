//! Leaders that cannot do their job.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::join_all;
use paxos_core::ids::Priority;
use testkit::eventually;

use crate::support::nodes::{Site, say, start_ready};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_task_moves_away_from_a_read_that_never_returns() {
    let site = Site::new().await;
    let settings = |index| {
        let mut settings = site.settings(index);
        settings.config.priority = Priority::new(u8::from(index == 0));
        settings.node.request_timeout = Duration::from_secs(2);
        settings.livez_stall = Some(Duration::from_secs(2));
        settings
    };
    let nodes = join_all((0..3).map(|index| start_ready(settings(index)))).await;
    let runner = Arc::new(AtomicUsize::new(usize::MAX));
    for (index, node) in nodes.iter().enumerate() {
        let runner = Arc::clone(&runner);
        node.while_leading(move |_| {
            runner.store(index, Ordering::SeqCst);
            core::future::pending()
        });
    }
    let runs_on_first = || runner.load(Ordering::SeqCst) == 0;
    let has_livez = async |status| {
        let look = async || (nodes[0].probes().get("/livez").status == status).then_some(());
        eventually(&format!("/livez to give {status}"), look).await;
    };
    eventually("the preferred leader", async || runs_on_first().then_some(())).await;

    let (release, released) = std::sync::mpsc::channel::<()>();
    let read = nodes[0].read(move |_| tokio::task::block_in_place(|| released.recv().is_ok()));
    let observe = async {
        eventually("another leader's task", async || (!runs_on_first()).then_some(())).await;
        say(&nodes[1], "progress").await;
        has_livez(503).await;
        assert!(nodes[0].health().is_live());
        drop(release);
    };
    drop(futures::join!(read, observe));
    has_livez(200).await;
}
