//! The request of `paxosctl try-migrations`.

use std::cell::Cell;
use std::time::Duration;

use paxos::operations::admin::{Answer, Request, TrialReport};
use paxos::sim::ask_node;
use paxos::sim::simulate;
use paxos::tables::{
    AnyIndex, AnyTable, ForEachRow, Index, Migration, MoveRows, Table, TableApp, Tables,
    Transaction, View,
};
use paxos::{AppNode, Context, TestCluster};
use paxos_env::fs;
use testkit::eventually;
use tokio::time::sleep;

use super::cluster::{assert_mentions, cause, state_dir};

const OLD: Table<String, u32> = Table::new("old");
const NEW: Table<String, u32> = Table::new("new");
const BY_NUMBER: Index<u32, String, u32> = Index::many("by_number", NEW, |_, number| vec![*number]);
const ON_OLD: Index<u32, String, u32> = Index::new("old_numbers", OLD, u32::clone);
const UNIQUE: &dyn AnyIndex = &BY_NUMBER.unique();

/// Above 1, so that a raise from 0 passes over a level.
const LEVEL: u32 = 2;
const LOWERCASE: &dyn Migration =
    &MoveRows::new("lowercase", LEVEL, OLD, NEW, |name, number| (name.to_lowercase(), number));
const CHECK: &dyn Migration = &ForEachRow::new("check", LEVEL, NEW, |_, name, _| {
    assert!(name.is_ascii(), "not ASCII");
});

thread_local! {
    static IS_UPGRADED: Cell<bool> = const { Cell::new(false) };
    static MIGRATIONS: Cell<&'static [&'static dyn Migration]> = const { Cell::new(&[LOWERCASE, CHECK]) };
    static INDEX: Cell<&'static dyn AnyIndex> = const { Cell::new(UNIQUE) };
}

struct Rooms;

type RoomsNode = AppNode<Tables<Rooms>>;

impl TableApp for Rooms {
    type Command = (String, Option<u32>);
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&OLD, &NEW];
    /// So small that the rows of a trial go to its file.
    const CACHE_BYTES: usize = 256 << 10;

    fn apply(tx: &mut Transaction, _: &Context, (name, number): Self::Command) -> Result<(), ()> {
        match number {
            Some(number) => tx.insert(OLD, &name, &number),
            None => _ = tx.remove(OLD, &name),
        }
        Ok(())
    }

    fn level() -> u32 {
        if IS_UPGRADED.get() { LEVEL } else { 0 }
    }

    fn indexes() -> Vec<&'static dyn AnyIndex> {
        // The first release cannot declare an index that becomes unique later.
        let is_declared = IS_UPGRADED.get() || INDEX.get().unique_levels().start == 0;
        is_declared.then(|| INDEX.get()).into_iter().collect()
    }

    fn migrations() -> Vec<&'static dyn Migration> {
        if IS_UPGRADED.get() { MIGRATIONS.get().to_vec() } else { Vec::new() }
    }
}

pub(super) async fn trial<A: TableApp>(node: &AppNode<Tables<A>>) -> TrialReport {
    let answer = ask_node(node.probes(), &Request::TryMigrations).await;
    let Ok(Answer::MigrationsTried(report)) = answer else { panic!("{answer:?}") };
    report
}

async fn raise(node: &RoomsNode, level: u32) {
    eventually("the raise", async || node.node()?.raise_level(level).await.ok()).await;
}

/// Writes 120 rows with these numbers, and upgrades the node.
async fn upgraded(cluster: &TestCluster, number: fn(u32) -> u32) -> RoomsNode {
    IS_UPGRADED.set(false);
    let node = cluster.start_tables::<Rooms>().await.unwrap().remove(0);
    let rows: Vec<_> = (0..120).map(|id| (format!("Room {id}"), Some(number(id)))).collect();
    node.execute_all(rows).await.unwrap();
    assert_eq!(trial(&node).await, TrialReport::default());

    IS_UPGRADED.set(true);
    let node: RoomsNode = cluster.restart_tables(0).await.unwrap();
    assert_eq!(node.read(|view| view.len(OLD)).await, Ok(120));
    node
}

