//! Serves one client connection. As in etcd, gRPC, the JSON gateway and status pages share a port.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use http::{Request, Response, StatusCode, Version, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;

use crate::acceptor::REFUSAL_TIMEOUT;
use crate::authority::AnyAuthority;
use crate::coalesce::coalesced;
use crate::member::Member;
use crate::{api, gateway, pages};

/// Maximum number of clients per member, if the open-file limit allows.
pub(crate) const CONNECTIONS_MAX: usize = 4096;
/// Maximum number of concurrent calls per connection.
const CALLS_MAX: u32 = 4096;
/// A client that does not answer a keep-alive ping within this time is disconnected.
const PING_TIMEOUT: Duration = Duration::from_secs(20);
const PING_INTERVAL: Duration = Duration::from_secs(30);
const REFUSAL: &str = "max number of clients reached: close idle connections or use another member";

/// The endpoints that a listener offers.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Scope {
    /// All of them.
    Clients,
    /// Only metrics and health checks, which give no access to data.
    Metrics,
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
) {
    let answer = service_fn(move |call: Request<Incoming>| {
        answer(member.clone(), call.map(Body::new), scope).map(Ok::<_, Infallible>)
    });
    let stream = AnyAuthority::new(stream);
    let mut server = auto::Builder::new(TokioExecutor::new());
    server.http1().timer(TokioTimer::new());

    server
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(CALLS_MAX)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT);

    // Connection errors are routine, and the client sees the ones that matter.
    if let Err(error) = coalesced(server.serve_connection(TokioIo::new(stream), answer)).await {
        tracing::debug!(%error, "a connection ended");
    }
}

async fn answer(member: Member, call: Request<Body>, scope: Scope) -> Response<Body> {
    if scope == Scope::Clients && is_grpc(&call) {
        // A page can reach gRPC by DNS rebinding, but only over HTTP/1: browsers use HTTP/2 only
        // with TLS. Proxies for gRPC-Web use HTTP/2, and forward the `Origin` header.
        if call.version() != Version::HTTP_2
            && let Err(status) = gateway::refuse_web_page(&call)
        {
            return status.into_http();
        }
        api::answer(member, call).await
    } else if scope == Scope::Clients && gateway::strip_prefix(call.uri().path()).is_some() {
        // Boxing keeps the future of a gRPC call small.
        gateway::answer(member, call).boxed().await
    } else {
        pages::answer(&member, call.into_parts().0.uri, scope == Scope::Clients).boxed().await
    }
}
