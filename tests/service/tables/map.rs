//! One table of any types, which tests run without a node.

use std::io;
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use paxos::tables::{AnyTable, Key, Table, TableApp, Tables, Transaction, Value};
use paxos::{Batch, Context, LogClock, StateDir, StateMachine as _};
use serde::{Deserialize, Serialize};

pub(super) const FILE: &str = "tables.db";

#[derive(Deserialize, Serialize)]
pub(super) enum Step<K, V> {
    Insert(K, V),
    Remove(K),
    /// Reads the whole table, and catches any unwinding.
    ScanCarelessly,
    Fail,
}

pub(super) struct Map<K, V>(PhantomData<(K, V)>);

pub(super) const fn rows<K, V>() -> Table<K, V> {
    Table::new("rows")
}

impl<K: Key + Send, V: Value + Send> TableApp for Map<K, V> {
    type Command = Vec<Step<K, V>>;
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&rows::<K, V>()];
    const REMOVED_FIELDS: &[&str] = &["retired"];
    const CACHE_BYTES: usize = 512 << 10;

    fn apply(tx: &mut Transaction, _: &Context, steps: Self::Command) -> Result<(), ()> {
        let table = rows::<K, V>();
        for step in steps {
            match step {
                Step::Insert(key, value) => tx.insert(table, &key, &value),
                Step::Remove(key) => drop(tx.remove(table, &key)),
                Step::ScanCarelessly => {
                    drop(catch_unwind(AssertUnwindSafe(|| tx.range(table, ..).count())));
                }
                Step::Fail => return Err(()),
            }
        }
        Ok(())
    }
}

pub(super) fn open<K: Key + Send, V: Value + Send>(
    dir: impl AsRef<Path>,
) -> io::Result<Tables<Map<K, V>>> {
    Tables::open(&StateDir::unmanaged(dir.as_ref()))
}

/// Applies the next batch.
pub(super) async fn apply<A: TableApp>(tables: &mut Tables<A>, commands: Vec<A::Command>) {
    tables
        .apply(Batch { slot: tables.applied().next(), clock: LogClock::default(), commands })
        .await;
}

/// Adds rows to the tables in `dir`, and closes them.
pub(super) async fn store<K: Key + Send, V: Value + Send>(
    dir: impl AsRef<Path>,
    rows: impl IntoIterator<Item = (K, V)>,
) {
    let steps = rows.into_iter().map(|(key, value)| Step::Insert(key, value)).collect();
    apply(&mut open::<K, V>(dir).unwrap(), vec![steps]).await;
}
