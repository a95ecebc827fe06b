//! Tests that a directory and a backup of the released shard-store open with all of their data.
//!
//! `tests/compat/fixtures`, under the repository root, has the commands that wrote them.

use std::path::Path;

use paxos::operations::backup::Progress;
use paxos::operations::backup_store::{BackupOptions, StoredBackup};
use paxos::service::restore_stored;
use tokio::runtime::Runtime;

use crate::cluster::retry;
use crate::process::{Cluster, READY, check, wait_for};

const ARCHIVE: &str = "../../tests/compat/fixtures/3a366149/shard-store.tar.gz";
const BACKUP_ARCHIVE: &str = "../../tests/compat/fixtures/fd3efc71/shard-store.tar.gz";

#[test]
fn released_directory_keeps_its_keys_and_split_shards_and_accepts_writes() {
    let mut cluster = Cluster::new(1);
    let dir = testkit::unpack(Path::new(env!("CARGO_MANIFEST_DIR")).join(ARCHIVE));
    cluster.hosts = cluster.hosts.with_root(dir);

    cluster.hosts.start(1, cluster.command(1).env("PAXOS_AUTO_RAISE", "false"));
    cluster.hosts.wait_until_ready(READY);
    let mut client = cluster.client(1);

    assert_eq!(retry(&mut client, "DBSIZE"), ":8");
    assert_eq!(retry(&mut client, "MGET alice bob"), "['-20' '20']");
    for round in ["snapshot", "log"] {
        let strings = format!("MGET {round}:left {round}:right {round}:deleted");
        assert_eq!(retry(&mut client, &strings), "['left' 'r' nil]");
        assert_eq!(retry(&mut client, &format!("LRANGE {round}:list 0 -1")), "['b' 'c']");
    }

    // One split is in the snapshots, and one in the logs.
    wait_for("18 shards", || retry(&mut client, "INFO").contains("shards:18").then_some(()));
    check(&mut client, "SELECT 1 => OK");
    let entries = |round| (0..6).map(move |number| format!("'{round}:{number}' '{number:01000}'"));
    let expected: Vec<_> = entries("log").chain(entries("snapshot")).collect();
    assert_eq!(retry(&mut client, "RANGE a z"), format!("[{}]", expected.join(" ")));

    assert_eq!(retry(&mut client, "MSET log:0 first snapshot:5 last"), "OK");
    assert_eq!(retry(&mut client, "MGET log:0 snapshot:5"), "['first' 'last']");
    cluster.hosts[1].stop();

    // At level 1 the two small shards are merged.
    cluster.start_all(&[]);
    let mut client = cluster.client(1);
    wait_for("16 shards", || retry(&mut client, "INFO").contains("shards:16").then_some(()));
    check(&mut client, "SELECT 1 => OK");
    assert_eq!(retry(&mut client, "MGET log:0 snapshot:5"), "['first' 'last']");
    assert_eq!(retry(&mut client, "DBSIZE"), ":12");
}

#[test]
fn released_backup_restores_its_keys_and_deadlines() {
    let mut cluster = Cluster::new(1);
    let dir = testkit::unpack(Path::new(env!("CARGO_MANIFEST_DIR")).join(BACKUP_ARCHIVE));
    cluster.hosts = cluster.hosts.with_root(dir);

    let restore = async {
        let url = format!("file://{}/backups", cluster.hosts.root().display());
        let backup = StoredBackup::find(&url, &BackupOptions::default()).await.unwrap();
        let address = cluster.hosts.peer_address(1).to_string();
        restore_stored(&backup, &cluster.hosts.dir(1), &address, &Progress::default()).await
    };
    Runtime::new().unwrap().block_on(restore).unwrap();

    cluster.start_all(&[]);
    let mut client = cluster.client(1);

    assert_eq!(retry(&mut client, "DBSIZE"), ":4");
    assert_eq!(retry(&mut client, "MGET left right deleted expiring"), "['l' 'r' nil 'e']");
    assert_eq!(retry(&mut client, "LRANGE list 0 -1"), "['a' 'b' 'c']");
    assert_eq!(retry(&mut client, "EXPIRETIME expiring"), ":4000000000");

    check(&mut client, "SELECT 1 => OK");
    assert_eq!(retry(&mut client, "SET c 3"), "OK");
    assert_eq!(retry(&mut client, "RANGE a z"), "['a' '1' 'b' '2' 'c' '3']");
}
