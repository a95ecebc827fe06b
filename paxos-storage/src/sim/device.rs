//! The simulated disk: page cache, device contents, directory entries and pending faults.
//!
//! A failed fsync behaves as in "Can Applications Recover from fsync Failures?" (ATC 2020), and
//! misdirected I/O as in `TigerBeetle`'s simulated storage.
//!
//! # Invariants
//!
//! - Data covered by a successful, honest fsync is on the device.
//! - A crash keeps or drops whole sectors and whole name changes.
//! - After a crash, the cache equals the device.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use super::inode::{Attributes, Inode, SectorId};
use super::names::{NameChange, Names, Survival};
use super::process::LockOwner;
use super::windows::Violation;
use super::{Deletion, SECTOR_LEN, SimOp};

#[derive(Clone, Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "the settings are independent")]
pub(super) struct Disk {
    /// Counts crashes. Handles from an earlier generation fail.
    pub(super) generation: u64,
    pub(super) inodes: Vec<Inode>,
    pub(super) names: Names,
    pub(super) device: u64,
    /// The locks of [`crate::fs::FileSystem`], by path.
    pub(super) locks: BTreeSet<OsString>,
    /// The locks of attached processes.
    pub(super) inode_locks: BTreeMap<usize, LockOwner>,
    /// The inode of each file that an attached process has open.
    pub(super) handles: BTreeMap<LockOwner, usize>,
    pub(super) has_windows_rules: bool,
    pub(super) violations: Vec<Violation>,
    /// The attached processes that are alive, with the number of changes that each may still make.
    pub(super) processes: BTreeMap<u64, u64>,
    pub(super) deletion_filter: Option<fn(&Path) -> bool>,
    pub(super) deletions: Vec<Deletion>,
    pub(super) capacity: Option<u64>,
    pub(super) total_bytes: Option<u64>,
    pub(super) needs_parity: bool,
    pub(super) faults: Vec<Fault>,
    /// The number of changes that succeed before the power fails.
    pub(super) power: Option<u64>,
    pub(super) disturbed: bool,
    pub(super) lying: bool,
    /// The extra latency of every fsync, and of the next one.
    pub(super) slow: Duration,
    pub(super) hang: Duration,
    pub(super) waited: Duration,
    pub(super) calls: u64,
    pub(super) changes: u64,
    /// Numbers unsynced changes in write order, and also processes and their handles.
    pub(super) order: u64,
    pub(super) trace: Option<Vec<(SimOp, PathBuf)>>,
}

/// An injected fault that fires after `skip` more calls of type `op`.
#[derive(Clone, Debug)]
pub(super) struct Fault {
    pub(super) op: SimOp,
    pub(super) skip: u64,
    pub(super) effect: Effect,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Effect {
    Fail(io::ErrorKind),
    /// Redirects the transfer to a sector chosen by the seed.
    Misdirect(u64),
}

/// A change that a crash keeps or drops as a unit.
enum Unsynced {
    Name,
    /// An inode, and the size to which it was cut.
    Truncation(usize, usize),
    Attributes(usize, Attributes),
    Size(usize),
    Sector(SectorId),
}

pub(super) fn lock(disk: &Mutex<Disk>) -> MutexGuard<'_, Disk> {
    disk.lock().expect("no call of the simulated disk panics while it holds the lock")
}

pub(super) fn broken() -> io::Error {
    io::Error::other("injected input/output error")
}

impl Disk {
    /// Counts a call and applies any fault that is due. Returns the seed of a misdirection.
    pub(super) fn call(&mut self, op: SimOp, path: &Path) -> io::Result<Option<u64>> {
        self.calls += 1;
        if let Some(trace) = &mut self.trace {
            trace.push((op, path.to_owned()));
        }

        if op != SimOp::Read {
            match &mut self.power {
                Some(0) => return Err(broken()),
                Some(changes) => *changes -= 1,
                None => {}
            }
            self.changes += 1;
        } else if self.power == Some(0) {
            return Err(broken());
        }

        let mut met = None;
        self.faults.retain_mut(|fault| {
            if fault.op != op {
                return true;
            }
            if fault.skip > 0 || met.is_some() {
                fault.skip = fault.skip.saturating_sub(1);
                return true;
            }
            met = Some(fault.effect);
            false
        });

        match met {
            Some(Effect::Fail(io::ErrorKind::Other)) => Err(broken()),
            Some(Effect::Fail(kind)) => Err(kind.into()),
            Some(Effect::Misdirect(seed)) => Ok(Some(seed)),
            None => Ok(None),
        }
    }

    /// Returns how many bytes a read or write transfers, which may be fewer on a disturbed disk.
    pub(super) fn transfer(&self, len: usize) -> io::Result<usize> {
        match self.calls % 5 {
            1 if self.disturbed => Err(io::ErrorKind::Interrupted.into()),
            3 if self.disturbed => Ok(len.div_ceil(2)),
            _ => Ok(len),
        }
    }

