//! Tests of etcd's edge cases, limits, quota and auto-compaction, through the gRPC API.

use std::time::Duration;

use etcd_api::client::{Client, revision};
use etcd_api::messages::{
    AlarmRequest, AlarmResponse, CompactionRequest, CompactionResponse, Compare,
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, RangeRequest, RangeResponse,
    Request as Op, RequestOp, StatusRequest, StatusResponse, TargetUnion, TxnRequest, TxnResponse,
    WatchCreateRequest,
};
use prost::Message;
use tokio::time::{sleep, timeout};
use tonic::{Code, Request, Status};

use super::{Core, MEMBERS, PATIENCE, create, next, prefix};
use crate::config::options::{Mode, Options};

const TOO_MANY_OPS: &str = "etcdserver: too many operations in txn request";
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

fn ops(ops: impl IntoIterator<Item = Op>) -> TxnRequest {
    let success = ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
    TxnRequest { success, ..TxnRequest::default() }
}

fn get(key: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), ..RangeRequest::default() }
}

fn gets(count: usize) -> Vec<Op> {
    vec![Op::RequestRange(get("k")); count]
}

async fn txn(client: &Client, request: impl Message + 'static) -> Result<TxnResponse, Status> {
    client.call("/etcdserverpb.KV/Txn", Request::new(request)).await
}

async fn range(client: &Client, request: RangeRequest) -> Result<RangeResponse, Status> {
    client.call("/etcdserverpb.KV/Range", Request::new(request)).await
}

async fn delete_all(client: &Client) -> i64 {
    let request = DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: false };
    let done = client.call("/etcdserverpb.KV/DeleteRange", Request::new(request)).await;
    revision(done.map(|done: DeleteRangeResponse| done.header).unwrap())
}

async fn compact_to(client: &Client, revision: i64) -> Result<CompactionResponse, Status> {
    let request = Request::new(CompactionRequest { revision, physical: false });
    client.call("/etcdserverpb.KV/Compact", request).await
}

async fn status(client: &Client) -> StatusResponse {
    client.call("/etcdserverpb.Maintenance/Status", Request::new(StatusRequest {})).await.unwrap()
}

async fn alarm(client: &Client, action: i32, member_id: u64) -> Vec<u64> {
    let request = Request::new(AlarmRequest { action, member_id, alarm: 1 });
    let answer: AlarmResponse =
        client.call("/etcdserverpb.Maintenance/Alarm", request).await.unwrap();
    answer.alarms.iter().map(|alarm| alarm.member_id).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_validated_as_in_etcd() {
    let core = Core::start(2).await;
    let client = core.client(0).await;
    client.put("k", "v").await.unwrap();

    let put = |key: &'static str, ignore_value| {
        let key = key.into();
        let value = "v".into();
        Op::RequestPut(PutRequest { key, value, ignore_value, ..PutRequest::default() })
    };

    let nested = |outer, inner| ops(vec![Op::RequestTxn(ops(gets(inner))); outer]);
    for (request, expected) in [
        (ops(gets(128)), ""),
        (ops(gets(129)), TOO_MANY_OPS),
        (nested(64, 64), ""),
        (nested(65, 64), TOO_MANY_OPS),
        (ops([put("", true)]), "etcdserver: key is not provided"),
        (ops(vec![put("k", true); 129]), TOO_MANY_OPS),
        (ops(vec![put("k", true); 2]), "etcdserver: value is provided"),
        (ops(vec![put("k", false); 2]), "etcdserver: duplicate key given in txn request"),
        (ops([Op::RequestTxn(ops([put("", false)]))]), "etcdserver: key is not provided"),
    ] {
        let error = txn(&client, request).await.err();
        assert_eq!(error.as_ref().map_or("", Status::message), expected);
    }

    // The target, not the operand, selects the field.
    for (target, result, operand, holds) in [
        (3, 0, TargetUnion::Value("v".into()), true),
        (2, 0, TargetUnion::Value("v".into()), false),
        (2, 1, TargetUnion::Version(9), true),
        (9, 0, TargetUnion::Version(9), true),
        (9, 3, TargetUnion::Version(9), false),
        (0, 9, TargetUnion::Version(9), true),
    ] {
        let key = "k".into();
        let target_union = Some(operand);
        let compare = vec![Compare { result, target, key, target_union, ..Compare::default() }];
        let done = txn(&client, TxnRequest { compare, ..TxnRequest::default() }).await.unwrap();
        assert_eq!(done.succeeded, holds, "target {target}, result {result}");
    }

    let neither =
        PutRequest { key: "no".into(), ignore_value: true, lease: 7, ..Default::default() };
    let refused = client.call::<_, ()>("/etcdserverpb.KV/Put", Request::new(neither)).await;
    assert_eq!(refused.unwrap_err().code(), Code::NotFound);

    compact_to(&client, 0).await.unwrap();
    compact_to(&client, 1).await.unwrap();
    assert_eq!(compact_to(&client, 0).await.unwrap_err().code(), Code::OutOfRange);
    core.end().await;
}

