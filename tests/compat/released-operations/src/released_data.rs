//! Opens the directory and the scheduled backup that this program wrote when it was built with the
//! release. The node has no peers that could make up for data that it fails to read.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use paxos::operations::backup::Progress;
use paxos::operations::backup_store::{BackupOptions, Destination, StoredBackup};
use paxos::service::{Machine, Survivors, restore_stored};
use paxos::{
    ClientError, Group, RequestNumber, Secret, Service, SessionId, SessionRequest, Settings,
    TestCluster,
};
use tempfile::TempDir;
use tokio::time::timeout;

use crate::journal::{CREATED, Journal, groups, open};
use crate::waiting::{PATIENCE, retry};

const SECRET: &str = "3f9c1e7ab2d84c56e01f7b93a6d2c8e45b1f0a97d3c6e284";
const SESSION: SessionId = SessionId::new(77);
const THOUSAND_YEARS: Duration = Duration::from_secs(1000 * 365 * 86_400);

/// Starts the only node of a cluster in `dir`, and waits until it is ready.
async fn start(cluster: &TestCluster, dir: &Path) -> Service<Journal> {
    let open_dir = |mut settings: Settings| {
        settings.dir = Some(dir.to_owned());
        settings.credentials = Some(SECRET.parse::<Secret>().unwrap().into());
        open(settings)
    };
    let service = cluster.open_with(0, open_dir).await.unwrap();
    timeout(PATIENCE, service.ready()).await.unwrap().unwrap();
    service
}

/// Appends a word only once, however often this is called.
async fn append_once(group: &Group<Machine<Journal>>) {
    let request = SessionRequest {
        session: SESSION,
        request: RequestNumber::new(1),
        acknowledged_below: RequestNumber::new(0),
    };
    let attempt = async || match group.execute_in_session(request, " session".into()).await {
        // A snapshot records that the request was applied, but not its reply.
        Ok(_) | Err(ClientError::ReplyNotKept { .. }) => Ok(()),
        Err(error) => Err(error),
    };
    retry(attempt).await;
}

fn backup_url(root: &Path) -> String {
    format!("file://{}/backups", root.display())
}

#[tokio::test]
#[ignore = "writes a fixture, when run in a checkout of the release"]
async fn write_fixture() {
    let root = PathBuf::from(std::env::var_os("FIXTURE_DIR").expect("set FIXTURE_DIR"));
    let mut cluster = TestCluster::new(1).unwrap();
    // Outside the ephemeral range, so that no other test has the recorded port.
    cluster.settings_mut().peers = vec!["127.0.0.1:30731".into()];
    let service = start(&cluster, &root.join("node")).await;
    retry(async || service.host().create(CREATED, "journal").await).await;
    for group in groups(&service).await {
        group.execute(format!("{} backup", group.id().number())).await.unwrap();
    }
    cluster.stop(0).await;

    let url = backup_url(&root);
    cluster.settings_mut().backup.url = Some(url.clone());
    let service = start(&cluster, &root.join("node")).await;
    retry(async || StoredBackup::find(&url, &BackupOptions::default()).await).await;

    for group in groups(&service).await {
        let node = group.node().unwrap();
        node.client().open_session(SESSION, THOUSAND_YEARS).await.unwrap();
        append_once(&group).await;
        assert!(retry(async || node.snapshot().await).await.is_shallow);
        retry(async || node.trim(None).await).await;
        group.execute(" log".into()).await.unwrap();
    }
    service.shutdown().await.unwrap();
}

fn unpack() -> TempDir {
    let root = tempfile::tempdir().unwrap();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fixtures/fd3efc71/on-disk.tar.gz");
    let mut tar = Command::new("tar");
    tar.args(["--no-same-owner", "-xzmf"]).arg(archive).arg("-C").arg(root.path());
    assert!(tar.status().unwrap().success(), "{tar:?}");
    root
}

/// Checks that each group has its id and these words, and takes a write. Then stops the node.
async fn check_and_stop(service: Service<Journal>, words: &str) {
    for group in groups(&service).await {
        let expected = format!("{} {words} new", group.id().number());
        assert_eq!(group.execute(" new".into()).await.unwrap(), expected);
    }
    service.shutdown().await.unwrap();
}

#[tokio::test]
async fn on_disk_groups_keep_their_files_sessions_and_logs() {
    let root = unpack();
    let cluster = TestCluster::new(1).unwrap();
    let service = start(&cluster, &root.path().join("node")).await;

    for group in groups(&service).await {
        append_once(&group).await;
    }
    check_and_stop(service, "backup session log").await;
}

#[tokio::test]
async fn on_disk_groups_are_recovered() {
    let root = unpack();
    let dir = root.path().join("node");
    let cluster = TestCluster::new(1).unwrap();

    let survivors = Survivors::inspect(&dir, &[], &Progress::default()).unwrap();
    assert_eq!(survivors.groups().len(), 2);
    survivors.recover(cluster.settings(0).wal, false, &Progress::default()).unwrap();

    check_and_stop(start(&cluster, &dir).await, "backup session log").await;
}

#[tokio::test]
async fn a_scheduled_backup_is_listed_verified_and_restored() {
    let root = unpack();
    let destination = Destination::open(&backup_url(root.path()), &BackupOptions::default());
    let destination = destination.unwrap();
    let listed = destination.list().await.unwrap();
    assert_eq!(listed.len(), 1);

    let backup = StoredBackup::open(&destination, &listed[0]).await.unwrap();
    backup.verify().await.unwrap();
    assert_eq!(backup.manifest().application.as_deref(), Some("journal"));

    let dir = root.path().join("restored");
    let cluster = TestCluster::new(1).unwrap();
    let address = &cluster.settings(0).peers[0];
    let restored = restore_stored(&backup, &dir, address, &Progress::default()).await.unwrap();
    assert_ne!(restored, backup.id().cluster());

    check_and_stop(start(&cluster, &dir).await, "backup").await;
}
