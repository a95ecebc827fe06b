//! Routes etcd's gRPC methods to their handlers. Any other method returns `Unimplemented`.

pub(crate) mod alarms;
mod auth;
pub(crate) mod cluster;
mod convert;
mod election;
pub(crate) mod encoder;
pub(crate) mod fault;
mod health;
pub(crate) mod keys;
mod leases;
mod limits;
mod lock;
mod members;
pub(crate) mod methods;
mod queue;
pub(crate) mod schema;
mod services;
pub(crate) mod snapshot;
mod watch;

use std::future::Future;

use futures::future::{BoxFuture, FutureExt, ready};
use futures::stream::{self, BoxStream, StreamExt as _};
use http::{HeaderMap, Request, Response};
use prost::Message;
use tonic::body::Body;
use tonic::server::StreamingService;
use tonic::{Status, Streaming};

use crate::api::watch::Needs;
use crate::member::Member;
use crate::server::drain::Stopping;

/// A call in progress. Only the handler that it needs takes memory, and is not copied again.
type Handling = BoxFuture<'static, Response<Body>>;

/// Handles one gRPC call.
pub(crate) fn answer(member: Member, call: Request<Body>) -> impl Future<Output = Response<Body>> {
    let started = member.metrics.start_call(call.uri().path());
    route(member, call).map(|response| match started {
        Some(started) => started.finish(response),
        None => response,
    })
}

fn refused(status: Status) -> Handling {
    ready(status.into_http()).boxed()
}

fn route(member: Member, call: Request<Body>) -> Handling {
    let needs = needs(call.headers());
    if needs == Needs::Leader && member.leader().is_none() {
        return refused(fault::no_leader());
    }

    let path = call.uri().path();
    let is_for_learners =
        ["/Range", "/Status", "/Snapshot"].iter().any(|name| path.ends_with(name));
    if !is_for_learners && let Err(status) = check_voter(&member) {
        return refused(status);
    }

    let Some(method) = path.strip_prefix("/etcdserverpb.") else {
        return services::route(member, call, needs);
    };

    match method {
        "KV/Range" => listing(member, call, keys::range),
        "KV/Put" => unary(member, call, keys::put),
        "KV/DeleteRange" => unary(member, call, keys::delete),
        "KV/Txn" => listing(member, call, keys::txn),
        "KV/Compact" => unary(member, call, keys::compaction),
        "Watch/Watch" => ready(watch_call(member, call, needs)).boxed(),
        "Lease/LeaseGrant" => unary(member, call, leases::grant),
        "Lease/LeaseRevoke" => unary(member, call, leases::revoke),
        "Lease/LeaseKeepAlive" => {
            let renew = move |member, requests| leases::keep_alive(member, requests, needs);
            streaming(member, call, renew)
        }
        "Lease/LeaseTimeToLive" => unary(member, call, leases::time_to_live),
        "Lease/LeaseLeases" => unary(member, call, leases::list),
        "Cluster/MemberList" => unary(member, call, members::list),
        "Cluster/MemberAdd" => unary(member, call, members::add),
        "Cluster/MemberRemove" => unary(member, call, members::remove),
        "Cluster/MemberUpdate" => unary(member, call, members::update),
        "Cluster/MemberPromote" => unary(member, call, members::promote),
        "Maintenance/Snapshot" => streaming(member, call, snapshot::save),
        "Maintenance/Status" => unary(member, call, cluster::status),
        "Maintenance/Alarm" => unary(member, call, alarms::alarm),
        "Maintenance/HashKV" => unary(member, call, cluster::hash_kv),
        "Maintenance/Hash" => unary(member, call, cluster::hash),
        "Maintenance/MoveLeader" => unary(member, call, cluster::move_leader),
        _ => services::route(member, call, needs),
    }
}

/// Refuses a call to a learner, if the member is to be as strict as etcd.
fn check_voter(member: &Member) -> Result<(), Status> {
    if member.options.strict_validation && member.is_learner() {
        return Err(Status::failed_precondition("etcdserver: rpc not supported for learner"));
    }
    Ok(())
}

async fn stopped(stopping: Stopping) -> Status {
    stopping.begun().await;
    fault::stopped()
}

