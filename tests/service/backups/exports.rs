//! `paxosctl` succeeds only if the whole backup is where the operator asked for it.

use std::fs;
use std::path::Path;
use std::time::Duration;

use paxos::GroupId;
use paxos::operations::admin::{Answer, ExportReport};
use paxos::operations::backup::Backup;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixListener;

use crate::support::counters::Counter;
use crate::support::hosts;
use crate::support::operator::Operator;

/// Stands in for a node: sends each connection the next reply, and writes no file.
fn serve(socket: &Path, replies: Vec<Vec<u8>>) {
    let listener = UnixListener::bind(socket).unwrap();
    tokio::spawn(async move {
        for reply in replies {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            stream.read_line(&mut String::new()).await.unwrap();
            stream.write_all(&reply).await.unwrap();
        }
    });
}

#[tokio::test]
async fn export_is_written_by_paxosctl_and_what_a_node_writes_must_be_visible() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name| dir.path().join(name);
    let operator = Operator(dir.path());
    let mut settings = hosts::settings(dir.path(), 1, 1);
    settings[0].application = Some("tally".to_owned());
    let host = hosts::start(&settings).await.remove(0);
    hosts::create(&host, 1..=1, "counter").await;
    operator.prints("export --group 1 1 real", "backup of cluster").await;
    host.shutdown().await.unwrap();

    let backup = Backup::open(path("real")).unwrap();
    assert_eq!(backup.application(), Some("tally"));
    let bytes = fs::read(path("real")).unwrap();
    let report = ExportReport::of("real", backup.info(), Duration::ZERO);
    let head = Answer::Exporting(report.snapshot.unwrap()).to_line();
    let elsewhere = serde_json::json!({"v": 1, "backed_up": {"url": format!("file://{}", path("lost").display())}});
    serve(
        &path("mock.sock"),
        vec![
            [head.as_bytes(), &bytes].concat(),
            [head.as_bytes(), &bytes[..bytes.len() - 1]].concat(),
            elsewhere.to_string().into_bytes(),
        ],
    );

    operator.prints("export mock.sock copy", "backup of cluster").await;
    assert_eq!(fs::read(path("copy")).unwrap(), bytes);
    operator.refuses("export mock.sock lost", "truncated").await;
    operator.refuses("backup mock.sock lost", "does not exist here").await;
}

#[tokio::test]
async fn dump_prints_an_app_from_a_file_a_backup_and_a_stopped_node() {
    let dir = tempfile::tempdir().unwrap();
    let operator = Operator(dir.path());
    let host = hosts::start(&hosts::settings(dir.path(), 1, 1)).await.remove(0);
    hosts::create(&host, 1..=1, "counter").await;
    let counter = host.group::<Counter>(GroupId::new(1)).await.unwrap();
    counter.execute(40).await.unwrap();
    fs::create_dir(dir.path().join("backups")).unwrap();
    operator.prints("export --group 1 1 file", "backup of cluster").await;
    operator.prints("backup 1 backups", "file://").await;

    counter.execute(1).await.unwrap();
    host.shutdown().await.unwrap();
    operator.prints("dump file", "{\"state\": 41,").await;
    operator.prints("dump --group 1 backups", "{\"state\": 41,").await;
    let stopped = operator.prints("dump --group 1 1", "{\"state\": 41,").await;
    assert!(stopped.contains("\"slots_behind\": 1}"), "{stopped}");

    let bytes = fs::read(dir.path().join("file")).unwrap();
    fs::write(dir.path().join("cut"), &bytes[..bytes.len() - 1]).unwrap();
    operator.refuses("dump cut", "truncated").await;
    operator.refuses("dump --group 2 1", "no replica of group 2").await;
}
