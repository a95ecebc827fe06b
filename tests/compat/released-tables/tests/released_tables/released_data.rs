//! Opens the directories and the backup that this program wrote when it was built with the release.
//! The node has no peers that could make up for data that it fails to read.
//!
//! `../fixtures/19046349/make` has the writes. The backup holds one round of them, the stopped
//! directory two, and the killed one three.

use std::fs;
use std::path::Path;

use paxos::operations::backup::Progress;
use paxos::operations::backup_store::{BackupOptions, StoredBackup};
use paxos::service::restore_stored;
use tempfile::TempDir;

use crate::cluster::{Cluster, Connection};

/// Values that the release stores whole, in one part, and in several.
const VALUE_LENGTHS: [usize; 5] = [0, 100, 3000, 9000, 70_000];
/// The release cuts a value into parts only if its key is shorter than about 1,000 bytes.
const KEY_LENGTHS: [usize; 4] = [10, 990, 1020, 2000];
const SAMPLES: usize = 32;

pub fn unpack(archive: &str) -> TempDir {
    testkit::unpack(
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../fixtures/19046349").join(archive),
    )
}

/// Repeats `word` and a dot, up to `length` bytes.
pub fn text(word: &str, length: usize) -> String {
    format!("{word}.").chars().cycle().take(length).collect()
}

/// Returns what the release recorded after a round: its `token` or its `digest`.
fn recorded(root: &Path, what: &str, round: usize) -> String {
    fs::read_to_string(root.join(format!("{what}-{round}"))).unwrap().trim_end().into()
}

fn long_rows(round: usize) -> impl Iterator<Item = (String, String)> {
    KEY_LENGTHS.into_iter().flat_map(move |key_length| {
        VALUE_LENGTHS.map(|length| {
            let word = format!("r{round}-{length}");
            (text(&word, key_length), text(&word, length))
        })
    })
}

fn check(node: &mut Connection, root: &Path, rounds: usize) {
    assert_eq!(node.digest(), recorded(root, "digest", rounds));
    assert_eq!(node.ask("DBSIZE"), format!(":{}", 21 * rounds + 2));

    for (key, value) in (1..=rounds).flat_map(long_rows) {
        assert!(node.ask(&format!("GET {key}")) == value, "the value of {key}");
    }
    let kept: Vec<_> = (1..=rounds).map(|round| format!("item-{round}-kept")).collect();
    assert_eq!(node.ask("KEYS item item~"), format!("+{}", kept.join(" ")));
    assert_eq!(node.ask("GET replaced"), text("replaced", 30_000 / rounds));

    let amounts: Vec<_> = (1..=rounds).rev().map(|round| round.to_string()).collect();
    assert_eq!(node.ask("HISTORY total"), format!("+{}", amounts.join(" ")));
    let positions: Vec<_> = (0..SAMPLES).map(|position| position.to_string()).collect();
    assert_eq!(node.ask("SAMPLES"), format!("+{}", positions.join(" ")));
}

/// Checks the rows, replaces the first round's, and checks those after a restart.
fn check_and_write(cluster: &Cluster, root: &Path, dir: &str, rounds: usize) {
    let node = cluster.start(0, &root.join(dir));
    let mut connection = node.connect();
    check(&mut connection, root, rounds);
    for (key, value) in long_rows(1) {
        assert_eq!(connection.ask(&format!("SET {key} {}", value.to_uppercase())), "+OK");
    }
    assert_eq!(connection.ask("INCR total"), format!(":{}", rounds * (rounds + 1) / 2 + 1));
    let digest = connection.digest();
    node.stop();

    let node = cluster.start(0, &root.join(dir));
    let mut connection = node.connect();
    assert_eq!(connection.digest(), digest);
    for (key, value) in long_rows(1) {
        assert!(
            connection.ask(&format!("GET {key}")) == value.to_uppercase(),
            "the value of {key}"
        );
    }
    node.stop();
}

/// Reads with the token that the release issued after a round.
fn read_with_token(cluster: &Cluster, root: &Path, dir: &str, round: usize) -> String {
    let node = cluster.start(0, &root.join(dir));
    let mut connection = node.connect();
    assert_eq!(connection.ask(&format!("RESUME {}", recorded(root, "token", round))), "+OK");

    let reply = connection.ask(&format!("PEEK item-{round}-kept"));
    node.stop();
    reply
}

#[test]
fn a_stopped_node_keeps_its_rows_and_accepts_its_token() {
    let root = unpack("tables.tar.gz");
    let cluster = Cluster::new(1);

    check_and_write(&cluster, root.path(), "stopped", 2);
    assert_eq!(read_with_token(&cluster, root.path(), "stopped", 2), "kept");
}

#[test]
fn a_killed_node_replays_its_log_and_accepts_its_token() {
    let root = unpack("tables.tar.gz");
    let cluster = Cluster::new(1);

    check_and_write(&cluster, root.path(), "killed", 3);
    assert_eq!(read_with_token(&cluster, root.path(), "killed", 3), "kept");
}

#[tokio::test]
async fn a_backup_is_verified_and_restored_and_refuses_the_old_token() {
    let root = unpack("tables.tar.gz");
    let url = format!("file://{}/backups", root.path().display());
    let backup = StoredBackup::find(&url, &BackupOptions::default()).await.unwrap();
    backup.verify().await.unwrap();

    let cluster = Cluster::new(1);
    let dir = root.path().join("restored");
    restore_stored(&backup, &dir, &cluster.peers[0], &Progress::default()).await.unwrap();

    check_and_write(&cluster, root.path(), "restored", 1);
    let reply = read_with_token(&cluster, root.path(), "restored", 1);
    assert!(reply.starts_with("-ERR") && reply.contains("another cluster"), "{reply}");
}