#[test]
fn trial_lists_the_failing_rows_of_chained_migrations_and_changes_nothing() {
    simulate(async {
        let cluster = TestCluster::new(1).unwrap();
        let node = upgraded(&cluster, |id| id).await;
        let bad = [("room 1", 200), ("twin", 7), ("émile", 201)];
        for (name, number) in bad {
            node.execute((name.to_owned(), Some(number))).await.unwrap().unwrap();
        }

        let describe = |view: &View| (view.digest(&[&OLD, &NEW]), format!("{view:?}"));
        let before = node.read(describe).await.unwrap();
        let report = trial(&node).await;
        assert_eq!(report.migrations, ["lowercase", "check"]);
        assert_eq!(report.warnings, [""; 0]);
        assert_eq!((report.failed, report.failures.len()), (3, 3), "{report:?}");
        for (index, why) in ["two rows", "by_number", "not ASCII"].into_iter().enumerate() {
            assert_mentions(&report.failures[index], bad[index].0);
            assert_mentions(&report.failures[index], why);
        }
        assert_eq!(node.read(describe).await, Ok(before));
        assert_eq!(cause(&node, "command_panicked"), None);
        assert!(!fs::exists(state_dir(&cluster, 0).join("tables.trial")).unwrap());

        for (name, _) in bad {
            node.execute((name.to_owned(), None)).await.unwrap().unwrap();
        }
        let report = trial(&node).await;
        assert_eq!((report.migrations.len(), report.failed, report.refusal), (2, 0, None));

        raise(&node, LEVEL).await;
        sleep(Duration::from_secs(30)).await;
        assert_eq!(node.read(|view| view.len(NEW)).await, Ok(120));
        assert_eq!(trial(&node).await, TrialReport::default());
    });
}

#[test]
fn trial_of_a_blocked_migration_counts_more_rows_than_it_lists() {
    simulate(async {
        let cluster = TestCluster::new(1).unwrap();
        let node = upgraded(&cluster, |_| 0).await;
        raise(&node, LEVEL).await;
        eventually("the block", async || cause(&node, "migration_blocked")).await;

        let report = trial(&node).await;
        assert_eq!((report.failed, report.failures.len(), report.refusal), (119, 100, None));
    });
}

#[test]
fn raise_is_refused_if_a_move_leaves_a_unique_index_behind() {
    simulate(async {
        INDEX.set(const { &ON_OLD.unique() });
        let cluster = TestCluster::new(1).unwrap();
        let node = upgraded(&cluster, |id| id).await;
        assert_mentions(&trial(&node).await.refusal.unwrap(), "old_numbers");
        assert_mentions(&node.node().unwrap().raise_level(LEVEL).await.unwrap_err(), "old_numbers");

        IS_UPGRADED.set(false);
        cluster.restart_tables::<Rooms>(0).await.unwrap();
        IS_UPGRADED.set(true);
        INDEX.set(const { &ON_OLD.unique().until(LEVEL) });
        let node: RoomsNode = cluster.restart_tables(0).await.unwrap();
        node.node().unwrap().raise_level(LEVEL).await.unwrap();
    });
}

#[test]
fn trial_of_a_migration_also_lists_the_duplicates_of_an_index_that_becomes_unique() {
    simulate(async {
        MIGRATIONS.set(&[CHECK]);
        INDEX.set(const { &ON_OLD.unique_from(LEVEL) });
        let cluster = TestCluster::new(1).unwrap();
        let report = trial(&upgraded(&cluster, |id| id.min(118)).await).await;
        assert_eq!((report.failed, report.warnings.len()), (0, 2), "{report:?}");
        assert_mentions(&report.warnings[0], "the key 118 ");
    });
}
