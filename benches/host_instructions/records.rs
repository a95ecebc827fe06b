//! The commands of `bench --app record --payload 256`, and two apps that store them.

use std::collections::BTreeMap;

use paxos::tables::{AnyTable, Table, TableApp, Transaction};
use paxos::{App, Context};
use serde::{Deserialize, Serialize};

/// The rows of [`StoredRecords`].
pub(crate) const ROWS: u64 = 10_000;
pub(crate) const DEFAULT_CACHE: usize = 16 << 20;
/// Holds about a third of the rows, so that the counted writes read pages from the disk.
pub(crate) const SMALL_CACHE: usize = 1 << 20;
const RECORDS: Table<u64, Record> = Table::new("records");

#[derive(Deserialize, Serialize)]
pub(crate) struct Record {
    owner: String,
    text: String,
    version: u64,
}

#[derive(Deserialize, Serialize)]
pub(crate) enum Command {
    Put { key: u64, record: Record },
}

pub(crate) fn put(key: u64, version: u64) -> Command {
    let record = Record { owner: "accounting".to_owned(), text: "x".repeat(256), version };
    Command::Put { key, record }
}

/// Returns a key below [`ROWS`] that is far from those of the neighbouring numbers.
pub(crate) fn scattered_key(number: u64) -> u64 {
    number * 6181 % ROWS
}

#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Records(BTreeMap<u64, Record>);

impl App for Records {
    type Command = Command;
    type Reply = ();

    fn apply(&mut self, _: &Context, Command::Put { key, record }: Command) {
        self.0.insert(key, record);
    }
}

pub(crate) struct StoredRecords<const CACHE: usize>;

impl<const CACHE: usize> TableApp for StoredRecords<CACHE> {
    type Command = Command;
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&RECORDS];
    const CACHE_BYTES: usize = CACHE;

    fn apply(tx: &mut Transaction, _: &Context, command: Command) -> Result<(), ()> {
        let Command::Put { key, record } = command;
        tx.insert(RECORDS, &key, &record);
        Ok(())
    }
}
