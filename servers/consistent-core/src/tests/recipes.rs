//! The `Lock` and `Election` services, and what `etcdctl` needs beyond keys and leases.

use std::process::Stdio;

use serde_json::{Value, json};
use testkit::Process;
use tokio::task::JoinHandle;

use super::http::{Lines, base64, call, post, program, run, wait_until};
use super::{Core, MEMBERS};

/// Starts a `lock/lock` or `election/campaign` call for the name `q`, with a lease of this id.
async fn contend(port: u16, path: &'static str, lease: u32) -> JoinHandle<(u16, Value)> {
    post(port, "lease/grant", &json!({ "TTL": 600, "ID": lease })).await;
    let body = json!({ "name": base64("q"), "lease": lease, "value": base64(&lease.to_string()) });
    tokio::spawn(async move { post(port, path, &body).await })
}

async fn await_contenders(port: u16, count: u32) {
    let range = json!({ "key": base64("q/"), "range_end": base64("q0") });
    wait_until("the expected number of contenders", async || {
        post(port, "kv/range", &range).await.1["count"] == count.to_string().as_str()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_passes_in_order_and_skips_waiters_that_left_or_expired() {
    let core = Core::start(MEMBERS).await;
    let port = core.port;
    let (_, held) = contend(port, "lock/lock", 0xf1).await.await.unwrap();
    assert_eq!(held["key"], base64("q/f1"));

    let mut waiters = Vec::new();
    for number in 2..=5 {
        waiters.push(contend(port + number % MEMBERS, "lock/lock", 10 - u32::from(number)).await);
        await_contenders(port, number.into()).await;
    }

    let [leaves, expires, next, last] = waiters.try_into().unwrap();
    leaves.abort();
    call(port, "lease/revoke", json!({ "ID": 7 })).await;
    assert_eq!(expires.await.unwrap().1["message"], "mutex: session is expired");
    await_contenders(port, 3).await;
    assert!(!next.is_finished());

    call(port, "lock/unlock", json!({ "key": held["key"] })).await;
    assert_eq!(next.await.unwrap().1["key"], base64("q/6"));
    await_contenders(port, 2).await;
    assert!(!last.is_finished());

    call(port, "lease/revoke", json!({ "ID": 6 })).await;
    assert_eq!(last.await.unwrap().1["key"], base64("q/5"));
    core.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn observer_sees_each_leader_and_each_proclaimed_value() {
    let core = Core::start(MEMBERS).await;
    let port = core.port;
    let name = json!({ "name": base64("q") }).to_string();
    let early = tokio::spawn(Lines::open(port + 1, "election/observe", name));
    let (_, first) = contend(port, "election/campaign", 2).await.await.unwrap();
    let mut observer = early.await.unwrap();
    let mut next_value = async || observer.next().await["result"]["kv"]["value"].take();
    assert_eq!(next_value().await, base64("2"));

    let second = contend(port + 2, "election/campaign", 1).await;
    await_contenders(port, 2).await;
    for value in ["a", "b"] {
        let body = json!({ "leader": first["leader"], "value": base64(value) });
        call(port, "election/proclaim", body).await;
    }

    assert!(!second.is_finished());
    call(port, "election/resign", json!({ "leader": first["leader"] })).await;
    assert_eq!(second.await.unwrap().1["leader"]["key"], base64("q/1"));

    for value in ["a", "b", "1"] {
        assert_eq!(next_value().await, base64(value));
    }

    let (_, late) = post(port, "election/proclaim", &json!({ "leader": first["leader"] })).await;
    assert_eq!(late["message"], "election: not leader");
    core.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "external: needs etcdctl"]
async fn lock_service_and_client_side_recipe_exclude_each_other() {
    let mut etcdctl = program("etcdctl");
    let core = Core::start(MEMBERS).await;
    let port = core.port;
    let (_, held) = contend(port, "lock/lock", 1).await.await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let output = std::fs::File::create(dir.path().join("key")).unwrap();
    etcdctl.arg(format!("--endpoints=127.0.0.1:{port}")).args(["lock", "q"]);

    let recipe = Process::from(etcdctl.stdout(output).stderr(Stdio::null()).spawn().unwrap());
    await_contenders(port, 2).await;
    let waiter = contend(port, "lock/lock", 2).await;
    await_contenders(port, 3).await;

    let has_printed_key = || std::fs::metadata(dir.path().join("key")).unwrap().len() > 0;
    assert!(!has_printed_key());
    call(port, "lock/unlock", json!({ "key": held["key"] })).await;
    wait_until("etcdctl has the lock", async || has_printed_key()).await;
    assert!(!waiter.is_finished());

    // On this signal, `etcdctl` unlocks.
    recipe.signal("INT");
    assert_eq!(waiter.await.unwrap().1["key"], base64("q/2"));
    core.end().await;
}

/// With `--cluster`, `etcdctl` 3.4 sends each member's URL as the `:authority`.
#[tokio::test(flavor = "multi_thread")]
async fn etcdctl_reaches_all_members_and_ignores_a_password() {
    let core = Core::start(MEMBERS).await;
    core.client(0).await.put("k", "v").await.unwrap();
    for (arguments, lines) in [
        (["endpoint", "status", "--cluster"], 3),
        (["defrag", "--cluster", "--command-timeout=30s"], 3),
        (["get", "k", "--user=root:secret"], 2),
    ] {
        let mut etcdctl = program("etcdctl");
        let output =
            run(etcdctl.arg(format!("--endpoints=127.0.0.1:{}", core.port)).args(arguments));
        assert_eq!(output.lines().count(), lines, "{output}");
    }
    core.end().await;
}
