//! The snapshot store of a [`Device`].

use std::collections::BTreeMap;

use bytes::Bytes;

use super::super::harness::GROUP;
use super::super::model::Image;
use super::catalogue::Bug;
use super::device::{Device, Result, corrupt, mismatch};
use crate::ids::{GroupId, Slot};
use crate::port::{SnapshotReader, SnapshotStore, SnapshotWriter};
use crate::snapshot::{ImageDigest, ImageHasher, SnapshotMeta};

#[derive(Clone, Default)]
pub(super) struct Images {
    finished: BTreeMap<Slot, Image>,
    partial: Option<(SnapshotMeta, Vec<u8>)>,
    /// The numbers of the latest writers of a local and of a received image.
    turns: [u64; 2],
    note: Option<Bytes>,
}

#[derive(Clone)]
pub(super) struct Store(pub(super) Device);

impl Store {
    fn has(&self, bug: Bug) -> bool {
        self.0.bug == bug
    }

    fn with<T>(&self, group: GroupId, call: impl FnOnce(&mut Images) -> T) -> T {
        let group = if self.has(Bug::GroupsShareImages) { GROUP } else { group };
        call(self.0.disk().cached.images.entry(group).or_default())
    }

    fn find(&self, meta: &SnapshotMeta) -> Option<Image> {
        let found = self.with(meta.group, |images| images.finished.get(&meta.slot).cloned());
        found.filter(|image| image.meta == *meta || self.has(Bug::OpensBySlot))
    }

    pub(super) fn newest(&self, group: GroupId, trimmed: Slot) -> Result<Option<SnapshotMeta>> {
        let mut least = Slot::ZERO;
        for image in self.with(group, |images| images.finished.clone()).into_values().rev() {
            if self.0.disk().is_damaged(&image.bytes) && !self.has(Bug::RecoversDamagedImage) {
                least = if self.has(Bug::NoFallback) { Slot::MAX } else { trimmed };
            } else if image.meta.slot >= least || self.has(Bug::FallsBackOverGap) {
                return Ok(Some(image.meta));
            }
        }
        if least == Slot::ZERO { Ok(None) } else { corrupt() }
    }

    fn writer(&self, group: GroupId, offered: Option<SnapshotMeta>, bytes: Vec<u8>) -> Writer {
        let kind = usize::from(offered.is_some() && !self.has(Bug::OneWriterForBoth));
        let turn = self.with(group, |images| {
            images.turns[kind] += 1;
            images.turns[kind]
        });
        Writer { store: self.clone(), group, kind, turn, offered, bytes }
    }
}

impl SnapshotStore for Store {
    fn list(&mut self, group: GroupId) -> Result<Vec<SnapshotMeta>> {
        let images = self.with(group, |images| images.clone());
        let mut metas: Vec<_> = images.finished.into_values().map(|image| image.meta).collect();
        match self.0.bug {
            Bug::ListedAsText => metas.sort_by_key(|meta| meta.slot.to_string()),
            Bug::PartialListed => metas.extend(images.partial.map(|(meta, _)| meta)),
            Bug::MetaCut => metas.iter_mut().for_each(|meta| meta.governs.truncate(1)),
            _ => {}
        }
        Ok(metas)
    }

    fn create(&mut self, group: GroupId) -> Result<Box<dyn SnapshotWriter>> {
        let is_second = self.with(group, |images| images.turns[0] > 0);
        let left = usize::from(is_second && self.has(Bug::CreateAppends));
        Ok(Box::new(self.writer(group, None, vec![0; left])))
    }

