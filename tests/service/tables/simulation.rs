//! What `Simulation::for_tables` finds: bad releases and wrong reads.

use std::cell::Cell;
use std::cmp::Reverse;
use std::sync::atomic::{AtomicU64, Ordering};

use paxos::Context;
use paxos::app::Read;
use paxos::sim::{Limits, Question, Rng, Simulation, TablesInMemory};
use paxos::tables::{AnyTable, Table, TableApp, Transaction, View};
use serde::{Deserialize, Serialize};

const SUMS: Table<u64, u64> = Table::new("sums");
const NEWEST_FIRST: Table<Reverse<u64>, ()> = Table::new("newest-first");
/// Is emptied from level 1 on, so that the next release can remove it.
const RETIRED: Table<u8, ()> = Table::new("retired");

#[derive(Clone, Debug, Deserialize, Serialize)]
enum Command {
    Add(u64),
    /// Replies with the highest account.
    Highest,
}

struct Old;

impl TableApp for Old {
    type Command = Command;
    type Reply = u64;
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&SUMS, &NEWEST_FIRST, &RETIRED];
    const LEVEL: u32 = 1;

    fn apply(tx: &mut Transaction, cx: &Context, command: Command) -> Result<u64, ()> {
        if cx.level() == 0 {
            tx.insert(RETIRED, &0_u8, &());
        } else {
            tx.remove(RETIRED, &0_u8);
        }
        Ok(execute(tx, &command))
    }
}

fn execute(tx: &mut Transaction, command: &Command) -> u64 {
    let Command::Add(account) = command else { return highest(tx) };
    let sum = tx.get(SUMS, account).unwrap_or(0) + 1;
    tx.insert(SUMS, account, &sum);
    tx.insert(NEWEST_FIRST, &Reverse(*account), &());
    sum
}

fn highest(view: &View) -> u64 {
    view.range(NEWEST_FIRST, ..).next().map_or(0, |(Reverse(account), ())| account)
}

const NOTES: Table<u64, ()> = Table::new("notes");

/// What the new release does beyond the old one.
type Change = fn(&mut Transaction, &Context);

thread_local! {
    static CHANGE: Cell<Change> = Cell::new(|_, _| {});
}

/// Adds a table, and lets the retired one go.
struct New;

impl TableApp for New {
    type Command = Command;
    type Reply = u64;
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&SUMS, &NEWEST_FIRST, &RETIRED, &NOTES];
    const LEVEL: u32 = 2;

    fn apply(tx: &mut Transaction, cx: &Context, command: Command) -> Result<u64, ()> {
        // It has no code for level 0 any more.
        tx.remove(RETIRED, &0_u8);
        CHANGE.get()(tx, cx);
        Ok(execute(tx, &command))
    }
}

fn add(rng: &mut Rng) -> Command {
    Command::Add(rng.below(5))
}

/// Mixes one kind of request into additions.
fn simulation(other: Question<Command, Read<View>>) -> Simulation<TablesInMemory<Old>> {
    let workload = move |rng: &mut Rng| {
        if rng.chance(300) { other.clone() } else { Question::Command(add(rng)) }
    };
    let limits = Limits { replicas_min: 3, replicas_max: 3, commands: 60, ..Limits::default() };
    Simulation::for_tables(Old, workload).limits(limits).seeds(0..3)
}

fn read_sums() -> Question<Command, Read<View>> {
    Question::Query(Read::new(|view: &View| view.range(SUMS, ..).collect::<Vec<_>>()))
}

#[track_caller]
fn assert_fails(simulation: &Simulation<TablesInMemory<Old>>, expected: &[&str]) {
    let violation = simulation.run().unwrap_err().violation.to_string();
    assert!(expected.iter().all(|text| violation.contains(text)), "{violation}");
}

#[test]
#[ignore = "slow"]
fn table_that_a_new_level_fills_survives_a_rollback_and_reads_are_linearizable() {
    CHANGE.set(|tx, cx| {
        if cx.level() == 2 {
            tx.insert(NOTES, &cx.slot().number(), &());
        }
    });
    simulation(read_sums()).linearizable_as_app().upgrade_and_roll_back(New, add).run().unwrap();
}

#[test]
#[ignore = "slow"]
fn table_that_old_commands_fill_fails_the_upgrade() {
    CHANGE.set(|tx, cx| tx.insert(NOTES, &cx.slot().number(), &()));
    let simulation = simulation(read_sums()).upgrade_and_roll_back(New, add);
    assert_fails(&simulation, &["upgrading replica 1", "`notes`"]);
}

#[test]
#[ignore = "slow"]
fn release_that_cannot_read_the_rows_fails_the_upgrade() {
    struct Retyped;

    impl TableApp for Retyped {
        type Command = Command;
        type Reply = u64;
        type Error = ();
        const TABLES: &[&dyn AnyTable] =
            &[&Table::<u64, String>::new("sums"), &NEWEST_FIRST, &RETIRED];
        const LEVEL: u32 = 1;

        fn apply(_: &mut Transaction, _: &Context, _: Command) -> Result<u64, ()> {
            Err(())
        }
    }

    let simulation = simulation(read_sums()).upgrade_to(Retyped, add);
    assert_fails(&simulation, &["upgrading replica 1", "cannot open the tables", "\"sums\""]);
}

#[test]
fn read_that_no_state_explains_is_not_linearizable() {
    let calls = AtomicU64::new(0);
    let read = Read::new(move |_: &View| calls.fetch_add(1, Ordering::Relaxed));
    assert_fails(&simulation(Question::Query(read)).linearizable_as_app(), &["no state during"]);
}

#[test]
#[ignore = "slow"]
fn range_of_reversed_keys_passes() {
    simulation(Question::Command(Command::Highest)).seeds(0..1).with_operator().run().unwrap();
    simulation(Question::Query(Read::new(highest))).linearizable_as_app().run().unwrap();
}
