//! Times the work that tables do on all rows, for `--next-release`.
//!
//! It inserts and scans the rows, and then rolls out a release that indexes, migrates and expires them.

use std::error::Error;
use std::time::{Duration, Instant, SystemTime};

use futures::future::try_join_all;
use paxos::bench::Usage;
use paxos::tables::{
    AnyIndex, AnyTable, ForEachRow, Migration, TableApp, Tables, Transaction, View,
};
use paxos::{AppNode, Context, TestCluster};
use serde::Serialize;

use crate::records::{BY_HASH, Command, RECORDS, Record, StoredRecords};

/// The rows of one `execute_all`, and their text's length.
const INSERT_STEP: u64 = 1000;
const TEXT_LEN: usize = 40;
/// The time allowed for one scan, and for the migration.
const TIMEOUT: Duration = Duration::from_secs(3600);
const RAISE_TIMEOUT: Duration = Duration::from_secs(30);

const REWRITE: &dyn Migration = &ForEachRow::new("rewrite", 1, RECORDS, |tx, key, _| {
    tx.insert(RECORDS, &key, &Record::new(key, TEXT_LEN + 1));
});

/// The release after [`StoredRecords`]. Once its migration has ended, every row has a timer that is due.
struct NextRelease;

impl TableApp for NextRelease {
    type Command = Command;
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&RECORDS];
    const INDEXES: &[&dyn AnyIndex] = &[&BY_HASH];
    const MIGRATIONS: &[&dyn Migration] = &[REWRITE];
    const LEVEL: u32 = 1;

    fn apply(tx: &mut Transaction, cx: &Context, command: Command) -> Result<(), ()> {
        let Command::Remove(key) = command else { return StoredRecords::apply(tx, cx, command) };
        tx.remove(RECORDS, &key);
        Ok(())
    }

    fn next_timer(view: &View) -> Option<(SystemTime, Command)> {
        let (key, _) = view.range(RECORDS, ..).next().filter(|_| view.has_migrated(REWRITE))?;
        Some((SystemTime::UNIX_EPOCH, Command::Remove(key)))
    }
}

/// One timed step.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Step {
    pub(crate) name: &'static str,
    pub(crate) rows: u64,
    pub(crate) seconds: f64,
    /// That of all nodes. Linux only.
    pub(crate) processor_seconds: Option<f64>,
}

/// Times `work`, which returns the number of rows that it has handled.
async fn timed(
    name: &'static str,
    work: impl AsyncFnOnce() -> Result<u64, Box<dyn Error>>,
) -> Result<Step, Box<dyn Error>> {
    let usage = Usage::now();
    let begin = Instant::now();
    let rows = Box::pin(work()).await.map_err(|error| format!("{name}: {error}"))?;

    let processor_seconds = usage.and_then(Usage::so_far).map(|shares| shares.own_seconds);
    Ok(Step { name, rows, seconds: begin.elapsed().as_secs_f64(), processor_seconds })
}

/// Runs the steps on `entries` rows. The scans and the timers run for `duration`.
pub(crate) async fn measure(
    cluster: TestCluster,
    entries: u64,
    duration: Duration,
) -> Result<Vec<Step>, Box<dyn Error>> {
    let old_nodes = cluster.start_tables::<StoredRecords>().await?;
    let mut steps = vec![
        timed("insert", async || insert(&old_nodes, entries).await).await?,
        timed("scan", async || scan(&old_nodes[0], duration).await).await?,
    ];

    let mut nodes = Vec::new();
    for (index, old_node) in old_nodes.into_iter().enumerate() {
        old_node.shutdown().await?;
        let restart = async || {
            nodes.push(cluster.restart_tables::<NextRelease>(index).await?);
            Ok(entries)
        };
        steps.push(timed("index", restart).await?);
    }

    let node = &nodes[0];
    let rows_left = async || node.read(|view| view.len(RECORDS)).await;
    let migrate = async || {
        raise(node).await?;
        let ended = node.wait_until(|view| view.has_migrated(REWRITE).then_some(()));
        tokio::time::timeout(TIMEOUT, ended).await??;
        Ok(entries)
    };
    let expire = async || {
        let before = rows_left().await?;
        tokio::time::sleep(duration).await;
        match rows_left().await? {
            0 => Err("every row expired before the time was up: give more --entries".into()),
            after => Ok(before - after),
        }
    };
    steps.push(timed("migration", migrate).await?);
    steps.push(timed("timers", expire).await?);

    try_join_all(nodes.iter().map(|node| node.shutdown())).await?;
    Ok(steps)
}

/// A node that has just restarted may not have announced its level yet.
async fn raise(node: &AppNode<Tables<NextRelease>>) -> Result<(), Box<dyn Error>> {
    let replica = node.node().ok_or("the node is no member")?;
    let begin = Instant::now();
    while let Err(error) = replica.raise_level(1).await {
        if begin.elapsed() > RAISE_TIMEOUT {
            return Err(error.into());
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}

async fn insert(
    nodes: &[AppNode<Tables<StoredRecords>>],
    entries: u64,
) -> Result<u64, Box<dyn Error>> {
    for first in (0..entries).step_by(INSERT_STEP as usize) {
        let put = |key| Command::Put { key, record: Record::new(key, TEXT_LEN) };
        nodes[0].execute_all((first..entries.min(first + INSERT_STEP)).map(put).collect()).await?;
    }

    let counts = try_join_all(nodes.iter().map(|node| node.read(|view| view.len(RECORDS)))).await?;
    Ok(counts.into_iter().min().unwrap_or(0))
}

async fn scan(
    node: &AppNode<Tables<StoredRecords>>,
    duration: Duration,
) -> Result<u64, Box<dyn Error>> {
    let group = node.group().with_timeout(TIMEOUT);
    let begin = Instant::now();
    let mut rows = 0;
    while begin.elapsed() < duration {
        // `count` alone need not decode the rows.
        rows +=
            group.read(|view| view.range(RECORDS, ..).map(std::hint::black_box).count()).await?;
    }
    Ok(rows as u64)
}
