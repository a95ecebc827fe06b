//! Tests of the admin endpoint's replies, access control and limits.

#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "an unexpected answer is a failed test, whatever its kind"
)]

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::Duration;

use paxos::operations::admin::{
    AdminError, AdminOptions, AdminServing, Answer, ChangeReport, ChangeRequest, Fault, FaultCode,
    LINE_BYTES_MAX, Request, RuleRequest, StatusReport, TransferReport,
};
use paxos::{Config, NodeOptions, Role, TransferError};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;

use crate::support::{Cluster, config, id, mark, soon};

/// Returns a config with long election timeouts, so that leadership only changes on request.
fn patient() -> Config {
    Config {
        election_timeout: Duration::from_secs(2),
        election_jitter: Duration::from_secs(1),
        ..config()
    }
}

/// Endpoints of all nodes of a cluster.
struct Endpoints {
    scratch: TempDir,
    serving: Vec<AdminServing>,
}

impl Endpoints {
    async fn open(cluster: &Cluster) -> Self {
        let scratch = tempfile::tempdir().unwrap();
        let mut serving = Vec::new();
        for (place, node) in cluster.nodes.iter().enumerate() {
            let options = AdminOptions::socket(scratch.path().join(place.to_string()));
            serving.push(node.as_ref().unwrap().serve_admin(options).await.unwrap());
        }
        Self { scratch, serving }
    }

    async fn operator(&self, place: usize) -> Operator {
        Operator::connect(self.serving[place].path()).await
    }

    async fn ask(&self, place: usize, request: Request) -> Answer {
        self.operator(place).await.ask(request).await
    }

    async fn status(&self, place: usize) -> StatusReport {
        match self.ask(place, Request::Status).await {
            Answer::Status(report) => *report,
            other => panic!("{other:?}"),
        }
    }
}

/// A client connection to an endpoint.
struct Operator(BufReader<UnixStream>);

impl Operator {
    async fn connect(path: &Path) -> Self {
        Self(BufReader::new(UnixStream::connect(path).await.unwrap()))
    }

    async fn say(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.unwrap();
    }

    /// Reads the next line, which is empty at end of stream.
    async fn line(&mut self) -> String {
        let mut line = String::new();
        soon("a line", self.0.read_line(&mut line)).await.unwrap();
        line
    }

    async fn answer(&mut self) -> Answer {
        Answer::from_line(self.line().await.as_bytes()).unwrap()
    }

    async fn ask(&mut self, request: Request) -> Answer {
        self.say(request.to_line().as_bytes()).await;
        self.answer().await
    }

    async fn fault(&mut self) -> Fault {
        match self.answer().await {
            Answer::Error(fault) => fault,
            other => panic!("{other:?}"),
        }
    }
}

