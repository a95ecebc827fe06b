//! The snapshot images of all groups, each a descriptor and a series of chunks.
//!
//! # Invariants
//!
//! - A batch that adds or deletes chunks also updates their descriptor, so no crash leaks one.
//! - A discarded image keeps its chunks while it has a reader.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use paxos_core::codec::{decode_snapshot_meta, encode_snapshot_meta};
use paxos_core::ids::{GroupId, Slot};
use paxos_core::port::StorageError;
use paxos_core::snapshot::{ImageHasher, SnapshotMeta};

use super::records::{Key, Kind, Record, Records};

/// Just below a power of two, to which some stores round a value up.
pub(super) const CHUNK_BYTES: usize = 250_000;

#[derive(Clone, Eq, PartialEq)]
pub(super) enum State {
    /// Being created, or discarded. A start deletes it.
    Temporary,
    Receiving(SnapshotMeta),
    Full(SnapshotMeta),
    Shallow(SnapshotMeta),
}

#[derive(Clone)]
pub(super) struct Image {
    /// The key of its descriptor, whose number is unique among all groups.
    pub(super) key: Key,
    pub(super) state: State,
    /// The size of its chunks.
    pub(super) bytes: u64,
    /// The number of the writer that may add to it.
    pub(super) writer: u64,
    /// Counts the clones, which readers hold.
    clones: Arc<()>,
}

impl Image {
    pub(super) fn finished(&self) -> Option<&SnapshotMeta> {
        let (State::Full(meta) | State::Shallow(meta)) = &self.state else { return None };
        Some(meta)
    }

    pub(super) fn offered(&self) -> Option<&SnapshotMeta> {
        let State::Receiving(meta) = &self.state else { return None };
        Some(meta)
    }

    fn stage_as(&self, state: &State, records: &mut Records) {
        let (tag, meta) = match state {
            State::Temporary => (0, None),
            State::Receiving(meta) => (1, Some(meta)),
            State::Full(meta) => (2, Some(meta)),
            State::Shallow(meta) => (3, Some(meta)),
        };
        let meta = meta.map_or_default(encode_snapshot_meta);
        records.put(self.key, &[tag, self.bytes], &meta);
    }

    /// Stages more chunks. Only an image's last chunk may be short.
    pub(super) fn append(&mut self, bytes: &[u8], records: &mut Records) {
        for chunk in bytes.chunks(CHUNK_BYTES) {
            records.put(self.chunk_key(self.chunk_count()), &[], chunk);
            self.bytes += chunk.len() as u64;
        }
        self.stage_as(&self.state, records);
    }

    pub(super) fn chunk_count(&self) -> u64 {
        self.bytes.div_ceil(CHUNK_BYTES as u64)
    }

    fn chunk_key(&self, number: u64) -> Key {
        Key { kind: Kind::Chunk, scope: self.key.number, number }
    }

    pub(super) fn chunk(&self, number: u64, records: &mut Records) -> Result<Bytes, StorageError> {
        let key = self.chunk_key(number);
        let chunk = records.read(key, 1)?.remove(0).rest;
        let expected = (self.bytes - number * CHUNK_BYTES as u64).min(CHUNK_BYTES as u64);
        if chunk.len() as u64 == expected {
            Ok(chunk)
        } else {
            Err(key.damaged("its length is wrong"))
        }
    }

    fn verify(&self, meta: &SnapshotMeta, records: &mut Records) -> Result<(), StorageError> {
        let mut hasher = ImageHasher::new();
        for number in 0..self.chunk_count() {
            hasher.update(&self.chunk(number, records)?);
        }
        if hasher.finish() == meta.digest {
            Ok(())
        } else {
            Err(self.key.damaged("its digest is wrong"))
        }
    }

    fn is_replaced_by(&self, new: &Self) -> bool {
        let Some(SnapshotMeta { slot, .. }) = new.finished() else { return false };
        match (&self.state, &new.state) {
            (State::Temporary, _) => false,
            (State::Receiving(old), _) | (State::Shallow(old), State::Shallow(_)) => {
                old.slot <= *slot
            }
            (State::Full(old) | State::Shallow(old), _) => old.slot == *slot,
        }
    }
}

#[derive(Default)]
pub(super) struct Images {
    live: BTreeMap<Key, Image>,
    discarded: Vec<Image>,
    last_number: u64,
}

