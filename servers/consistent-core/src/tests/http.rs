//! An HTTP/1.1 client and child processes, for the tests of the gateway and the status pages.

use std::process::Command;

use base64::Engine as _;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::body::Body;

use super::PATIENCE;

pub(super) fn base64(text: &str) -> String {
    base64::engine::general_purpose::STANDARD.encode(text)
}

/// Sends a request on a new connection to a local port.
pub(super) async fn send(port: u16, request: Request<Body>) -> Option<Response<Incoming>> {
    let stream = TcpStream::connect(("127.0.0.1", port)).await.ok()?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.ok()?;
    tokio::spawn(connection);
    timeout(PATIENCE, sender.send_request(request)).await.unwrap().ok()
}

pub(super) fn request(method: &str, path: &str, body: impl Into<Bytes>) -> Request<Body> {
    let builder = Request::builder().method(method).uri(path).header("host", "127.0.0.1");
    builder.body(Body::new(Full::new(body.into()))).unwrap()
}

/// Returns the status code and the body.
pub(super) async fn text(port: u16, request: Request<Body>) -> Option<(u16, String)> {
    let (parts, body) = send(port, request).await?.into_parts();
    let body = timeout(PATIENCE, body.collect()).await.unwrap().ok()?.to_bytes();
    Some((parts.status.as_u16(), String::from_utf8(body.to_vec()).unwrap()))
}

pub(super) async fn get(port: u16, path: &str) -> (u16, String) {
    text(port, request("GET", path, "")).await.unwrap()
}

/// Calls the gateway, and returns the status code and the response.
pub(super) async fn post(port: u16, path: &str, body: &Value) -> (u16, Value) {
    let request = request("POST", &format!("/v3/{path}"), body.to_string());
    let (code, text) = text(port, request).await.unwrap();
    (code, serde_json::from_str(&text).unwrap())
}

/// Makes a call that must succeed.
pub(super) async fn call(port: u16, path: &str, body: Value) -> Value {
    let (code, response) = post(port, path, &body).await;
    assert_eq!(code, 200, "{path} {body}: {response}");
    response
}

/// A streaming response of the gateway.
pub(super) struct Lines(pub(super) Incoming);

impl Lines {
    pub(super) async fn open(port: u16, path: &str, body: impl Into<Bytes>) -> Self {
        Self(send(port, request("POST", &format!("/v3/{path}"), body)).await.unwrap().into_body())
    }

    /// Returns the next message, which must be a chunk of its own.
    pub(super) async fn next(&mut self) -> Value {
        let frame = timeout(PATIENCE, self.0.frame()).await.unwrap().unwrap().unwrap();
        serde_json::from_slice(frame.data_ref().unwrap()).unwrap()
    }
}

pub(super) async fn wait_until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    testkit::eventually_within(4 * PATIENCE, what, async || holds().await.then_some(())).await;
}

/// Returns a command for an external program. The variable with its name in capitals overrides the
/// path.
pub(super) fn program(name: &str) -> Command {
    let path = testkit::find_program(&name.to_uppercase(), &[name]);
    let mut command = testkit::command(path);
    command.env("ETCDCTL_API", "3");
    command
}

/// Runs a command that must succeed, and returns its output.
pub(super) fn run(command: &mut Command) -> String {
    let output = tokio::task::block_in_place(|| command.output()).unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}
