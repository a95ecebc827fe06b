//! The snapshot format of the store.
//!
//! ```text
//! magic "CCIMAGE" u8 x 7 · version u8, 2 · records
//! each record: length u32, little-endian · a Record encoded with postcard
//! order: Head · one Lease per lease · one Entry per key at the oldest readable revision
//!        · one Change per change in that revision and later ones
//!        · one Attribute per attribute (level 1) · End
//! ```
//!
//! # Invariants
//!
//! - Equal states produce equal bytes, however much compacted history has been freed.
//! - A record's length is checked before memory is allocated for it.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::store::Store;
use crate::store::entry::{Change, KeyValue, LeaseId, Revision};
use crate::store::history::History;
use crate::store::leases::{Generation, Leases};

const MAGIC: [u8; 8] = *b"CCIMAGE\x02";
const LENGTH_LEN: usize = 4;
/// Target size of one chunk of the image.
const PIECE_BYTES: usize = 128 << 10;
/// Maximum record size. It exceeds any key and value that the log accepts.
const RECORD_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Deserialize, Serialize)]
enum Record {
    Head { trimmed: Revision, newest: Generation },
    Lease { id: LeaseId, ttl: i64, generation: Generation },
    Entry(KeyValue),
    Change(Change),
    End { revision: Revision },
    Attribute { name: String, value: Bytes },
}

/// The position of the next record to write.
#[derive(Debug)]
enum Position {
    Head,
    /// The first lease after this one, or the very first for `None`.
    Lease(Option<LeaseId>),
    /// The first key after this one.
    Entry(Bytes),
    /// The change at this index in this revision.
    Change(Revision, usize),
    /// The attribute at this index.
    Attribute(usize),
    End,
    Over,
}

/// Encodes, in chunks, the state that the store had when the writer was created.
#[derive(Debug)]
pub(crate) struct Writer {
    store: Store,
    place: Position,
}

impl Writer {
    pub(crate) fn new(store: &Store) -> Self {
        Self { store: store.clone(), place: Position::Head }
    }

    fn record(&mut self) -> Option<Record> {
        let history = &self.store.history;
        loop {
            let (record, next) = match &self.place {
                Position::Head => {
                    let trimmed = history.trimmed();
                    let newest = self.store.leases.newest();
                    (Some(Record::Head { trimmed, newest }), Position::Lease(None))
                }
                Position::Lease(after) => match self.store.leases.after(*after) {
                    Some((id, lease)) => {
                        let ttl = lease.ttl;
                        let generation = lease.generation;
                        (Some(Record::Lease { id, ttl, generation }), Position::Lease(Some(id)))
                    }
                    None => (None, Position::Entry(Bytes::new())),
                },
                Position::Entry(after) => match history.base_after(after) {
                    Some(entry) => {
                        let key = entry.key.clone();
                        (Some(Record::Entry(entry.clone())), Position::Entry(key))
                    }
                    None => (None, Position::Change(history.trimmed(), 0)),
                },
                Position::Change(revision, at) => match history.changes_at(*revision).get(*at) {
                    Some(change) => {
                        let record = Record::Change(Change::clone(change));
                        (Some(record), Position::Change(*revision, at + 1))
                    }
                    None if *revision >= history.revision() => (None, Position::Attribute(0)),
                    None => (None, Position::Change(revision.next(), 0)),
                },
                Position::Attribute(at) => match self.store.attributes.under("").nth(*at) {
                    Some((name, value)) => {
                        let name = name.to_owned();
                        let value = value.clone();
                        (Some(Record::Attribute { name, value }), Position::Attribute(at + 1))
                    }
                    None => (None, Position::End),
                },
                Position::End => {
                    (Some(Record::End { revision: history.revision() }), Position::Over)
                }
                Position::Over => return None,
            };
            self.place = next;

            if record.is_some() {
                return record;
            }
        }
    }
}

impl Iterator for Writer {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<io::Result<Bytes>> {
        let mut piece = BytesMut::new();
        if matches!(self.place, Position::Head) {
            piece.put_slice(&MAGIC);
        }