/// Encodes like a transaction with empty comparisons, at a fraction of the memory.
#[derive(Clone, Message)]
struct EmptyComparisons {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<()>,
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_are_stricter_only_when_set() {
    let options = Options { max_request_bytes: Some(1000), max_txn_ops: 2, ..Options::default() };

    let default = Core::start(2).await;
    let strict = Core::start_with(2, &options).await;
    let lenient = default.client(0).await;
    let client = strict.client(0).await;
    let code =
        async |client: &Client, len| client.put("k", vec![0; len]).await.err().map(|e| e.code());
    assert_eq!(code(&lenient, 2_000_000).await, None);
    assert_eq!(code(&lenient, 2_200_000).await, Some(Code::InvalidArgument));
    assert_eq!(code(&lenient, 5_000_000).await, Some(Code::ResourceExhausted));
    assert_eq!(code(&client, 900).await, None);
    assert_eq!(code(&client, 1001).await, Some(Code::InvalidArgument));
    assert_eq!(code(&client, 600_000).await, Some(Code::ResourceExhausted));
    assert_eq!(txn(&client, ops(gets(3))).await.unwrap_err().message(), TOO_MANY_OPS);

    let huge = EmptyComparisons { compare: vec![(); 500_000] };
    assert_eq!(txn(&lenient, huge).await.unwrap_err().message(), TOO_MANY_OPS);

    default.end().await;
    strict.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undefined_sorts_and_invalid_watches_are_refused() {
    let core = Core::start(1).await;
    let client = core.client(0).await;
    for (sort_order, sort_target) in [(3, 0), (-1, 0), (0, 5)] {
        let request = RangeRequest { sort_order, sort_target, ..get("k") };
        assert_eq!(range(&client, request).await.unwrap_err().code(), Code::InvalidArgument);
    }

    let mut watching = client.watch().await.unwrap();
    assert!(create(&mut watching, prefix("k", "", -1)).await.canceled);
    for end in ["k", "a"] {
        let empty = create(&mut watching, prefix("k", end, 0)).await;
        assert_eq!((empty.canceled, &*empty.cancel_reason), (true, "mvcc: watcher range is empty"));
    }
    core.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_of_serializable_reads_needs_no_quorum() {
    let core = Core::start(1).await;
    let read = Op::RequestRange(RangeRequest { serializable: true, ..get("k") });
    assert!(txn(&core.client(0).await, ops([read])).await.unwrap().succeeded);
    core.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_revision_is_sent_in_fragments_and_idle_watch_gets_progress() {
    let options = Options {
        max_request_bytes: Some(300_000),
        watch_progress_notify_interval: Duration::from_millis(100),
        ..Options::default()
    };
    let core = Core::start_with(2, &options).await;
    let client = core.client(0).await;
    for key in 0..7 {
        client.put(format!("k{key}"), vec![0; 250_000]).await.unwrap();
    }

    let mut watching = client.watch().await.unwrap();
    let request = WatchCreateRequest { fragment: true, prev_kv: true, ..prefix("k", "l", 0) };
    create(&mut watching, request).await;

    let deleted = delete_all(&client).await;
    for expected in [(3, true), (3, true), (1, false)] {
        let part = next(&mut watching).await;
        assert_eq!((part.events.len(), part.fragment), expected);
    }

    let idle = WatchCreateRequest { progress_notify: true, ..prefix("idle", "", 0) };
    let id = create(&mut watching, idle).await.watch_id;
    let progress = next(&mut watching).await;
    assert_eq!((progress.watch_id, revision(progress.header)), (id, deleted));
    core.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn quota_raises_an_alarm_that_stops_puts_on_all_members_until_it_is_cleared() {
    let options = Options { quota_backend_bytes: 100_000, ..Options::default() };
    let core = Core::start_with(MEMBERS, &options).await;
    let client = core.client(0).await;
    let other = core.client(1).await;
    for member in (0..MEMBERS).rev() {
        core.client(member).await.put("k", vec![0; 30_000]).await.unwrap();
    }
    let before = status(&client).await;
    assert!(before.db_size > 90_000 && before.db_size_quota == 100_000);
    let full = client.put("k", vec![0; 30_000]).await.unwrap_err();
    assert_eq!((full.code(), full.message()), (Code::ResourceExhausted, NO_SPACE));
    assert_eq!(other.put("small", "").await.unwrap_err().message(), NO_SPACE);
    let id = before.header.unwrap().member_id;
    assert_eq!(alarm(&other, 0, 0).await, [id]);
    assert_eq!(status(&other).await.errors, [format!("memberID:{id} alarm:NOSPACE ")]);

    compact_to(&other, delete_all(&other).await).await.unwrap();
    assert_eq!(client.put("small", "").await.unwrap_err().message(), NO_SPACE);
    assert_eq!(alarm(&other, 2, id).await, [id]);
    assert!(alarm(&other, 2, id).await.is_empty());
    client.put("k", vec![0; 90_000]).await.unwrap();
    core.end().await;
}

/// A member that has never been seen may run a release without alarms.
#[tokio::test(flavor = "multi_thread")]
async fn quota_holds_without_an_alarm_until_every_member_supports_one() {
    let options = Options { quota_backend_bytes: 1000, ..Options::default() };
    let core = Core::start_with(2, &options).await;
    let client = core.client(0).await;
    client.put("k", "v").await.unwrap();
    assert_eq!(client.put("k", vec![0; 1000]).await.unwrap_err().message(), NO_SPACE);
    assert!(alarm(&client, 0, 0).await.is_empty());
    core.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn auto_compaction_frees_history_on_idle_members() {
    for (auto_compaction_mode, retention, kept) in
        [(Mode::Revision, "2", 3), (Mode::Periodic, "1s", 1)]
    {
        let auto_compaction_retention = retention.to_owned();
        let options =
            Options { auto_compaction_mode, auto_compaction_retention, ..Options::default() };
        let core = Core::start_with(2, &options).await;
        let client = core.client(0).await;
        let mut last = 0;
        for _ in 0..10 {
            last = client.put("k", vec![0; 10_000]).await.unwrap();
        }

        let shrunk = async {
            while status(&client).await.db_size > (kept + 1) * 10_000 {
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(PATIENCE, shrunk).await.unwrap();

        let at = |revision| range(&client, RangeRequest { revision, ..get("k") });
        at(last - kept + 1).await.unwrap();
        assert_eq!(at(last - kept).await.unwrap_err().code(), Code::OutOfRange);
        core.end().await;
    }
}