fn failed(answer: Answer) -> String {
    match answer {
        Answer::Error(Fault { code: FaultCode::Failed, reason, .. }) => reason,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn status_and_members_match_the_node() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let endpoints = Endpoints::open(&cluster).await;
    mark(&cluster.node(leader).client(), 1).await.unwrap();
    for place in 0..3 {
        let (report, node) = (endpoints.status(place).await, cluster.node(place));
        assert_eq!(report.replica, id(place));
        assert_eq!((report.cluster, report.life), {
            let status = node.status().replica;
            (paxos::ClusterId::new(7), status.incarnation)
        });
        assert_eq!(report.role == Role::Leader, place == leader);
        assert_eq!((report.leader, report.ballot), {
            let ballot = node.status().replica.leader;
            (Some(id(leader)), ballot)
        });
        assert_eq!(report.voters, (0..3).map(id).collect::<Vec<_>>());
        assert_eq!((report.observers, report.stopped), (vec![], None));
    }
    // This is the state machine's current progress, not that of the last heartbeat.
    assert_eq!(
        endpoints.status(leader).await.applied,
        cluster.node(leader).status().replica.applied
    );
    let Answer::Members(report) = endpoints.ask(leader, Request::Members).await else {
        panic!("no members");
    };
    let membership = cluster.node(leader).membership();
    let ids: Vec<_> = report.voters.iter().map(|member| member.id).collect();
    assert_eq!(ids, membership.voters().iter().map(|member| member.id).collect::<Vec<_>>());
    assert_eq!((report.epoch, report.window), (membership.epoch(), membership.window()));
    assert_eq!((report.quorums.elections_survive, report.quorums.writes_survive), (1, 1));
    assert_eq!(report.quorums.text, "2 of 3 voters elect and commit");
}

/// Guarantee O5 (docs/formats/admin.md): a connection's requests are answered in order, with one line each.
#[tokio::test]
async fn pipelined_requests_are_answered_in_order() {
    let cluster = Cluster::start(1).await;
    cluster.leader().await;
    let endpoints = Endpoints::open(&cluster).await;
    let mut operator = endpoints.operator(0).await;
    let requests = [Request::Members, Request::Status, Request::Metrics];
    let lines: String = requests.iter().map(Request::to_line).collect();
    operator.say(lines.as_bytes()).await;
    // A client that has closed its write half still gets its replies.
    operator.0.shutdown().await.unwrap();
    assert!(matches!(operator.answer().await, Answer::Members(_)));
    assert!(matches!(operator.answer().await, Answer::Status(_)));
    assert!(matches!(operator.answer().await, Answer::Metrics(_)));
    assert_eq!(operator.line().await, "");
}

/// Checks the Prometheus text format and this library's metric naming rules.
fn check_exposition(text: &str) {
    let mut described: Vec<(String, String)> = Vec::new();
    let mut values = 0;
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            let (name, help) = rest.split_once(' ').unwrap();
            assert!(help.len() > 5 && !help.starts_with(' '), "{line}");
            assert!(described.iter().all(|(known, _)| known != name), "{name} stands twice");
            described.push((name.to_owned(), String::new()));
            continue;
        }
        let (current, kind) = described.last_mut().unwrap();
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            let (name, is) = rest.split_once(' ').unwrap();
            assert_eq!(name, current, "{line}");
            assert_eq!(is == "counter", name.ends_with("_total"), "{line}");
            assert!(name.starts_with("paxos_"), "{line}");
            is.clone_into(kind);
            continue;
        }
        let (series, value) = line.rsplit_once(' ').unwrap();
        let (name, labels) = series.split_once('{').unwrap();
        let parts = match kind.as_str() {
            "summary" => &["", "_sum", "_count"][..],
            "histogram" => &["_bucket", "_sum", "_count"],
            _ => &[""],
        };
        let is_own = parts.iter().any(|part| format!("{current}{part}") == name);
        assert!(is_own, "{line} follows {current}");
        assert!(labels.starts_with("replica=\"1\"") && labels.ends_with("\"}"), "{line}");
        assert!(value.parse::<f64>().is_ok_and(f64::is_finite), "{line}");
        values += 1;
    }
    assert!(described.iter().all(|(name, kind)| !kind.is_empty() && !name.is_empty()));
    assert!(values > 80, "{values} values");
}

#[tokio::test]
async fn serves_prometheus_metrics_over_json_and_http() {
    let cluster = Cluster::start(1).await;
    cluster.leader().await;
    for name in 0..3 {
        mark(&cluster.node(0).client(), name).await.unwrap();
    }
    let endpoints = Endpoints::open(&cluster).await;
    let Answer::Metrics(text) = endpoints.ask(0, Request::Metrics).await else {
        panic!("no metrics");
    };
    check_exposition(&text);
    let applied = cluster.node(0).metrics().commands_applied;
    for line in [
        format!("paxos_commands_applied_total{{replica=\"1\"}} {applied}"),
        "paxos_leads{replica=\"1\"} 1".to_owned(),
        "# TYPE paxos_requests_waiting gauge".to_owned(),
        "# TYPE paxos_sync_seconds summary".to_owned(),
    ] {
        assert!(text.lines().any(|found| found == line), "{line} in\n{text}");
    }
    let mut operator = endpoints.operator(0).await;
    operator.say(b"GET /metrics HTTP/1.1\r\nHost: node\r\n\r\n").await;
    let mut page = String::new();
    soon("a page", operator.0.read_to_string(&mut page)).await.unwrap();
    let (head, body) = page.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
    assert!(head.contains(&format!("content-length: {}\r\n", body.len())), "{head}");
    assert!(head.contains("content-type: text/plain; version=0.0.4"), "{head}");
    check_exposition(body);
    let mut operator = endpoints.operator(0).await;
    operator.say(b"GET /favicon.ico HTTP/1.1\r\n\r\n").await;
    assert_eq!(operator.line().await, "HTTP/1.1 404 Not Found\r\n");
}

