//! An app, tables and a state machine whose commands and queries take time, and count their runs.

use std::collections::HashMap;
use std::sync::{LazyLock, Mutex};
use std::thread::{self, ThreadId};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use paxos::app::Query;
use paxos::sim::spend;
use paxos::tables::{AnyTable, Table, TableApp, Tables, Transaction, View};
use paxos::types::machine::{Batch, SnapshotError, SnapshotStream};
use paxos::{App, AppNode, Context, Slot, StateMachine, TestCluster, async_trait};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A chore's id, and the thread of its simulation, because all simulations draw the same ids.
type ChoreKey = (Option<ThreadId>, u64);

static RUNS: LazyLock<Mutex<HashMap<ChoreKey, u64>>> = LazyLock::new(Mutex::default);

/// A command or a query. Either returns the number of commands that have been applied.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Chore {
    id: u64,
    cost: Duration,
}

impl Chore {
    pub(crate) fn new(cost: Duration) -> Self {
        let chore = Self { id: paxos_env::random::next_u64(), cost };
        RUNS.lock().unwrap().insert(chore.key(), 0);
        chore
    }

    pub(crate) fn millis(cost: u64) -> Self {
        Self::new(Duration::from_millis(cost))
    }

    /// Returns how often it and its copies have begun to run, on all nodes together.
    pub(crate) fn runs(self) -> u64 {
        RUNS.lock().unwrap()[&self.key()]
    }

    fn key(self) -> ChoreKey {
        (paxos_env::is_simulated().then(|| thread::current().id()), self.id)
    }

    fn run(self) {
        *RUNS.lock().unwrap().entry(self.key()).or_default() += 1;
        spend(self.cost);
    }
}

/// Counts the commands.
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Chores {
    pub(crate) done: u64,
    pub(crate) bulk: Bulk,
}

/// Stands for a large state: each pass that writes or reads it takes this long.
#[derive(Default)]
pub(crate) struct Bulk(pub(crate) Duration);

impl Serialize for Bulk {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        spend(self.0);
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Bulk {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Duration::deserialize(deserializer).inspect(|cost| spend(*cost)).map(Self)
    }
}

impl App for Chores {
    type Command = Chore;
    type Reply = u64;

    fn apply(&mut self, _: &Context, chore: Chore) -> u64 {
        chore.run();
        self.done += 1;
        self.done
    }
}

impl Query<Chores> for Chore {
    type Answer = u64;

    fn answer(self, chores: &Chores) -> u64 {
        self.run();
        chores.done
    }
}

/// Like [`Chores`], in one row.
pub(crate) struct ChoreTables;

const DONE: Table<u8, u64> = Table::new("done");

pub(crate) fn done(view: &View) -> u64 {
    view.get(DONE, &0_u8).unwrap_or_default()
}

impl TableApp for ChoreTables {
    type Command = Chore;
    type Reply = u64;
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&DONE];

    fn apply(tx: &mut Transaction, _: &Context, chore: Chore) -> Result<u64, ()> {
        chore.run();
        let count = done(tx) + 1;
        tx.insert(DONE, &0_u8, &count);
        Ok(count)
    }
}

impl Query<View> for Chore {
    type Answer = u64;

    fn answer(self, view: &View) -> u64 {
        self.run();
        done(view)
    }
}

/// Like [`Chores`], without audits.
pub(crate) struct ChoreMachine(pub(crate) u64);

#[async_trait]
impl StateMachine for ChoreMachine {
    type Command = Chore;
    type Reply = ();
    type Query = ();
    type Answer = u64;

    async fn apply(&mut self, batch: Batch<Chore>) -> Vec<()> {
        self.0 += batch.commands.len() as u64;
        batch.commands.into_iter().map(Chore::run).collect()
    }

    async fn query(&self, (): ()) -> u64 {
        self.0
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        Ok(stream::iter([Ok(self.0.to_le_bytes().to_vec().into())]).boxed())
    }

    async fn restore(&mut self, _: Slot, mut from: SnapshotStream) -> Result<(), SnapshotError> {
        let mut image = Vec::new();
        while let Some(chunk) = from.next().await {
            image.extend_from_slice(&chunk.map_err(SnapshotError::Io)?);
        }
        self.0 = u64::from_le_bytes(image.try_into().unwrap());
        Ok(())
    }
}

/// Returns a cluster with the default timeouts.
pub(crate) fn default_cluster(size: usize) -> TestCluster {
    let mut settings = paxos::Settings::default();
    settings.wal.segment_bytes = 256 << 10;
    settings.wal.prewrite = false;
    TestCluster::with_settings(size, settings).unwrap()
}

pub(crate) async fn start_chores(cluster: &TestCluster) -> Vec<AppNode<Chores>> {
    let nodes = cluster.start(Chores::default).await.unwrap();
    nodes.iter().for_each(AppNode::serve_queries::<Chore>);
    nodes
}

pub(crate) async fn start_chore_tables(cluster: &TestCluster) -> Vec<AppNode<Tables<ChoreTables>>> {
    let nodes = cluster.start_tables::<ChoreTables>().await.unwrap();
    nodes.iter().for_each(AppNode::serve_queries::<Chore>);
    nodes
}
