//! Keys, rows and reads that must not stop or mislead a cluster, and the files of a stopped node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::join_all;
use paxos::sim::simulate;
use paxos::tables::{StoppedTables, Tables};
use paxos::{ClientError, Rejection, RequestNumber, SessionRequest, StateDir, TestCluster};
use rust_decimal::Decimal;
use tempfile::tempdir;
use testkit::{PATIENCE, eventually};
use tokio::sync::RwLock;

use super::cluster::{
    COUNTS, Command, PRICES, Tally, TallyNode, assert_mentions, cluster, say, state_dir, times,
    wipe,
};

async fn rows(node: &TallyNode) -> u64 {
    eventually("a read", async || node.read(|view| view.len(COUNTS)).await.ok()).await
}

#[test]
#[ignore = "slow"]
fn long_keys_survive_flushes_a_restart_and_a_wipe() {
    simulate(async {
        let cluster = cluster();
        let nodes = cluster.start_tables::<Tally>().await.unwrap();
        let words = [2100, 5000, 60_000].map(|len| "k".repeat(len));
        for word in words.iter().chain(&words) {
            nodes[0].execute(say(word)).await.unwrap().unwrap();
        }

        cluster.stop(1).await;
        let restarted = cluster.restart_tables::<Tally>(1).await.unwrap();
        wipe(&cluster, 2).await;
        let replaced = cluster.restart_tables::<Tally>(2).await.unwrap();
        for node in [restarted, replaced] {
            for word in &words {
                assert_eq!(times(&node, word).await, 2);
            }
        }
    });
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(outcome: Result<T, ClientError>, expected: &str) {
    let Err(ClientError::Rejected(Rejection::Codec(reason))) = outcome else {
        panic!("{outcome:?}")
    };
    assert_mentions(&reason, expected);
}

#[test]
fn row_that_cannot_be_read_back_costs_only_its_command() {
    simulate(async {
        let cluster = cluster();
        let nodes = cluster.start_tables::<Tally>().await.unwrap();
        let client = paxos::connect::<Tables<Tally>>(cluster.settings(0)).await.unwrap();
        for node in &nodes {
            assert_refused(node.execute(Command::HideValue).await, "missing field `password`");
        }
        assert_refused(client.execute(Command::HideKey).await, "a key could not be decoded again");

        let session = client.open_session(PATIENCE).await.unwrap();
        let number = RequestNumber::new(1);
        let request = SessionRequest { session, request: number, acknowledged_below: number };
        for node in &nodes {
            assert_refused(
                node.execute_in_session(request, Command::HideValue).await,
                "\"logins\"",
            );
        }

        let outcome = client.execute_all(vec![say("a"), Command::HideValue, say("b")]).await;
        let Err(ClientError::PartlyApplied { refused }) = outcome else { panic!("{outcome:?}") };
        assert!(matches!(&*refused, [(1, _)]), "{refused:?}");

        wipe(&cluster, 2).await;
        let replayed = cluster.restart_tables::<Tally>(2).await.unwrap();
        assert_eq!([rows(&nodes[0]).await, rows(&replayed).await], [2, 2]);
    });
}

#[test]
fn range_finds_a_misplaced_key_also_after_a_restart() {
    simulate(async {
        let cluster = cluster();
        let nodes = cluster.start_tables::<Tally>().await.unwrap();
        let lowest = async |node: &TallyNode| {
            node.read(|view| view.range(PRICES, ..).next().map(|(price, ())| price)).await
        };
        for price in [10, 11, 95] {
            nodes[0].execute(Command::Price(price.into())).await.unwrap().unwrap();
        }
        assert_eq!(lowest(&nodes[0]).await, Ok(Some(Decimal::TEN)));

        // As text, it sorts between 11 and 95.
        nodes[0].execute(Command::Price(9.into())).await.unwrap().unwrap();
        assert_eq!(lowest(&nodes[0]).await, Ok(Some(9.into())));
        cluster.stop(0).await;
        let node = cluster.restart_tables::<Tally>(0).await.unwrap();
        assert_eq!(lowest(&node).await, Ok(Some(9.into())));
        assert_eq!(node.read(|view| view.contains(PRICES, &Decimal::TEN)).await, Ok(true));
        assert!(node.health().is_ready());
    });
}

async fn lone_node() -> (TestCluster, TallyNode) {
    let mut cluster = TestCluster::new(1).unwrap();
    cluster.settings_mut().node.request_timeout = PATIENCE;
    let node = cluster.start_tables::<Tally>().await.unwrap().remove(0);
    node.execute(say("a")).await.unwrap().unwrap();
    (cluster, node)
}

#[tokio::test]
async fn slow_scans_hold_up_no_lookup_and_are_refused_beyond_their_limit() {
    const SLOW_READS_MAX: usize = 128;

    let (cluster, node) = lone_node().await;
    let started = Arc::new(AtomicUsize::new(0));
    let pause = Arc::new(RwLock::new(()));
    let scan = |_| {
        let started = Arc::clone(&started);
        let pause = Arc::clone(&pause);
        node.read(move |view| {
            started.fetch_add(1, Ordering::Relaxed);
            drop(pause.blocking_read());
            (0..200).map(|_| view.range(COUNTS, ..).count()).sum::<usize>()
        })
    };

    let paused = pause.write().await;
    let others = async {
        let have_started = || (started.load(Ordering::Relaxed) == SLOW_READS_MAX).then_some(());
        eventually("all scans", async || have_started()).await;
        // The last scans become slow before this timer, which is longer than theirs, ends.
        tokio::time::sleep(Duration::from_millis(20)).await;
        assert_eq!(times(&node, "a").await, 1);

        let refused = node.read(|view| (0..u64::MAX).map(|_| view.len(COUNTS)).max());
        assert_eq!(refused.await, Err(ClientError::Rejected(Rejection::Busy)));
        drop(paused);
    };

    let (counts, ()) = tokio::join!(join_all((0..SLOW_READS_MAX).map(scan)), others);
    assert!(counts.iter().all(|count| *count == Ok(200)), "{counts:?}");
    cluster.stop(0).await;
}

/// Returns the contents of all files under `dir`, by their relative paths.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(next) = dirs.pop() {
        for path in std::fs::read_dir(next).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                dirs.push(path);
            } else if let Ok(bytes) = std::fs::read(&path) {
                found.insert(path.strip_prefix(dir).unwrap().to_owned(), bytes);
            }
        }
    }
    found
}

