//! What `Simulation::for_tables` finds: bad releases and wrong reads.

use std::cell::Cell;
use std::cmp::Reverse;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use paxos::Context;
use paxos::app::Read;
use paxos::sim::{Limits, Question, Rng, Simulation, TablesInMemory};
use paxos::tables::{
    AnyTable, ForEachRow, Migration, MoveRows, Table, TableApp, Transaction, View,
};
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

const DUE: Table<(SystemTime, u64), ()> = Table::new("due");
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

/// An invariant of the old release.
fn require_sums(view: &View) -> Result<(), String> {
    (view.len(SUMS) == view.len(NEWEST_FIRST)).then_some(()).ok_or_else(|| "a sum is lost".into())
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
    let simulation = simulation(read_sums()).invariant(require_sums).linearizable_as_app();
    simulation.upgrade_and_roll_back(New, add).run().unwrap();
}

#[test]
fn new_release_keeps_the_old_invariants_unless_it_has_its_own() {
    CHANGE.set(|tx, cx| {
        if cx.level() == 2 {
            tx.insert(SUMS, &9_u64, &0);
        }
    });
    let rollout =
        || simulation(read_sums()).upgrade_to(New, add).invariant(require_sums).seeds(0..1);
    assert_fails(&rollout(), &["after the upgrade", "a sum is lost", "invariant_after_upgrade"]);

    rollout().invariant_after_upgrade(|_| Ok(())).run().unwrap();
    let own = rollout().invariant_after_upgrade(|view| Err(format!("{} notes", view.len(NOTES))));
    assert_fails(&own, &["breaks an invariant: 0 notes"]);
}

#[test]
#[ignore = "slow"]
fn migration_that_loses_rows_breaks_an_invariant_and_one_that_moves_them_does_not() {
    const TOTALS: Table<u64, u64> = Table::new("totals");
    const LOSE: &dyn Migration = &ForEachRow::new("lose", 2, SUMS, |tx, key, _| {
        tx.remove(SUMS, &key);
    });
    const MOVE: &dyn Migration = &MoveRows::new("move", 2, SUMS, TOTALS, |key, sum| (key, sum));

    struct Migrating<const MOVES: bool>;

    impl<const MOVES: bool> TableApp for Migrating<MOVES> {
        type Command = Command;
        type Reply = u64;
        type Error = ();
        const TABLES: &[&dyn AnyTable] = &[&SUMS, &NEWEST_FIRST, &RETIRED, &TOTALS];
        const MIGRATIONS: &[&dyn Migration] = if MOVES { &[MOVE] } else { &[LOSE] };
        const LEVEL: u32 = 2;

        fn apply(tx: &mut Transaction, cx: &Context, command: Command) -> Result<u64, ()> {
            if cx.level() < 2 { Old::apply(tx, cx, command) } else { Ok(0) }
        }
    }

    let old = || simulation(read_sums()).invariant(require_sums).seeds(0..1);
    assert_fails(&old().upgrade_to(Migrating::<false>, add), &["a sum is lost"]);
    old().upgrade_to(Migrating::<true>, add).run().unwrap();
}

/// Retires each account at a time. With `FAILS`, the timer's command returns an error from level 1 on.
struct Retiring<const DELAY_MILLIS: u64, const FAILS: bool>;

impl<const DELAY_MILLIS: u64, const FAILS: bool> TableApp for Retiring<DELAY_MILLIS, FAILS> {
    type Command = Option<u64>;
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&DUE];
    const LEVEL: u32 = FAILS as u32;

    fn apply(tx: &mut Transaction, cx: &Context, account: Option<u64>) -> Result<(), ()> {
        if let Some(account) = account {
            tx.insert(DUE, &(cx.now() + Duration::from_millis(DELAY_MILLIS), account), &());
            return Ok(());
        }

        // It takes a second try, because the first comes exactly on time.
        let (first, ()) = tx.range(DUE, ..).next().ok_or(())?;
        if first.0 < cx.now() {
            tx.remove(DUE, &first);
        }
        if cx.level() == 0 { Ok(()) } else { Err(()) }
    }

    fn next_timer(view: &View) -> Option<(SystemTime, Option<u64>)> {
        view.range(DUE, ..).next().map(|((due, _), ())| (due, None))
    }
}

#[test]
#[ignore = "slow"]
fn stuck_timer_fails_in_a_seed_after_its_end_and_in_a_new_release() {
    const HOUR: u64 = 3_600_000;

    fn retiring<A: TableApp<Command = Option<u64>>>(app: A) -> Simulation<TablesInMemory<A>> {
        let limits = Limits { replicas_min: 3, replicas_max: 3, commands: 30, ..Limits::default() };
        Simulation::for_tables(app, |rng| Question::Command(Some(rng.below(5)))).limits(limits)
    }

    retiring(Retiring::<10, false>).seeds(0..3).run().unwrap();
    let rollout = retiring(Retiring::<10, false>).upgrade_to(Retiring::<10, true>, |_| Some(1));
    for outcome in [
        retiring(Retiring::<10, true>).run(),
        retiring(Retiring::<HOUR, true>).run(),
        rollout.run(),
    ] {
        let violation = outcome.unwrap_err().violation.to_string();
        assert!(violation.contains("a timer is stuck"), "{violation}");
    }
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
