//! A state of the tables: one commit of the database, under the changes that are still in memory.
//!
//! A clone is cheap, and later changes do not affect it. Reads and images use such clones.

use core::cmp::Ordering;
use core::ops::{Bound, RangeBounds as _};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use paxos_core::ids::Slot;
use redb::Durability;

use super::database::{Cursor, Database, End, Entry, Reader};
use super::rows::{Bounds, Change, Head, Layer, Row, Summary};

#[derive(Clone, Default)]
pub(super) struct State {
    pub(super) slot: Slot,
    pub(super) summary: Arc<Summary>,
    /// `None` if there is no database.
    pub(super) reader: Option<Arc<Reader>>,
    /// The oldest first.
    pub(super) layers: Vec<Arc<Layer>>,
}

impl State {
    /// Returns the state of the last commit.
    pub(super) fn of(database: &Database) -> io::Result<Self> {
        let reader = database.reader()?;
        let (slot, summary) = reader.progress()?;
        Ok(Self { slot, summary: summary.into(), reader: Some(reader.into()), layers: Vec::new() })
    }

    /// Returns whether reads fail only because the database is no longer used.
    pub(super) fn is_closed(&self) -> bool {
        self.reader.as_ref().is_some_and(|reader| reader.file.is_closed())
    }

    pub(super) fn change(&self, key: &[u8]) -> Option<&Change> {
        self.layers.iter().rev().find_map(|layer| layer.changes().get(key))
    }

    pub(super) fn head(&self, key: &[u8]) -> io::Result<Option<Head>> {
        match (self.change(key), &self.reader) {
            (Some(change), _) => Ok(change.as_ref().map(Row::head)),
            (None, Some(reader)) => Ok(reader.entry(key)?.as_ref().map(Entry::head)),
            (None, None) => Ok(None),
        }
    }

    pub(super) fn row(&self, key: &[u8]) -> io::Result<Option<Row>> {
        match (self.change(key), &self.reader) {
            (Some(change), _) => Ok(change.clone()),
            (None, Some(reader)) => {
                reader.entry(key)?.map(|entry| reader.row(key, &entry)).transpose()
            }
            (None, None) => Ok(None),
        }
    }

    pub(super) fn scan(&self, bounds: Bounds) -> Scan<'_> {
        Scan { state: self, bounds, stored: [None, None] }
    }

    pub(super) fn weight(&self) -> usize {
        self.layers.iter().map(|layer| layer.weight()).sum()
    }

    /// Merges the newest layers, but not the `frozen` oldest. One that a reader shares would have to be
    /// copied, so it is left while it is over twice as large as the next. That keeps their number logarithmic.
    pub(super) fn merge_layers(&mut self, frozen: usize) {
        while let [.., older, newer] = &mut self.layers[frozen..]
            && (Arc::strong_count(older) == 1 || older.changes().len() <= 2 * newer.changes().len())
        {
            Arc::make_mut(older).absorb(core::mem::take(Arc::make_mut(newer)));
            self.layers.pop();
        }
    }

    /// Returns the newest change of each key in the layers, in order.
    pub(super) fn changes(&self) -> Vec<(Bytes, Change)> {
        let newest_first = self.layers.iter().rev().flat_map(|layer| layer.changes());
        let mut changes: Vec<_> =
            newest_first.map(|(key, change)| (key.clone(), change.clone())).collect();
        changes.sort_by(|a, b| a.0.cmp(&b.0));
        changes.dedup_by(|a, b| a.0 == b.0);
        changes
    }

    /// Writes this state's [`changes`](Self::changes), and returns an equal state without layers.
    pub(super) fn write(
        &self,
        changes: &[(Bytes, Change)],
        database: &mut Database,
        durability: Durability,
    ) -> io::Result<Self> {
        database.write(changes, self.slot, &self.summary, durability)?;
        Self::of(database)
    }
}

