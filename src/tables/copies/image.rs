//! The image of the tables: their summary, and all rows in order. See docs/formats/tables.md.
//!
//! Rows are copied as bytes, so a release passes on the fields and tables that it does not know.

use std::io;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use futures::future::ready;
use futures::{StreamExt as _, stream};
use paxos_core::ids::Slot;
use redb::Durability;

use crate::service::StateDir;
use crate::tables::api::schema::{Schema, unsupported};
use crate::tables::migrations::history::History;
use crate::tables::replica::store::Store;
use crate::tables::storage::database::Database;
use crate::tables::storage::file::damaged;
use crate::tables::storage::open_copy::OpenCopy;
use crate::tables::storage::rows::{Head, PREFIX_BYTES, ROW, Row, Summary, Totals};
use crate::types::machine::SnapshotStream;

/// The magic and version 1.
pub(crate) const FORMAT: &[u8] = b"PAXOSTAB\x01\x00";
/// The two lengths and the hash before each key and value.
const RECORD_HEAD_BYTES: usize = 16;
const CHUNK_BYTES: usize = 256 << 10;

fn put_record(out: &mut Vec<u8>, key: &[u8], value: &[u8], hash: u64) {
    out.put_u32_le(key.len() as u32);
    out.put_u32_le(value.len() as u32);
    out.put_u64_le(hash);
    out.extend_from_slice(key);
    out.extend_from_slice(value);
}

/// Removes the first record, if all of it is there.
pub(crate) fn take_record(bytes: &mut BytesMut) -> Option<(Bytes, Row)> {
    let mut head = bytes.get(..RECORD_HEAD_BYTES)?;
    let key_len = head.get_u32_le() as usize;
    let value_len = head.get_u32_le() as usize;
    let hash = head.get_u64_le();

    (bytes.len() >= RECORD_HEAD_BYTES + key_len + value_len).then(|| {
        bytes.advance(RECORD_HEAD_BYTES);
        let key = bytes.split_to(key_len).freeze();
        (key, Row { value: bytes.split_to(value_len).freeze(), hash })
    })
}

/// Returns the image of the current state. Polling it blocks on the disk.
pub(crate) fn export(store: &Store) -> SnapshotStream {
    let (copy, summary) = store.open_copy();
    let dir = store.dir.clone();
    let exporter = Exporter { copy, summary, dir, has_begun: false, totals: Totals::default() };

    let next = |mut exporter: Exporter| {
        let chunk = exporter.next_chunk();
        ready(chunk.map(|chunk| chunk.map(|chunk| (chunk, exporter))))
    };
    stream::try_unfold(exporter, next).boxed()
}

struct Exporter {
    copy: Arc<OpenCopy>,
    summary: Arc<Summary>,
    dir: StateDir,
    has_begun: bool,
    /// The sums over the rows so far.
    totals: Totals,
}

impl Exporter {
    fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        // The last row usually fits too.
        let mut chunk = Vec::with_capacity(CHUNK_BYTES + CHUNK_BYTES / 16);
        if !core::mem::replace(&mut self.has_begun, true) {
            let summary = postcard::to_vec(&*self.summary).map_err(io::Error::other)?;
            chunk.extend_from_slice(FORMAT);
            put_record(&mut chunk, &[], &summary, 0);
        }

        let mut has_more = true;
        while has_more && chunk.len() < CHUNK_BYTES {
            has_more = self.copy.read(&mut |key, value, hash| {
                put_record(&mut chunk, key, value, hash);
                self.totals = self.totals.plus(Totals::of(key, Head { hash, len: value.len() }));
                chunk.len() < CHUNK_BYTES
            })?;
        }

        if chunk.is_empty() && self.totals != self.summary.totals() {
            let error = damaged("the tables' rows do not add up to their digest");
            self.dir.report(&error);
            return Err(error);
        }
        Ok((!chunk.is_empty()).then(|| chunk.into()))
    }
}

/// Fills a new database from an image, if this release can read every value. Its methods block on the disk.
pub(crate) struct Importer {
    database: Database,
    dir: StateDir,
    schema: Arc<Schema>,
    /// The level of the image, if it is known.
    level: Option<u32>,
    /// The start of a record whose end has not arrived.
    rest: BytesMut,
    summary: Option<Summary>,
    totals: Totals,
}

impl Importer {
    /// Checks the format of an image that begins with `start`, and removes it from there.
    pub(crate) fn strip_format(start: &mut Bytes) -> io::Result<()> {
        if !start.starts_with(FORMAT) {
            return Err(unsupported(
                "the snapshot was made by a newer release, or not by a `TableApp`; run the program \
                 that made it",
            ));
        }
        start.advance(FORMAT.len());
        Ok(())
    }

    pub(crate) fn new(database: Database, store: &Store, level: Option<u32>) -> Self {
        Self {
            database,
            dir: store.dir.clone(),
            schema: Arc::clone(&store.schema),
            level,
            rest: BytesMut::new(),
            summary: None,
            totals: Totals::default(),
        }
    }

    pub(crate) fn write(&mut self, chunks: Vec<Bytes>) -> io::Result<()> {
        self.rest.reserve(chunks.iter().map(Bytes::len).sum());
        self.rest.extend(chunks);

        let mut changes = Vec::new();
        while let Some((key, row)) = take_record(&mut self.rest) {
            if self.summary.is_none() {
                let summary = postcard::from_bytes(&row.value).map_err(|_| invalid())?;
                self.check_summary(&summary)?;
                self.summary = Some(summary);
            } else if key.len() >= PREFIX_BYTES && key[0] == ROW {
                self.schema.check_value(&key, &row)?;
                self.totals = self.totals.plus(Totals::of(&key, row.head()));
                changes.push((key, Some(row)));
            } else {
                return Err(invalid());
            }
        }

        let Some(summary) = &self.summary else { return Ok(()) };
        self.database.write(&changes, Slot::ZERO, summary, Durability::None)
    }

    /// A missing migration explains why rows do not fit, so it is named first.
    fn check_summary(&self, summary: &Summary) -> io::Result<()> {
        let fits = self.schema.check_summary(summary).map(drop);
        let history = History::unread(&self.schema, summary);
        // Only the rows tell whether the check applies to this level.
        let is_in_doubt = |level| history.is_unrecorded(&self.dir, level);
        match self.level {
            Some(level) if fits.is_err() || !is_in_doubt(level) => history.check_has_retired(level),
            Some(_) | None => Ok(()),
        }
        .and(fits)
    }

    /// Returns the database, if it has all rows.
    pub(crate) fn finish(self) -> io::Result<Database> {
        let has_all_rows = self.summary.is_some_and(|summary| summary.totals() == self.totals);
        if has_all_rows && self.rest.is_empty() { Ok(self.database) } else { Err(invalid()) }
    }
}

pub(crate) fn invalid() -> io::Error {
    damaged("the image of the tables is incomplete or invalid")
}
