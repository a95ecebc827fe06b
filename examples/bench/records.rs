//! The [`App`] of `--app`: a map of records, with typed commands.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use paxos::{App, Context};
use serde::{Deserialize, Serialize};

/// The number of parts of the map. After a fork, a write copies only its part.
const PARTS: usize = 4096;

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
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Records {
    parts: Vec<Arc<HashMap<u64, Record>>>,
    forks: bool,
}

impl Records {
    pub(crate) fn new(forks: bool) -> Self {
        Self { parts: vec![Arc::default(); PARTS], forks }
    }

    pub(crate) fn get(&self, key: u64) -> Option<&Record> {
        self.parts[key as usize % PARTS].get(&key)
    }

    fn put(&mut self, key: u64, record: Record) {
        Arc::make_mut(&mut self.parts[key as usize % PARTS]).insert(key, record);
    }
}

impl App for Records {
    type Command = Command;
    type Reply = ();

    fn apply(&mut self, _: &Context, command: Command) {
        match command {
            Command::Put { key, record } => self.put(key, record),
            Command::Fill { keys, record } => keys.for_each(|key| self.put(key, record.clone())),
            Command::Bytes(_) | Command::Vec(_) => {}
        }
    }

    fn fork(&self) -> Option<Self> {
        self.forks.then(|| self.clone())
    }
}
