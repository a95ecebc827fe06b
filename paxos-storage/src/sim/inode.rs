//! A simulated file or directory: what is cached, what is on the device, and what differs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::SystemTime;

use super::contents::Contents;

/// The user and the group of every simulated process.
const OWNER: u32 = 1000;
const UMASK: u32 = 0o022;

/// A file, or the attributes of a directory. An unsynced change has a number in write order.
#[derive(Clone, Debug, Default)]
pub(super) struct Inode {
    pub(super) is_dir: bool,
    /// Whether it may have several names.
    pub(super) is_hard_linked: bool,
    pub(super) cache: Contents,
    pub(super) durable: Contents,
    pub(super) dirty: DirtySectors,
    /// The order number of an unsynced size change.
    pub(super) resized: Option<u64>,
    /// The order number and the size of the shortest unsynced truncation.
    pub(super) truncated: Option<(u64, usize)>,
    pub(super) attributes: Attributes,
    /// The order number of an unsynced change of the attributes, and those on the device.
    pub(super) old_attributes: Option<(u64, Attributes)>,
    /// Sectors that cannot be read until they are written.
    pub(super) unreadable: BTreeSet<usize>,
    /// Sectors that the device will write to the wrong location.
    pub(super) misdirected: BTreeMap<usize, SectorId>,
    /// The start and end offsets of the last write.
    pub(super) last_write: (usize, usize),
}

impl Inode {
    /// Returns an empty directory that is as old as the disk.
    pub(super) fn directory() -> Self {
        let attributes = Attributes { mode: 0o700, ..Attributes::default() };
        Self { is_dir: true, attributes, ..Self::default() }
    }

    /// Returns an inode with these attributes, in which `contents` are durable.
    pub(super) fn with_contents(&self, contents: Contents) -> Self {
        Self {
            is_dir: self.is_dir,
            is_hard_linked: self.is_hard_linked,
            attributes: self.attributes,
            cache: contents.clone(),
            durable: contents,
            ..Self::default()
        }
    }

    pub(super) fn truncate_durable(&mut self, len: usize) {
        self.durable.resize(len.min(self.durable.len()));
    }

    /// Returns the number of changes that a crash could lose.
    pub(super) fn unsynced(&self) -> usize {
        self.dirty.ranges().map(|sectors| sectors.len()).sum::<usize>()
            + usize::from(self.resized.is_some())
            + usize::from(self.truncated.is_some())
            + usize::from(self.old_attributes.is_some())
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Attributes {
    pub(super) mode: u32,
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) modified: SystemTime,
}

impl Attributes {
    pub(super) fn new(mode: u32, modified: SystemTime) -> Self {
        Self { mode: mode & 0o7777 & !UMASK, uid: OWNER, gid: OWNER, modified }
    }
}

impl Default for Attributes {
    fn default() -> Self {
        Self::new(0o600, SystemTime::UNIX_EPOCH)
    }
}

/// A sector of a file.
#[derive(Clone, Copy, Debug)]
pub(super) struct SectorId {
    pub(super) inode: usize,
    pub(super) sector: usize,
}

/// The sectors that were written since the last fsync, as disjoint runs keyed by their first sector.
#[derive(Clone, Debug, Default)]
pub(super) struct DirtySectors(BTreeMap<usize, Run>);

#[derive(Clone, Copy, Debug)]
struct Run {
    end: usize,
    /// The order number of the first sector. The others count up from it.
    order: u64,
}

impl DirtySectors {
    pub(super) fn insert(&mut self, sectors: Range<usize>, order: u64) {
        if sectors.is_empty() {
            return;
        }

        self.split_at(sectors.start);
        self.split_at(sectors.end);
        while let Some((&start, _)) = self.0.range(sectors.clone()).next() {
            self.0.remove(&start);
        }
        self.0.insert(sectors.start, Run { end: sectors.end, order });
    }

    fn split_at(&mut self, sector: usize) {
        if let Some((start, run)) = self.0.range_mut(..sector).next_back()
            && sector < run.end
        {
            let rest = Run { end: run.end, order: run.order + (sector - start) as u64 };
            run.end = sector;
            self.0.insert(sector, rest);
        }
    }

    pub(super) fn contains(&self, sector: usize) -> bool {
        self.0.range(..=sector).next_back().is_some_and(|(_, run)| sector < run.end)
    }

    pub(super) fn ranges(&self) -> impl Iterator<Item = Range<usize>> {
        self.0.iter().map(|(start, run)| *start..run.end)
    }

    /// Returns each sector, with the order number of its last write.
    pub(super) fn sectors(&self) -> impl Iterator<Item = (usize, u64)> {
        self.0.iter().flat_map(|(start, run)| (*start..run.end).zip(run.order..))
    }
}
