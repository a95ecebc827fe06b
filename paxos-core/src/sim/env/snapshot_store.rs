//! The in-memory snapshot store of a [`crate::sim::SimDisk`].
//!
//! # Invariants
//!
//! - A finished image is complete, never changes and survives a crash.
//! - A crash keeps the fsynced part of an incoming image and any prefix of the rest.
//! - A crash discards an unfinished local image.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::rng::Rng;
use crate::ids::{GroupId, Slot};
use crate::port::{SnapshotReader, SnapshotStore, SnapshotWriter, StorageError};
use crate::snapshot::{ImageDigest, ImageHasher, SnapshotMeta};

/// Number of received bytes after which an incoming image is fsynced.
const SYNC_BYTES: usize = 64;

/// An image being received from a peer.
#[derive(Debug)]
struct Received {
    meta: SnapshotMeta,
    bytes: Vec<u8>,
    synced: usize,
}

#[derive(Debug, Default)]
struct Images {
    /// In ascending slot order.
    finished: Vec<(SnapshotMeta, Bytes)>,
    /// The finished snapshot that is shallow.
    shallow: Option<SnapshotMeta>,
    received: Option<Received>,
    note: Option<Bytes>,
    /// Number of crashes, used to invalidate writers from before the last one.
    generation: u64,
    /// The numbers of the latest writers of a local and of an incoming image.
    local_turn: u64,
    incoming_turn: u64,
}

/// The snapshots of one group on one disk. Clones share the same store.
#[derive(Clone, Debug, Default)]
pub(crate) struct SimSnapshotStore(Arc<Mutex<Images>>);

impl SimSnapshotStore {
    fn images(&self) -> MutexGuard<'_, Images> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the metadata of the newest snapshot.
    pub(crate) fn newest(&self) -> Option<SnapshotMeta> {
        self.images().finished.last().map(|(meta, _)| meta.clone())
    }

    /// Simulates a power failure.
    pub(crate) fn crash(&self, rng: &mut Rng) {
        let mut images = self.images();
        images.generation += 1;
        if let Some(received) = &mut images.received {
            let synced = received.synced as u64;
            let len = received.bytes.len() as u64;
            received.bytes.truncate(rng.between(synced, len) as usize);
            received.synced = received.bytes.len();
        }
    }
}

fn digest_of(image: &[u8]) -> ImageDigest {
    let mut hasher = ImageHasher::new();
    hasher.update(image);
    hasher.finish()
}

impl SnapshotStore for SimSnapshotStore {
    fn save_note(&mut self, _group: GroupId, note: &[u8]) -> Result<(), StorageError> {
        self.images().note = Some(Bytes::copy_from_slice(note));
        Ok(())
    }

    fn load_note(&mut self, _group: GroupId) -> Result<Option<Bytes>, StorageError> {
        Ok(self.images().note.clone())
    }

    fn supports_shallow(&self) -> bool {
        true
    }

    fn save_shallow(&mut self, meta: &SnapshotMeta, head: Bytes) -> Result<(), StorageError> {
        let mut images = self.images();
        let earlier = images.shallow.replace(meta.clone());
        images.finished.retain(|(old, _)| old.slot != meta.slot && Some(old) != earlier.as_ref());
        images.finished.push((meta.clone(), head));
        images.finished.sort_by_key(|(known, _)| known.slot);
        Ok(())
    }

    fn load_shallow(&mut self, meta: &SnapshotMeta) -> Result<Option<Bytes>, StorageError> {
        let images = self.images();
        let found = images.finished.iter().find(|(found, _)| found == meta);
        Ok(found.filter(|_| images.shallow.as_ref() == Some(meta)).map(|(_, head)| head.clone()))
    }

    fn list(&mut self, _group: GroupId) -> Result<Vec<SnapshotMeta>, StorageError> {
        Ok(self.images().finished.iter().map(|(meta, _)| meta.clone()).collect())
    }

    fn create(&mut self, _group: GroupId) -> Result<Box<dyn SnapshotWriter>, StorageError> {
        let mut images = self.images();
        images.local_turn += 1;
        let turn = images.local_turn;
        let generation = images.generation;
        Ok(Box::new(Writer {
            snapshot_store: self.clone(),
            generation,
            turn,
            own: Some(Vec::new()),
        }))
    }

