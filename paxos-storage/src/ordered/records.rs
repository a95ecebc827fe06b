//! Checksummed records in an [`OrderedStore`] (docs/formats/ordered-store.md).
//!
//! # Invariants
//!
//! - Each batch also writes the root: the number of records and the sum of their checksums. It leaves
//!   out the chunks of images, which their length and digest cover.
//! - The changes of a failed batch stay staged. After the next successful one, the store matches
//!   the index whether or not the failed one took effect.

use core::fmt;
use std::collections::BTreeMap;
use std::io;

use bytes::{Buf as _, Bytes};
use paxos_core::ids::GroupId;
use paxos_core::port::{DiskSpace, StorageError};

use super::{Change, OrderedStore, StoreError};

const VERSION: u8 = 1;
/// The most entries in one scan.
pub(super) const SCAN_ENTRIES_MAX: usize = 64;

/// The first byte of a key. A replay meets the kinds in this order.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Kind {
    Root,
    Owner,
    Refusal,
    Retired,
    Returned,
    Format,
    Progress,
    Peer,
    Membership,
    Vote,
    Chosen,
    Note,
    Image,
    Chunk,
}

const KINDS: [Kind; 14] = [
    Kind::Root,
    Kind::Owner,
    Kind::Refusal,
    Kind::Retired,
    Kind::Returned,
    Kind::Format,
    Kind::Progress,
    Kind::Peer,
    Kind::Membership,
    Kind::Vote,
    Kind::Chosen,
    Kind::Note,
    Kind::Image,
    Kind::Chunk,
];

impl Kind {
    /// Returns the key of a record that exists once.
    pub(super) fn key(self) -> Key {
        Key { kind: self, scope: 0, number: 0 }
    }

    pub(super) fn of(self, group: GroupId, number: u64) -> Key {
        Key { kind: self, scope: group.number(), number }
    }
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Key {
    pub(super) kind: Kind,
    /// The group, or the image of a chunk.
    pub(super) scope: u64,
    pub(super) number: u64,
}

impl Key {
    #[expect(clippy::big_endian_bytes, reason = "keys must sort as their numbers do")]
    fn encode(self) -> Vec<u8> {
        [&[self.kind as u8][..], &self.scope.to_be_bytes(), &self.number.to_be_bytes()].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (kind, mut rest) = bytes.split_first().filter(|(_, rest)| rest.len() == 16)?;
        let kind = *KINDS.get(usize::from(*kind))?;
        Some(Self { kind, scope: rest.get_u64(), number: rest.get_u64() })
    }

    /// Returns the lowest byte string above this key.
    fn successor(self) -> Vec<u8> {
        [&self.encode()[..], &[0]].concat()
    }

    pub(super) fn damaged(self, how: impl fmt::Display) -> StorageError {
        damaged(format_args!("record {:?}/{}/{}: {how}", self.kind, self.scope, self.number))
    }
}

pub(super) fn damaged(what: impl fmt::Display) -> StorageError {
    let what = format!(
        "the key-value store is damaged ({what}); keep its data, and replace this node while a \
         majority of the others is running"
    );
    StorageError::Corrupt { what }
}

pub(super) fn failed(verb: &'static str) -> impl Fn(StoreError) -> StorageError {
    move |error| StorageError::Io {
        what: format!("cannot {verb} the key-value store"),
        source: io::Error::other(error),
    }
}

/// A record whose checksum is right.
pub(super) struct Record {
    pub(super) key: Key,
    /// What has not been taken from the payload yet.
    pub(super) rest: Bytes,
    checksum: u32,
}

impl Record {
    fn decode(key_bytes: &[u8], value: Vec<u8>) -> Result<Self, StorageError> {
        let key = Key::decode(key_bytes).ok_or_else(|| damaged("it has a foreign key"))?;
        let Some((body @ [version, ..], stored)) = value.split_last_chunk() else {
            return Err(key.damaged("it is cut short"));
        };

        let checksum = checksum(key_bytes, body);
        if checksum != u32::from_le_bytes(*stored) {
            return Err(key.damaged("its checksum is wrong"));
        }
        if *version != VERSION {
            let what = format!(
                "the key-value store has format version {version}, but this release reads \
                 {VERSION}; start the release that wrote it"
            );
            return Err(StorageError::Mismatch { what });
        }

        let payload = 1..body.len();
        Ok(Self { key, rest: Bytes::from(value).slice(payload), checksum })
    }

    /// Takes the next integer from the payload.
    pub(super) fn word(&mut self) -> Result<u64, StorageError> {
        self.rest.try_get_u64_le().map_err(|error| self.key.damaged(error))
    }
}

fn checksum(key: &[u8], body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(key), body)
}

#[derive(Clone, Copy)]
struct Summary {
    checksum: u32,
    payload_bytes: u32,
}

pub(super) struct Records {
    store: Box<dyn OrderedStore>,
    /// The records that the root covers, including the staged changes.
    index: BTreeMap<Key, Summary>,
    sum: u64,
    staged: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

impl Records {
    pub(super) fn new(store: Box<dyn OrderedStore>) -> Self {
        Self { store, index: BTreeMap::new(), sum: 0, staged: BTreeMap::new() }
    }

    pub(super) fn store(&mut self) -> &mut dyn OrderedStore {
        &mut *self.store
    }

