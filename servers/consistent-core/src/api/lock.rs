//! The `Lock` service.

use bytes::Bytes;
use etcd_api::messages::{DeleteRangeRequest, ResponseHeader};
use prost::Message;
use tonic::Status;

use crate::api::keys;
use crate::api::queue::{self, Contender, Queue};
use crate::api::services::HeaderOnly;
use crate::api::watch::Needs;
use crate::member::Member;

#[derive(Clone, Message, PartialEq)]
pub(super) struct LockRequest {
    #[prost(bytes = "bytes", tag = "1")]
    name: Bytes,
    #[prost(int64, tag = "2")]
    lease: i64,
}

#[derive(Clone, Message, PartialEq)]
pub(super) struct LockResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
}

#[derive(Clone, Message, PartialEq)]
pub(super) struct UnlockRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
}

/// Waits for the lock, and returns the key that holds it.
pub(super) async fn lock(
    member: Member,
    LockRequest { name, lease }: LockRequest,
    needs: Needs,
) -> Result<LockResponse, Status> {
    let contender = Contender { queue: Queue::named(&name), lease, value: Bytes::new(), needs };
    let (place, header) = queue::acquire(member, contender).await?;
    Ok(LockResponse { header, key: place.key })
}

pub(super) async fn unlock(
    member: Member,
    UnlockRequest { key }: UnlockRequest,
) -> Result<HeaderOnly, Status> {
    let done = keys::delete(member, DeleteRangeRequest { key, ..Default::default() }).await?;
    Ok(HeaderOnly { header: done.header })
}
