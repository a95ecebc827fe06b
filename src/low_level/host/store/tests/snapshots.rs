//! Tests of the shared snapshot threads.

use std::time::Instant;

use futures::{StreamExt, stream};
use paxos_storage::MemoryStorage;

use super::*;
use crate::runtime::mailbox::{Image, SnapshotEvent, SnapshotJob};
use crate::runtime::snapshot::tests::meta;
use crate::types::machine::SnapshotStream;

/// A group that is making a snapshot.
struct Making {
    init: SnapshotInit,
    events: mpsc::UnboundedReceiver<WorkerEvent>,
    end: oneshot::Receiver<()>,
}

impl Making {
    fn start(store: &Store, group: u64, image: SnapshotStream) -> Self {
        let mut storage = MemoryStorage::formatted(format(group));
        storage.recover(1).unwrap();

        let (done, events) = mpsc::unbounded_channel();
        let mut init = SnapshotInit::default();
        let end = store.start_snapshots(storage.snapshots().unwrap(), id(group), done, &mut init);
        let meta = paxos_core::snapshot::SnapshotMeta { group: id(group), ..meta(1, 0) };
        let job = SnapshotJob::Make {
            meta,
            head: Bytes::new(),
            image: Image(image),
            expected_bytes: None,
            is_paced: true,
        };
        init.jobs_tx.as_ref().unwrap().push(job);
        Self { init, events, end }
    }

    /// Returns the size of the finished image.
    async fn made(&mut self) -> u64 {
        let event = next(&mut self.events).await;
        let WorkerEvent::Snapshot(SnapshotEvent::Made(made)) = event else { panic!("{event:?}") };
        made.unwrap().bytes
    }
}

fn pieces(count: usize, bytes: usize) -> SnapshotStream {
    stream::iter((0..count).map(move |_| Ok(Bytes::from(vec![0; bytes])))).boxed()
}

#[tokio::test]
async fn waiting_blocking_and_panicking_images_do_not_stall_another_group() {
    let (store, _gate) = Gate::open(u64::MAX).await;
    let (wake, woken) = tokio::sync::watch::channel(false);
    let waits = |group| {
        let mut woken = woken.clone();
        let piece = async move {
            woken.wait_for(|woken| *woken).await.unwrap();
            // A stream may use its runtime.
            tokio::time::sleep(Duration::from_millis(1)).await;
            Ok(Bytes::from_static(b"late"))
        };
        Making::start(&store, group, stream::once(piece).boxed())
    };

    let mut waiting: Vec<_> = (10..14).map(waits).collect();
    let (unblock, blocked) = std_mpsc::channel::<()>();
    let blocks = stream::once(async move { Ok(blocked.recv().map(|()| Bytes::new()).unwrap()) });
    let mut blocking = Making::start(&store, 1, blocks.boxed());
    let mut panicking = Making::start(&store, 2, stream::poll_fn(|_| panic!("no image")).boxed());
    let event = next(&mut panicking.events).await;
    assert!(matches!(event, WorkerEvent::Failed(StopReason::Panicked(_))), "{event:?}");

    let mut healthy = Making::start(&store, 3, pieces(8, 100_000));
    assert_eq!(healthy.made().await, 800_000);
    drop(healthy.init);
    drop(timeout(PATIENCE, healthy.end).await.unwrap());
    wake.send_replace(true);

    for group in &mut waiting {
        assert_eq!(group.made().await, 4);
    }

    unblock.send(()).unwrap();
    assert_eq!(blocking.made().await, 0);
    store.close().await;
    drop(timeout(PATIENCE, blocking.end).await.unwrap());
}

#[tokio::test]
async fn images_of_all_groups_share_the_write_rate() {
    let options = NodeOptions { snapshot_write_bytes_per_second: 1 << 20, ..Default::default() };
    let store = open(MemoryStorage::formatted(format(1)), &options, u64::MAX).await;
    let begin = Instant::now();
    let start = |group| Making::start(&store, group, pieces(1, 64 << 10));
    for mut group in (1..=10).map(start).collect::<Vec<_>>() {
        assert_eq!(group.made().await, 64 << 10);
    }

    // Each thread's last burst need not have been paid for.
    assert!(begin.elapsed() >= Duration::from_millis(500), "{:?}", begin.elapsed());
}
