//! The snapshot store of [`super::MemoryStorage`].
//!
//! # Invariants
//!
//! - A finished image never changes.
//! - A partly received image survives a crash.
//! - A handle from before a crash cannot write.

use core::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use paxos_core::ids::{GroupId, Slot};
use paxos_core::port::{SnapshotReader, SnapshotStore, SnapshotWriter, StorageError};
use paxos_core::snapshot::{ImageDigest, ImageHasher, SnapshotMeta};

use super::{MemoryLog, lock};

/// The snapshot state, which survives crashes.
#[derive(Debug, Default)]
pub(super) struct Images {
    /// Oldest first.
    finished: Vec<(SnapshotMeta, Bytes)>,
    /// The partly received image from a peer.
    receiving: Option<(SnapshotMeta, Vec<u8>)>,
    /// The ids of the latest writers of a local and of a received image.
    making_turn: u64,
    receiving_turn: u64,
    note: Option<Bytes>,
}

impl Images {
    pub(super) fn newest(&self) -> Option<&SnapshotMeta> {
        self.finished.last().map(|(meta, _)| meta)
    }
}

/// A handle that is valid until the next crash or recovery.
#[derive(Debug)]
pub(super) struct MemorySnapshots {
    pub(super) log: Arc<Mutex<MemoryLog>>,
    pub(super) generation: u64,
}

impl MemorySnapshots {
    fn running(&self, group: GroupId) -> Result<Locked<'_>, StorageError> {
        running(&self.log, self.generation, group)
    }

    fn writer(&self, group: GroupId, turn: u64, offered: Option<SnapshotMeta>) -> MemoryWriter {
        MemoryWriter {
            log: Arc::clone(&self.log),
            generation: self.generation,
            group,
            turn,
            offered,
            made: Vec::new(),
            hasher: ImageHasher::new(),
            failed: false,
        }
    }
}

/// The locked images of a group that exists.
struct Locked<'a> {
    log: MutexGuard<'a, MemoryLog>,
    group: GroupId,
}

impl Deref for Locked<'_> {
    type Target = Images;

    fn deref(&self) -> &Images {
        &self.log.groups[&self.group].snapshots
    }
}

impl DerefMut for Locked<'_> {
    fn deref_mut(&mut self) -> &mut Images {
        &mut self.log.groups.get_mut(&self.group).expect("the group exists").snapshots
    }
}

fn running(
    log: &Mutex<MemoryLog>,
    generation: u64,
    group: GroupId,
) -> Result<Locked<'_>, StorageError> {
    let log = lock(log);
    if log.generation != generation {
        return Err(StorageError::Poisoned);
    }
    if !log.groups.contains_key(&group) {
        let what = format!("{group} has no snapshots in this memory");
        return Err(StorageError::Mismatch { what });
    }
    Ok(Locked { log, group })
}

impl SnapshotStore for MemorySnapshots {
    fn list(&mut self, group: GroupId) -> Result<Vec<SnapshotMeta>, StorageError> {
        let log = self.running(group)?;
        Ok(log.finished.iter().map(|(meta, _)| meta.clone()).collect())
    }

    fn create(&mut self, group: GroupId) -> Result<Box<dyn SnapshotWriter>, StorageError> {
        let mut log = self.running(group)?;
        log.making_turn += 1;
        let turn = log.making_turn;
        drop(log);
        Ok(Box::new(self.writer(group, turn, None)))
    }

    fn receive(&mut self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotWriter>, StorageError> {
        let mut log = self.running(meta.group)?;
        let kept = &mut *log;
        kept.receiving_turn += 1;

        let turn = kept.receiving_turn;
        let same = kept.receiving.take().filter(|(held, _)| held == meta);
        let (_, held) = kept.receiving.insert(same.unwrap_or_else(|| (meta.clone(), Vec::new())));
        let mut hasher = ImageHasher::new();
        hasher.update(held);
        drop(log);

        let writer = self.writer(meta.group, turn, Some(meta.clone()));
        Ok(Box::new(MemoryWriter { hasher, ..writer }))
    }

    fn unfinished(&mut self, group: GroupId) -> Result<Option<SnapshotMeta>, StorageError> {
        let log = self.running(group)?;
        Ok(log.receiving.as_ref().map(|(meta, _)| meta.clone()))
    }

    fn open(
        &mut self,
        meta: &SnapshotMeta,
    ) -> Result<Option<Box<dyn SnapshotReader>>, StorageError> {
        let log = self.running(meta.group)?;
        let found = log.finished.iter().find(|(kept, _)| kept == meta);
        Ok(found.map(|(_, image)| Box::new(MemoryReader { image: image.clone() }) as _))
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
        let kept = &mut *self.running(group)?;
        let through = slot.min(kept.newest().map_or(Slot::ZERO, |meta| meta.slot));
        kept.finished.retain(|(meta, _)| meta.slot >= through || Some(meta.slot) == spared);
        Ok(())
    }

    fn save_note(&mut self, group: GroupId, note: &[u8]) -> Result<(), StorageError> {
        self.running(group)?.note = Some(Bytes::copy_from_slice(note));
        Ok(())
    }

    fn load_note(&mut self, group: GroupId) -> Result<Option<Bytes>, StorageError> {
        Ok(self.running(group)?.note.clone())
    }
}

#[derive(Debug)]
struct MemoryWriter {
    log: Arc<Mutex<MemoryLog>>,
    generation: u64,
    group: GroupId,
    turn: u64,
    /// The metadata that the peer offered, if the image is being received.
    offered: Option<SnapshotMeta>,
    /// The image, if it is being created locally.
    made: Vec<u8>,
    hasher: ImageHasher,
    failed: bool,
}

impl MemoryWriter {
    /// Locks the log, or fails if a newer writer has superseded this one.
    fn current(&self) -> Result<Locked<'_>, StorageError> {
        if self.failed {
            return Err(StorageError::Poisoned);
        }