#[tokio::test]
async fn node_renders_the_series_of_the_endpoint_with_histogram_buckets() {
    let cluster = Cluster::start(1).await;
    cluster.leader().await;
    mark(&cluster.node(0).client(), 1).await.unwrap();
    let endpoints = Endpoints::open(&cluster).await;
    let Answer::Metrics(served) = endpoints.ask(0, Request::Metrics).await else {
        panic!("no metrics");
    };
    let text = cluster.node(0).prometheus();
    check_exposition(&text);
    let series = |text: &str| -> Vec<String> {
        text.lines().map(|line| line.rsplit_once(' ').unwrap().0.to_owned()).collect()
    };
    assert_eq!(series(&text), series(&served));
    let batches = cluster.node(0).metrics().batch_bytes;
    assert!(batches.count > 0 && batches.max < 1024, "{batches:?}");
    for line in [
        "# TYPE paxos_batch_size_bytes histogram".to_owned(),
        format!("paxos_batch_size_bytes_bucket{{replica=\"1\",le=\"1024\"}} {}", batches.count),
        format!("paxos_batch_size_bytes_bucket{{replica=\"1\",le=\"+Inf\"}} {}", batches.count),
        format!("paxos_batch_size_bytes_count{{replica=\"1\"}} {}", batches.count),
        format!("paxos_batch_size_bytes_sum{{replica=\"1\"}} {}", batches.sum),
    ] {
        assert!(text.lines().any(|found| found == line), "{line} in\n{text}");
    }
}

/// Guarantee O3: a request with another version, an unknown verb or an unknown field gets an error
/// and has no effect.
#[tokio::test]
async fn invalid_request_gets_error_and_oversized_one_closes_connection() {
    let cluster = Cluster::start(1).await;
    cluster.leader().await;
    let endpoints = Endpoints::open(&cluster).await;
    let mut operator = endpoints.operator(0).await;
    for (line, code) in [
        (&b"nonsense\n"[..], FaultCode::Malformed),
        (b"\xff\xfe\n", FaultCode::Malformed),
        (b"{\"v\":9,\"verb\":\"status\"}\n", FaultCode::Version),
        (b"{\"v\":1,\"verb\":\"explode\"}\n", FaultCode::UnknownVerb),
        (b"{\"v\":1,\"verb\":\"transfer\",\"too\":1}\n", FaultCode::Malformed),
    ] {
        operator.say(line).await;
        let fault = operator.fault().await;
        assert_eq!(fault.code, code, "{fault}");
        assert!(fault.reason.len() > 20, "{fault}");
    }
    assert!(matches!(operator.ask(Request::Status).await, Answer::Status(_)));
    operator.say(&vec![b'x'; LINE_BYTES_MAX + 1]).await;
    assert_eq!(operator.fault().await.code, FaultCode::TooLong);
    assert_eq!(operator.line().await, "");
}

/// Guarantee O4: the number of connections is limited. A connection over the limit is closed, with
/// the reason if the client is still reading.
#[tokio::test]
async fn connection_limit_is_enforced_and_freed_on_close() {
    let cluster = Cluster::start(1).await;
    let scratch = tempfile::tempdir().unwrap();
    let options =
        AdminOptions { connections_max: 2, ..AdminOptions::socket(scratch.path().join("s")) };
    let serving = cluster.node(0).serve_admin(options).await.unwrap();
    let mut first = Operator::connect(serving.path()).await;
    let mut second = Operator::connect(serving.path()).await;
    // The replies prove that both connections were admitted.
    assert!(matches!(first.ask(Request::Status).await, Answer::Status(_)));
    assert!(matches!(second.ask(Request::Watch).await, Answer::Leadership(_)));
    let mut third = Operator::connect(serving.path()).await;
    let fault = third.fault().await;
    assert_eq!(fault.code, FaultCode::Busy, "{fault}");
    assert_eq!(third.line().await, "");
    drop(second);
    soon("a free place", async {
        let ask = async || Operator::connect(serving.path()).await.ask(Request::Status).await;
        while !matches!(ask().await, Answer::Status(_)) {}
    })
    .await;
}

