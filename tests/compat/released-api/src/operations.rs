//! The log on disk, snapshots, backups, recovery and the admin endpoint.

use std::path::Path;

use paxos::admin::{AdminOptions, Answer, Request};
use paxos::backup::{Backup, BackupSource, export_stopped, survey};
use paxos::core::port::Storage;
use paxos::storage::inspect::Inspection;
use paxos::storage::{SEGMENT_BYTES_MIN, SharedLog, Wal, WalOptions};
use paxos::{ClusterId, Format, GroupId, MemoryNetwork, Node, NodeOptions, Role};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

use crate::machine::{CLUSTER, Counter, IDS, Op, PATIENCE, format, retry};

fn options() -> WalOptions {
    WalOptions { segment_bytes: SEGMENT_BYTES_MIN, ..WalOptions::default() }
}

async fn start(storage: impl Storage + 'static) -> Node<Counter> {
    let node = Node::builder()
        .storage(storage)
        .transport(MemoryNetwork::new().transport(IDS[0]))
        .options(NodeOptions { request_timeout: PATIENCE, ..NodeOptions::default() });
    node.start(Counter::default()).await.unwrap()
}

async fn restored(backup: &Path, dir: &Path) -> u64 {
    let format = Format { cluster: ClusterId::new(8), ..format(IDS[0], &IDS[..1]) };
    let mut wal = Wal::format(dir, &format, options()).unwrap();
    assert_eq!(Backup::open(backup).unwrap().found(&mut wal).unwrap().cluster, format.cluster);
    drop(wal);
    let node = start(Wal::open(dir, &format, options()).unwrap()).await;
    let count = node.client().query(()).await.unwrap();
    node.shutdown().await;
    count
}

#[tokio::test]
async fn backups_restore_and_a_directory_recovers() {
    let scratch = tempfile::tempdir().unwrap();
    let path = |name: &str| scratch.path().join(name);
    let format = format(IDS[0], &IDS[..1]);
    let node = start(Wal::open_or_format(path("data"), &format, options()).unwrap()).await;
    assert_eq!(node.client().execute(Op::Add(3)).await, Ok(3));
    let snapshot = node.snapshot().await.unwrap();
    assert_eq!(node.trim(Some(snapshot.slot)).await.unwrap(), snapshot.slot);
    assert_eq!(node.export(path("running")).await.unwrap().origin.source, BackupSource::Running);
    assert_eq!(node.client().execute(Op::Add(4)).await, Ok(7));
    node.shutdown().await;

    assert_eq!(Inspection::open(path("data")).unwrap().format().cluster, CLUSTER);
    assert!(paxos::storage::report::verify(path("data")).unwrap().is_whole());
    assert_eq!(export_stopped(path("data"), path("stopped")).unwrap().origin.cluster, CLUSTER);
    assert_eq!(restored(&path("running"), &path("first")).await, 3);
    assert_eq!(restored(&path("stopped"), &path("second")).await, 7);

    let survey = survey(path("data")).unwrap();
    assert_eq!(survey.facts().voters, IDS[..1]);
    assert_ne!(survey.recover(options()).unwrap().cluster, CLUSTER);
}

#[tokio::test]
async fn groups_share_a_log() {
    let scratch = tempfile::tempdir().unwrap();
    let of = |group| Format { group: GroupId::new(group), ..format(IDS[0], &IDS[..1]) };
    let mut wal = Wal::format(scratch.path().join("data"), &of(1), options()).unwrap();
    wal.add(&of(2)).unwrap();
    let log = SharedLog::new(wal);
    let nodes = [start(log.group(GroupId::new(1))).await, start(log.group(GroupId::new(2))).await];
    for (node, amount) in nodes.into_iter().zip([1, 2]) {
        assert_eq!(node.client().execute(Op::Add(amount)).await, Ok(amount));
        node.shutdown().await;
    }
}

async fn ask(socket: &Path, request: Request) -> Answer {
    let mut stream = BufReader::new(UnixStream::connect(socket).await.unwrap());
    let line = format!("{}\n", request.to_line().trim_end());
    stream.write_all(line.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_line(&mut answer).await.unwrap();
    Answer::from_line(answer.trim_end().as_bytes()).unwrap()
}

#[tokio::test]
async fn the_admin_endpoint_answers() {
    let scratch = tempfile::tempdir().unwrap();
    let format = format(IDS[0], &IDS[..1]);
    let node = start(Wal::format(scratch.path().join("data"), &format, options()).unwrap()).await;
    let options =
        AdminOptions { connections_max: 8, ..AdminOptions::socket(scratch.path().join("sock")) };
    let serving = node.serve_admin(options).await.unwrap();
    let socket = serving.path();
    node.client().execute(Op::Add(1)).await.unwrap();
    retry(async || match ask(socket, Request::Status).await {
        Answer::Status(report) if report.role == Role::Leader => Ok(()),
        other => Err(other),
    })
    .await;
    let members = ask(socket, Request::Members).await;
    assert!(matches!(members, Answer::Members(report) if report.voters[0].id == IDS[0]));
    let metrics = ask(socket, Request::Metrics).await;
    assert!(matches!(metrics, Answer::Metrics(text) if text.contains("paxos_sessions{")));
    assert!(matches!(ask(socket, Request::Snapshot).await, Answer::Snapshot(_)));
    assert!(matches!(ask(socket, Request::Trim { through: None }).await, Answer::Trimmed(_)));
    node.shutdown().await;
}