#[tokio::test]
async fn stopped_tables_say_how_far_behind_they_are_and_change_nothing() {
    let (cluster, node) = lone_node().await;
    let dir = cluster.dir(0);
    let tables_path = state_dir(&cluster, 0).join("tables.db");
    assert_mentions(&StoppedTables::open::<Tally>(&dir).unwrap_err(), "another");

    // A kill leaves the file as it is while the commands are only in memory and in the log.
    let unsynced = std::fs::read(&tables_path).unwrap();
    node.execute(say("b")).await.unwrap().unwrap();
    cluster.stop(0).await;

    let current = StoppedTables::open::<Tally>(&dir).unwrap();
    assert_eq!((current.view().len(COUNTS), current.slots_behind()), (2, 0));
    drop(current);
    let open = |dir: &Path| Tables::<Tally>::open(&StateDir::unmanaged(dir));
    assert_eq!(open(tables_path.parent().unwrap()).unwrap().view().len(COUNTS), 2);

    std::fs::write(&tables_path, unsynced).unwrap();
    let before = files(&dir);
    let behind = StoppedTables::open::<Tally>(&dir).unwrap();
    assert_eq!((behind.view().len(COUNTS), behind.slots_behind()), (0, 2));
    drop(behind);

    assert_mentions(&open(tables_path.parent().unwrap()).unwrap_err(), "commands of 2 slots");
    assert_mentions(&open(&dir).unwrap_err(), "StoppedTables::open");
    assert!(files(&dir) == before, "a file has changed");

    let empty = tempdir().unwrap();
    assert_mentions(&StoppedTables::open::<Tally>(&empty).unwrap_err(), "no node's log");
    assert!(files(empty.path()).is_empty());
}