impl Images {
    pub(super) fn replay(&mut self, mut record: Record) -> Result<(), StorageError> {
        let key = record.key;
        let tag = record.word()?;
        let bytes = record.word()?;
        let meta = || decode_snapshot_meta(&record.rest).map_err(|error| key.damaged(error));
        let state = match tag {
            0 => State::Temporary,
            1 => State::Receiving(meta()?),
            2 => State::Full(meta()?),
            3 => State::Shallow(meta()?),
            _ => return Err(key.damaged("its state is unknown")),
        };

        self.last_number = self.last_number.max(key.number);
        let image = Image { key, state, bytes, writer: 0, clones: Arc::default() };
        if image.state == State::Temporary {
            self.discarded.push(image);
        } else {
            self.live.insert(key, image);
        }
        Ok(())
    }

    pub(super) fn of(&self, group: GroupId) -> impl Iterator<Item = &Image> {
        let keys = Kind::Image.of(group, 0)..=Kind::Image.of(group, u64::MAX);
        self.live.range(keys).map(|(_, image)| image)
    }

    pub(super) fn get_mut(&mut self, key: Key) -> Option<&mut Image> {
        self.live.get_mut(&key)
    }

    /// Returns a group's snapshots, oldest first.
    pub(super) fn list(&self, group: GroupId) -> Vec<SnapshotMeta> {
        let mut list: Vec<_> = self.of(group).filter_map(Image::finished).cloned().collect();
        list.sort_by_key(|meta| meta.slot);
        list
    }

    pub(super) fn find(&self, meta: &SnapshotMeta) -> Option<&Image> {
        self.of(meta.group).find(|image| image.finished() == Some(meta))
    }

    /// Verifies the newest snapshot. If it is damaged, an older one from which the log continues
    /// takes its place.
    pub(super) fn newest_intact(
        &mut self,
        group: GroupId,
        trimmed: Slot,
        records: &mut Records,
    ) -> Result<Option<SnapshotMeta>, StorageError> {
        let mut list = self.list(group);
        while let Some(meta) = list.pop() {
            let has_substitute = list.last().is_some_and(|older| older.slot >= trimmed);
            match self.find(&meta).expect("it is listed").verify(&meta, records) {
                Err(StorageError::Corrupt { .. }) if has_substitute => {
                    tracing::warn!(
                        "{group}: the snapshot of {} is damaged; trying an older one",
                        meta.slot
                    );
                    self.discard(group, records, |image| image.finished() == Some(&meta));
                }
                verified => return verified.map(|()| Some(meta)),
            }
        }
        Ok(None)
    }

    /// Adds an empty image, which the store learns of with its first chunks.
    pub(super) fn add(&mut self, group: GroupId, state: State) -> &mut Image {
        self.last_number += 1;
        let key = Kind::Image.of(group, self.last_number);
        let image = Image { key, state, bytes: 0, writer: 0, clones: Arc::default() };
        self.live.entry(key).or_insert(image)
    }

    /// Durably gives an image its final state, and discards those that it replaces. On an error it
    /// discards only that image.
    pub(super) fn finish(
        &mut self,
        key: Key,
        state: State,
        records: &mut Records,
    ) -> Result<(), StorageError> {
        let group = GroupId::new(key.scope);
        let new = Image { state, ..self.live.remove(&key).expect("the caller has found it") };
        let replaced = || self.of(group).filter(|old| old.is_replaced_by(&new));
        new.stage_as(&new.state, records);
        replaced().for_each(|old| old.stage_as(&State::Temporary, records));

        let committed = records.commit();
        if committed.is_ok() {
            self.discard(group, records, |old| old.is_replaced_by(&new));
            self.live.insert(key, new);
        } else {
            replaced().for_each(|old| old.stage_as(&old.state, records));
            new.stage_as(&State::Temporary, records);
            self.discarded.push(new);
        }
        committed
    }

    pub(super) fn discard(
        &mut self,
        group: GroupId,
        records: &mut Records,
        is_unwanted: impl Fn(&Image) -> bool,
    ) {
        let unwanted = self.of(group).filter(|image| is_unwanted(image));
        for image in unwanted.cloned().collect::<Vec<_>>() {
            image.stage_as(&State::Temporary, records);
            self.live.remove(&image.key);
            self.discarded.push(image);
        }
    }

    /// Stages the deletion of the discarded images that have no reader.
    pub(super) fn delete_unread(&mut self, records: &mut Records) {
        for image in self.discarded.extract_if(.., |image| Arc::strong_count(&image.clones) == 1) {
            records.delete(image.key);
            for number in 0..image.chunk_count() {
                records.delete(image.chunk_key(number));
            }
        }
    }
}
