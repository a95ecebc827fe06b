//! `Maintenance/Snapshot`, which streams a backup to `etcdctl snapshot save`.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use etcd_api::messages::ResponseHeader;
use futures::stream::{self, BoxStream, Stream, StreamExt as _};
use prost::Message;
use tokio::sync::mpsc;
use tonic::Status;

use crate::api::cluster::ETCD_VERSION;
use crate::backup;
use crate::member::machine::{Answer, Query};
use crate::member::{Freshness, Member};

/// Maximum number of calls in progress. Each has a thread, and keeps its state from being freed.
pub(crate) const CALLS_MAX: usize = 4;
/// Pieces that are encoded ahead of the client.
const PIECES_AHEAD: usize = 4;

#[derive(Clone, Copy, Message, PartialEq)]
pub(crate) struct SnapshotRequest {}

#[derive(Clone, Message, PartialEq)]
pub(crate) struct SnapshotResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(uint64, tag = "2")]
    remaining_bytes: u64,
    #[prost(bytes = "bytes", tag = "3")]
    blob: Bytes,
    #[prost(string, tag = "4")]
    version: String,
}

/// Streams the state with every acknowledged write. Fails without a quorum.
pub(crate) async fn save(
    member: Member,
    _: impl Stream<Item = Result<SnapshotRequest, Status>> + Send,
) -> Result<BoxStream<'static, Result<SnapshotResponse, Status>>, Status> {
    let permit = Arc::clone(&member.snapshots).try_acquire_owned().map_err(|_| {
        Status::resource_exhausted(format!(
            "this member is already sending {CALLS_MAX} snapshots: retry when one has finished"
        ))
    })?;

    let Answer::Store(store) = member.ask(Freshness::Linearizable, Query::Store).await? else {
        return Err(Status::internal("the answer type does not match the query"));
    };

    let header = Some(member.header(store.revision()));
    let (sender, mut pieces) = mpsc::channel(PIECES_AHEAD);
    // Not in the runtime's pool: a client that stops reading must not delay the process's exit.
    let encoding = std::thread::Builder::new().name("snapshot-save".to_owned()).spawn(move || {
        let send = |blob, remaining_bytes| {
            let piece =
                SnapshotResponse { header, remaining_bytes, blob, version: ETCD_VERSION.into() };
            sender.blocking_send(Ok(piece)).map_err(|_| io::ErrorKind::BrokenPipe.into())
        };
        if let Err(error) = backup::write(&store, send) {
            // Fails if the client has left.
            let _sent = sender.blocking_send(Err(Status::internal(error.to_string())));
        }
        drop((store, permit));
    });
    encoding.map_err(|error| Status::resource_exhausted(format!("no thread: {error}")))?;
    Ok(stream::poll_fn(move |context| pieces.poll_recv(context)).boxed())
}
