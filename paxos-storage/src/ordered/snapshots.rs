//! The snapshot store of an [`super::OrderedStorage`], with its writers and readers.
//!
//! # Invariants
//!
//! - An image is written and read in parts, between which the log can use the store.
//! - An error affects only its image. A full store takes no large one.
//! - Writers and readers do not keep the store open.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use bytes::Bytes;
use paxos_core::codec::{decode_snapshot_meta, encode_snapshot_meta};
use paxos_core::ids::{GroupId, Slot};
use paxos_core::port::{DiskSpace, SnapshotReader, SnapshotStore, SnapshotWriter, StorageError};
use paxos_core::snapshot::{ImageDigest, ImageHasher, SnapshotMeta};

use super::images::{CHUNK_BYTES, Image, State};
use super::log::{Log, running};
use super::records::{Key, Kind};

/// The bytes of an image in one batch.
const BATCH_BYTES: usize = 4 * CHUNK_BYTES;

fn mismatch(meta: &SnapshotMeta, why: &str) -> StorageError {
    StorageError::Mismatch { what: format!("the snapshot of {} {why}", meta.slot) }
}

/// Refuses metadata that the next start could not read.
fn check_valid(meta: &SnapshotMeta) -> Result<(), StorageError> {
    let decoded = decode_snapshot_meta(&encode_snapshot_meta(meta));
    decoded.map(drop).map_err(|error| mismatch(meta, &format!("has invalid metadata: {error}")))
}

pub(super) struct Snapshots(pub(super) Arc<Mutex<Log>>);

impl Snapshots {
    fn lock(&self, group: GroupId) -> Result<MutexGuard<'_, Log>, StorageError> {
        let log = running(&self.0)?;
        if log.groups.contains_key(&group) {
            return Ok(log);
        }
        Err(StorageError::Mismatch {
            what: format!("the key-value store has no replica of {group}"),
        })
    }

    /// Returns a new writer of the image, which makes any earlier one fail.
    fn writer(&self, image: &mut Image) -> Writer {
        image.writer += 1;
        Writer {
            log: Arc::downgrade(&self.0),
            key: image.key,
            number: image.writer,
            buffer: Vec::new(),
            hasher: ImageHasher::new(),
        }
    }

    fn reader(&self, meta: &SnapshotMeta) -> Result<Option<Reader>, StorageError> {
        let image = self.lock(meta.group)?.images.find(meta).cloned();
        Ok(image.map(|image| Reader { log: Arc::downgrade(&self.0), image, cached: None }))
    }

    /// Continues a partly received image, if there is one and it can be read.
    fn resume(&self, meta: &SnapshotMeta) -> Option<Box<Writer>> {
        let mut log = self.lock(meta.group).ok()?;
        let image = log.images.of(meta.group).find(|image| image.offered() == Some(meta))?.clone();
        let mut writer = self.writer(log.images.get_mut(image.key)?);
        drop(log);

        for number in 0..image.chunk_count() {
            let chunk = image.chunk(number, &mut running(&self.0).ok()?.records).ok()?;
            writer.hasher.update(&chunk);
        }
        Some(Box::new(writer))
    }
}

impl SnapshotStore for Snapshots {
    fn list(&mut self, group: GroupId) -> Result<Vec<SnapshotMeta>, StorageError> {
        Ok(self.lock(group)?.images.list(group))
    }

    fn create(&mut self, group: GroupId) -> Result<Box<dyn SnapshotWriter>, StorageError> {
        let log = &mut *self.lock(group)?;
        log.images.discard(group, &mut log.records, |image| image.state == State::Temporary);
        Ok(Box::new(self.writer(log.images.add(group, State::Temporary))))
    }

