//! The JSON gateway, over HTTP.

use bytes::Bytes;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use serde_json::{Value, json};
use testkit::Process;
use tokio::sync::mpsc;
use tonic::body::Body;

use super::http::{Lines, call, post, program, request, send, text, wait_until};
use super::{Core, MEMBERS, free_ports};
use crate::api::methods::METHODS;

/// Removes the fields that differ between clusters, or depend on time.
fn comparable(mut value: Value) -> Value {
    if let Some(fields) = value.as_object_mut() {
        if fields.contains_key("grantedTTL") {
            fields.remove("TTL");
        }
        fields.retain(|name, _| !["cluster_id", "member_id", "raft_term"].contains(&name.as_str()));
        fields.values_mut().for_each(|field| *field = comparable(field.take()));
    }
    value
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "external: needs etcd"]
async fn responses_match_those_of_etcd() {
    let mut etcd = program("etcd");
    let dir = tempfile::tempdir().unwrap();
    let theirs = free_ports(2);
    let [clients, peers] = [theirs, theirs + 1].map(|port| format!("http://127.0.0.1:{port}"));
    etcd.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
    etcd.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
    etcd.arg(format!("--initial-cluster=default={peers}")).arg("--data-dir").arg(dir.path());

    let _etcd = Process::spawn(&mut etcd);
    let core = Core::start(MEMBERS).await;
    for port in [theirs, core.port] {
        wait_until("a healthy server", async || {
            matches!(text(port, request("GET", "/health", "")).await, Some((200, _)))
        })
        .await;
    }

    for line in include_str!("../../tests/gateway.txt").lines().filter(|l| !l.starts_with('#')) {
        let (path, body) = line.split_once(' ').unwrap();
        let body = serde_json::from_str(body).unwrap();
        let (status, actual) = post(core.port, path, &body).await;
        let (their_code, mut expected) = post(theirs, path, &body).await;
        if their_code != 200 {
            // Only some versions of etcd send this field.
            expected["error"] = expected["message"].clone();
        }

        assert_eq!(comparable(actual), comparable(expected), "{line}");
        // etcd 3.4 has 412 where later versions have 400.
        assert_eq!(status, if their_code == 412 { 400 } else { their_code }, "{line}");
    }
    core.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_path_reaches_its_method_unless_documented_as_unsupported() {
    let core = Core::start(MEMBERS).await;
    core.client(0).await.put("/1", "a leader for election/observe").await.unwrap();
    let (_, unsupported) = include_str!("../../docs/api.md").split_once("## Unsupported").unwrap();
    let (unsupported, _) = unsupported.split_once("Also absent:").unwrap();

    // The name keeps the lock and the election apart, and `ID` names no member.
    let body = |path: &str| match path {
        "watch" => json!({ "create_request": { "key": "YQ==" } }),
        "lock/lock" | "election/campaign" => json!({ "name": super::http::base64(path) }),
        _ => json!({ "ID": 999 }),
    };
    for method in METHODS {
        for path in method.paths {
            let request = request("POST", &format!("/v3/{path}"), body(path).to_string());
            let status = send(core.port, request).await.unwrap().status().as_u16();
            let (_, name) = method.grpc.rsplit_once('/').unwrap();
            assert_eq!(
                status == 501,
                unsupported.contains(&format!("`{name}`")),
                "{path}: {status}"
            );
        }
    }

    let members = call(core.port, "cluster/member/list", json!({})).await;
    assert_eq!(members["members"][0]["clientURLs"][0], format!("http://127.0.0.1:{}", core.port));
    let status = call(core.port, "maintenance/status", json!({})).await;
    assert!(status["dbSize"].is_string() && status["raftAppliedIndex"].is_string(), "{status}");

    for prefix in ["v3beta", "v3alpha"] {
        let range = request("POST", &format!("/{prefix}/kv/range"), r#"{"key":"LzE="}"#);
        assert!(text(core.port, range).await.unwrap().1.ends_with(r#""count":"1"}"#));
    }
    core.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_takes_requests_while_it_streams_and_reports_an_invalid_one() {
    let core = Core::start(MEMBERS).await;
    let (requests, mut sent) = mpsc::unbounded_channel::<&str>();
    let frames = futures::stream::poll_fn(move |context| {
        sent.poll_recv(context)
            .map(|text| text.map(|text| Ok::<_, !>(Frame::data(Bytes::from(text)))))
    });
    requests.send(r#"{"create_request":{"key":"YQ==","watch_id":7,"#).unwrap();
    requests.send(r#""filters":["NOPUT"],"prev_kv":true}}"#).unwrap();
    let watch = request("POST", "/v3/watch", "").map(|_| Body::new(StreamBody::new(frames)));
    let mut lines = Lines(send(core.port, watch).await.unwrap().into_body());
    assert_eq!(lines.next().await["result"]["created"], true);
    call(core.port, "kv/put", json!({ "key": "YQ==", "value": "MQ==" })).await;
    call(core.port, "kv/deleterange", json!({ "key": "YQ==" })).await;
    let event = lines.next().await["result"]["events"][0].take();
    assert_eq!((&event["type"], &event["prev_kv"]["value"]), (&json!("DELETE"), &json!("MQ==")));
    requests.send(r#"{"cancel_request":{"watch_id":"7"}}"#).unwrap();
    assert_eq!(lines.next().await["result"]["canceled"], true);
    requests.send(r#"{"create_request":{"key":"?"}}"#).unwrap();
    assert_eq!(lines.next().await["error"]["code"], 3);
    assert!(lines.0.frame().await.is_none(), "the error ends the stream");

    let mut lines = Lines::open(core.port, "watch", r#"{"create_request":{"key":"YQ=="}}"#).await;
    lines.next().await;
    let watches = async || super::monitoring::metric(core.port, "core_watches").await;
    assert_eq!(watches().await, "1");
    drop(lines);
    wait_until("a disconnect ends the watch", async || watches().await == "0").await;
    core.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_have_http_error_codes() {
    let core = Core::start(1).await;
    let large = |bytes| format!(r#"{{"key":"YQ==","value":"{}"}}"#, "A".repeat(bytes));
    let compares = format!(r#"{{"compare":[{}{{}}]}}"#, "{},".repeat(100_000));
    for (method, path, body, status, message) in [
        ("POST", "kv/nothing", String::new(), 404, "Not Found"),
        ("GET", "kv/range", String::new(), 405, "Method Not Allowed"),
        ("POST", "kv/put", "{".to_owned(), 400, "invalid JSON request"),
        ("POST", "watch", "{".to_owned(), 400, "invalid JSON request"),
        ("POST", "kv/put", large(9 << 20), 429, "larger than max"),
        ("POST", "kv/put", large(6 << 20), 429, "larger than max"),
        ("POST", "kv/txn", compares, 400, "too many operations"),
        ("POST", "auth/enable", String::new(), 501, "client certificates"),
        // A 200 without a TTL would tell the client that its lease has expired.
        ("POST", "lease/keepalive", r#"{"ID":1}"#.to_owned(), 503, "etcdserver: "),
    ] {
        let (actual, text) =
            text(core.port, request(method, &format!("/v3/{path}"), body)).await.unwrap();
        assert!(actual == status && text.contains(message), "{path}: {actual} {text}");
    }

    let mut range = request("POST", "/v3/kv/range", r#"{"key":"YQ==","serializable":true}"#);
    range.headers_mut().insert("grpc-metadata-hasleader", "true".parse().unwrap());

    let (status, text) = text(core.port, range).await.unwrap();
    assert!(status == 503 && text.contains("no leader"), "{text}");
    core.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn web_pages_can_neither_read_nor_write() {
    let core = Core::start(MEMBERS).await;
    let json = &br#"{"key":"YQ=="}"#[..];
    let grpc = &b"\0\0\0\0\x03\x0a\x01a"[..];
    for (method, path, kind, body) in [
        ("POST", "/v3/kv/put", "text/plain", json),
        ("POST", "/v3beta/kv/range", "application/json", json),
        ("OPTIONS", "/v3/kv/put", "application/json", json),
        ("POST", "/etcdserverpb.KV/Put", "application/grpc", grpc),
    ] {
        for origin in ["http://page.invalid", "http://127.0.0.1", "null"] {
            let mut request = request(method, path, body);
            request.headers_mut().insert("origin", origin.parse().unwrap());
            request.headers_mut().insert("content-type", kind.parse().unwrap());
            let response = send(core.port, request).await.unwrap();
            let headers = response.headers();
            let is_denied = headers.get("grpc-status").is_some_and(|code| code == "7");
            assert!(is_denied || response.status() == 403, "{path}: {response:?}");
            assert!(!headers.contains_key("access-control-allow-origin"));
        }
    }

    assert_eq!(core.client(0).await.get("a").await.unwrap().count, 0);
    core.end().await;
}
