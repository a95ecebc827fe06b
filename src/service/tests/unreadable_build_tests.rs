//! Migrations on nodes that cannot identify their executables. Rule W5.

use futures::future::join_all;

use super::*;
use crate::service::TestCluster;
use crate::tables::{AnyTable, Migration, MoveRows, Table, TableApp, Tables, Transaction};
use crate::types::codec::program::IS_UNREADABLE;

const ROWS: u32 = 6000;
const EUROS: Table<u32, u32> = Table::new("euros");
const CENTS: Table<u32, u32> = Table::new("cents");

/// Multiplies each price by `FACTOR` at level 1. The first release has the factor 0, and no migration.
struct Prices<const FACTOR: u32>;

type PriceNode<const FACTOR: u32> = AppNode<Tables<Prices<FACTOR>>>;

impl<const FACTOR: u32> TableApp for Prices<FACTOR> {
    type Command = ();
    type Reply = ();
    type Error = ();
    const LEVEL: u32 = if FACTOR == 0 { 0 } else { 1 };
    const TABLES: &[&dyn AnyTable] = &[&EUROS, &CENTS];
    const MIGRATIONS: &[&dyn Migration] = if FACTOR == 0 {
        &[]
    } else {
        &[&MoveRows::new("to_cents", 1, EUROS, CENTS, |item, euros| (item, euros * FACTOR))]
    };

    fn apply(tx: &mut Transaction, _: &Context, (): ()) -> Result<(), ()> {
        for item in 0..ROWS {
            tx.insert(EUROS, &item, &1);
        }
        Ok(())
    }
}

async fn restart<const FACTOR: u32>(cluster: &TestCluster, index: usize) -> PriceNode<FACTOR> {
    cluster.restart_tables(index).await.unwrap()
}

/// Raises two nodes of the correct release, and a third with this factor.
async fn raise_beside<const FACTOR: u32>() -> (TestCluster, [PriceNode<100>; 2], PriceNode<FACTOR>)
{
    IS_UNREADABLE.set(true);
    let cluster = TestCluster::new(3).unwrap();
    let first = cluster.start_tables::<Prices<0>>().await.unwrap();
    first[0].execute(()).await.unwrap().unwrap();

    let nodes = [restart(&cluster, 0).await, restart(&cluster, 1).await];
    let third = restart(&cluster, 2).await;
    eventually("the raise", async || nodes[0].node()?.raise_level(1).await.ok()).await;
    (cluster, nodes, third)
}

async fn assert_migrates(node: &PriceNode<100>) {
    let total = async || {
        let read = node.read(|view| {
            let prices = || view.range(CENTS, ..).map(|(_, cents)| cents);
            view.has_migrated(Prices::<100>::MIGRATIONS[0]).then(|| prices().sum::<u32>())
        });
        read.await.ok()?
    };
    assert_eq!(eventually("the migration", total).await, ROWS * 100);
    assert!(!node.prometheus().contains("divergence_alarm"));
}

#[test]
fn migration_waits_while_unreadable_builds_give_other_results() {
    simulate(async {
        let (cluster, nodes, faulty) = raise_beside::<10>().await;
        let waits = async || {
            let pages = [nodes[0].prometheus(), nodes[1].prometheus(), faulty.prometheus()];
            pages.iter().any(|page| page.contains("migration_waiting")).then_some(())
        };
        eventually("the warning", waits).await;
        sleep(Duration::from_secs(5)).await;
        assert_eq!(faulty.read(|view| view.len(EUROS)).await, Ok(ROWS.into()));

        assert_migrates(&restart(&cluster, 2).await).await;
    });
}

#[test]
#[ignore = "slow"]
fn migration_on_unreadable_builds_of_one_function_ends_despite_restarts() {
    simulate(async {
        let (cluster, nodes, third) = raise_beside::<100>().await;
        // Steps follow each other within milliseconds, and `len` refuses a table during a move.
        let rows = async || nodes[0].read(|view| [view.rows_of(0), view.rows_of(1)]).await;
        let first_step = async {
            loop {
                match rows().await {
                    Ok([old, new]) if new > 0 => return new < old,
                    _ => sleep(Duration::from_millis(1)).await,
                }
            }
        };
        assert!(timeout(PATIENCE, first_step).await.unwrap(), "the move is still under way");

        join_all(nodes.iter().chain([&third]).map(|node| node.shutdown())).await;
        cluster.start_tables::<Prices<100>>().await.unwrap();
        for index in 0..3 {
            assert_migrates(&restart(&cluster, index).await).await;
        }
    });
}
