//! Idle clients and a stalled log reader stop no member.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::net::TcpStream;
use std::process::Stdio;

use etcd_api::client::Client;
use testkit::{PATIENCE, Servers, eventually, full_stream, http};
use tonic::Code;

const PROGRAM: &str = env!("CARGO_BIN_EXE_consistent-core");

/// A cluster of one member with a limit of 128 open files. Killed when dropped.
struct Member {
    servers: Servers,
    address: String,
}

impl Member {
    fn start(output: impl Fn() -> Stdio) -> Self {
        let mut servers = Servers::new(1..2);
        let port = servers.client_address(1).port();
        let home = servers.root().join("core");
        let mut init = testkit::command(PROGRAM);
        init.arg("init").arg(&home).args(["--replicas", "1", "--port", &port.to_string()]);
        assert!(init.output().unwrap().status.success());
        let mut serve = testkit::command("sh");
        serve.args(["-c", "ulimit -n 128 && exec \"$0\" serve \"$1\"", PROGRAM]);
        let child = serve.arg(home.join("1")).stdout(output()).stderr(output()).spawn().unwrap();
        servers.insert(1, child.into());
        Self { servers, address: format!("127.0.0.1:{port}") }
    }

    /// Returns a new connection that has written a key.
    async fn writer(&self) -> Client {
        eventually("a write", async || {
            let client = Client::connect(&self.address).await.ok()?;
            client.put("a", "1").await.ok().map(|_| client)
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn surplus_clients_get_an_error_and_the_member_keeps_serving() {
    let mut member = Member::start(Stdio::null);
    let writer = member.writer().await;
    let idle: Vec<_> = (0..130).map(|_| TcpStream::connect(&member.address).unwrap()).collect();
    // During a burst of refusals, further connections are closed without a reason.
    let status = eventually("a refusal over gRPC", async || {
        let status = Client::connect(&member.address).await.ok()?.put("a", "2").await.unwrap_err();
        status.message().contains("max number of clients reached").then_some(status)
    });
    assert_eq!(status.await.code(), Code::Unavailable);
    eventually("a refusal over HTTP", async || {
        let request = "GET /health HTTP/1.1\r\nHost: x\r\n\r\n";
        let page = http::exchange(member.servers.client_address(1), request, PATIENCE).ok()?;
        page.starts_with("HTTP/1.1 503").then_some(())
    })
    .await;
    // More than a segment of the log.
    for _ in 0..20 {
        eventually("a write", async || writer.put("a", vec![0; 1 << 20]).await.ok()).await;
    }
    drop(idle);
    member.writer().await;
    member.servers[1].stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn full_output_blocks_neither_serving_nor_exit() {
    let (stream, _reader) = full_stream();
    let mut member = Member::start(|| stream.try_clone().unwrap().into());
    member.writer().await;
    member.servers[1].stop();
}
