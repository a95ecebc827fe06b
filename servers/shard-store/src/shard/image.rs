//! A shard's state as a stream of records, for snapshots and splits.
//!
//! A record is its length (8 bytes, little-endian) and its postcard encoding. The stream is cut
//! into chunks without regard to records, so a row may be larger than a command.

use std::io;

use bytes::Bytes;
use paxos::sharding::clocks::Timestamp;
use serde::{Deserialize, Serialize};

use super::row::Row;
use super::{Decision, Extension, Header, Lock, Shard, SpanLock};
use crate::key::Key;
use crate::value::Value;

const CHUNK_BYTES: usize = 128 << 10;

/// A new format gets new variants.
#[derive(Debug, Deserialize, Serialize)]
pub(super) enum Record {
    /// Ends a snapshot. Also holds the time of the last deletion that has left no row.
    Header(Header, Timestamp),
    Row(Key, Option<Row>),
    Lock(Key, Lock),
    Decision(Decision),
    Extension(Extension),
    SpanLock(SpanLock),
}

/// Encodes records on demand.
pub(super) fn chunks(mut records: impl Iterator<Item = Record>) -> impl Iterator<Item = Bytes> {
    let mut ready = Bytes::new();
    core::iter::from_fn(move || {
        if ready.is_empty() {
            let mut bytes = Vec::new();
            while bytes.len() < CHUNK_BYTES / 2
                && let Some(record) = records.next()
            {
                let start = bytes.len();
                bytes.extend([0; 8]);
                postcard::to_extend(&record, &mut bytes).expect("a record can be encoded");
                let length = (bytes.len() - start - 8) as u64;
                bytes[start..start + 8].copy_from_slice(&length.to_le_bytes());
            }
            ready = bytes.into();
        }
        (!ready.is_empty()).then(|| ready.split_to(ready.len().min(CHUNK_BYTES)))
    })
}

/// Encodes values as rows without timestamps, for a backup.
pub(crate) fn row_chunks(values: Vec<(Key, Value)>) -> impl Iterator<Item = Bytes> {
    let record = |(key, value)| Record::Row(key, Some(Row { value, ..Row::default() }));
    chunks(values.into_iter().map(record))
}

impl Shard {
    /// Returns the current state in chunks, which later commands do not affect.
    pub fn snapshot(&self) -> impl Iterator<Item = Bytes> + Send + use<> {
        let rows = self.rows_from(&[]).into_iter();
        let rows = rows
            .map(|entry| Record::Row(Key::copy_from_slice(entry.key()), Some(entry.into_row())));
        let extension = Some(self.extension.clone()).filter(|it| *it != Extension::default());
        let header = Record::Header(self.header.clone(), self.table.forgotten);
        chunks(
            rows.chain(self.transaction_records(&[]))
                .chain(extension.map(Record::Extension))
                .chain(self.span_lock.clone().map(Record::SpanLock))
                .chain([header]),
        )
    }

    /// Returns the locks and decisions of the keys from `start` on.
    pub(super) fn transaction_records(&self, start: &[u8]) -> Vec<Record> {
        let locks = self.locks.iter().filter(|(key, _)| ***key >= *start);
        let decisions = self.decisions.values().filter(|decision| *decision.attempt.home >= *start);
        let locks = locks.map(|(key, lock)| Record::Lock(key.clone(), lock.clone()));
        locks.chain(decisions.cloned().map(Record::Decision)).collect()
    }

    /// Adds the whole records in `pending` to the state, and removes them from it. Returns whether
    /// one was a header.
    pub(super) fn load(&mut self, pending: &mut Vec<u8>) -> io::Result<bool> {
        let mut rest = &pending[..];
        let mut has_header = false;
        while let Some((length, after)) = rest.split_first_chunk()
            && let Some((record, after)) =
                after.split_at_checked(u64::from_le_bytes(*length) as usize)
        {
            rest = after;
            match postcard::from_bytes(record).map_err(io::Error::other)? {
                Record::Header(header, forgotten) => {
                    self.header = header;
                    self.table.forgotten = forgotten;
                    has_header = true;
                }
                Record::Row(key, row) => self.table.put(&key, row),
                Record::Extension(extension) => self.extension = extension,
                Record::Lock(key, lock) => drop(self.locks.insert(key, lock)),
                Record::SpanLock(lock) => self.span_lock = Some(lock),
                Record::Decision(decision) => self.record(decision),
            }
        }

        pending.drain(..pending.len() - rest.len());
        Ok(has_header)
    }
}

/// Rebuilds a shard from the chunks of [`Shard::snapshot`].
#[derive(Debug, Default)]
pub struct Restore {
    shard: Shard,
    pending: Vec<u8>,
    is_complete: bool,
}

impl Restore {
    /// Adds the next chunk.
    pub fn push(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.pending.extend_from_slice(chunk);
        self.is_complete |= self.shard.load(&mut self.pending)?;
        Ok(())
    }

    /// Returns the shard, or fails if the snapshot was cut short.
    pub fn finish(self) -> io::Result<Shard> {
        if !self.is_complete || !self.pending.is_empty() {
            return Err(io::Error::other("the shard's snapshot is incomplete"));
        }
        Ok(self.shard)
    }
}
