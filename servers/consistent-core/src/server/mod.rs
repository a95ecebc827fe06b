//! Serves one client connection. As in etcd, gRPC, the JSON gateway and status pages share a port.

mod authority;
mod coalesce;
pub(crate) mod drain;
pub(crate) mod listen;
mod pages;
mod probes;
pub(crate) mod tls;

use std::error::Error;
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use http::{Request, Response, StatusCode, Version, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use paxos::process::acceptor::REFUSAL_TIMEOUT;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;

use crate::member::Member;
use crate::server::authority::AnyAuthority;
use crate::server::coalesce::{Calls, coalesced};
use crate::{api, gateway};

/// Maximum number of clients per member, if the open-file limit allows.
pub(crate) const CONNECTIONS_MAX: usize = 4096;
const REFUSAL: &str = "max number of clients reached: close idle connections or use another member";

/// The endpoints that a listener offers.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Scope {
    /// All of them.
    Clients,
    /// Only metrics and health checks, which give no access to data.
    Metrics,
    /// Only gRPC.
    Grpc,
    /// All but gRPC.
    Http,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Security {
    Plain,
    Tls,
}

fn is_grpc<B>(call: &Request<B>) -> bool {
    let kind = call.headers().get(header::CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Answers a surplus client's calls with `Unavailable` or 503 for a moment, then disconnects it.
pub(crate) async fn refuse(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) {
    let answer = service_fn(|call: Request<Incoming>| async move {
        if is_grpc(&call) {
            return Ok(Status::unavailable(REFUSAL).into_http());
        }
        if gateway::strip_prefix(call.uri().path()).is_some() {
            return Ok(gateway::error_response(&Status::unavailable(REFUSAL)));
        }
        Response::builder()
            .status(StatusCode::SERVICE_UNAVAILABLE)
            .body(Body::new(Full::new(Bytes::from(format!("{REFUSAL}\n")))))
    });
    let mut server = auto::Builder::new(TokioExecutor::new());
    server.http1().keep_alive(false);

    let serving = server.serve_connection(TokioIo::new(AnyAuthority::new(stream)), answer);
    let _ended = timeout(REFUSAL_TIMEOUT, serving).await;
}

/// Serves one connection, in HTTP/1.1 or HTTP/2, until it ends.
pub(crate) async fn connection(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    member: Member,
    scope: Scope,
    security: Security,
) {
    let ended =
        coalesced(stream, |stream, calls| serve(stream, calls, member, scope, security)).await;

    // Connection errors are routine, and the client sees the ones that matter.
    if let Err(error) = ended.unwrap_or_else(|error| Err(error.into())) {
        tracing::debug!(%error, "a connection ended");
    }
}

async fn serve(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    calls: Calls,
    member: Member,
    scope: Scope,
    security: Security,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let mut server = auto::Builder::new(calls);
    server.http1().timer(TokioTimer::new());
    server.http2().timer(TokioTimer::new()).max_concurrent_streams(member.options.http.calls_max());
    // gRPC has no use for a date, and both sides would handle it in every reply.
    server.http2().auto_date_header(false);
    if let Some([interval, timeout]) = member.options.http.pings() {
        server.http2().keep_alive_interval(interval).keep_alive_timeout(timeout);
    }

    let stopping = member.stopping.clone();
    let answer = service_fn(move |call: Request<Incoming>| {
        let answer = answer(member.clone(), call.map(Body::new), scope, security);
        Arc::clone(&member.budget).meter(answer).map(Ok::<_, !>)
    });
    let mut serving =
        pin!(server.serve_connection(TokioIo::new(AnyAuthority::new(stream)), answer));
    tokio::select! {
        ended = serving.as_mut() => ended,
        () = stopping.begun() => {
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    }
}

fn answer(
    member: Member,
    call: Request<Body>,
    scope: Scope,
    security: Security,
) -> impl Future<Output = Response<Body>> {
    if matches!(scope, Scope::Clients | Scope::Grpc) && is_grpc(&call) {
        // A page can reach gRPC by DNS rebinding, but only over HTTP/1: browsers use HTTP/2 only
        // with TLS. Proxies for gRPC-Web use HTTP/2, and forward the `Origin` header.
        if call.version() != Version::HTTP_2
            && let Err(status) = gateway::refuse_web_page(&call)
        {
            return ready(status.into_http()).boxed().right_future();
        }
        return api::answer(member, call).left_future();
    }

    // Boxing keeps the future of a gRPC call small.
    answer_http(member, call, scope, security).boxed().right_future()
}

async fn answer_http(
    member: Member,
    call: Request<Body>,
    scope: Scope,
    security: Security,
) -> Response<Body> {
    let options = &member.options.http;
    let is_for_clients = scope != Scope::Metrics;
    if scope == Scope::Grpc {
        let status = Status::not_found("this port serves only gRPC: see --listen-client-http-urls");
        return gateway::refuse(call, gateway::error_response(&status)).await;
    }
    if is_for_clients && security == Security::Plain && !options.allows_host(&call) {
        let status = Status::permission_denied("the request's host is not in --host-whitelist");
        let mut response = gateway::error_response(&status);
        *response.status_mut() = StatusCode::MISDIRECTED_REQUEST;
        return gateway::refuse(call, response).await;
    }
    if is_for_clients && options.has_gateway() && gateway::strip_prefix(call.uri().path()).is_some()
    {
        return gateway::answer(member, call).await;
    }

    // The status page also queries the other members. These endpoints hold no keys or values.
    let origin = options.allowed_origin(&call);
    let mut response = pages::answer(&member, call.into_parts().0.uri, is_for_clients).await;
    response
        .headers_mut()
        .extend(origin.map(|origin| (header::ACCESS_CONTROL_ALLOW_ORIGIN, origin)));
    response
}