/// The rest of O4.
#[tokio::test]
async fn closes_idle_and_non_reading_connections() {
    let cluster = Cluster::start(1).await;
    cluster.leader().await;
    let scratch = tempfile::tempdir().unwrap();
    let brief = Duration::from_millis(200);
    let options = AdminOptions {
        idle_timeout: brief,
        write_timeout: brief,
        ..AdminOptions::socket(scratch.path().join("s"))
    };
    let serving = cluster.node(0).serve_admin(options).await.unwrap();
    // A watcher sends nothing but is exempt from the idle timeout.
    let mut watch = Operator::connect(serving.path()).await;
    assert!(matches!(watch.ask(Request::Watch).await, Answer::Leadership(_)));
    // A partial line does not reset the idle timeout.
    let mut silent = Operator::connect(serving.path()).await;
    silent.say(b"{\"v\":1,").await;
    let fault = silent.fault().await;
    assert_eq!(fault.code, FaultCode::Idle, "{fault}");
    assert_eq!(silent.line().await, "");
    // A client that never reads is disconnected once the replies fill its socket.
    let mut deaf = Operator::connect(serving.path()).await;
    let line = Request::Metrics.to_line();
    let cut = soon("the end of a connection", async {
        loop {
            if let Err(error) = deaf.0.write_all(line.as_bytes()).await {
                break error;
            }
        }
    });
    assert_eq!(cut.await.kind(), io::ErrorKind::BrokenPipe);
    let still = watch.0.get_ref().try_read(&mut [0; 1]).unwrap_err();
    assert_eq!(still.kind(), io::ErrorKind::WouldBlock);
    // The node still serves its clients.
    assert_eq!(mark(&cluster.node(0).client(), 1).await, Ok(1));
}

