//! A member's graceful stop, and its behaviour under a memory limit.

use std::os::unix::net::UnixDatagram;

use etcd_api::client::Client;
use futures::future::join_all;
use testkit::{PATIENCE, Process, eventually};

use crate::plain::Plain;

#[tokio::test(flavor = "multi_thread")]
async fn graceful_stop_answers_applied_writes_ends_watches_and_notifies_systemd() {
    let cluster = Plain::new();
    let path = cluster.members.root().join("notify");
    let systemd = UnixDatagram::bind(&path).unwrap();
    systemd.set_read_timeout(Some(PATIENCE)).unwrap();
    let notification = || {
        let mut buffer = [0; 64];
        let length = testkit::wait_for("a notification", || systemd.recv(&mut buffer).ok());
        buffer[..length].to_vec()
    };

    // The long request timeout that follows from this flag allows for a slow disk.
    let mut command = cluster.command(0, "", "--election-timeout=5000");
    let mut member = Process::spawn(command.env("NOTIFY_SOCKET", path));
    assert_eq!(notification(), b"READY=1\n");
    let client = Client::connect(&cluster.address(0)).await.unwrap();
    let mut watching = client.watch().await.unwrap();

    let write = async |client: Client, writer: usize| {
        for number in 0..1_000_000 {
            let key = format!("{writer}/{number}");
            if client
                .put(key.clone(), "")
                .await
                .is_err_and(|status| !status.message().contains("timed out"))
            {
                return key;
            }
        }
        panic!("the member did not stop");
    };
    let writers: Vec<_> =
        (0..16).map(|writer| tokio::spawn(write(client.clone(), writer))).collect();
    eventually("some writes", async || {
        client.put("a", "").await.ok().filter(|revision| *revision > 50)
    })
    .await;

    assert!(member.terminate().success());
    assert_eq!(notification(), b"STOPPING=1\n");
    assert_eq!(watching.next().await.unwrap_err().message(), "etcdserver: server stopped");
    let failed = join_all(writers).await;

    let _restarted = cluster.start(0, "");
    let client = Client::connect(&cluster.address(0)).await.unwrap();
    for key in failed.into_iter().map(Result::unwrap) {
        let found = eventually("a read", async || client.get(key.clone()).await.ok()).await;
        assert_eq!(found.count, 0, "{key} was applied");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn memory_limit_lowers_the_quota_unless_that_is_turned_off() {
    let cluster = Plain::new();
    for (flag, expected) in [(0_i64, 200 << 20), (8 << 30, 200 << 20), (5000, 5000), (-1, i64::MAX)]
    {
        let flags = format!("--quota-backend-bytes={flag}");
        let mut command = cluster.command(0, &format!("ulimit -d {}", 696 << 10), &flags);
        let _member = Process::spawn(command.env("TOKIO_WORKER_THREADS", "2"));

        let status = cluster.call(0, "maintenance/status", &serde_json::json!({}));
        assert_eq!(status["dbSizeQuota"], expected.to_string());
    }
}