    /// Accounts for the latency of an fsync.
    pub(super) fn wait(&mut self) {
        self.waited += self.slow + std::mem::take(&mut self.hang);
    }

    pub(super) fn used(&self) -> u64 {
        let mut counted = BTreeSet::new();
        self.names
            .files
            .values()
            .filter(|inode| !self.inodes[**inode].is_hard_linked || counted.insert(**inode))
            .map(|inode| self.inodes[*inode].cache.len() as u64)
            .sum()
    }

    pub(super) fn find(&self, path: &Path) -> io::Result<usize> {
        self.names.file(path).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub(super) fn next_order(&mut self) -> u64 {
        self.order += 1;
        self.order
    }

    pub(super) fn name(&mut self, change: NameChange<'_>, survival: Survival) {
        let order = self.next_order();
        self.names.change(change, survival, order);
    }

    /// Adds a file or a directory, and returns its inode number.
    pub(super) fn create(&mut self, path: &Path, inode: Inode, survival: Survival) -> usize {
        let number = self.inodes.len();
        let change = if inode.is_dir { NameChange::MakeDir } else { NameChange::Link };
        self.inodes.push(inode);
        self.name(change(path, number), survival);
        number
    }

    /// Treats a missing directory and its missing ancestors as having existed all along.
    pub(super) fn make_dirs(&mut self, path: &Path) {
        if path.as_os_str().is_empty() || self.names.dir(path).is_some() {
            return;
        }

        self.make_parents(path);
        self.create(path, Inode::directory(), Survival::Causal);
        self.names.commit(|change| change.order == self.order);
    }

    pub(super) fn make_parents(&mut self, path: &Path) {
        if let Some(parent) = path.parent() {
            self.make_dirs(parent);
        }
    }

    pub(super) fn resize(&mut self, inode: usize, len: usize) {
        let order = self.next_order();
        let file = &mut self.inodes[inode];
        file.cache.resize(len);
        file.resized = Some(order);
    }

    /// Writes to the cache and marks the sectors dirty.
    pub(super) fn write(&mut self, inode: usize, bytes: &[u8], start: usize) {
        let end = start + bytes.len();
        let first = start / SECTOR_LEN;
        let order = self.order;
        let file = &mut self.inodes[inode];
        let size = file.cache.len();
        let first = first.min(size / SECTOR_LEN);

        file.cache.write(bytes, start);
        file.last_write = (start, end);

        let sectors = first..end.div_ceil(SECTOR_LEN);
        self.order += sectors.len() as u64;
        file.dirty.insert(sectors, order + 1);

        if size < end {
            let order = self.next_order();
            self.inodes[inode].resized = Some(order);
        }
    }

    /// Picks a sector of any linked file, other than `meant`.
    pub(super) fn elsewhere(&self, seed: u64, meant: SectorId) -> Option<SectorId> {
        let mut random = Random(seed);
        let candidates = self.names.files.values().flat_map(|inode| {
            let sectors = self.inodes[*inode].durable.len() / SECTOR_LEN;
            (0..sectors).map(|sector| SectorId { inode: *inode, sector })
        });

        let is_meant = |p: &SectorId| p.inode == meant.inode && p.sector == meant.sector;
        let candidates: Vec<_> = candidates.filter(|sector_id| !is_meant(sector_id)).collect();
        (!candidates.is_empty()).then(|| candidates[random.below(candidates.len() as u64) as usize])
    }

    /// Copies a sector from the cache to the device, applying any misdirection.
    fn write_back(&mut self, at: SectorId) {
        let file = &mut self.inodes[at.inode];
        let start = at.sector * SECTOR_LEN;
        let end = (start + SECTOR_LEN).min(file.cache.len());
        if start >= end {
            return;
        }

        let Some(other) = file.misdirected.remove(&at.sector) else {
            file.durable.copy_from(&file.cache, start..end);
            return;
        };

        let mut sector = [0; SECTOR_LEN];
        file.cache.read(&mut sector, start);
        let durable = &mut self.inodes[other.inode].durable;
        if (other.sector + 1) * SECTOR_LEN <= durable.len() {
            durable.write(&sector, other.sector * SECTOR_LEN);
        }
    }

    fn write_back_range(&mut self, inode: usize, sectors: Range<usize>) {
        let file = &mut self.inodes[inode];
        let bytes = sectors.start * SECTOR_LEN..(sectors.end * SECTOR_LEN).min(file.cache.len());
        if !file.misdirected.is_empty() {
            sectors.for_each(|sector| self.write_back(SectorId { inode, sector }));
        } else if !bytes.is_empty() {
            file.durable.copy_from(&file.cache, bytes);
        }
    }

    /// Makes a whole file durable.
    pub(super) fn sync(&mut self, inode: usize) {
        let file = &mut self.inodes[inode];
        file.resized = None;
        file.old_attributes = None;

        if let Some((_, len)) = file.truncated.take() {
            file.truncate_durable(len);
        }
        file.durable.resize(file.cache.len());
        for sectors in std::mem::take(&mut file.dirty).ranges() {
            self.write_back_range(inode, sectors);
        }
    }

    /// Simulates a failed fsync: writes back the parts that `keep` selects and marks everything
    /// clean.
    pub(super) fn sync_in_part(&mut self, inode: usize, mut keep: impl FnMut() -> bool) {
        let file = &mut self.inodes[inode];
        if let Some((_, len)) = file.truncated.take()
            && keep()
        {
            file.truncate_durable(len);
        }
        if file.resized.take().is_some() && keep() {
            file.durable.resize(file.cache.len());
        }

        for (sector, _) in std::mem::take(&mut file.dirty).sectors() {
            if keep() {
                self.write_back(SectorId { inode, sector });
            }
        }
    }

    /// Returns the number of unsynced sectors, sizes and name changes.
    pub(super) fn unsynced(&self) -> usize {
        self.names.pending().len() + self.inodes.iter().map(Inode::unsynced).sum::<usize>()
    }

    /// Marks every file clean, and returns the unsynced changes in write order.
    fn take_unsynced(&mut self) -> Vec<(u64, Unsynced)> {
        let names = self.names.pending().iter();
        let mut unsynced: Vec<_> = names.map(|change| (change.order, Unsynced::Name)).collect();

        for (inode, file) in self.inodes.iter_mut().enumerate() {
            if let Some(order) = file.resized.take() {
                unsynced.push((order, Unsynced::Size(inode)));
            }
            if let Some((order, len)) = file.truncated.take() {
                unsynced.push((order, Unsynced::Truncation(inode, len)));
            }
            if let Some((order, old)) = file.old_attributes.take() {
                let new = std::mem::replace(&mut file.attributes, old);
                unsynced.push((order, Unsynced::Attributes(inode, new)));
            }
            for (sector, order) in std::mem::take(&mut file.dirty).sectors() {
                unsynced.push((order, Unsynced::Sector(SectorId { inode, sector })));
            }
        }

        unsynced.sort_unstable_by_key(|(order, _)| *order);
        unsynced
    }

    /// Simulates a power loss. `keep` selects the surviving unsynced changes by write order.
    /// Unlinked files are dropped.
    pub(super) fn crash(&mut self, mut keep: impl FnMut(usize) -> bool) {
        self.end_process();
        self.faults.clear();
        self.lying = false;
        self.hang = Duration::ZERO;

        let mut kept_names = BTreeSet::new();
        for (at, (order, change)) in self.take_unsynced().into_iter().enumerate() {
            if !keep(at) {
                continue;
            }

            match change {
                Unsynced::Name => _ = kept_names.insert(order),
                Unsynced::Truncation(inode, len) => self.inodes[inode].truncate_durable(len),
                Unsynced::Attributes(inode, new) => self.inodes[inode].attributes = new,
                Unsynced::Size(inode) => {
                    let file = &mut self.inodes[inode];
                    file.durable.resize(file.cache.len());
                }
                Unsynced::Sector(sector_id) => self.write_back(sector_id),
            }
        }

        self.names.commit(|change| kept_names.contains(&change.order));
        let named = self.names.reload(|inode| self.inodes[inode].is_dir);
        for (inode, file) in self.inodes.iter_mut().enumerate() {
            if named.contains(&inode) {
                file.misdirected.clear();
                file.cache = file.durable.clone();
            } else {
                *file = Inode::default();
            }
        }
    }

    /// Invalidates all locks and handles.
    pub(super) fn end_process(&mut self) {
        self.generation += 1;
        self.locks.clear();
        self.inode_locks.clear();
        self.handles.clear();
        self.processes.clear();
        self.power = None;
    }

    /// Flips a bit on the device, and in the cache unless the sector is dirty.
    pub(super) fn flip(&mut self, inode: usize, byte: usize, bit: u8) {
        let file = &mut self.inodes[inode];
        file.durable.flip(byte, bit);
        if !file.dirty.contains(byte / SECTOR_LEN) {
            file.cache.flip(byte, bit);
        }
    }
}

/// `SplitMix64`.
pub(super) struct Random(pub(super) u64);

impl Random {
    fn bits(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub(super) fn coin(&mut self) -> bool {
        self.bits() & 1 == 1
    }

    fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.bits()) * u128::from(bound)) >> 64) as u64
    }
}