    pub(super) fn room(&mut self) -> DiskSpace {
        self.store.room()
    }

    /// Builds the index, and passes `visit` each record in it, in order. Only a successful end shows
    /// that none is missing.
    pub(super) fn replay(
        &mut self,
        mut visit: impl FnMut(Record) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let chunks = Kind::Chunk.key().encode();
        let mut root = None;
        let mut from = vec![0];
        loop {
            let page = self.scan(&from, &chunks, SCAN_ENTRIES_MAX)?;
            let Some(last) = page.last() else { break };
            from = last.key.successor();

            for mut record in page {
                if record.key == Kind::Root.key() {
                    root = Some([record.word()?, record.word()?]);
                } else {
                    self.add_to_index(record.key, record.checksum, record.rest.len());
                    visit(record)?;
                }
            }
        }

        match root {
            Some(root) if root == self.root() => Ok(()),
            Some([count, _]) => Err(damaged(format_args!(
                "its {} records are not the {count} that were written: some are lost or outdated, \
                 or a batch was not atomic",
                self.index.len()
            ))),
            None if self.index.is_empty() && self.scan(&chunks, &[u8::MAX], 1)?.is_empty() => {
                Ok(())
            }
            None => Err(Kind::Root.key().damaged("it is missing")),
        }
    }

    fn root(&self) -> [u64; 2] {
        [self.index.len() as u64, self.sum]
    }

    fn scan(&mut self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Record>, StorageError> {
        let entries = self.store.scan(from, to, limit).map_err(failed("read"))?;
        let is_in_range = entries.iter().all(|(key, _)| (from..to).contains(&key.as_slice()));
        if !is_in_range || !entries.is_sorted_by(|left, right| left.0 < right.0) {
            let rule = "`scan` must return only keys with from <= key < to, in ascending order";
            return Err(failed("read")(rule.into()));
        }
        entries.into_iter().map(|(key, value)| Record::decode(&key, value)).collect()
    }

    /// Reads `count` committed records with consecutive numbers. All must exist.
    pub(super) fn read(&mut self, first: Key, count: usize) -> Result<Vec<Record>, StorageError> {
        let key_at = |offset: usize| Key { number: first.number + offset as u64, ..first };
        let records = self.scan(&first.encode(), &key_at(count - 1).successor(), count)?;

        for offset in 0..count {
            let key = key_at(offset);
            let record = records.get(offset).filter(|record| record.key == key);
            let record = record.ok_or_else(|| key.damaged("it is missing"))?;
            if self.index.get(&key).is_some_and(|known| known.checksum != record.checksum) {
                return Err(key.damaged("it is outdated"));
            }
        }
        Ok(records)
    }

    pub(super) fn payload_bytes(&self, key: Key) -> Option<u64> {
        self.index.get(&key).map(|summary| summary.payload_bytes.into())
    }

    /// Stages a record whose payload is `words` and then `tail`. Returns the payload's size.
    pub(super) fn put(&mut self, key: Key, words: &[u64], tail: &[u8]) -> u64 {
        let payload_bytes = size_of_val(words) + tail.len();
        let mut value = Vec::with_capacity(payload_bytes + 5);
        value.push(VERSION);
        value.extend(words.iter().flat_map(|word| word.to_le_bytes()));
        value.extend_from_slice(tail);

        let key_bytes = key.encode();
        let checksum = checksum(&key_bytes, &value);
        value.extend(checksum.to_le_bytes());
        self.staged.insert(key_bytes, Some(value));

        if !matches!(key.kind, Kind::Root | Kind::Chunk) {
            self.add_to_index(key, checksum, payload_bytes);
        }
        payload_bytes as u64
    }

    fn add_to_index(&mut self, key: Key, checksum: u32, payload_bytes: usize) {
        let payload_bytes = u32::try_from(payload_bytes).expect("a record is far below 4 GiB");
        let old = self.index.insert(key, Summary { checksum, payload_bytes });
        self.sum += u64::from(checksum);
        self.sum -= old.map_or(0, |old| u64::from(old.checksum));
    }

    /// Stages a deletion. Returns the size of the payload, if the index had the record.
    pub(super) fn delete(&mut self, key: Key) -> Option<u64> {
        self.staged.insert(key.encode(), None);
        let old = self.index.remove(&key)?;
        self.sum -= u64::from(old.checksum);
        Some(old.payload_bytes.into())
    }

    /// Stages the deletion of `last` and all lower numbers. Returns the size of their payloads.
    pub(super) fn delete_through(&mut self, last: Key) -> u64 {
        let found = self.index.range(Key { number: 0, ..last }..=last);
        let keys: Vec<_> = found.map(|(key, _)| *key).collect();
        keys.into_iter().filter_map(|key| self.delete(key)).sum()
    }

    /// Makes the staged changes durable, in one batch.
    pub(super) fn commit(&mut self) -> Result<(), StorageError> {
        if self.staged.is_empty() {
            return Ok(());
        }

        self.put(Kind::Root.key(), &self.root(), &[]);
        let changes: Vec<Change> = core::mem::take(&mut self.staged).into_iter().collect();
        let written = self.store.write(&changes);
        if written.is_err() {
            self.staged.extend(changes);
        }
        written.map_err(failed("write to"))
    }
}