#[tokio::test]
async fn transfers_leadership_to_named_or_best_target() {
    let cluster = Cluster::tuned(3, patient(), NodeOptions::default()).await;
    let leader = cluster.leader().await;
    let endpoints = Endpoints::open(&cluster).await;
    let (next, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let nobody = Some(paxos::ReplicaId::new(9));
    let reason = failed(endpoints.ask(leader, Request::Transfer { to: nobody }).await);
    assert_eq!(reason, "replica 9 does not vote");
    for to in [None, Some(id(next))] {
        let reason = failed(endpoints.ask(other, Request::Transfer { to }).await);
        assert_eq!(reason, format!("not the leader; {} is", id(leader)));
    }
    let began = std::time::Instant::now();
    let answer = endpoints.ask(leader, Request::Transfer { to: Some(id(next)) }).await;
    let Answer::Transferred(TransferReport { leader: leads, ballot, took, .. }) = answer else {
        panic!("{answer:?}");
    };
    assert_eq!((leads, ballot.leader()), (id(next), id(next)));
    assert!(took <= began.elapsed(), "the report says {took:?}");
    assert_eq!(cluster.leader().await, next);
    // Without a target, the leader picks one.
    let Answer::Transferred(report) = endpoints.ask(next, Request::Transfer { to: None }).await
    else {
        panic!("the transfer failed");
    };
    assert_ne!(report.leader, id(next));
    assert!(report.ballot > ballot);
    assert_eq!(id(cluster.leader().await), report.leader);
}

#[tokio::test]
#[ignore = "slow"]
async fn status_reports_its_age() {
    let mut cluster = Cluster::start(1).await;
    cluster.leader().await;
    let endpoints = Endpoints::open(&cluster).await;
    let wait = async |holds: fn(&StatusReport) -> bool| {
        soon("a status", async { while !holds(&endpoints.status(0).await) {} }).await;
    };
    // A running driver keeps refreshing the status; a stopped one does not.
    wait(|report| report.uptime.as_millis() > 1000 && report.age.as_millis() < 500).await;
    cluster.nodes[0].take().unwrap().shutdown().await;
    wait(|report| report.age.as_millis() > 1000).await;
}

#[tokio::test]
async fn transfer_fails_without_another_voter() {
    let cluster = Cluster::start(1).await;
    cluster.leader().await;
    assert_eq!(cluster.node(0).transfer_to_best().await, Err(TransferError::NoHeir));
    let endpoints = Endpoints::open(&cluster).await;
    let reason = failed(endpoints.ask(0, Request::Transfer { to: None }).await);
    assert_eq!(reason, "no other voter is connected and sufficiently caught up to take over");
    // The node is still the leader.
    assert_eq!(mark(&cluster.node(0).client(), 1).await, Ok(1));
}

/// Guarantees O5 and O6: `watch` answers with one line per change. The endpoint outlives its node;
/// it then reports why the node stopped, and executes nothing.
#[tokio::test]
async fn watch_reports_leader_changes_and_shutdown() {
    let mut cluster = Cluster::tuned(3, patient(), NodeOptions::default()).await;
    let leader = cluster.leader().await;
    let endpoints = Endpoints::open(&cluster).await;
    let mut watch = endpoints.operator(leader).await;
    let Answer::Leadership(report) = watch.ask(Request::Watch).await else {
        panic!("expected a leadership report");
    };
    assert_eq!((report.replica, report.leader), (id(leader), Some(id(leader))));
    let answer = endpoints.ask(leader, Request::Transfer { to: None }).await;
    let Answer::Transferred(done) = answer else {
        panic!("{answer:?}");
    };
    // The node may report an unknown leader in between.
    loop {
        match watch.answer().await {
            Answer::Leadership(report) if report.leader.is_none() => {}
            Answer::Leadership(report) => {
                assert_eq!((report.leader, report.ballot), (Some(done.leader), Some(done.ballot)));
                break;
            }
            other => panic!("{other:?}"),
        }
    }
    let node = cluster.nodes[leader].take().unwrap();
    node.shutdown().await;
    let fault = loop {
        match watch.answer().await {
            Answer::Leadership(_) => {}
            Answer::Error(fault) => break fault,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!((fault.code, &*fault.reason), (FaultCode::Stopped, "the node was shut down"));
    assert_eq!(watch.line().await, "");
    // The endpoint outlives the node and reports why it stopped.
    let report = endpoints.status(leader).await;
    assert_eq!(report.stopped.as_deref(), Some("the node was shut down"));
    let Answer::Error(fault) = endpoints.ask(leader, Request::Transfer { to: None }).await else {
        panic!("a stopped node must refuse a leadership transfer");
    };
    assert_eq!(fault.code, FaultCode::Stopped);
}

/// Guarantee O1: the socket has mode 0600 from the moment it appears at its path.
#[tokio::test]
async fn socket_is_owner_only_and_removed_on_close() {
    let cluster = Cluster::start(1).await;
    let endpoints = Endpoints::open(&cluster).await;
    let path = endpoints.serving[0].path().to_owned();
    let file = fs::symlink_metadata(&path).unwrap();
    assert!(file.file_type().is_socket());
    assert_eq!(file.permissions().mode() & 0o777, 0o600);
    // The temporary directory in which the socket was created is gone.
    assert_eq!(fs::read_dir(endpoints.scratch.path()).unwrap().count(), 1);
    let Endpoints { scratch, serving } = endpoints;
    drop(serving);
    assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 0);
}

/// Guarantee O2: an existing file is replaced only if it is a socket with no listener. On close,
/// the file is removed only if it is still the one that this endpoint created.
#[tokio::test]
async fn replaces_only_a_stale_socket() {
    let cluster = Cluster::start(1).await;
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("s");
    let open = || cluster.node(0).serve_admin(AdminOptions::socket(&path));
    // A stale socket left by a killed process.
    drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
    let serving = open().await.unwrap();
    assert!(matches!(open().await, Err(AdminError::InUse { .. })));
    assert!(matches!(
        Operator::connect(serving.path()).await.ask(Request::Members).await,
        Answer::Members(_)
    ));
    // Closing the endpoint does not remove a different file at the same path.
    fs::remove_file(&path).unwrap();
    fs::write(&path, "kept").unwrap();
    drop(serving);
    let refused = open().await;
    assert!(matches!(refused, Err(AdminError::NotASocket { .. })), "{refused:?}");
    assert_eq!(fs::read_to_string(&path).unwrap(), "kept");
    let long = scratch.path().join("x".repeat(104));
    let refused = cluster.node(0).serve_admin(AdminOptions::socket(long)).await;
    if cfg!(target_os = "linux") {
        assert!(matches!(refused, Err(AdminError::PathTooLong { .. })), "{refused:?}");
    } else {
        paxos_env::platform::socket::connect(refused.unwrap().path()).unwrap();
    }
    let nowhere = scratch.path().join("absent/s");
    let refused = cluster.node(0).serve_admin(AdminOptions::socket(nowhere)).await;
    assert!(matches!(refused, Err(AdminError::Socket { .. })), "{refused:?}");
    let none = AdminOptions { connections_max: 0, ..AdminOptions::socket(&path) };
    let refused = cluster.node(0).serve_admin(none).await;
    assert!(matches!(refused, Err(AdminError::Options("connections_max"))), "{refused:?}");
    assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 1);
}

#[test]
fn documented_example_lines_parse() {
    let text = include_str!("../../docs/formats/admin.md");
    let requests = text.lines().filter_map(|line| line.strip_prefix("> "));
    let requests: Vec<_> =
        requests.map(|line| Request::from_line(line.as_bytes()).expect(line)).collect();
    for verb in ["status", "members", "metrics", "watch", "transfer"] {
        assert!(requests.iter().any(|request| request.verb() == verb), "{verb}");
        assert!(text.contains(&format!("\n| `{verb}` |")), "{verb}");
    }
    let answers = text.lines().filter_map(|line| line.strip_prefix("< "));
    for line in answers {
        let answer = Answer::from_line(line.as_bytes()).expect(line);
        // The round trip shows that no field is missing or renamed.
        assert_eq!(answer.to_line().trim_end(), line);
    }
    for code in [
        FaultCode::Malformed,
        FaultCode::Version,
        FaultCode::UnknownVerb,
        FaultCode::Failed,
        FaultCode::Stopped,
        FaultCode::TooLong,
        FaultCode::Idle,
        FaultCode::Busy,
    ] {
        let name = serde_json::to_string(&code).unwrap();
        let name = name.trim_matches('"');
        assert!(text.contains(&format!("\n| `{name}` |")), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_trims_and_exports_on_request() {
    let cluster =
        Cluster::with(1, NodeOptions { snapshot_slots: u64::MAX, ..NodeOptions::default() }).await;
    let endpoints = Endpoints::open(&cluster).await;
    let reason = failed(endpoints.ask(0, Request::Snapshot).await);
    assert_eq!(reason, "nothing is applied yet");
    for name in 0..10 {
        assert_eq!(mark(&cluster.node(0).client(), name).await, Ok(1));
    }
    let through = Some(paxos::Slot::new(1));
    let reason = failed(endpoints.ask(0, Request::Trim { through }).await);
    assert_eq!(
        reason,
        "cannot trim through slot 1: there is no snapshot; make one first, with paxosctl snapshot"
    );
    let Answer::Snapshot(made) = endpoints.ask(0, Request::Snapshot).await else {
        panic!("no snapshot")
    };
    assert_eq!((made.replica, made.digest.len()), (id(0), 32));
    let Answer::Trimmed(report) = endpoints.ask(0, Request::Trim { through }).await else {
        panic!("not trimmed")
    };
    assert_eq!(Some(report.trimmed), through);
    let Answer::Trimmed(report) = endpoints.ask(0, Request::Trim { through: None }).await else {
        panic!("not trimmed")
    };
    assert_eq!(report.trimmed, made.slot);

    let file = endpoints.scratch.path().join("b").to_str().unwrap().to_owned();
    let export = |file: &str| Request::Export { file: file.to_owned() };
    assert!(failed(endpoints.ask(0, export("b")).await).contains("b is not an absolute path"));
    let Answer::Exported(report) = endpoints.ask(0, export(&file)).await else {
        panic!("no backup")
    };
    let snapshot = report.snapshot.unwrap();
    assert_eq!((snapshot.slot, &snapshot.digest), (made.slot, &made.digest));
    assert_eq!(report.file_bytes, fs::metadata(&file).unwrap().len());
    assert!(failed(endpoints.ask(0, export(&file)).await).contains("exists already"));
    let nowhere = format!("{file}/b");
    assert!(failed(endpoints.ask(0, export(&nowhere)).await).contains("cannot create"));
}

/// Retries a membership change until it succeeds. The previous change may still be in progress, and
/// the leader may change.
async fn change(cluster: &Cluster, endpoints: &Endpoints, change: &ChangeRequest) -> ChangeReport {
    soon("a change", async {
        loop {
            let leader = cluster.leader().await;
            match endpoints.ask(leader, Request::Change(change.clone())).await {
                Answer::Changed(report) => return report,
                Answer::Error(Fault { reason, .. }) => {
                    let passing = [
                        "under way",
                        "not the leader",
                        "cannot vote yet",
                        "cannot reach a quorum",
                        "being transferred",
                    ];
                    assert!(passing.iter().any(|part| reason.contains(part)), "{reason}");
                    tokio::time::sleep(cluster.config.heartbeat_interval).await;
                }
                other => panic!("{other:?}"),
            }
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quorums_and_the_whole_membership_are_set_in_one_step_each() {
    let cluster = Cluster::start(4).await;
    let endpoints = Endpoints::open(&cluster).await;
    let quorums = ChangeRequest::Quorums { quorums: RuleRequest::Accepting { count: 2 } };
    change(&cluster, &endpoints, &quorums).await;
    let members = async |place| match endpoints.ask(place, Request::Members).await {
        Answer::Members(report) => report,
        other => panic!("{other:?}"),
    };
    let report = members(cluster.leader().await).await;
    assert_eq!(report.quorums.text, "3 of 4 voters elect, 2 commit");
    assert_eq!(mark(&cluster.node(0).client(), 1).await, Ok(1));
    // Two voters become observers, and the quorum rule must fit the remaining ones.
    let ids = |ids: [usize; 2]| ids.map(id).to_vec();
    let quorums = Some("weights:1=2,2=1".parse().unwrap());
    let set = ChangeRequest::Set { voters: ids([0, 1]), observers: ids([2, 3]), quorums };
    let made = change(&cluster, &endpoints, &set).await;
    let report = members(0).await;
    assert_eq!(report.epoch, made.epoch);
    assert_eq!(report.quorums.text, "weight 2 elects, 2 commits (replica 1: 2, replica 2: 1)");
    assert_eq!(report.observers.len(), 2);
    assert_eq!(mark(&cluster.node(3).client(), 1).await, Ok(2));
    // A rule that names individual voters must be replaced explicitly when they change.
    let set = |voters, quorums| ChangeRequest::Set { voters, observers: vec![], quorums };
    let leader = cluster.leader().await;
    let refused = endpoints.ask(leader, Request::Change(set(ids([0, 2]), None))).await;
    assert!(failed(refused).contains("specify a new rule"));
    let stranger = vec![id(0), id(8)];
    let refused = Request::Change(set(stranger, Some(RuleRequest::Majority {})));
    let reason = failed(endpoints.ask(leader, refused).await);
    assert_eq!(reason, "replica 9 is not a member: add it as an observer first");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raises_level_only_as_far_as_every_member_supports() {
    let cluster = Cluster::start(2).await;
    let endpoints = Endpoints::open(&cluster).await;
    cluster.leader().await;
    let report = endpoints.status(0).await;
    assert_eq!((report.level.machine, report.known.machine), (0, 0));
    let reason = failed(endpoints.ask(1, Request::Raise { level: 1 }).await);
    assert_eq!(reason, "this node's state machine supports levels up to 0");
    soon("every member to be heard", async {
        loop {
            match endpoints.ask(1, Request::Raise { level: 0 }).await {
                Answer::Raised(report) => break assert_eq!(report.level.machine, 0),
                answer => assert!(failed(answer).contains("has not announced its level")),
            }
        }
    })
    .await;
}
