//! The releases of a service that sums its rows at level 1, and moves them at level 2.

use std::cell::Cell;
use std::io;
use std::panic::resume_unwind;
use std::path::Path;

use paxos::tables::{
    AnyTable, ForEachRow, Migration, MoveRows, Retired, Table, TableApp, Tables, Transaction, View,
};
use paxos::{Context, StateDir};
use serde::{Deserialize, Serialize};

/// The amount on which faulty functions fail.
pub(super) const BAD: u32 = 13;

pub(super) const OLD: Table<u8, u32> = Table::new("old");
/// The second part of a key is the [`Function`] that has moved the row, or 0 if a command wrote it.
pub(super) const NEW: Table<(u8, u8), u32> = Table::new("new");
const TOTAL: Table<u8, Total> = Table::new("total");

pub(super) const SUM: &dyn Migration = &ForEachRow::new("sum", 1, OLD, add);
const RENAMED_SUM: &dyn Migration = &ForEachRow::new("add_up", 1, OLD, add);
const RETIRED_SUM: &dyn Migration = &Retired::new("sum", 1);
const FAULTY_SUM: &dyn Migration = &ForEachRow::new("sum", 1, OLD, |tx, id, amount| {
    add(tx, id, amount);
    if amount == BAD {
        tx.insert(TOTAL, &0_u8, &Total::Unstorable);
    }
});

pub(super) const MOVE: &dyn Migration =
    &MoveRows::new("move", 2, OLD, NEW, |id, amount| ((id, Function::Correct as u8), amount));
const RETIRED_MOVE: &dyn Migration = &Retired::new("move", 2);
const FAULTY_MOVE: &dyn Migration = &MoveRows::new("move", 2, OLD, NEW, |id, amount| {
    if amount == BAD {
        // Unlike `panic!`, this prints nothing.
        resume_unwind(Box::new("a bad amount"));
    }
    ((id, Function::Faulty as u8), amount)
});

#[derive(Deserialize, Serialize)]
enum Total {
    Of(u32),
    #[serde(skip)]
    Unstorable,
}

pub(super) fn total(view: &View) -> u32 {
    if let Some(Total::Of(total)) = view.get(TOTAL, &0_u8) { total } else { 0 }
}

fn add(tx: &mut Transaction, _id: u8, amount: u32) {
    let sum = total(tx) + amount;
    tx.insert(TOTAL, &0_u8, &Total::Of(sum));
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Function {
    #[default]
    Correct = 1,
    Faulty = 2,
}

/// What a release has done with the migrations of lower levels.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Earlier {
    #[default]
    Kept,
    Retired,
    SumDropped,
    SumRenamed,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Release {
    pub(super) level: u32,
    pub(super) function: Function,
    pub(super) earlier: Earlier,
}

thread_local! {
    static RELEASE: Cell<Release> = Cell::default();
}

impl Release {
    pub(super) fn new(level: u32, function: Function) -> Self {
        Self { level, function, earlier: Earlier::Kept }
    }

    pub(super) fn open<const BUILD: u8>(self, dir: &Path) -> io::Result<Tables<Service<BUILD>>> {
        RELEASE.set(self);
        Tables::open(&StateDir::unmanaged(dir))
    }
}

pub(super) struct Service<const BUILD: u8>;

impl<const BUILD: u8> TableApp for Service<BUILD> {
    /// An id and its amount. An amount of 0 removes the row.
    type Command = (u8, u32);
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&OLD, &NEW, &TOTAL];

    fn apply(tx: &mut Transaction, _: &Context, (id, amount): (u8, u32)) -> Result<(), ()> {
        let has_moved = tx.has_migrated(MOVE);
        let old = if has_moved {
            (0..3_u8).find_map(|function| tx.remove(NEW, &(id, function)))
        } else {
            tx.get(OLD, &id)
        };
        match (has_moved, amount) {
            (true, 0) => {}
            (true, _) => tx.insert(NEW, &(id, 0_u8), &amount),
            (false, 0) => _ = tx.remove(OLD, &id),
            (false, _) => tx.insert(OLD, &id, &amount),
        }

        if tx.level() > 0 && tx.has_passed(SUM, OLD, &id) {
            let sum = total(tx) + amount - old.unwrap_or(0);
            tx.insert(TOTAL, &0_u8, &Total::Of(sum));
        }
        Ok(())
    }

    fn level() -> u32 {
        RELEASE.get().level
    }

    fn migrations() -> Vec<&'static dyn Migration> {
        let Release { level, function, earlier } = RELEASE.get();
        let [summing, moving] = match function {
            Function::Correct => [SUM, MOVE],
            Function::Faulty => [FAULTY_SUM, FAULTY_MOVE],
        };
        match (level, earlier) {
            (0, _) => Vec::new(),
            (1, _) => vec![summing],
            (_, Earlier::Kept) => vec![summing, moving],
            (2, Earlier::Retired) => vec![RETIRED_SUM, moving],
            (_, Earlier::Retired) => vec![RETIRED_SUM, RETIRED_MOVE],
            (_, Earlier::SumDropped) => vec![moving],
            (_, Earlier::SumRenamed) => vec![RENAMED_SUM, moving],
        }
    }
}
