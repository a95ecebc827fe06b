//! Leaders that cannot do their job.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::join_all;
use paxos_core::ids::Priority;
use testkit::eventually;
use tokio::sync::oneshot;

use super::support::nodes::{Site, start_ready};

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

    // On a loaded machine, a request may time out before it runs.
    let start_read = async || {
        let (started_tx, started_rx) = oneshot::channel();
        let (release, released) = std::sync::mpsc::channel::<()>();
        let read = nodes[0].read(move |_| {
            started_tx.send(()).is_ok() && tokio::task::block_in_place(|| released.recv().is_ok())
        });
        tokio::select! {
            _ = read => None,
            started = started_rx => started.is_ok().then_some(release),
        }
    };
    let release = eventually("a read that blocks", start_read).await;

    eventually("another leader's task", async || (!runs_on_first()).then_some(())).await;
    eventually("a reply", async || nodes[1].execute("progress".to_owned()).await.ok()).await;
    has_livez(503).await;
    assert!(nodes[0].health().is_live());

    drop(release);
    has_livez(200).await;
}