    fn receive(&mut self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotWriter>, StorageError> {
        check_valid(meta)?;
        if let Some(writer) = self.resume(meta) {
            return Ok(writer);
        }

        let log = &mut *self.lock(meta.group)?;
        log.images.discard(meta.group, &mut log.records, |image| image.offered().is_some());
        log.commit()?;
        Ok(Box::new(self.writer(log.images.add(meta.group, State::Receiving(meta.clone())))))
    }

    fn unfinished(&mut self, group: GroupId) -> Result<Option<SnapshotMeta>, StorageError> {
        Ok(self.lock(group)?.images.of(group).find_map(Image::offered).cloned())
    }

    fn open(
        &mut self,
        meta: &SnapshotMeta,
    ) -> Result<Option<Box<dyn SnapshotReader>>, StorageError> {
        let Some(reader) = self.reader(meta)? else { return Ok(None) };
        if reader.is_shallow() {
            return Err(mismatch(meta, "is shallow, and has no image"));
        }
        Ok(Some(Box::new(reader)))
    }

    fn remove_below(&mut self, group: GroupId, slot: Slot) -> Result<(), StorageError> {
        self.remove_below_except(group, slot, None)
    }

    fn remove_below_except(
        &mut self,
        group: GroupId,
        slot: Slot,
        spared: Option<Slot>,
    ) -> Result<(), StorageError> {
        let log = &mut *self.lock(group)?;
        let kept = log.images.list(group).last().map_or(Slot::ZERO, |newest| newest.slot.min(slot));
        log.images.discard(group, &mut log.records, |image| {
            image.finished().is_some_and(|meta| meta.slot < kept && Some(meta.slot) != spared)
        });
        log.commit()
    }

    fn save_note(&mut self, group: GroupId, note: &[u8]) -> Result<(), StorageError> {
        let mut log = self.lock(group)?;
        log.records.put(Kind::Note.of(group, 0), &[], note);
        log.groups.entry(group).and_modify(|group| group.note = Some(Bytes::copy_from_slice(note)));
        log.commit()
    }

    fn load_note(&mut self, group: GroupId) -> Result<Option<Bytes>, StorageError> {
        Ok(self.lock(group)?.groups[&group].note.clone())
    }

    fn supports_shallow(&self) -> bool {
        true
    }

    fn save_shallow(&mut self, meta: &SnapshotMeta, head: Bytes) -> Result<(), StorageError> {
        check_valid(meta)?;
        let mut hasher = ImageHasher::new();
        hasher.update(&head);
        if (hasher.len(), hasher.finish()) != (meta.bytes, meta.digest) {
            return Err(mismatch(meta, "does not have the length and digest of its head"));
        }

        let log = &mut *self.lock(meta.group)?;
        let image = log.images.add(meta.group, State::Temporary);
        image.append(&head, &mut log.records);
        let key = image.key;
        log.finish_image(key, State::Shallow(meta.clone()))
    }

    fn load_shallow(&mut self, meta: &SnapshotMeta) -> Result<Option<Bytes>, StorageError> {
        let reader = self.reader(meta)?.filter(Reader::is_shallow);
        reader.map(|mut reader| reader.read_at(0, usize::MAX)).transpose()
    }
}

impl Log {
    fn finish_image(&mut self, key: Key, state: State) -> Result<(), StorageError> {
        self.images.delete_unread(&mut self.records);
        self.images.finish(key, state, &mut self.records)
    }
}

struct Writer {
    log: Weak<Mutex<Log>>,
    key: Key,
    number: u64,
    /// The bytes after the last stored chunk.
    buffer: Vec<u8>,
    hasher: ImageHasher,
}

impl Writer {
    /// Runs `action` with what a peer has offered, if this is still the image's writer. An error
    /// discards the image.
    fn with_image(
        &self,
        action: impl FnOnce(&mut Log, Option<SnapshotMeta>) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let shared = self.log.upgrade().ok_or(StorageError::Poisoned)?;
        let log = &mut *running(&shared)?;
        let image = log.images.get_mut(self.key).filter(|image| image.writer == self.number);
        let Some(offered) = image.map(|image| image.offered().cloned()) else {
            let what = "the image was discarded after an error, or for a newer snapshot".to_owned();
            return Err(StorageError::Mismatch { what });
        };

        action(log, offered).inspect_err(|_| {
            let group = GroupId::new(self.key.scope);
            log.images.discard(group, &mut log.records, |image| image.key == self.key);
            // If this fails, the next batch frees the space.
            let _ = log.commit();
        })
    }

