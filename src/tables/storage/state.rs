//! A state of the tables: one commit of the database, under the changes that are still in memory.
//!
//! A clone is cheap, and later changes do not affect it. Reads and images use such clones.

use std::borrow::Cow;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use paxos_core::ids::Slot;
use redb::Durability;

use super::database::{Database, Entry, Reader};
use super::rows::{Change, Head, Layer, Row, Summary};

#[derive(Clone, Default)]
pub(crate) struct State {
    pub(crate) slot: Slot,
    pub(crate) summary: Arc<Summary>,
    /// `None` if there is no database.
    pub(crate) reader: Option<Arc<Reader>>,
    /// The oldest first.
    pub(crate) layers: Vec<Arc<Layer>>,
}

/// Where a key's row is. Reading it from there saves a copy.
pub(crate) enum Source<'a> {
    Layer(&'a Row),
    Database(&'a Reader, Entry),
}

impl Source<'_> {
    pub(crate) fn head(&self) -> Head {
        match self {
            Self::Layer(row) => row.head(),
            Self::Database(_, entry) => entry.head(),
        }
    }

    pub(crate) fn value(&self, key: &[u8]) -> io::Result<Cow<'_, [u8]>> {
        match self {
            Self::Layer(row) => Ok(Cow::Borrowed(&row.value[..])),
            Self::Database(reader, entry) => reader.value(key, entry),
        }
    }

    pub(crate) fn row(&self, key: &[u8]) -> io::Result<Row> {
        if let Self::Layer(row) = self {
            return Ok(Row::clone(row));
        }
        Ok(Row { value: self.value(key)?.into_owned().into(), hash: self.head().hash })
    }
}

impl State {
    /// Returns the state of the last commit.
    pub(crate) fn of(database: &Database) -> io::Result<Self> {
        let reader = database.reader()?;
        let (slot, summary) = reader.progress()?;
        Ok(Self { slot, summary: summary.into(), reader: Some(reader.into()), layers: Vec::new() })
    }

    /// Returns whether reads fail only because the database is no longer used.
    pub(crate) fn is_closed(&self) -> bool {
        self.reader.as_ref().is_some_and(|reader| reader.file.is_closed())
    }

    pub(crate) fn change(&self, key: &[u8]) -> Option<&Change> {
        self.layers.iter().rev().find_map(|layer| layer.changes().get(key))
    }

    pub(crate) fn find(&self, key: &[u8]) -> io::Result<Option<Source<'_>>> {
        match (self.change(key), self.reader.as_deref()) {
            (Some(change), _) => Ok(change.as_ref().map(Source::Layer)),
            (None, Some(reader)) => {
                Ok(reader.entry(key)?.map(|entry| Source::Database(reader, entry)))
            }
            (None, None) => Ok(None),
        }
    }

    pub(crate) fn head(&self, key: &[u8]) -> io::Result<Option<Head>> {
        Ok(self.find(key)?.as_ref().map(Source::head))
    }

    pub(crate) fn row(&self, key: &[u8]) -> io::Result<Option<Row>> {
        self.find(key)?.map(|source| source.row(key)).transpose()
    }

    pub(crate) fn weight(&self) -> usize {
        self.layers.iter().map(|layer| layer.weight()).sum()
    }

    /// Merges the newest layers, but not the `frozen` oldest. One that a reader shares would have to be
    /// copied, so it is left while it is over twice as large as the next. That keeps their number logarithmic.
    pub(crate) fn merge_layers(&mut self, frozen: usize) {
        while let [.., older, newer] = &mut self.layers[frozen..]
            && (Arc::strong_count(older) == 1 || older.changes().len() <= 2 * newer.changes().len())
        {
            Arc::make_mut(older).absorb(core::mem::take(Arc::make_mut(newer)));
            self.layers.pop();
        }
    }

    /// Returns the newest change of each key in the layers, in order.
    pub(crate) fn changes(&self) -> Vec<(Bytes, Change)> {
        let newest_first = self.layers.iter().rev().flat_map(|layer| layer.changes());
        let mut changes: Vec<_> =
            newest_first.map(|(key, change)| (key.clone(), change.clone())).collect();
        changes.sort_by(|a, b| a.0.cmp(&b.0));
        changes.dedup_by(|a, b| a.0 == b.0);
        changes
    }

    /// Writes this state's [`changes`](Self::changes), and returns an equal state without layers.
    pub(crate) fn write(
        &self,
        changes: &[(Bytes, Change)],
        database: &mut Database,
        durability: Durability,
    ) -> io::Result<Self> {
        database.write(changes, self.slot, &self.summary, durability)?;
        Self::of(database)
    }
}
