//! etcd's JSON gateway: `POST /v3/...` with JSON in place of gRPC.
//!
//! Each request is converted to a gRPC call and passed to [`api::answer`], so both protocols have
//! the same validation, limits and errors.
//!
//! # Invariants
//!
//! - A request from a web page is refused before it has any effect.
//! - A stream that fails before its first message gets an HTTP error code. Clients would otherwise
//!   take a failed keep-alive for an expired lease.
//! - Each message of a stream is one line and one chunk. Some clients parse chunk by chunk.

mod from_json;
mod large;
mod requests;
#[cfg(test)]
mod tests;
mod to_json;

use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::stream::{self, StreamExt};
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited, StreamBody};
use hyper::body::Frame;
use serde_json::json;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::codec::{DecodeBuf, Decoder};
use tonic::{Code, Status, Streaming};

use crate::api;
use crate::api::methods::{Kind, METHODS, Method};
use crate::member::Member;

const PREFIXES: [&str; 3] = ["/v3/", "/v3beta/", "/v3alpha/"];
/// Limits on reading the body of a request that is refused.
const REFUSED_BYTES_MAX: usize = 64 << 10;
const REFUSED_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the rest of a path that belongs to the gateway.
pub(crate) fn strip_prefix(path: &str) -> Option<&str> {
    PREFIXES.iter().find_map(|prefix| path.strip_prefix(prefix))
}

/// Refuses a request that a web page made.
///
/// Omitting CORS headers is not enough: a page can send a POST without reading the response, and
/// DNS rebinding makes it same-origin. Browsers add `Origin` to every POST, and pages cannot
/// remove it.
pub(crate) fn refuse_web_page<B>(request: &Request<B>) -> Result<(), Status> {
    if request.headers().contains_key(header::ORIGIN) {
        return Err(Status::permission_denied(
            "web pages may not use this API: the request has an Origin header",
        ));
    }
    Ok(())
}

/// Handles a request whose path belongs to the gateway.
pub(crate) async fn answer(member: Member, request: Request<Body>) -> Response<Body> {
    if let Err(status) = refuse_web_page(&request) {
        return refuse(request, error_response(&status)).await;
    }

    let path = strip_prefix(request.uri().path()).unwrap_or_default();
    let Some(method) = METHODS.iter().find(|method| method.paths.contains(&path)) else {
        return refuse(request, error_response(&Status::not_found("Not Found"))).await;
    };
    if request.method() != http::Method::POST {
        let mut response = error_response(&Status::unimplemented("Method Not Allowed"));
        *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
        response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("POST"));
        return refuse(request, response).await;
    }

    let (parts, body) = match call(member, method, request).await {
        Ok(response) => response.into_parts(),
        Err(status) => return error_response(&status),
    };
    if parts.extensions.get::<api::encoder::Large>().is_some() {
        return response(StatusCode::OK, large::convert(method.response, body));
    }

    let mut messages =
        Streaming::new_response(ToJson(method), body, parts.status, None, Some(usize::MAX));
    match (messages.next().await, method.kind) {
        (None, _) => response(StatusCode::OK, Body::empty()),
        (Some(Ok(json)), Kind::Unary) => response(StatusCode::OK, whole(json)),
        (Some(Err(status)), Kind::Unary) => error_response(&status),
        (Some(Err(status)), _) => response(http_code(status.code()), whole(error_line(&status))),
        (Some(first), _) => {
            // This ends at the first error, which `Streaming` does not promise.
            let rest = stream::try_unfold(messages, |mut messages| async {
                Ok(messages.message().await?.map(|json| (json, messages)))
            });
            let lines = stream::iter([first]).chain(rest).map(|message| {
                let line = message.unwrap_or_else(|status| error_line(&status));
                Ok::<_, !>(Frame::data(Bytes::from(line)))
            });
            response(StatusCode::OK, Body::new(StreamBody::new(lines)))
        }
    }
}

/// Returns `response` once a small request body has arrived. An earlier reply resets the HTTP/2
/// stream, and curl then reports that instead of the reply.
pub(crate) async fn refuse(request: Request<Body>, response: Response<Body>) -> Response<Body> {
    let body = Limited::new(request.into_body(), REFUSED_BYTES_MAX).collect();
    let _discarded = timeout(REFUSED_TIMEOUT, body).await;
    response
}

/// Makes the gRPC call.
async fn call(
    member: Member,
    method: &'static Method,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let (parts, body) = request.into_parts();
    // Base64 adds a third, and field names need room too.
    let bytes_max = 2 * member.options.message_bytes_max();
    let mut call = Request::new(match method.kind {
        Kind::BidiStream => requests::stream(method.request, body, bytes_max),
        Kind::Unary | Kind::ServerStream => {
            requests::single(method.request, body, bytes_max).await?
        }
    });

    *call.uri_mut() = http::Uri::from_static(method.grpc);
    if let Some(value) = parts.headers.get("grpc-metadata-hasleader") {
        call.headers_mut().insert("hasleader", value.clone());
    }

    let response = api::answer(member, call).await;
    Status::from_header_map(response.headers()).map_or(Ok(response), Err)
}

/// Decodes a method's responses to the text that the client receives.
struct ToJson(&'static Method);

impl Decoder for ToJson {
    type Item = String;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<String>, Status> {
        let message = source.copy_to_bytes(source.remaining());
        let (start, end) =
            if self.0.kind == Kind::Unary { ("", "") } else { ("{\"result\":", "}\n") };
        let mut json = start.to_owned();
        to_json::convert(self.0.response, &message, &mut json)
            .ok_or_else(|| Status::internal("the response does not match its schema"))?;
        Ok(Some(json + end))
    }
}

fn whole(text: String) -> Body {
    Body::new(Full::new(Bytes::from(text)))
}

fn response(code: StatusCode, body: Body) -> Response<Body> {
    let builder = Response::builder().status(code).header(header::CONTENT_TYPE, "application/json");
    builder.body(body).expect("the parts are constants")
}

/// Renders an error with etcd 3.6's fields, and with `error`, which older clients read.
pub(crate) fn error_response(status: &Status) -> Response<Body> {
    let code = status.code();
    let message = status.message();
    let body = json!({ "code": code as i32, "message": message, "error": message });
    response(http_code(code), whole(body.to_string()))
}

/// Renders the last line of a failed stream, with the fields of both etcd 3.6 and 3.4.
fn error_line(status: &Status) -> String {
    let code = status.code() as i32;
    let http = http_code(status.code());
    let error = json!({
        "code": code,
        "message": status.message(),
        "grpc_code": code,
        "http_code": http.as_u16(),
        "http_status": http.canonical_reason(),
    });
    format!("{{\"error\":{error}}}\n")
}

fn http_code(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
    }
}
