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
//! From a restore to the next compaction, the history below the floor comes first: its own Head,
//! Entry and Change records, each after the bytes [`BELOW_FLOOR`]. Up to 0.1.9, a reader takes such a
//! record for an empty Head and ignores the rest, so it gets the same store without that history.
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
/// The encoding of a Head with two zeros.
const BELOW_FLOOR: [u8; 3] = [0; 3];
const LENGTH_LEN: usize = 4;
/// Target size of one chunk of the image.
const PIECE_BYTES: usize = 128 << 10;
/// Maximum record size. It exceeds any key and value that the log accepts.
const RECORD_BYTES_MAX: usize = 16 << 20;

/// The writer uses references for `E` and `C`, which are encoded alike.
#[derive(Debug, Deserialize, Serialize)]
enum Record<E = KeyValue, C = Change> {
    Head { trimmed: Revision, newest: Generation },
    Lease { id: LeaseId, ttl: i64, generation: Generation },
    Entry(E),
    Change(C),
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
    /// The revision of the last Head and its entries.
    base: Revision,
}

impl Writer {
    pub(crate) fn new(store: &Store) -> Self {
        Self { store: store.clone(), place: Position::Head, base: store.oldest() }
    }

    /// Returns the length of the whole image, without copying any value.
    pub(crate) fn image_len(store: &Store) -> io::Result<u64> {
        let mut len = Ok(MAGIC.len());
        Self::new(store).visit(|mark, record| {
            let size = postcard::serialized_size(&record);
            len = size.and_then(|size| Ok(len.clone()? + LENGTH_LEN + mark.len() + size));
            len.is_err()
        });
        len.map(|len| len as u64).map_err(io::Error::other)
    }

    /// Passes the next records to `write`, each with the bytes that precede it, until that returns
    /// true or the image ends.
    fn visit(&mut self, mut write: impl FnMut(&[u8], Record<&KeyValue, &Change>) -> bool) {
        let history = &self.store.history;
        let mut is_done = false;
        while !is_done {
            let base = self.base;
            let is_below_floor = base < history.trimmed();
            let mark: &[u8] = if is_below_floor { &BELOW_FLOOR } else { &[] };
            let mut take = |record: Record<&KeyValue, &Change>| write(mark, record);

            (is_done, self.place) = match &self.place {
                Position::Head => {
                    let newest = self.store.leases.newest();
                    (take(Record::Head { trimmed: base, newest }), Position::Lease(None))
                }
                Position::Lease(_) if is_below_floor => (false, Position::Entry(Bytes::new())),
                Position::Lease(after) => match self.store.leases.after(*after) {
                    Some((id, lease)) => {
                        let ttl = lease.ttl;
                        let generation = lease.generation;
                        (take(Record::Lease { id, ttl, generation }), Position::Lease(Some(id)))
                    }
                    None => (false, Position::Entry(Bytes::new())),
                },
                Position::Entry(after) => {
                    match history.base_after(after, base).find(|entry| take(Record::Entry(entry))) {
                        Some(entry) => (true, Position::Entry(entry.key.clone())),
                        None => (false, Position::Change(base, 0)),
                    }
                }
                Position::Change(revision, at) => {
                    let revisions = history
                        .changes(*revision)
                        .take_while(|one| !is_below_floor || one[0].revision() < history.trimmed());
                    let mut rest = revisions.flat_map(|one| one.iter().enumerate()).skip(*at);
                    match rest.find(|(_, change)| take(Record::Change(change.as_ref()))) {
                        Some((at, change)) => (true, Position::Change(change.revision(), at + 1)),
                        None if is_below_floor => {
                            self.base = history.trimmed();
                            (false, Position::Head)
                        }
                        None => (false, Position::Attribute(0)),
                    }
                }
                Position::Attribute(at) => match self.store.attributes.under("").nth(*at) {
                    Some((name, value)) => {
                        let name = name.to_owned();
                        let value = value.clone();
                        (take(Record::Attribute { name, value }), Position::Attribute(at + 1))
                    }
                    None => (false, Position::End),
                },
                Position::End => {
                    (take(Record::End { revision: history.revision() }), Position::Over)
                }
                Position::Over => return,
            };
        }
    }
}

impl Iterator for Writer {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<io::Result<Bytes>> {
        // The last record of a piece crosses the target size.
        let mut piece = Vec::with_capacity(PIECE_BYTES + PIECE_BYTES / 8);
        if matches!(self.place, Position::Head) && self.base == self.store.oldest() {
            piece.put_slice(&MAGIC);
        }

        let mut outcome = Ok(());
        self.visit(|mark, record| {
            let start = piece.len() + LENGTH_LEN;
            piece.put_u32_le(0);
            piece.put_slice(mark);
            outcome = postcard::to_extend(&record, &mut piece).map(|()| {
                let length = (piece.len() - start) as u32;
                piece[start - LENGTH_LEN..start].copy_from_slice(&length.to_le_bytes());
            });
            outcome.is_err() || piece.len() >= PIECE_BYTES
        });
        match outcome {
            Ok(()) => (!piece.is_empty()).then(|| Ok(piece.into())),
            Err(error) => Some(Err(io::Error::other(error))),
        }
    }
}

/// An incremental decoder of an image.
#[derive(Debug, Default)]
pub(crate) struct Reader {
    rest: BytesMut,
    begun: bool,
    ended: bool,
    /// Whether the records that were read last are below a floor.
    is_below_floor: bool,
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
            let marked = record.strip_prefix(&BELOW_FLOOR).filter(|rest| !rest.is_empty());
            let is_below_floor = marked.is_some();
            let record = postcard::from_bytes(marked.unwrap_or(record))
                .map_err(|_| invalid("a record is damaged"))?;
            self.rest.advance(LENGTH_LEN + length);
            self.restore(record)?;
            self.is_below_floor = is_below_floor;
        }
        Ok(())
    }

    fn restore(&mut self, record: Record) -> io::Result<()> {
        let Store { history, leases, attributes } = &mut self.store;
        match record {
            _ if self.ended => return Err(invalid("a record follows the end record")),
            Record::Head { trimmed, newest } if self.is_below_floor => {
                self.finish_revision()?;
                self.store.history.skip_to(trimmed);
                self.store.leases = Leases::starting_after(newest);
            }
            Record::Head { trimmed, newest } => {
                *history = History::starting_at(trimmed);
                *leases = Leases::starting_after(newest);
            }
            Record::Lease { id, ttl, generation } => leases.insert(id, ttl, generation),
            Record::Entry(entry) => {
                leases.move_key(&entry.key, LeaseId::NONE, entry.lease);
                // The history below a floor has led to the entries at the floor already.
                if history.oldest() == history.trimmed() {
                    history.restore_entry(entry);
                }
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

        // The gap of a restore before the last one.
        if self.is_below_floor && revision > history.revision().next() {
            history.skip_to(Revision(revision.0 - 1));
        }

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
