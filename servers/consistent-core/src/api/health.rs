//! The standard gRPC health service.
//!
//! As in etcd, the only service name is the empty one, and a member without a leader is still
//! `SERVING`: it answers serializable reads and watches.

use futures::stream::{self, BoxStream, StreamExt};
use prost::Message;
use tonic::{Status, Streaming};

use crate::api::services::only_request;
use crate::member::Member;

const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;
const SERVICE_UNKNOWN: i32 = 3;

#[derive(Clone, Message, PartialEq)]
pub(super) struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Clone, Copy, Message, PartialEq)]
pub(super) struct HealthCheckResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

fn current(member: &Member) -> HealthCheckResponse {
    let is_running = member.node.status().stopped.is_none();
    HealthCheckResponse { status: if is_running { SERVING } else { NOT_SERVING } }
}

pub(super) async fn check(
    member: Member,
    request: HealthCheckRequest,
) -> Result<HealthCheckResponse, Status> {
    if request.service.is_empty() {
        Ok(current(&member))
    } else {
        Err(Status::not_found("unknown service"))
    }
}

/// Sends the status and keeps the stream open until the member stops.
pub(super) async fn watch(
    member: Member,
    requests: Streaming<HealthCheckRequest>,
) -> Result<BoxStream<'static, Result<HealthCheckResponse, Status>>, Status> {
    let is_known = only_request(requests).await?.service.is_empty();
    let first =
        if is_known { current(&member) } else { HealthCheckResponse { status: SERVICE_UNKNOWN } };
    Ok(stream::iter([Ok(first)]).chain(stream::pending()).boxed())
}
