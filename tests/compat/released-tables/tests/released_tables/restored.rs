//! Opens a restored node of release 0.1.9, which has certificates and was killed, and its backups.
//! `../fixtures/c619036c/make` has the writes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use paxos::operations::backup::Progress;
use paxos::operations::backup_store::{BackupOptions, StoredBackup};
use paxos::service::restore_stored;
use testkit::wait_for;

use crate::cluster::Cluster;

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../fixtures/c619036c/tables.tar.gz");

fn with_certificates(cluster: &Cluster, root: &Path) -> Command {
    let mut command = cluster.program();
    command.env_remove("PAXOS_SECRET").env("PAXOS_TLS_AUTHORITY", root.join("authority.pem"));
    command.env("PAXOS_TLS_CERTIFICATE", root.join("node.pem"));
    command.env("PAXOS_TLS_KEY", root.join("node.key"));
    command.env("PAXOS_TLS_MEMBER_NAMES", "127.0.0.1").env("PAXOS_TLS_CLIENT_NAMES", "127.0.0.1");
    command
}

/// Returns the directory of the backup that `make` has noted under this name.
fn backup_dir(root: &Path, name: &str) -> PathBuf {
    root.join(fs::read_to_string(root.join(name)).unwrap().trim_end())
}

/// This executable is another build, so it checks its replay against the digest in `applied`.
#[test]
fn a_killed_node_keeps_its_rows_and_needs_its_certificates() {
    let root = testkit::unpack(ARCHIVE);
    let dir = root.path().join("node");
    let digest = fs::read_to_string(root.path().join("digest")).unwrap();
    let cluster = Cluster::new(1);
    cluster.start(0, &dir).expect_refusal("last ran with certificates");

    let node = cluster.start_as(with_certificates(&cluster, root.path()), 0, &dir);
    let mut connection = node.connect();
    assert_eq!(connection.digest(), digest.trim_end());
    assert_eq!(connection.ask("INCR count"), ":31");
    node.stop();
}

#[test]
fn retention_deletes_the_scheduled_backup_and_keeps_the_manual_one() {
    let root = testkit::unpack(ARCHIVE);
    let [manual, scheduled] = ["manual", "scheduled"].map(|name| backup_dir(root.path(), name));
    assert!(scheduled.join("MANIFEST").exists());

    let cluster = Cluster::new(1);
    let mut command = with_certificates(&cluster, root.path());
    command.env("PAXOS_BACKUP_URL", format!("file://{}/backups", root.path().display()));
    command.env("PAXOS_BACKUP_INTERVAL", "1s").env("PAXOS_BACKUP_KEEP", "1");
    let node = cluster.start_as(command, 0, &root.path().join("node"));
    assert_eq!(node.connect().ask("INCR count"), ":31");

    // The manual backup is the older one, so it would go first.
    wait_for("the retention", || (!scheduled.join("MANIFEST").exists()).then_some(()));
    node.stop();
    assert!(manual.join("MANIFEST").exists());
}

#[tokio::test]
async fn a_backup_from_above_a_floor_is_restored() {
    let root = testkit::unpack(ARCHIVE);
    let url = format!("file://{}", backup_dir(root.path(), "manual").display());
    let backup = StoredBackup::find(&url, &BackupOptions::default()).await.unwrap();
    backup.verify().await.unwrap();

    let cluster = Cluster::new(1);
    let dir = root.path().join("restored");
    restore_stored(&backup, &dir, &cluster.peers[0], &Progress::default()).await.unwrap();

    let node = cluster.start(0, &dir);
    assert_eq!(node.connect().ask("INCR count"), ":21");
    node.stop();
}