    fn receive(&mut self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotWriter>> {
        let bytes = self.with(meta.group, |images| {
            let same = images.partial.take().filter(|(old, _)| {
                old == meta || old.slot == meta.slot && self.has(Bug::ResumesBySlot)
            });
            images.partial.insert(same.unwrap_or((meta.clone(), Vec::new()))).1.clone()
        });
        Ok(Box::new(self.writer(meta.group, Some(meta.clone()), bytes)))
    }

    fn unfinished(&mut self, group: GroupId) -> Result<Option<SnapshotMeta>> {
        Ok(self.with(group, |images| images.partial.as_ref().map(|(meta, _)| meta.clone())))
    }

    fn open(&mut self, meta: &SnapshotMeta) -> Result<Option<Box<dyn SnapshotReader>>> {
        match self.find(meta) {
            Some(image) if image.is_shallow && !self.has(Bug::ShallowOpened) => mismatch(),
            Some(image) => Ok(Some(Box::new(Reader(self.clone(), image)))),
            None if self.has(Bug::RemovedIsError) => corrupt(),
            None => Ok(None),
        }
    }

    fn remove_below(&mut self, group: GroupId, below: Slot) -> Result<()> {
        self.with(group, |images| {
            let newest = images.finished.keys().next_back().copied();
            images.note.take_if(|_| self.has(Bug::NoteRemoved));
            images.finished.retain(|slot, _| match self.0.bug {
                Bug::RemovesNothing => true,
                Bug::RemovesNewest => *slot >= below,
                Bug::RemovesAtSlot => *slot > below || Some(*slot) == newest,
                _ => *slot >= below || Some(*slot) == newest,
            });
        });
        Ok(())
    }

    fn save_note(&mut self, group: GroupId, mut note: &[u8]) -> Result<()> {
        match self.0.bug {
            Bug::NoteCut => note = &note[..note.len().min(4095)],
            Bug::NoteDeletedFirst => {
                self.with(group, |images| images.note = None);
                self.0.disk().sync()?;
            }
            _ => {}
        }
        self.with(group, |images| images.note = Some(Bytes::copy_from_slice(note)));
        self.0.sync_unless(Bug::NoteUnsynced)
    }

    fn load_note(&mut self, group: GroupId) -> Result<Option<Bytes>> {
        let group = if self.has(Bug::NoteOfMain) { GROUP } else { group };
        Ok(self.with(group, |images| images.note.clone()))
    }

    fn supports_shallow(&self) -> bool {
        true
    }

    fn save_shallow(&mut self, meta: &SnapshotMeta, bytes: Bytes) -> Result<()> {
        self.with(meta.group, |images| {
            images.turns[0] += u64::from(self.has(Bug::ShallowEndsWriter));
            images.finished.retain(|_, old| !old.is_shallow || self.has(Bug::ShallowsPileUp));
            images
                .finished
                .insert(meta.slot, Image { meta: meta.clone(), bytes, is_shallow: true });
        });
        self.0.sync_unless(Bug::ShallowUnsynced)
    }

    fn load_shallow(&mut self, meta: &SnapshotMeta) -> Result<Option<Bytes>> {
        let found = self.find(meta).filter(|image| image.is_shallow || self.has(Bug::AllShallow));
        Ok(found.map(|image| image.bytes))
    }
}

struct Writer {
    store: Store,
    group: GroupId,
    kind: usize,
    turn: u64,
    offered: Option<SnapshotMeta>,
    bytes: Vec<u8>,
}

impl Writer {
    fn check_turn(&self) -> Result<()> {
        let latest = self.store.with(self.group, |images| images.turns[self.kind]);
        if latest == self.turn || self.store.has(Bug::OldWriterGoesOn) {
            Ok(())
        } else {
            mismatch()
        }
    }

    fn discard(&self, error: Result<()>) -> Result<()> {
        self.store.with(self.group, |images| {
            images
                .partial
                .take_if(|_| self.offered.is_some() && !self.store.has(Bug::BadImageKept));
            images.finished.retain(|_, _| !self.store.has(Bug::ErrorDeletesImages));
        });
        error
    }
}

impl SnapshotWriter for Writer {
    fn held(&self) -> u64 {
        if self.store.has(Bug::HoldsZero) { 0 } else { self.bytes.len() as u64 }
    }

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.check_turn()?;
        self.bytes.extend_from_slice(bytes);
        let Some(meta) = self.offered.clone() else { return Ok(()) };
        if self.held() > meta.bytes && !self.store.has(Bug::ExcessAccepted) {
            return self.discard(corrupt());
        }
        self.store.with(self.group, |images| images.partial = Some((meta, self.bytes.clone())));
        self.store.0.disk().sync()
    }

    fn finish(self: Box<Self>, meta: &SnapshotMeta) -> Result<()> {
        self.check_turn()?;
        let store = self.store.clone();
        let is_other = self.offered.as_ref().is_some_and(|offered| offered != meta);
        if is_other && !store.has(Bug::OtherMetaAccepted)
            || meta.governs.is_empty() && !store.has(Bug::InvalidMetaAccepted)
        {
            return self.discard(mismatch());
        }
        let (len, digest) = self.image();
        let is_wrong = digest != meta.digest && !store.has(Bug::DigestIgnored)
            || len != meta.bytes && !store.has(Bug::LengthIgnored);
        if is_wrong && !(self.offered.is_some() && store.has(Bug::DownloadTrusted)) {
            return self.discard(corrupt());
        }

        if !store.has(Bug::SameSlotKept) {
            store.with(self.group, |images| images.finished.remove(&meta.slot));
        }
        if store.has(Bug::ImageDeletedFirst) {
            store.0.disk().sync()?;
        }
        store.with(self.group, |images| {
            let image = Image { meta: meta.clone(), bytes: self.bytes.into(), is_shallow: false };
            images.finished.entry(meta.slot).or_insert(image);
            images.partial.take_if(|(old, _)| match store.0.bug {
                Bug::ObsoletePartialKept => old == meta,
                Bug::LaterPartialLost => true,
                _ => old.slot <= meta.slot,
            });
        });
        store.0.sync_unless(Bug::ImageUnsynced)
    }

    fn image(&self) -> (u64, ImageDigest) {
        let mut hasher = ImageHasher::new();
        hasher.update(&self.bytes);
        (hasher.len() + u64::from(self.store.has(Bug::ImageMiscounted)), hasher.finish())
    }
}

struct Reader(Store, Image);

impl SnapshotReader for Reader {
    fn read_at(&mut self, offset: u64, bytes_max: usize) -> Result<Bytes> {
        let Self(store, Image { meta, bytes, .. }) = self;
        let is_damaged = store.0.disk().is_damaged(bytes) && !store.has(Bug::ReadsDamage);
        if is_damaged || store.has(Bug::RemovalEndsReader) && store.find(meta).is_none() {
            return corrupt();
        }

        let count = match store.0.bug {
            Bug::ReadsShort => bytes_max.min(1 << 16),
            Bug::ReadsToEnd => bytes.len(),
            _ => bytes_max,
        };
        let offset = offset as usize;
        Ok(bytes.slice(offset..bytes.len().min(offset + count)))
    }
}