/// Ends a stream with an error once `failure` resolves.
fn fail_on<B: Send + 'static>(
    answers: BoxStream<'static, Result<B, Status>>,
    failure: impl Future<Output = Status> + Send + 'static,
) -> BoxStream<'static, Result<B, Status>> {
    let mut answers = answers.take_until(failure.boxed());
    stream::poll_fn(move |context| {
        answers.poll_next_unpin(context).map(|next| next.or_else(|| answers.take_result().map(Err)))
    })
    .boxed()
}

/// Reads the `hasleader` header, with which a client asks to fail if there is no leader.
fn needs(headers: &HeaderMap) -> Needs {
    let needed = headers.get("hasleader").is_some_and(|value| value == "true");
    if needed { Needs::Leader } else { Needs::Nothing }
}

fn unknown(path: &str) -> Status {
    Status::unimplemented(format!("{path} is not implemented by the consistent core"))
}

/// Handles a unary call.
fn unary<A, B, F, O>(member: Member, call: Request<Body>, answer: F) -> Handling
where
    A: Message + Default + 'static,
    B: Message + 'static,
    F: FnOnce(Member, A) -> O + Send + 'static,
    O: Future<Output = Result<B, Status>> + Send + 'static,
{
    respond(member, call, answer, |answer: B| encoder::whole(&answer))
}

/// Handles a unary call whose response may be large.
fn listing<A, B, O>(member: Member, call: Request<Body>, answer: fn(Member, A) -> O) -> Handling
where
    A: Message + Default + 'static,
    B: encoder::Listing,
    O: Future<Output = Result<B, Status>> + Send + 'static,
{
    respond(member, call, answer, encoder::unary)
}

fn respond<A, B, O>(
    member: Member,
    call: Request<Body>,
    answer: impl FnOnce(Member, A) -> O + Send + 'static,
    encode: fn(B) -> Response<Body>,
) -> Handling
where
    A: Message + Default + 'static,
    B: 'static,
    O: Future<Output = Result<B, Status>> + Send + 'static,
{
    if call.headers().get("grpc-encoding").is_some_and(|name| name != "identity") {
        return refused(Status::unimplemented("compressed requests are not supported"));
    }

    let requests = limits::requests(&member.options, call);
    Box::pin(async move {
        let request = match services::only_request(requests).await {
            Ok(request) => request,
            Err(status) => return status.into_http(),
        };
        answer(member, request).await.map_or_else(Status::into_http, encode)
    })
}

fn watch_call(member: Member, call: Request<Body>, needs: Needs) -> Response<Body> {
    let requests = limits::requests(&member.options, call);
    let stopped = stopped(member.stopping.clone());
    encoder::response(fail_on(watch::watch(member, requests, needs), stopped))
}

/// Handles a bidirectional streaming call. It ends when the member begins to stop.
fn streaming<A, B, F, O>(member: Member, call: Request<Body>, answer: F) -> Handling
where
    A: Message + Default + 'static,
    B: Message + 'static,
    F: Fn(Member, Streaming<A>) -> O + Send + 'static,
    O: Future<Output = Result<BoxStream<'static, Result<B, Status>>, Status>> + Send + 'static,
{
    let (mut grpc, call) = limits::guard::<A, B>(&member.options, call);
    Box::pin(async move { grpc.streaming(Bound { member, answer }, call).await })
}

/// A handler and the member that it runs on, as a tonic service.
struct Bound<F> {
    member: Member,
    answer: F,
}

type Answered<B> = BoxFuture<'static, Result<tonic::Response<B>, Status>>;

impl<A, B, F, O> StreamingService<A> for Bound<F>
where
    B: Send + 'static,
    F: Fn(Member, Streaming<A>) -> O,
    O: Future<Output = Result<BoxStream<'static, Result<B, Status>>, Status>> + Send + 'static,
{
    type Response = B;
    type ResponseStream = BoxStream<'static, Result<B, Status>>;
    type Future = Answered<Self::ResponseStream>;

    fn call(&mut self, request: tonic::Request<Streaming<A>>) -> Self::Future {
        let stopped = stopped(self.member.stopping.clone());
        let answer = (self.answer)(self.member.clone(), request.into_inner());
        answer.map(|answers| Ok(tonic::Response::new(fail_on(answers?, stopped)))).boxed()
    }
}