    fn receive(&mut self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotWriter>, StorageError> {
        let mut images = self.images();
        if images.received.as_ref().is_none_or(|received| received.meta != *meta) {
            let meta = meta.clone();
            images.received = Some(Received { meta, bytes: Vec::new(), synced: 0 });
        }
        let generation = images.generation;
        images.incoming_turn += 1;
        let turn = images.incoming_turn;
        Ok(Box::new(Writer { snapshot_store: self.clone(), generation, turn, own: None }))
    }

    fn unfinished(&mut self, _group: GroupId) -> Result<Option<SnapshotMeta>, StorageError> {
        Ok(self.images().received.as_ref().map(|received| received.meta.clone()))
    }

    fn open(
        &mut self,
        meta: &SnapshotMeta,
    ) -> Result<Option<Box<dyn SnapshotReader>>, StorageError> {
        let images = self.images();
        let found = images.finished.iter().find(|(found, _)| found == meta);
        if found.is_some() && images.shallow.as_ref() == Some(meta) {
            let what = format!("the snapshot of {} is shallow", meta.slot);
            return Err(StorageError::Mismatch { what });
        }
        Ok(found.map(|(_, image)| Box::new(Reader(image.clone())) as Box<dyn SnapshotReader>))
    }

    fn remove_below(&mut self, _group: GroupId, slot: Slot) -> Result<(), StorageError> {
        let mut images = self.images();
        let newest = images.finished.last().map(|(meta, _)| meta.slot);
        images.finished.retain(|(meta, _)| meta.slot >= slot || Some(meta.slot) == newest);
        Ok(())
    }
}

/// A writer for a local or an incoming image.
#[derive(Debug)]
struct Writer {
    snapshot_store: SimSnapshotStore,
    generation: u64,
    turn: u64,
    own: Option<Vec<u8>>,
}

impl Writer {
    /// Fails if a later writer has replaced this one.
    fn check_turn(&self, images: &Images) -> Result<(), StorageError> {
        let latest = if self.own.is_some() { images.local_turn } else { images.incoming_turn };
        if self.turn == latest {
            return Ok(());
        }
        Err(StorageError::Mismatch { what: "another image has replaced this one".to_owned() })
    }

    /// Runs `what` on the incoming image. Fails if the image is gone or the disk has crashed since.
    fn with<T>(
        &self,
        images: &mut Images,
        what: impl FnOnce(&mut Received) -> T,
    ) -> Result<T, StorageError> {
        let gone = || StorageError::Io {
            what: "cannot write to an image that is gone".to_owned(),
            source: io::ErrorKind::NotFound.into(),
        };
        if images.generation != self.generation {
            return Err(gone());
        }
        images.received.as_mut().map(what).ok_or_else(gone)
    }
}

impl SnapshotWriter for Writer {
    fn held(&self) -> u64 {
        self.image().0
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        let mut images = self.snapshot_store.images();
        self.check_turn(&images)?;
        if let Some(own) = &mut self.own {
            own.extend_from_slice(bytes);
            return Ok(());
        }

        self.with(&mut images, |received| {
            received.bytes.extend_from_slice(bytes);
            if received.bytes.len() - received.synced >= SYNC_BYTES {
                received.synced = received.bytes.len();
            }
        })?;

        if images.received.take_if(|image| image.bytes.len() as u64 > image.meta.bytes).is_some() {
            let what = "the image is longer than the peer offered".to_owned();
            return Err(StorageError::Corrupt { what });
        }
        Ok(())
    }

    fn finish(self: Box<Self>, meta: &SnapshotMeta) -> Result<(), StorageError> {
        let mut images = self.snapshot_store.images();
        self.check_turn(&images)?;
        let bytes = match &self.own {
            Some(own) => own.clone(),
            None => self.with(&mut images, |received| core::mem::take(&mut received.bytes))?,
        };

        let received = images.received.take_if(|_| self.own.is_none());
        if meta.governs.is_empty() || received.is_some_and(|received| received.meta != *meta) {
            let what = format!("the metadata of {} does not fit this image", meta.slot);
            return Err(StorageError::Mismatch { what });
        }

        if (bytes.len() as u64, digest_of(&bytes)) != (meta.bytes, meta.digest) {
            let what = format!("the image of {} is not what it was said to be", meta.slot);
            return Err(StorageError::Corrupt { what });
        }

        if images.received.take_if(|received| received.meta.slot <= meta.slot).is_some() {
            images.incoming_turn += 1;
        }
        images.shallow.take_if(|shallow| shallow.slot == meta.slot);
        images.finished.retain(|(known, _)| known.slot != meta.slot);
        images.finished.push((meta.clone(), Bytes::from(bytes)));
        images.finished.sort_by_key(|(known, _)| known.slot);
        Ok(())
    }

