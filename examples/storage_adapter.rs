//! A complete storage on redb, with groups and snapshots. docs/adapters.md is the guide.
//!
//! `Redb` and `open` are the storage. The rest runs the conformance suite and a cluster on it.
//! With arguments, such as `recover DIR`, this program is `paxosctl` for nodes on that storage.
#![allow(clippy::print_stdout, reason = "an example prints")]

use std::error::Error;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use adapter_kit::scenario;
use paxos::Settings;
use paxos::core::port::Storage;
use paxos::core::sim::suite::storage::{Testbed, run};
use paxos::low_level::node::Format;
use paxos::storage::ordered::{Change, Entry, OrderedStorage, OrderedStore, StoreError};
use paxos::types::error::StorageError;
use redb::{Database, ReadableDatabase as _, ReadableTable as _, TableDefinition, TableError};
use tempfile::TempDir;

const RECORDS: TableDefinition<&[u8], &[u8]> = TableDefinition::new("records");

struct Redb(Database);

impl OrderedStore for Redb {
    fn write(&mut self, changes: &[Change]) -> Result<(), StoreError> {
        let transaction = self.0.begin_write()?;
        let mut table = transaction.open_table(RECORDS)?;
        for (key, value) in changes {
            match value {
                Some(value) => table.insert(key.as_slice(), value.as_slice())?,
                None => table.remove(key.as_slice())?,
            };
        }
        drop(table);

        // Safety depends on this commit's fsync, which redb does by default.
        Ok(transaction.commit()?)
    }

    fn scan(&mut self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Entry>, StoreError> {
        let table = match self.0.begin_read()?.open_table(RECORDS) {
            Err(TableError::TableDoesNotExist(_)) => return Ok(Vec::new()),
            table => table?,
        };

        let mut entries = Vec::new();
        for entry in table.range(from..to)?.take(limit) {
            let (key, value) = entry?;
            entries.push((key.value().to_vec(), value.value().to_vec()));
        }
        Ok(entries)
    }
}

fn open(dir: &Path, format: &Format) -> Result<OrderedStorage, StorageError> {
    OrderedStorage::open(format, || Ok(Redb(Database::create(dir.join("log.redb"))?)))
}

/// A real directory, in which the suite can restart the storage, but not cut the power.
struct Directory(TempDir);

impl Testbed for Directory {
    fn open(&mut self, format: &Format) -> Result<Box<dyn Storage>, StorageError> {
        Ok(Box::new(open(self.0.path(), format)?))
    }

    fn crash(&mut self, _seed: u64) {}
}

fn ctl(arguments: impl IntoIterator<Item = impl Into<OsString>>) -> ExitCode {
    paxosctl::run(arguments, async |settings| Ok(settings.storage_adapter(open)))
}

fn main() -> Result<ExitCode, Box<dyn Error>> {
    if std::env::args_os().len() > 1 {
        return Ok(ctl(std::env::args_os().skip(1)));
    }
    check().map(|()| ExitCode::SUCCESS)
}

#[tokio::main]
async fn check() -> Result<(), Box<dyn Error>> {
    let passed = run(|| Directory(TempDir::new().expect("a temporary directory can be created")))?;
    println!("{passed}");

    let addresses = scenario::free_addresses()?;
    let first = addresses[0].clone();
    let adapt = |_: usize, settings: Settings| settings.storage_adapter(open);
    let restore = async |file: &Path, settings: Settings| -> Result<(), Box<dyn Error>> {
        let dir = settings.dir.ok_or("no directory")?;
        let address = format!("--address={first}");
        let code = ctl([Path::new("restore"), file, &dir, Path::new(&address)]);
        if code == ExitCode::SUCCESS { Ok(()) } else { Err("the restore failed".into()) }
    };
    Box::pin(scenario::run_restoring(addresses, adapt, restore)).await?;
    println!("a cluster on redb was founded, changed, backed up and restored");
    Ok(())
}