        while piece.len() < PIECE_BYTES
            && let Some(record) = self.record()
        {
            match postcard::to_allocvec(&record) {
                Ok(bytes) => {
                    piece.put_u32_le(bytes.len() as u32);
                    piece.put_slice(&bytes);
                }
                Err(error) => return Some(Err(io::Error::other(error))),
            }
        }
        (!piece.is_empty()).then(|| Ok(piece.freeze()))
    }
}

/// An incremental decoder of an image.
#[derive(Debug, Default)]
pub(crate) struct Reader {
    rest: BytesMut,
    begun: bool,
    ended: bool,
    /// The changes of the revision being read.
    changes: Vec<Change>,
    store: Store,
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("invalid consistent-core snapshot: {what}"))
}

impl Reader {
    /// Consumes the next chunk.
    pub(crate) fn take(&mut self, piece: &[u8]) -> io::Result<()> {
        self.rest.extend_from_slice(piece);
        if !self.begun {
            if self.rest.len() < MAGIC.len() {
                return Ok(());
            }
            if !self.rest.starts_with(&MAGIC) {
                return Err(invalid("wrong magic bytes or version"));
            }
            self.rest.advance(MAGIC.len());
            self.begun = true;
        }

        while let Some(length) = self.rest.first_chunk::<LENGTH_LEN>() {
            let length = u32::from_le_bytes(*length) as usize;
            if length > RECORD_BYTES_MAX {
                return Err(invalid("a record is too long"));
            }
            let Some(record) = self.rest.get(LENGTH_LEN..LENGTH_LEN + length) else { break };
            let record =
                postcard::from_bytes(record).map_err(|_| invalid("a record is damaged"))?;
            self.rest.advance(LENGTH_LEN + length);
            self.restore(record)?;
        }
        Ok(())
    }

    fn restore(&mut self, record: Record) -> io::Result<()> {
        let Store { history, leases, attributes } = &mut self.store;
        match record {
            _ if self.ended => return Err(invalid("a record follows the end record")),
            Record::Head { trimmed, newest } => {
                *history = History::starting_at(trimmed);
                *leases = Leases::starting_after(newest);
            }
            Record::Lease { id, ttl, generation } => leases.insert(id, ttl, generation),
            Record::Entry(entry) => {
                leases.move_key(&entry.key, LeaseId::NONE, entry.lease);
                history.restore_entry(entry);
            }
            Record::Change(change) => {
                if self.changes.last().is_some_and(|last| last.revision() != change.revision()) {
                    self.finish_revision()?;
                }
                self.changes.push(change);
            }
            Record::Attribute { name, value } => attributes.set(&name, Some(value)),
            Record::End { revision } => {
                self.finish_revision()?;
                if self.store.history.revision() != revision {
                    return Err(invalid("revisions are missing"));
                }
                self.ended = true;
            }
        }
        Ok(())
    }

    /// Applies the buffered changes of one revision.
    fn finish_revision(&mut self) -> io::Result<()> {
        let Store { history, leases, .. } = &mut self.store;
        let changes = std::mem::take(&mut self.changes);
        let Some(revision) = changes.first().map(Change::revision) else { return Ok(()) };

        // The `Entry` records already include the changes of the oldest revision.
        if revision > history.trimmed() {
            let held = |entry: Option<&KeyValue>| entry.map_or(LeaseId::NONE, |entry| entry.lease);
            for change in &changes {
                let before = held(history.latest(change.key()));
                leases.move_key(change.key(), before, held(change.entry()));
            }
        }

        if history.restore_revision(revision, changes) {
            Ok(())
        } else {
            Err(invalid("the revisions are not consecutive"))
        }
    }

    /// Returns the store, or an error if the image is incomplete.
    pub(crate) fn finish(self) -> io::Result<Store> {
        if self.ended && self.rest.is_empty() {
            Ok(self.store)
        } else {
            Err(invalid("truncated image"))
        }
    }
}
