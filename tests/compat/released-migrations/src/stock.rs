//! The tables and their commands.

use std::time::{Duration, SystemTime};

use paxos::tables::{
    AnyIndex, AnyTable, ForEachRow, Index, Migration, MoveRows, Table, Timestamp, Transaction, View,
};
use paxos::{Context, TableApp};
use serde::{Deserialize, Serialize};

pub const NUMBERED: Table<u64, Item> = Table::new("numbered");
pub const NAMED: Table<String, Item> = Table::new("named");
pub const ALARMS: Table<String, SystemTime> = Table::new("alarms");
/// The names of the alarms that have fired, in order.
pub const FIRED: Table<u64, String> = Table::new("fired");

pub const NUMBERED_BY_SHELF: Index<u64, u64, Item> =
    Index::new("numbered_by_shelf", NUMBERED, |item| item.shelf);
pub const NAMED_BY_SHELF: Index<u64, String, Item> =
    Index::new("named_by_shelf", NAMED, |item| item.shelf);
pub const BY_DUE: Index<Timestamp, String, SystemTime> =
    Index::new("by_due", ALARMS, |due| Timestamp::new(*due));

/// Its result shows whether a row was visited twice.
pub const VISIT: &dyn Migration = &ForEachRow::new("visit", 1, NUMBERED, |tx, number, item| {
    tx.insert(NUMBERED, &number, &Item { visits: item.visits + 1, ..item });
});
/// Waits at a row whose name an earlier row has.
pub const TO_NAMES: &dyn Migration =
    &MoveRows::new("to_names", 1, NUMBERED, NAMED, |_, item| (item.name.clone(), item));

#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub struct Item {
    pub name: String,
    pub shelf: u64,
    pub visits: u64,
}

#[derive(Deserialize, Serialize)]
pub enum Command {
    Put(Vec<(u64, Item)>),
    SetAlarm(String, Duration),
    Fire(String),
}

/// A new cluster starts at its program's level, so the rows are written at level 0.
pub struct Stock<const LEVEL: u32>;

impl<const LEVEL: u32> TableApp for Stock<LEVEL> {
    type Command = Command;
    type Reply = ();
    type Error = String;
    const LEVEL: u32 = LEVEL;
    const TABLES: &[&dyn AnyTable] = &[&NUMBERED, &NAMED, &ALARMS, &FIRED];
    const INDEXES: &[&dyn AnyIndex] = &[&NUMBERED_BY_SHELF, &NAMED_BY_SHELF, &BY_DUE];
    const MIGRATIONS: &[&dyn Migration] = if LEVEL == 0 { &[] } else { &[VISIT, TO_NAMES] };

    fn apply(tx: &mut Transaction, cx: &Context, command: Command) -> Result<(), String> {
        match command {
            Command::Put(items) => {
                items.iter().for_each(|(number, item)| tx.insert(NUMBERED, number, item));
            }
            Command::SetAlarm(name, delay) => tx.insert(ALARMS, &name, &(cx.now() + delay)),
            Command::Fire(name) => {
                let position = tx.len(FIRED);
                tx.remove(ALARMS, &name);
                tx.insert(FIRED, &position, &name);
            }
        }
        Ok(())
    }

    fn next_timer(view: &View) -> Option<(SystemTime, Command)> {
        let ((_, name), due) = view.index(BY_DUE).range(..).next()?;
        Some((due, Command::Fire(name)))
    }
}