        let log = running(&self.log, self.generation, self.group)?;
        let kept = &*log;
        let current = match self.offered {
            None => kept.making_turn == self.turn,
            Some(_) => kept.receiving_turn == self.turn && kept.receiving.is_some(),
        };
        if current {
            return Ok(log);
        }

        Err(StorageError::Mismatch {
            what: "the image was abandoned because a newer snapshot was started or finished"
                .to_owned(),
        })
    }

    fn try_finish(&mut self, meta: &SnapshotMeta) -> Result<(), StorageError> {
        let made = Bytes::from(std::mem::take(&mut self.made));
        let mut log = self.current()?;
        let (bytes, digest) = self.image();
        let expected = self.offered.as_ref().unwrap_or(meta);
        if meta != expected || meta.group != self.group || meta.governs.is_empty() {
            return Err(StorageError::Mismatch {
                what: format!(
                    "the snapshot of {} was finished with mismatched metadata",
                    expected.slot
                ),
            });
        }

        if (bytes, digest) != (meta.bytes, meta.digest) {
            return Err(StorageError::Corrupt {
                what: format!(
                    "the image of the snapshot of {} has {bytes} bytes with digest {digest}, \
                     expected {} with {}: it was discarded",
                    meta.slot, meta.bytes, meta.digest
                ),
            });
        }

        let kept = &mut *log;
        let received = kept.receiving.take_if(|_| self.offered.is_some());
        let image = received.map_or(made, |(_, held)| Bytes::from(held));
        kept.finished.retain(|(older, _)| older.slot != meta.slot);
        kept.finished.push((meta.clone(), image));
        kept.finished.sort_unstable_by_key(|(meta, _)| meta.slot);
        kept.receiving.take_if(|(held, _)| held.slot <= meta.slot);
        Ok(())
    }

    fn forget_on_error(&mut self, result: Result<(), StorageError>) -> Result<(), StorageError> {
        if result.is_err() {
            if let Ok(mut log) = self.current() {
                log.receiving.take_if(|_| self.offered.is_some());
            }
            self.failed = true;
        }
        result
    }
}

impl SnapshotWriter for MemoryWriter {
    fn held(&self) -> u64 {
        self.hasher.len()
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        let after = self.hasher.len().saturating_add(bytes.len() as u64);
        if let Some(meta) = self.offered.as_ref().filter(|meta| after > meta.bytes) {
            let what = format!(
                "the snapshot of {} is longer than the {} bytes offered: it was discarded",
                meta.slot, meta.bytes
            );
            return self.forget_on_error(Err(StorageError::Corrupt { what }));
        }

        let mut log = self.current()?;
        let own = self.offered.is_none();
        if let Some((_, held)) = log.receiving.as_mut().filter(|_| !own) {
            held.extend_from_slice(bytes);
        }

        drop(log);
        if own {
            self.made.extend_from_slice(bytes);
        }

        self.hasher.update(bytes);
        Ok(())
    }

    fn finish(mut self: Box<Self>, meta: &SnapshotMeta) -> Result<(), StorageError> {
        let finished = self.try_finish(meta);
        self.forget_on_error(finished)
    }

    fn image(&self) -> (u64, ImageDigest) {
        (self.hasher.len(), self.hasher.finish())
    }
}

#[derive(Debug)]
struct MemoryReader {
    image: Bytes,
}

impl SnapshotReader for MemoryReader {
    fn read_at(&mut self, offset: u64, bytes_max: usize) -> Result<Bytes, StorageError> {
        let len = self.image.len();
        let start = usize::try_from(offset).map_or(len, |offset| offset.min(len));
        Ok(self.image.slice(start..start.saturating_add(bytes_max).min(len)))
    }
}
