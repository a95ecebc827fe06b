//! A total that a migration fills while commands change the rows.

use std::collections::BTreeMap;

use paxos::tables::{AnyTable, ForEachRow, Migration, Table, TableApp, Tables, Transaction};
use paxos::{Context, StateDir, StateMachine as _};
use tempfile::tempdir;
use testkit::Rng;

use super::indexes::{seeds, step};
use super::map::apply;

const SALES: Table<u64, u64> = Table::new("sales");
const TOTAL: Table<(), u64> = Table::new("total");
const SUM: &dyn Migration = &ForEachRow::new("sum", 1, SALES, visit);
/// The migration adds a row after a sale of this amount.
const WITH_FEE: u64 = 100;

fn visit(tx: &mut Transaction, id: u64, amount: u64) {
    assert!(tx.has_passed(SUM, SALES, &(id - 1)) && !tx.has_passed(SUM, SALES, &id));
    adjust(tx, 0, amount);
    if amount == WITH_FEE {
        sell(tx, id + 1, 1);
    }
}

fn adjust(tx: &mut Transaction, old: u64, new: u64) {
    tx.insert(TOTAL, &(), &(tx.get(TOTAL, &()).unwrap_or(0) + new - old));
}

fn sell(tx: &mut Transaction, id: u64, amount: u64) {
    let old = tx.remove(SALES, &id).unwrap_or(0);
    if amount > 0 {
        tx.insert(SALES, &id, &amount);
    }
    if tx.has_passed(SUM, SALES, &id) {
        adjust(tx, old, amount);
    }
}

struct Sales;

impl TableApp for Sales {
    /// An amount of 0 removes the sale.
    type Command = (u64, u64);
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&SALES, &TOTAL];
    const MIGRATIONS: &[&dyn Migration] = &[SUM];
    const LEVEL: u32 = 1;

    fn apply(tx: &mut Transaction, _: &Context, (id, amount): (u64, u64)) -> Result<(), ()> {
        sell(tx, id, amount);
        Ok(())
    }
}

#[tokio::test]
async fn total_counts_each_row_once_between_commands_and_restarts() {
    for seed in seeds() {
        let mut rng = Rng::new(seed, 6);
        let mut model = BTreeMap::new();
        let dir = tempdir().unwrap();
        for level in [0, 1, 1, 1, 1, 1] {
            let mut tables = Tables::<Sales>::open(&StateDir::unmanaged(dir.path())).unwrap();
            tables.raised(level);
            for _ in 0..8 {
                let sales: Vec<_> = (0..20).map(|_| (1 + rng.below(30), rng.below(4))).collect();
                model.extend(sales.clone());
                apply(&mut tables, sales).await;
                step(&mut tables, rng.pick(&[1, 3])).await;
            }
        }

        let tables = Tables::<Sales>::open(&StateDir::unmanaged(dir.path())).unwrap();
        assert_eq!(tables.view().get(TOTAL, &()), Some(model.values().sum()), "seed {seed}");
    }
}

#[test]
#[should_panic(expected = "lists no migration \"sum\" of its rows")]
fn question_about_another_table_is_refused() {
    Transaction::new::<Sales>().has_passed(SUM, TOTAL, &());
}

#[test]
fn rows_that_the_migration_adds_count_once_and_an_ended_one_needs_no_listing() {
    let mut tx = Transaction::new::<Sales>();
    sell(&mut tx, 10, WITH_FEE);
    sell(&mut tx, 20, WITH_FEE);
    tx.run_migrations(1);
    assert_eq!(tx.get(TOTAL, &()), Some(2 * WITH_FEE + 2));
    assert!(tx.has_passed(SUM, TOTAL, &()));
}

/// Rewrites each sale twice, and adds it to the next. One of at least 5 removes the next instead.
const CARRY: &dyn Migration = &ForEachRow::new("carry", 1, SALES, |tx, id, amount| {
    tx.insert(SALES, &id, &0);
    tx.insert(SALES, &id, &(10 * amount));
    if let Some(next) = tx.remove(SALES, &(id + 1)).filter(|_| amount < 5) {
        tx.insert(SALES, &(id + 1), &(next + amount));
    }
});

struct Carried;

impl TableApp for Carried {
    type Command = (u64, u64);
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&SALES];
    const MIGRATIONS: &[&dyn Migration] = &[CARRY];
    const LEVEL: u32 = 1;

    fn apply(tx: &mut Transaction, _: &Context, (id, amount): (u64, u64)) -> Result<(), ()> {
        tx.insert(SALES, &id, &amount);
        Ok(())
    }
}

#[tokio::test]
async fn visit_sees_the_writes_of_earlier_visits_in_its_step() {
    let dir = tempdir().unwrap();
    let mut tables = Tables::<Carried>::open(&StateDir::unmanaged(dir.path())).unwrap();
    apply(&mut tables, (1..=5).map(|id| (id, 2)).collect()).await;
    tables.raised(1);
    step(&mut tables, 8).await;

    let mut expected = Transaction::new::<Carried>();
    for (id, amount) in [(1_u64, 20), (2, 40), (3, 60), (5, 20)] {
        expected.insert(SALES, &id, &amount);
    }
    assert!(tables.view().range(SALES, ..).eq(expected.range(SALES, ..)));
    assert_eq!(tables.view().digest(&[&SALES]), expected.digest(&[&SALES]));
}
