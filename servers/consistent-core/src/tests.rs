//! Tests that run members in this process and talk to them over etcd's gRPC API.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::print_stderr, reason = "prints logs after a failure")]

use std::time::Duration;

use bytes::Bytes;
use etcd_api::client::{Client, Watching};
use etcd_api::messages::{
    AlarmRequest, AlarmResponse, CompactionRequest, CompactionResponse, HashKvRequest,
    HashKvResponse, MemberListRequest, MemberListResponse, RangeRequest, RangeResponse,
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequestUnion, WatchResponse,
};
use paxos::process::Allowance;
use paxos::quic::Carrier;
use testkit::free_ports;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::{Code, Request};

use crate::config::layout::{self, Layout};
use crate::config::options::Options;
use crate::program::replica::Replica;

mod gateway;
mod http;
mod json_clients;
mod memory;
mod monitoring;
mod recipes;
mod semantics;
mod snapshots;

const MEMBERS: u16 = 3;
const PATIENCE: Duration = Duration::from_secs(30);

/// A three-member cluster, of which some members are running.
struct Core {
    port: u16,
    replicas: Vec<Replica>,
    _dir: tempfile::TempDir,
}

impl Core {
    async fn start(running: u16) -> Self {
        Self::start_with(running, &Options::default()).await
    }

    async fn start_with(running: u16, options: &Options) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let port = free_ports(MEMBERS);
        let home = dir.path().join("core");
        layout::init(&home, MEMBERS, port).unwrap();

        let mut replicas = Vec::new();
        for id in 1..=running {
            let layout = Layout::load(&home.join(id.to_string())).unwrap();
            let allowance = Allowance::of(1024, crate::server::CONNECTIONS_MAX);
            let carriers = [Carrier::default()];
            let started = Replica::start_with(layout, &carriers, allowance, options.clone());
            replicas.push(started.await.unwrap());
        }
        Self { port, replicas, _dir: dir }
    }

    async fn client(&self, at: u16) -> Client {
        Client::connect(&format!("127.0.0.1:{}", self.port + at)).await.unwrap()
    }

    async fn end(self) {
        for replica in self.replicas {
            replica.shutdown().await;
        }
    }
}

/// Returns the stream's next response, with a timeout.
async fn next(watching: &mut Watching) -> WatchResponse {
    timeout(PATIENCE, watching.next()).await.unwrap().unwrap()
}

async fn create(watching: &mut Watching, request: WatchCreateRequest) -> WatchResponse {
    watching.create(request);
    next(watching).await
}

fn prefix(key: &'static str, end: &'static str, start_revision: i64) -> WatchCreateRequest {
    let key = key.into();
    let range_end = end.into();
    WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() }
}

/// Returns the key, value and revision of each event.
fn events(answer: &WatchResponse) -> Vec<(String, String, i64)> {
    let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
    let entries = answer.events.iter().map(|event| event.kv.as_ref().unwrap());
    entries.map(|kv| (text(&kv.key), text(&kv.value), kv.mod_revision)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_on_one_stream_receive_only_their_own_events() {
    let core = Core::start(MEMBERS).await;
    let writer = core.client(0).await;
    let reader = core.client(1).await;
    let first = writer.put("a1", "x").await.unwrap();
    writer.put("b1", "y").await.unwrap();

    let mut watching = reader.watch().await.unwrap();
    let past = create(&mut watching, prefix("a", "b", first)).await;
    assert!(past.created && past.watch_id == 0);

    let answer = next(&mut watching).await;
    assert_eq!(events(&answer), [("a1".into(), "x".into(), first)]);
    let own = WatchCreateRequest { watch_id: 7, filters: vec![0], ..prefix("b", "c", 0) };
    assert_eq!(create(&mut watching, own.clone()).await.watch_id, 7);

    let twice = create(&mut watching, own).await;
    assert!(twice.canceled && twice.created && !twice.cancel_reason.is_empty());

    // Watch 7 filters out puts, so the next response belongs to the other watch.
    writer.put("b1", "z").await.unwrap();

    let latest = writer.put("a2", "w").await.unwrap();
    let answer = next(&mut watching).await;
    assert_eq!((answer.watch_id, events(&answer)), (0, vec![("a2".into(), "w".into(), latest)]));
    watching.ask(WatchRequestUnion::ProgressRequest(WatchProgressRequest {}));

    let progress = next(&mut watching).await;
    assert!(progress.watch_id == -1 && progress.header.unwrap().revision >= latest);
    watching.ask(WatchRequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 }));
    assert!(next(&mut watching).await.canceled);
    core.end().await;
}

