//! Health checks and metrics.

use std::collections::BTreeSet;

use serde_json::json;
use tonic::{Code, Request};

use super::http::{get, post, wait_until};
use super::{Core, MEMBERS, create, prefix};

/// Returns the value of the first sample whose line starts with `start`.
pub(super) async fn metric(port: u16, start: &str) -> String {
    let (_, page) = get(port, "/metrics").await;
    let line = page.lines().find(|line| line.starts_with(start));
    line.unwrap_or_else(|| panic!("no {start} in {page}")).rsplit_once(' ').unwrap().1.to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn member_without_a_quorum_is_live_but_not_ready() {
    let mut core = Core::start(2).await;
    let port = core.port;
    let client = core.client(0).await;
    client.put("k", "v").await.unwrap();
    assert_eq!(get(port, "/health").await, (200, r#"{"health":"true","reason":""}"#.to_owned()));
    assert_eq!(get(port, "/readyz").await, (200, "ok\n".to_owned()));
    assert_eq!(get(port, "/livez?verbose").await.1, "[+]serializable_read ok\nok\n");

    core.replicas[0]
        .problems()
        .report(paxos::operations::status::Problem::unready("test", "it broke", "fix it"));
    for path in ["/readyz", "/health"] {
        let (status, text) = get(port, path).await;
        assert!(status == 503 && text.contains("it broke; fix it"), "{path}: {status} {text}");
    }
    core.replicas[0].problems().clear("test");

    core.replicas.pop().unwrap().shutdown().await;
    wait_until("no leader", async || metric(port, "etcd_server_has_leader").await == "0").await;
    for (path, code, text) in [
        ("/health", 503, "RAFT NO LEADER"),
        ("/health?exclude=NOSPACE&serializable=true", 200, "true"),
        ("/livez", 200, "ok"),
        ("/readyz", 503, "[-]linearizable_read failed: etcdserver: no leader"),
        ("/readyz?exclude=linearizable_read", 200, "ok"),
        ("/readyz/non_learner", 200, "ok"),
        ("/livez/non_learner", 404, "not found"),
    ] {
        let actual = get(port, path).await;
        assert!(actual.0 == code && actual.1.contains(text), "{path}: {actual:?}");
    }
    // The health messages have the wire format of a string and an integer.
    let check = async |service: &str| {
        let request = Request::new(service.to_owned());
        client.call::<_, i32>("/grpc.health.v1.Health/Check", request).await
    };
    assert_eq!(check("").await.unwrap(), 1);
    assert_eq!(check("other").await.unwrap_err().code(), Code::NotFound);
    client.put("k", "w").await.unwrap_err();
    assert_eq!(metric(port, "etcd_server_proposals_failed_total").await, "1");
    assert_eq!(metric(port, "etcd_server_proposals_pending").await, "0");
    assert_ne!(metric(port, "etcd_network_peer_sent_failures_total").await, "0");
    core.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_space_alarm_fails_only_the_health_endpoint() {
    let core = Core::start(MEMBERS).await;
    let port = core.port;
    let raise = json!({ "action": "ACTIVATE", "memberID": 2, "alarm": "NOSPACE" });
    wait_until("an alarm", async || post(port, "maintenance/alarm", &raise).await.0 == 200).await;

    let (_, listed) = post(port, "maintenance/alarm", &json!({})).await;
    assert_eq!(listed["alarms"], json!([{ "memberID": "2", "alarm": "NOSPACE" }]));

    let unhealthy = r#"{"health":"false","reason":"ALARM NOSPACE"}"#;
    assert_eq!(get(port, "/health").await, (503, unhealthy.to_owned()));
    assert_eq!(get(port, "/health?exclude=NOSPACE").await.0, 200);
    assert_eq!(get(port, "/readyz").await.0, 200);
    core.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_count_calls_by_outcome_and_include_all_documented_names() {
    let core = Core::start(MEMBERS).await;
    let port = core.port;
    let client = core.client(0).await;
    client.put("a", "1").await.unwrap();
    client.put("", "1").await.unwrap_err();
    post(port, "kv/put", &json!({ "key": "Yg==" })).await;
    post(port, "lease/keepalive", &json!({ "ID": 1 })).await;

    let mut watching = client.watch().await.unwrap();
    create(&mut watching, prefix("a", "", 0)).await;
    drop(watching);

    for (code, method, count) in [
        ("OK", "Put", "2"),
        ("InvalidArgument", "Put", "1"),
        ("OK", "LeaseKeepAlive", "1"),
        ("Canceled", "Watch", "1"),
    ] {
        let series =
            format!(r#"grpc_server_handled_total{{grpc_code="{code}",grpc_method="{method}""#);
        wait_until(&series, async || metric(port, &series).await == count).await;
    }

    assert_eq!(metric(port, r#"grpc_server_handling_seconds_count{grpc_method="Put""#).await, "3");
    assert_eq!(metric(port, "etcd_debugging_mvcc_keys_total").await, "2");
    assert_ne!(metric(port, "etcd_server_leader_changes_seen_total").await, "0");
    assert_ne!(metric(port, "etcd_disk_wal_fsync_duration_seconds_count").await, "0");

    let (_, page) = get(port, "/metrics").await;
    let described = page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    let is_etcds = |name: &&str| name.starts_with("etcd_") || name.starts_with("grpc_server_");
    let (_, section) = include_str!("../../docs/api.md").split_once("## Metrics").unwrap();
    let rows = section.lines().filter(|line| line.starts_with('|'));
    let documented = rows.flat_map(|row| row.split('`')).filter(is_etcds);
    assert_eq!(described.filter(is_etcds).collect::<BTreeSet<_>>(), documented.collect());
    core.end().await;
}