    fn image(&self) -> (u64, ImageDigest) {
        let images = self.snapshot_store.images();
        let received = images.received.as_ref().map(|received| &received.bytes);
        let bytes = self.own.as_ref().or(received).map_or(&[][..], |bytes| bytes);
        (bytes.len() as u64, digest_of(bytes))
    }
}

#[derive(Debug)]
struct Reader(Bytes);

impl SnapshotReader for Reader {
    fn read_at(&mut self, offset: u64, bytes_max: usize) -> Result<Bytes, StorageError> {
        let begin = usize::try_from(offset).unwrap_or(usize::MAX).min(self.0.len());
        let end = begin.saturating_add(bytes_max).min(self.0.len());
        Ok(self.0.slice(begin..end))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;
    use crate::ids::{LogClock, ReplicaId};
    use crate::membership::Membership;
    use crate::snapshot::EffectiveMembership;

    const GROUP: GroupId = GroupId::new(1);

    fn meta(slot: u64, image: &[u8]) -> SnapshotMeta {
        SnapshotMeta {
            group: GROUP,
            slot: Slot::new(slot),
            clock: LogClock::default(),
            governs: vec![EffectiveMembership {
                from: Slot::FIRST,
                membership: Membership::voters_only([ReplicaId::new(1)]).unwrap(),
            }],
            bytes: image.len() as u64,
            digest: digest_of(image),
        }
    }

    #[test]
    fn crash_keeps_finished_images_and_prefix_of_incoming_one() {
        let image = [7; 200];
        let meta = meta(4, &image);
        let mut held = std::collections::BTreeSet::new();
        for seed in 0..200 {
            let mut snapshot_store = SimSnapshotStore::default();
            let mut writer = snapshot_store.receive(&meta).unwrap();
            writer.write(&image[..70]).unwrap();
            writer.write(&image[70..100]).unwrap();
            snapshot_store.crash(&mut Rng::new(seed));
            assert!(writer.write(&image[100..]).is_err(), "the writer predates the crash");
            assert_eq!(snapshot_store.unfinished(GROUP).unwrap().as_ref(), Some(&meta));

            let mut writer = snapshot_store.receive(&meta).unwrap();
            held.insert(writer.held());
            writer.write(&image[writer.held() as usize..]).unwrap();
            writer.finish(&meta).unwrap();
            snapshot_store.crash(&mut Rng::new(seed));
            assert_eq!(snapshot_store.newest().as_ref(), Some(&meta));

            let mut reader = snapshot_store.open(&meta).unwrap().unwrap();
            assert_eq!(reader.read_at(190, 20).unwrap().len(), 10);
        }
        assert_eq!((held.first(), held.last()), (Some(&70), Some(&100)));
    }

    #[test]
    fn rejects_mismatched_image_and_never_removes_newest() {
        let mut snapshot_store = SimSnapshotStore::default();
        for slot in [3, 5] {
            let mut writer = snapshot_store.create(GROUP).unwrap();
            writer.write(b"image").unwrap();
            writer.finish(&meta(slot, b"image")).unwrap();
        }

        let mut writer = snapshot_store.create(GROUP).unwrap();
        writer.write(b"imago").unwrap();
        let finished = writer.finish(&meta(9, b"image"));
        assert!(matches!(finished, Err(StorageError::Corrupt { .. })));

        let slots = |snapshot_store: &mut SimSnapshotStore| {
            snapshot_store
                .list(GROUP)
                .unwrap()
                .iter()
                .map(|meta| meta.slot.number())
                .collect::<Vec<_>>()
        };

        assert_eq!(slots(&mut snapshot_store), [3, 5]);
        snapshot_store.remove_below(GROUP, Slot::new(9)).unwrap();
        assert_eq!(slots(&mut snapshot_store), [5]);

        // Receiving another image discards the partial one.
        snapshot_store.receive(&meta(6, b"six")).unwrap().write(b"s").unwrap();
        assert_eq!(snapshot_store.receive(&meta(7, b"seven")).unwrap().held(), 0);

        // An unfinished local image is dropped with its writer.
        snapshot_store.create(GROUP).unwrap().write(b"ima").unwrap();
        assert_eq!(snapshot_store.create(GROUP).unwrap().held(), 0);
    }
}