/// `grpcurl` closes its sending side and then keeps listening.
#[tokio::test(flavor = "multi_thread")]
async fn watch_continues_after_the_client_stops_sending() {
    let core = Core::start(MEMBERS).await;
    let client = core.client(0).await;
    let mut watching = client.watch().await.unwrap();
    watching.create(prefix("k", "", 0));
    watching.requests = mpsc::unbounded_channel().0;
    assert!(next(&mut watching).await.created);

    let revision = client.put("k", "v").await.unwrap();
    assert_eq!(events(&next(&mut watching).await), [("k".into(), "v".into(), revision)]);
    core.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn n14_watch_of_a_compacted_revision_gets_the_compact_revision() {
    let core = Core::start(MEMBERS).await;
    let client = core.client(0).await;
    client.put("k", "1").await.unwrap();

    let revision = client.put("k", "2").await.unwrap();
    let request = Request::new(CompactionRequest { revision, physical: false });
    let done: Result<CompactionResponse, _> =
        client.call("/etcdserverpb.KV/Compact", request).await;
    done.unwrap();

    let mut watching = client.watch().await.unwrap();
    assert!(create(&mut watching, prefix("k", "", revision - 1)).await.created);

    let end = next(&mut watching).await;
    assert!(end.canceled && end.compact_revision == revision);
    assert!(create(&mut watching, prefix("k", "", revision)).await.created);
    assert_eq!(events(&next(&mut watching).await), [("k".into(), "2".into(), revision)]);
    core.end().await;
}

/// Writes far more than the server buffers for a client, which then reads all of it.
#[tokio::test(flavor = "multi_thread")]
async fn slow_watcher_misses_no_event() {
    const PUTS: usize = 400;
    let core = Core::start(MEMBERS).await;
    let client = core.client(0).await;
    let mut watching = core.client(0).await.watch().await.unwrap();
    create(&mut watching, prefix("k", "", 0)).await;

    let value = Bytes::from(vec![b'v'; 50_000]);
    let mut revisions = Vec::new();
    for _ in 0..PUTS {
        revisions.push(client.put("k", value.clone()).await.unwrap());
    }

    let mut heard = Vec::new();
    while heard.len() < PUTS {
        heard.extend(
            events(&next(&mut watching).await).into_iter().map(|(_, _, revision)| revision),
        );
    }

    assert_eq!(heard, revisions);
    core.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_calls_that_require_a_leader_fail_without_one() {
    let core = Core::start(1).await;
    let client = core.client(0).await;
    let range = || RangeRequest { key: "k".into(), serializable: true, ..RangeRequest::default() };
    let answered: Result<RangeResponse, _> =
        client.call("/etcdserverpb.KV/Range", Request::new(range())).await;
    assert_eq!(answered.unwrap().count, 0);

    let mut needs = Request::new(range());
    needs.metadata_mut().insert("hasleader", "true".parse().unwrap());

    let refused: Result<RangeResponse, _> = client.call("/etcdserverpb.KV/Range", needs).await;
    let refused = refused.unwrap_err();
    assert_eq!((refused.code(), refused.message()), (Code::Unavailable, "etcdserver: no leader"));
    core.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_that_requires_a_leader_ends_without_one() {
    let mut core = Core::start(2).await;
    let client = core.client(0).await;
    client.put("k", "v").await.unwrap();

    let mut led = client.watch_while_led().await.unwrap();
    assert!(create(&mut led, prefix("k", "", 0)).await.created);
    core.replicas.pop().unwrap().shutdown().await;

    let ended = timeout(PATIENCE, led.next()).await.unwrap().unwrap_err();
    assert_eq!((ended.code(), ended.message()), (Code::Unavailable, "etcdserver: no leader"));
    core.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_report_equal_hashes_and_their_own_ids() {
    let core = Core::start(MEMBERS).await;
    let revision = core.client(2).await.put("k", "v").await.unwrap();
    let mut hashes = Vec::new();
    for at in 0..MEMBERS {
        let client = core.client(at).await;
        // A linearizable read makes this member catch up.
        let range = client.get("k").await.unwrap();
        let header = range.header.unwrap();
        assert_eq!((header.revision, header.member_id), (revision, u64::from(at + 1)));
        assert!(header.raft_term > 0 && header.cluster_id > 0);

        let hash = Request::new(HashKvRequest { revision: 0 });
        let hash: HashKvResponse =
            client.call("/etcdserverpb.Maintenance/HashKV", hash).await.unwrap();
        hashes.push(hash.hash);

        let list = Request::new(MemberListRequest::default());
        let list: MemberListResponse =
            client.call("/etcdserverpb.Cluster/MemberList", list).await.unwrap();
        let own = &list.members[usize::from(at)];
        let address = format!("http://127.0.0.1:{}", core.port + at);
        assert_eq!((own.id, &own.client_urls), (u64::from(at + 1), &vec![address]));

        let alarms = Request::new(AlarmRequest::default());
        let alarms: AlarmResponse =
            client.call("/etcdserverpb.Maintenance/Alarm", alarms).await.unwrap();
        assert!(alarms.alarms.is_empty());
    }

    hashes.dedup();
    assert_eq!(hashes.len(), 1);
    core.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unsupported_methods_return_unimplemented() {
    let core = Core::start(1).await;
    let client = core.client(0).await;
    for method in ["/etcdserverpb.Auth/RoleAdd", "/etcdserverpb.Maintenance/Downgrade", "/x"] {
        let answer: Result<RangeResponse, _> =
            client.call(method, Request::new(RangeRequest::default())).await;
        assert_eq!(answer.unwrap_err().code(), Code::Unimplemented, "{method}");
    }
    core.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "external: needs Chromium"]
async fn status_page_shows_the_members_and_the_leader() {
    let core = Core::start(MEMBERS).await;
    core.client(0).await.put("k", "v").await.unwrap();
    let address = format!("http://127.0.0.1:{}/", core.port);

    let profile = tempfile::tempdir().unwrap();
    let mut chromium = testkit::browser::dump_dom(&address, profile.path());
    let text = http::run(chromium.arg("--virtual-time-budget=5000"));

    for at in 0..MEMBERS {
        let member = format!("<td>{} at 127.0.0.1:{}</td>", at + 1, core.port + at);
        assert!(text.contains(&member), "{member} in {text}");
    }
    assert_eq!(text.matches("<tr class=\"leads\">").count(), 1, "{text}");
    core.end().await;
}
