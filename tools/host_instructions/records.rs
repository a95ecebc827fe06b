//! The commands of `bench --app record --payload 256`, and two apps that store them.

use std::collections::BTreeMap;

use paxos::tables::{AnyTable, Table, TableApp, Transaction};
use paxos::{App, Context};
use serde::{Deserialize, Serialize};

/// The rows of [`StoredRecords`], which take about three times its cache.
pub(crate) const ROWS: u64 = 10_000;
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

/// Returns the key that `bench` uses by default.
pub(crate) fn ordered_key(number: u64) -> u64 {
    number % 1000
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

pub(crate) struct StoredRecords;

impl TableApp for StoredRecords {
    type Command = Command;
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&RECORDS];
    // Small, so that the counted writes include several flushes, and read pages from the disk.
    const CACHE_BYTES: usize = 1 << 20;

    fn apply(tx: &mut Transaction, _: &Context, command: Command) -> Result<(), ()> {
        let Command::Put { key, record } = command;
        tx.insert(RECORDS, &key, &record);
        Ok(())
    }
}
