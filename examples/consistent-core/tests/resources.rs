//! Idle clients and a stalled log reader stop no member.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;

use etcd_api::client::Client;
use testkit::{PATIENCE, Process, eventually, free_ports};
use tonic::Code;

const PROGRAM: &str = env!("CARGO_BIN_EXE_consistent-core");

/// A cluster of one member with a limit of 128 open files. Killed when dropped.
struct Member {
    process: Process,
    address: String,
    _dir: tempfile::TempDir,
}

impl Member {
    fn start(output: impl Fn() -> Stdio) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let port = free_ports(1);
        let home = dir.path().join("core");
        let mut init = testkit::command(PROGRAM);
        init.arg("init").arg(&home).args(["--replicas", "1", "--port", &port.to_string()]);
        assert!(init.output().unwrap().status.success());
        let mut serve = testkit::command("sh");
        serve.args(["-c", "ulimit -n 128 && exec \"$0\" serve \"$1\"", PROGRAM]);
        let child = serve.arg(home.join("1")).stdout(output()).stderr(output()).spawn().unwrap();
        Self { process: child.into(), address: format!("127.0.0.1:{port}"), _dir: dir }
    }

    /// Returns a new connection that has written a key.
    async fn writer(&self) -> Client {
        eventually("a write", async || {
            let client = Client::connect(&self.address).await.ok()?;
            client.put("a", "1").await.ok().map(|_| client)
        })
        .await
    }

    fn terminate(mut self) {
        assert!(self.process.terminate().success());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn surplus_clients_get_an_error_and_the_member_keeps_serving() {
    let member = Member::start(Stdio::null);
    let writer = member.writer().await;
    let idle: Vec<_> = (0..130).map(|_| TcpStream::connect(&member.address).unwrap()).collect();
    // During a burst of refusals, further connections are closed without a reason.
    let status = eventually("a refusal over gRPC", async || {
        let status = Client::connect(&member.address).await.ok()?.put("a", "2").await.unwrap_err();
        status.message().contains("max number of clients reached").then_some(status)
    });
    assert_eq!(status.await.code(), Code::Unavailable);
    eventually("a refusal over HTTP", async || {
        let (mut socket, mut page) = (TcpStream::connect(&member.address).ok()?, String::new());
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        socket.write_all(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n").ok()?;
        socket.read_to_string(&mut page).ok()?;
        page.starts_with("HTTP/1.1 503").then_some(())
    })
    .await;
    // More than a segment of the log.
    for _ in 0..20 {
        eventually("a write", async || writer.put("a", vec![0; 1 << 20]).await.ok()).await;
    }
    drop(idle);
    member.writer().await;
    member.terminate();
}

#[tokio::test(flavor = "multi_thread")]
async fn full_output_blocks_neither_serving_nor_exit() {
    let (mut stream, _reader) = UnixStream::pair().unwrap();
    stream.set_nonblocking(true).unwrap();
    assert!((0..1 << 20).any(|_| stream.write(&[b'\n'; 64]).is_err()));
    stream.set_nonblocking(false).unwrap();
    let member = Member::start(|| OwnedFd::from(stream.try_clone().unwrap()).into());
    member.writer().await;
    member.terminate();
}