    fn stage_buffer(&self, log: &mut Log) {
        let image = log.images.get_mut(self.key).expect("`with_image` has found it");
        image.append(&self.buffer, &mut log.records);
    }
}

/// Leaves the store's last space to the log. The end of an image is not checked, so that a small
/// state can still be saved, and its log trimmed.
fn check_room(log: &mut Log) -> Result<(), StorageError> {
    match log.records.room() {
        DiskSpace::Ample => Ok(()),
        DiskSpace::Full => Err(StorageError::Io {
            what: "the key-value store has no room for a snapshot".to_owned(),
            source: io::ErrorKind::StorageFull.into(),
        }),
    }
}

fn differs(meta: &SnapshotMeta) -> StorageError {
    let SnapshotMeta { slot, bytes, digest, .. } = meta;
    let what = format!(
        "the image of the snapshot of {slot} does not have {bytes} bytes with digest {digest}: it \
         was discarded"
    );
    StorageError::Corrupt { what }
}

impl SnapshotWriter for Writer {
    fn held(&self) -> u64 {
        self.hasher.len()
    }

    fn write(&mut self, mut bytes: &[u8]) -> Result<(), StorageError> {
        let total = self.held() + bytes.len() as u64;
        self.with_image(|_, offered| {
            offered.filter(|meta| total > meta.bytes).map_or(Ok(()), |meta| Err(differs(&meta)))
        })?;

        while !bytes.is_empty() {
            let (part, rest) = bytes.split_at(bytes.len().min(BATCH_BYTES - self.buffer.len()));
            self.hasher.update(part);
            self.buffer.extend_from_slice(part);
            bytes = rest;

            if self.buffer.len() == BATCH_BYTES {
                self.with_image(|log, _| {
                    check_room(log)?;
                    self.stage_buffer(log);
                    log.commit()
                })?;
                self.buffer.clear();
            }
        }
        Ok(())
    }

    fn finish(self: Box<Self>, meta: &SnapshotMeta) -> Result<(), StorageError> {
        self.with_image(|log, offered| {
            check_valid(meta)?;
            if meta.group.number() != self.key.scope
                || offered.is_some_and(|offered| offered != *meta)
            {
                return Err(mismatch(meta, "is not the one that was begun"));
            }
            if self.image() != (meta.bytes, meta.digest) {
                return Err(differs(meta));
            }

            self.stage_buffer(log);
            log.finish_image(self.key, State::Full(meta.clone()))
        })
    }

    fn image(&self) -> (u64, ImageDigest) {
        (self.hasher.len(), self.hasher.finish())
    }
}

struct Reader {
    log: Weak<Mutex<Log>>,
    image: Image,
    /// The chunk that was read last, and its number.
    cached: Option<(u64, Bytes)>,
}

impl Reader {
    fn is_shallow(&self) -> bool {
        matches!(self.image.state, State::Shallow(_))
    }

    fn chunk(&mut self, number: u64) -> Result<Bytes, StorageError> {
        if let Some((_, chunk)) = self.cached.as_ref().filter(|(cached, _)| *cached == number) {
            return Ok(chunk.clone());
        }

        let log = self.log.upgrade().ok_or(StorageError::Poisoned)?;
        let chunk = self.image.chunk(number, &mut running(&log)?.records)?;
        self.cached = Some((number, chunk.clone()));
        Ok(chunk)
    }
}

impl SnapshotReader for Reader {
    fn read_at(&mut self, offset: u64, bytes_max: usize) -> Result<Bytes, StorageError> {
        let wanted = self.image.bytes.saturating_sub(offset).min(bytes_max as u64) as usize;
        let mut bytes = Vec::with_capacity(wanted);
        while bytes.len() < wanted {
            let position = offset as usize + bytes.len();
            let chunk = self.chunk((position / CHUNK_BYTES) as u64)?;
            let rest = &chunk[position % CHUNK_BYTES..];
            bytes.extend_from_slice(&rest[..rest.len().min(wanted - bytes.len())]);
        }
        Ok(bytes.into())
    }
}
