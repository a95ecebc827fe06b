//! Serves the snapshots of this host's replicas to the host that takes a backup.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use futures::stream::Fuse;
use parking_lot::{Mutex, MutexGuard};
use paxos_core::codec::encode_snapshot_meta;
use paxos_core::ids::GroupId;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use super::calls::reply;
use super::text;
use crate::equal_states::visibility::Use;
use crate::low_level::node::access::NodeAccess;
use crate::runtime::mailbox::OpenSnapshot;
use crate::runtime::snapshot::image::{self, ReadMode};
use crate::runtime::switch::{CALL_BYTES_MAX, Incoming};
use crate::service::groups::Groups;
use crate::types::error::MakeSnapshotError;
use crate::types::machine::SnapshotStream;

/// The most snapshots that are open at once. Further calls wait.
const OPEN_MAX: usize = 32;
/// A snapshot is closed if it is not read for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

type Read = oneshot::Sender<Result<Bytes, String>>;

/// The queue of each open snapshot's task, by the number that its reader chose.
pub(crate) struct OpenImages {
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
        self.queues.lock()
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

/// Takes a snapshot of the state as it is, and opens it. Returns `None` if the node has applied nothing.
pub(super) async fn open_snapshot(node: &NodeAccess) -> Result<Option<OpenSnapshot>, String> {
    node.refusal(Use::Export).map_or(Ok(()), Err).map_err(text)?;
    match node.open_image().await {
        Ok(image) => Ok(Some(image)),
        Err(MakeSnapshotError::Nothing) => Ok(None),
        Err(error) => Err(format!("cannot take a snapshot: {error}")),
    }
}

/// Opens a snapshot with every write that was acknowledged before the call. Rule B7.
pub(super) async fn open_current(
    groups: &Arc<Groups>,
    group: GroupId,
) -> Result<Option<OpenSnapshot>, String> {
    let node = groups.node(group).await.map_err(text)?;
    node.barrier().await.map_err(text)?;
    let node = node.access();
    let Some(image) = open_snapshot(&node).await? else { return Ok(None) };
    node.confirm_image(image.meta.slot).await.map_err(text)?;
    Ok(Some(image))
}

/// Answers the call that opens a snapshot, and then serves its reads.
pub(super) async fn serve(
    images: &OpenImages,
    groups: &Arc<Groups>,
    opening: impl Future<Output = Result<Option<OpenSnapshot>, String>>,
    image: u64,
    call: Incoming,
) {
    let _permit = images.permits.acquire().await;
    let OpenSnapshot { meta, reader } = match opening.await {
        Ok(Some(snapshot)) => snapshot,
        other => return reply(groups, &call, other.map(|_| Bytes::new())),
    };

    let (queue, mut reads) = mpsc::channel(1);
    images.queues().insert(image, queue);
    reply(groups, &call, Ok(encode_snapshot_meta(&meta)));
    drop(call);

    let mut chunks = Chunks {
        pieces: image::stream(reader, &meta, ReadMode::BlockingPool).fuse(),
        buffer: BytesMut::new(),
        // The transport's frames are known to hold a batch.
        bytes_max: groups.settings.config.batch_bytes_max.min(CALL_BYTES_MAX / 2),
    };
    loop {
        // Each chunk is read while the backup writes the one before it.
        let chunk = chunks.next().await;
        let Ok(Some(read)) = timeout(IDLE_TIMEOUT, reads.recv()).await else { break };
        let has_more = chunk.as_ref().is_ok_and(|chunk| !chunk.is_empty());
        if read.send(chunk).is_err() || !has_more {
            break;
        }
    }
    images.queues().remove(&image);
}

/// An image, cut to the size of a reply.
struct Chunks {
    /// Ends with an error unless the image matches its digest.
    pieces: Fuse<SnapshotStream>,
    buffer: BytesMut,
    bytes_max: usize,
}

impl Chunks {
    async fn next(&mut self) -> Result<Bytes, String> {
        while self.buffer.len() < self.bytes_max
            && let Some(piece) = self.pieces.next().await
        {
            self.buffer.extend_from_slice(&piece.map_err(text)?);
        }
        Ok(self.buffer.split_to(self.buffer.len().min(self.bytes_max)).freeze())
    }
}