/// The rows of a range, from either end.
pub(super) struct Scan<'a> {
    state: &'a State,
    /// The keys that neither end has passed.
    bounds: Bounds,
    /// The database's rows from each [`End`], once that is used.
    stored: [Option<Stored>; 2],
}

struct Stored {
    cursor: Cursor,
    next: Option<(Bytes, Entry)>,
}

/// Where a key's row is.
enum Source<'a> {
    Layer(&'a Row),
    Database(&'a Reader, Entry),
}

impl<'a> Scan<'a> {
    pub(super) fn next(&mut self, end: End) -> io::Result<Option<(Bytes, Row)>> {
        let Some((key, source)) = self.advance(end)? else { return Ok(None) };
        let row = match source {
            Source::Layer(row) => row.clone(),
            Source::Database(reader, entry) => reader.row(&key, &entry)?,
        };
        Ok(Some((key, row)))
    }

    /// Like [`Scan::next`], without reading the value.
    pub(super) fn next_key(&mut self, end: End) -> io::Result<Option<Bytes>> {
        Ok(self.advance(end)?.map(|(key, _)| key))
    }

    /// Leaves out the keys from one end through `key`.
    pub(super) fn skip_through(&mut self, end: End, key: Bytes) {
        let (bound, inward) = match end {
            End::Front => (&mut self.bounds.0, Ordering::Greater),
            End::Back => (&mut self.bounds.1, Ordering::Less),
        };
        if !matches!(bound, Bound::Included(old) | Bound::Excluded(old) if Bytes::cmp(old, &key) == inward)
        {
            *bound = Bound::Excluded(key);
            self.stored = [None, None];
        }
    }

    fn advance(&mut self, end: End) -> io::Result<Option<(Bytes, Source<'a>)>> {
        while !self.is_empty() {
            let Some((key, change)) = self.next_change(end)? else { break };
            match end {
                End::Front => self.bounds.0 = Bound::Excluded(key.clone()),
                End::Back => self.bounds.1 = Bound::Excluded(key.clone()),
            }

            if let Some(source) = change {
                return Ok(Some((key, source)));
            }
        }
        Ok(None)
    }

    fn is_empty(&self) -> bool {
        match &self.bounds {
            (Bound::Included(start), Bound::Included(end)) => start > end,
            (
                Bound::Included(start) | Bound::Excluded(start),
                Bound::Included(end) | Bound::Excluded(end),
            ) => start >= end,
            _ => false,
        }
    }

    /// Returns the outermost key that a layer or the database has, with its newest content.
    fn next_change(&mut self, end: End) -> io::Result<Option<(Bytes, Option<Source<'a>>)>> {
        let order = |a: &Bytes, b: &Bytes| if end == End::Front { a.cmp(b) } else { b.cmp(a) };
        let bounds = (self.bounds.0.as_ref(), self.bounds.1.as_ref());
        let layers = self.state.layers.iter().rev();
        let changed = layers
            .filter_map(|layer| end.next(layer.changes().range::<Bytes, _>(bounds)))
            .min_by(|a, b| order(a.0, b.0));

        if let Some(reader) = &self.state.reader {
            let stored = match &mut self.stored[end as usize] {
                Some(stored) => stored,
                unused => {
                    unused.insert(Stored { cursor: reader.cursor(&self.bounds)?, next: None })
                }
            };
            if stored.next.is_none() {
                stored.next = reader.advance(&mut stored.cursor, end)?;
            }

            let is_due = |key: &Bytes| {
                self.bounds.contains(key)
                    && changed.is_none_or(|(other, _)| order(key, other).is_le())
            };
            if let Some((key, entry)) = stored.next.take_if(|(key, _)| is_due(key))
                && changed.is_none_or(|(other, _)| *other != key)
            {
                return Ok(Some((key, Some(Source::Database(reader, entry)))));
            }
        }
        Ok(changed.map(|(key, change)| (key.clone(), change.as_ref().map(Source::Layer))))
    }
}
