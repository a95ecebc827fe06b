//! Routes the auxiliary services: locks, elections, health, authentication and defragmentation.

use etcd_api::messages::ResponseHeader;
use http::Request;
use prost::Message;
use tonic::body::Body;
use tonic::{Status, Streaming};

use crate::api::watch::Needs;
use crate::api::{Handling, auth, election, health, lock, refused, streaming, unary, unknown};
use crate::member::{Member, upkeep};

/// Any response that has only a header.
#[derive(Clone, Copy, Message, PartialEq)]
pub(super) struct HeaderOnly {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
}

pub(super) fn route(member: Member, call: Request<Body>, needs: Needs) -> Handling {
    match call.uri().path() {
        "/v3lockpb.Lock/Lock" => {
            unary(member, call, move |member, request| lock::lock(member, request, needs))
        }
        "/v3lockpb.Lock/Unlock" => unary(member, call, lock::unlock),
        "/v3electionpb.Election/Campaign" => {
            let campaign = move |member, request| election::campaign(member, request, needs);
            unary(member, call, campaign)
        }
        "/v3electionpb.Election/Proclaim" => unary(member, call, election::proclaim),
        "/v3electionpb.Election/Leader" => unary(member, call, election::leader),
        "/v3electionpb.Election/Observe" => {
            let observe = move |member, requests| election::observe(member, requests, needs);
            streaming(member, call, observe)
        }
        "/v3electionpb.Election/Resign" => unary(member, call, election::resign),
        "/grpc.health.v1.Health/Check" => unary(member, call, health::check),
        "/grpc.health.v1.Health/Watch" => streaming(member, call, health::watch),
        "/etcdserverpb.Auth/AuthStatus" => unary(member, call, auth::status),
        "/etcdserverpb.Maintenance/Defragment" => unary(member, call, defragment),
        // Authentication is disabled, and there are no users or roles.
        "/etcdserverpb.Auth/AuthDisable"
        | "/etcdserverpb.Auth/UserList"
        | "/etcdserverpb.Auth/RoleList" => unary(member, call, nothing_to_do),
        path => refused(auth::refusal(path).unwrap_or_else(|| unknown(path))),
    }
}

/// There is no database file, so this only waits until compacted history is freed.
async fn defragment(member: Member, (): ()) -> Result<HeaderOnly, Status> {
    upkeep::free_compacted(&member).await?;
    Ok(HeaderOnly { header: Some(member.header_now()) })
}

async fn nothing_to_do(member: Member, (): ()) -> Result<HeaderOnly, Status> {
    Ok(HeaderOnly { header: Some(member.header_now()) })
}

/// Reads the request of a call in which the client does not stream.
pub(super) async fn only_request<A>(mut requests: Streaming<A>) -> Result<A, Status> {
    let request = requests.message().await?;
    // A response before the end of the request would reset the stream.
    requests.trailers().await?;
    request.ok_or_else(|| Status::internal("the call has no request message"))
}
