//! The apps of `--app`: a map of records with typed commands, in memory or on disk.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bench_keys::hash;
use bytes::Bytes;
use paxos::app::Query;
use paxos::tables::{AnyIndex, AnyTable, Index, Table, TableApp, Transaction, View};
use paxos::{App, Context};
use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

/// The number of parts of the map. After a fork, a write copies only its part.
const PARTS: usize = 4096;
pub(crate) const RECORDS: Table<u64, Record> = Table::new("records");
/// New keys are in order, as in an index of timestamps.
pub(crate) const BY_VERSION: Index<u64, u64, Record> =
    Index::new("by_version", RECORDS, |record| record.version);
/// New keys are scattered, as in an index of UUIDs.
pub(crate) const BY_HASH: Index<u64, u64, Record> =
    Index::new("by_hash", RECORDS, |record| hash(record.version));

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Record {
    owner: String,
    text: String,
    version: u64,
}

impl Record {
    pub(crate) fn new(version: u64, text_len: usize) -> Self {
        Self { owner: "accounting".to_owned(), text: "x".repeat(text_len), version }
    }
}

#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Command {
    Put {
        key: u64,
        record: Record,
    },
    /// Puts a record at each key of a range.
    Fill {
        keys: std::ops::Range<u64>,
        record: Record,
    },
    /// Replicated, but not stored.
    Bytes(Bytes),
    /// Likewise.
    Vec(Vec<u8>),
    /// Removes the first row of a table, and adds one after the last.
    Enqueue(Record),
    /// A `Put` that takes this much longer.
    SlowPut {
        key: u64,
        record: Record,
        micros: u32,
    },
    /// The command of a row's timer.
    Remove(u64),
}

/// Stands for an application's work. It sleeps, so that nodes which share a machine do not compete.
fn work(micros: u32) {
    std::thread::sleep(Duration::from_micros(micros.into()));
}

impl Command {
    fn store(self, mut put: impl FnMut(u64, Record)) {
        match self {
            Self::Put { key, record } => put(key, record),
            Self::SlowPut { key, record, micros } => {
                work(micros);
                put(key, record);
            }
            Self::Fill { keys, record } => keys.for_each(|key| put(key, record.clone())),
            Self::Bytes(_) | Self::Vec(_) | Self::Enqueue(_) | Self::Remove(_) => {}
        }
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
enum Map {
    Parts(Vec<Arc<HashMap<u64, Record>>>),
    Persistent(RedBlackTreeMapSync<u64, Record>),
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Records {
    map: Map,
    forks: bool,
}

impl Records {
    pub(crate) fn new(forks: bool) -> Self {
        Self { map: Map::Parts(vec![Arc::default(); PARTS]), forks }
    }

    /// Has one part, since thousands of empty ones would be most of a small group's state.
    pub(crate) fn small(forks: bool) -> Self {
        Self { map: Map::Parts(vec![Arc::default()]), forks }
    }

    pub(crate) fn persistent() -> Self {
        Self { map: Map::Persistent(RedBlackTreeMapSync::new_sync()), forks: true }
    }

    pub(crate) fn get(&self, key: u64) -> Option<&Record> {
        match &self.map {
            Map::Parts(parts) => parts[key as usize % parts.len()].get(&key),
            Map::Persistent(map) => map.get(&key),
        }
    }
}

impl App for Records {
    type Command = Command;
    type Reply = ();

    fn apply(&mut self, _: &Context, command: Command) {
        command.store(|key, record| match &mut self.map {
            Map::Parts(parts) => {
                let part = key as usize % parts.len();
                Arc::make_mut(&mut parts[part]).insert(key, record);
            }
            Map::Persistent(map) => map.insert_mut(key, record),
        });
    }

    fn fork(&self) -> Option<Self> {
        self.forks.then(|| self.clone())
    }
}

pub(crate) struct StoredRecords;

impl TableApp for StoredRecords {
    type Command = Command;
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&RECORDS];

    fn apply(tx: &mut Transaction, _: &Context, command: Command) -> Result<(), ()> {
        let Command::Enqueue(record) = command else {
            command.store(|key, record| tx.insert(RECORDS, &key, &record));
            return Ok(());
        };

        // The keys have no gaps.
        let (first, _) = tx.range(RECORDS, ..).next().ok_or(())?;
        tx.insert(RECORDS, &(first + tx.len(RECORDS)), &record);
        tx.remove(RECORDS, &first);
        Ok(())
    }
}

/// Like [`StoredRecords`], with a table that may be watched. The other loads must not pay for that.
pub(crate) struct WatchedRecords;

impl TableApp for WatchedRecords {
    type Command = Command;
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&RECORDS];
    const WATCHED: &[&dyn AnyTable] = &[&RECORDS];

    fn apply(tx: &mut Transaction, cx: &Context, command: Command) -> Result<(), ()> {
        StoredRecords::apply(tx, cx, command)
    }
}

/// Like [`StoredRecords`], with two indexes that each update changes.
pub(crate) struct IndexedRecords;

impl TableApp for IndexedRecords {
    type Command = Command;
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&RECORDS];
    const INDEXES: &[&dyn AnyIndex] = &[&BY_VERSION, &BY_HASH];

    fn apply(tx: &mut Transaction, _: &Context, command: Command) -> Result<(), ()> {
        let is_fill = matches!(command, Command::Fill { .. });
        command.store(|key, mut record| {
            if is_fill {
                // Spreads the rows over the indexes, with versions that no update has.
                record.version = u64::MAX - key;
            }
            tx.insert(RECORDS, &key, &record);
        });
        Ok(())
    }
}

/// Reads the record at a key.
#[derive(Deserialize, Serialize)]
#[serde(untagged)]
pub(crate) enum Get {
    /// The only form that the nodes and clients of release 0.1.7 know.
    Key(u64),
    /// Takes this much longer.
    Slow { key: u64, micros: u32 },
}

impl Get {
    pub(crate) fn new(key: u64, micros: u32) -> Self {
        if micros == 0 { Self::Key(key) } else { Self::Slow { key, micros } }
    }

    /// Takes the read's time, and returns its key.
    fn work(self) -> u64 {
        match self {
            Self::Key(key) => key,
            Self::Slow { key, micros } => {
                work(micros);
                key
            }
        }
    }
}

impl Query<Records> for Get {
    type Answer = Option<Record>;

    fn answer(self, records: &Records) -> Option<Record> {
        records.get(self.work()).cloned()
    }
}

impl Query<View> for Get {
    type Answer = Option<Record>;

    fn answer(self, view: &View) -> Option<Record> {
        view.get(RECORDS, &self.work())
    }
}

#[cfg(test)]
mod tests {
    use paxos::types::codec::{Cbor, CommandCodec, Encoded};

    #[test]
    fn read_without_a_cost_is_the_query_of_release_0_1_7() {
        #[derive(serde::Deserialize, serde::Serialize)]
        struct Get(u64);

        let released = Cbor.encode(&Get(7)).expect("it encodes");
        assert_eq!(Cbor.encode(&super::Get::new(7, 0)).expect("it encodes"), released);
        assert!(matches!(Cbor.decode(Encoded::new(&released)), Ok(super::Get::Key(7))));
    }
}
