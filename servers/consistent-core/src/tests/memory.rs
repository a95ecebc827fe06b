//! A member with little memory.

use etcd_api::messages::RangeRequest;
use futures::future::join_all;
use serde_json::json;
use testkit::eventually;
use tonic::Request;

use super::http::{call, post};
use super::{Core, MEMBERS};
use crate::config::options::Options;
use crate::memory::Limit;

#[tokio::test(flavor = "multi_thread")]
async fn lists_take_turns_and_what_cannot_fit_is_refused() {
    // The quota is 1 MiB, and replies share half as much.
    let options = Options { memory: Some(Limit::new(12 << 20, true)), ..Options::default() };
    let core = Core::start_with(MEMBERS, &options).await;
    let client = core.client(0).await;
    for key in 0..30 {
        eventually("a write", async || client.put(format!("k{key}"), vec![0; 20_000]).await.ok())
            .await;
    }

    let list = RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        serializable: true,
        ..RangeRequest::default()
    };
    let lists = (0..8).map(|_| client.call("/etcdserverpb.KV/Range", Request::new(list.clone())));
    for answer in join_all(lists).await {
        let answer: super::RangeResponse = answer.unwrap();
        assert_eq!(answer.kvs.len(), 30);
    }

    let list = json!({ "key": "aw==", "range_end": "bA==", "serializable": true });
    let op = json!({ "request_range": list });
    let nested = json!({ "success": [{ "request_txn": { "success": [op] } }, op] });
    let large = call(core.port, "kv/txn", nested).await;
    let small = call(core.port, "kv/range", json!({ "key": "azk=" })).await;
    assert_eq!(large["responses"][0]["response_txn"]["responses"][0], large["responses"][1]);
    assert_eq!(large["responses"][1]["response_range"]["kvs"][29], small["kvs"][0]);
    assert_eq!(post(core.port, "kv/txn", &json!({ "success": vec![op; 4] })).await.0, 400);

    let mut ops = vec![
        json!({ "request_range": { "key": "aw==", "range_end": "bA==", "keys_only": true } });
        100
    ];
    assert_eq!(post(core.port, "kv/txn", &json!({ "success": ops })).await.0, 400);
    ops.push(json!({ "request_put": { "key": "YQ==" } }));
    assert_eq!(post(core.port, "kv/txn", &json!({ "success": ops })).await.0, 400);

    eventually("the alarm", async || {
        client.put("large", vec![0; 500_000]).await.unwrap_err();
        call(core.port, "maintenance/alarm", json!({})).await.get("alarms").cloned()
    })
    .await;
    core.end().await;
}
