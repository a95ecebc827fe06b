//! Serves the snapshots of this host's replicas to the host that takes a backup.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::StreamExt as _;
use paxos_core::codec::encode_snapshot_meta;
use paxos_core::ids::GroupId;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use super::calls::reply;
use super::text;
use crate::error::MakeSnapshotError;
use crate::mailbox::OpenSnapshot;
use crate::node::control;
use crate::service::groups::Groups;
use crate::shared::Shared;
use crate::snapshot::image::{self, ReadMode};
use crate::switch::Incoming;

/// The most snapshots that are open at once. Further calls wait.
const OPEN_MAX: usize = 32;
/// A snapshot is closed if it is not read for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

type Read = oneshot::Sender<Result<Bytes, String>>;

/// The queue of each open snapshot's task, by the number that its reader chose.
pub(in crate::service) struct OpenImages {
    queues: Mutex<BTreeMap<u64, mpsc::Sender<Read>>>,
    permits: Semaphore,
}

impl Default for OpenImages {
    fn default() -> Self {
        Self { queues: Mutex::default(), permits: Semaphore::new(OPEN_MAX) }
    }
}

impl OpenImages {
    fn queues(&self) -> MutexGuard<'_, BTreeMap<u64, mpsc::Sender<Read>>> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a snapshot's next bytes, or none at its end.
    pub(super) async fn read(&self, image: u64) -> Result<Bytes, String> {
        let closed = "the snapshot is no longer open";
        let queue = self.queues().get(&image).cloned().ok_or(closed)?;

        let (read, result) = oneshot::channel();
        queue.send(read).await.map_err(|_| closed)?;
        result.await.map_err(|_| closed)?
    }
}

/// Takes a snapshot and opens it. Returns `None` if the node has applied nothing.
pub(super) async fn open_snapshot(node: &Shared) -> Result<Option<OpenSnapshot>, String> {
    if node.is_diverged() {
        return Err("the replica's state differs from the others'".to_owned());
    }

    match control::make_snapshot(node).await {
        Ok(_) => control::open_snapshot(node).await.map(Some).map_err(text),
        Err(MakeSnapshotError::Nothing) => Ok(None),
        Err(error) => Err(format!("cannot take a snapshot: {error}")),
    }
}

/// Opens a snapshot with every write that was acknowledged before the call. Rule B7.
async fn open_current(
    groups: &Arc<Groups>,
    group: GroupId,
) -> Result<Option<OpenSnapshot>, String> {
    let node = groups.node(group).await.map_err(text)?;
    node.barrier().await.map_err(text)?;
    open_snapshot(&node.shared()).await
}

/// Answers the call that opens a snapshot, and then serves its reads.
pub(super) async fn serve(
    images: &OpenImages,
    groups: &Arc<Groups>,
    group: GroupId,
    image: u64,
    call: Incoming,
) {
    let _permit = images.permits.acquire().await;
    let OpenSnapshot { meta, reader } = match open_current(groups, group).await {
        Ok(Some(snapshot)) => snapshot,
        other => return reply(groups, &call, other.map(|_| Bytes::new())),
    };

    let (queue, mut reads) = mpsc::channel(1);
    images.queues().insert(image, queue);
    reply(groups, &call, Ok(encode_snapshot_meta(&meta)));
    drop(call);

    // The stream ends with an error unless the image matches its digest.
    let mut pieces = image::stream(reader, &meta, ReadMode::BlockingPool);
    while let Ok(Some(read)) = timeout(IDLE_TIMEOUT, reads.recv()).await {
        let piece = pieces.next().await;
        let is_last = !matches!(piece, Some(Ok(_)));
        if read.send(piece.unwrap_or(Ok(Bytes::new())).map_err(text)).is_err() || is_last {
            break;
        }
    }
    images.queues().remove(&image);
}
