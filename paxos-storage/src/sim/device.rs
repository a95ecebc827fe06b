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
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::{SECTOR_LEN, SimOp};

/// Keyed by `OsString`, which compares faster than `Path`.
type Names = BTreeMap<OsString, usize>;
type Dirs = BTreeSet<OsString>;

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    /// Counts crashes. Handles from an earlier generation fail.
    pub(super) generation: u64,
    pub(super) inodes: Vec<Inode>,
    pub(super) names: Names,
    pub(super) durable_names: Names,
    pub(super) pending: Vec<(u64, NameChange)>,
    pub(super) dirs: Dirs,
    pub(super) durable_dirs: Dirs,
    pub(super) locks: Dirs,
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
    /// Numbers unsynced changes in write order.
    order: u64,
    pub(super) trace: Option<Vec<(SimOp, PathBuf)>>,
}

/// A file. Its contents are shared with forks of the disk until written.
#[derive(Clone, Debug, Default)]
pub(super) struct Inode {
    pub(super) cache: Arc<Vec<u8>>,
    pub(super) durable: Arc<Vec<u8>>,
    /// Each dirty sector, with the order number of its last write.
    pub(super) dirty: BTreeMap<usize, u64>,
    /// The order number of an unsynced size change.
    pub(super) resized: Option<u64>,
    /// Sectors that cannot be read until they are written.
    pub(super) unreadable: BTreeSet<usize>,
    /// Sectors that the device will write to the wrong location.
    pub(super) misdirected: BTreeMap<usize, SectorId>,
    /// The start and end offsets of the last write.
    pub(super) last_write: (usize, usize),
}

/// A sector of a file.
#[derive(Clone, Copy, Debug)]
pub(super) struct SectorId {
    pub(super) inode: usize,
    pub(super) sector: usize,
}

/// A directory change that has not been fsynced.
#[derive(Clone, Debug)]
pub(super) enum NameChange {
    Link(PathBuf, usize),
    /// Includes the inode, so that the right file gets the new name whatever a crash leaves under
    /// the old one.
    Rename(PathBuf, PathBuf, usize),
    Unlink(PathBuf),
    MakeDir(PathBuf),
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
    Name(NameChange),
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
        self.names.values().map(|inode| self.inodes[*inode].cache.len() as u64).sum()
    }

    pub(super) fn find(&self, path: &Path) -> io::Result<usize> {
        let inode = self.names.get(path.as_os_str()).copied();
        inode.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub(super) fn next_order(&mut self) -> u64 {
        self.order += 1;
        self.order
    }

    pub(super) fn name(&mut self, naming: NameChange) {
        naming.apply(&mut self.names, &mut self.dirs);
        let order = self.next_order();
        self.pending.push((order, naming));
    }

    /// Writes to the cache and marks the sectors dirty.
    pub(super) fn write(&mut self, inode: usize, bytes: &[u8], start: usize) {
        let end = start + bytes.len();
        let first = start / SECTOR_LEN;
        let order = self.order;
        let file = &mut self.inodes[inode];
        let size = file.cache.len();
        let first = first.min(size / SECTOR_LEN);
        let cache = Arc::make_mut(&mut file.cache);
        if size < end {
            cache.resize(end, 0);
        }

        cache[start..end].copy_from_slice(bytes);
        file.last_write = (start, end);

        let sectors = first..end.div_ceil(SECTOR_LEN);
        self.order += sectors.len() as u64;
        file.dirty.extend(sectors.zip(order + 1..));

        if size < end {
            let order = self.next_order();
            self.inodes[inode].resized = Some(order);
        }
    }

    /// Picks a sector of any linked file, other than `meant`.
    pub(super) fn elsewhere(&self, seed: u64, meant: SectorId) -> Option<SectorId> {
        let mut random = Random(seed);
        let candidates = self.names.values().flat_map(|inode| {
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

        if let Some(other) = file.misdirected.remove(&at.sector) {
            let mut sector = file.cache[start..end].to_vec();
            sector.resize(SECTOR_LEN, 0);
            let other_file = &mut self.inodes[other.inode];
            let there = other.sector * SECTOR_LEN..(other.sector + 1) * SECTOR_LEN;
            if there.end <= other_file.durable.len() {
                Arc::make_mut(&mut other_file.durable)[there].copy_from_slice(&sector);
            }
            return;
        }

        let durable = Arc::make_mut(&mut file.durable);
        if durable.len() < end {
            durable.resize(end, 0);
        }
        durable[start..end].copy_from_slice(&file.cache[start..end]);
    }

    /// Makes a whole file durable.
    pub(super) fn sync(&mut self, inode: usize) {
        let file = &mut self.inodes[inode];
        file.resized = None;

        let len = file.cache.len();
        if file.durable.len() != len {
            Arc::make_mut(&mut file.durable).resize(len, 0);
        }
        for sector in std::mem::take(&mut file.dirty).into_keys() {
            self.write_back(SectorId { inode, sector });
        }
    }

    /// Simulates a failed fsync: writes back the parts that `keep` selects and marks everything
    /// clean.
    pub(super) fn sync_in_part(&mut self, inode: usize, mut keep: impl FnMut() -> bool) {
        let file = &mut self.inodes[inode];
        if file.resized.take().is_some() && keep() {
            let len = file.cache.len();
            Arc::make_mut(&mut file.durable).resize(len, 0);
        }

        for sector in std::mem::take(&mut file.dirty).into_keys() {
            if keep() {
                self.write_back(SectorId { inode, sector });
            }
        }
    }

    /// Returns the number of unsynced sectors, sizes and name changes.
    pub(super) fn unsynced(&self) -> usize {
        let files = self.inodes.iter();
        let of_files = files.map(|file| file.dirty.len() + usize::from(file.resized.is_some()));
        self.pending.len() + of_files.sum::<usize>()
    }

    /// Simulates a power loss. `keep` selects the surviving unsynced changes by write order.
    /// Unlinked files are dropped.
    pub(super) fn crash(&mut self, mut keep: impl FnMut(usize) -> bool) {
        self.end_process();
        self.faults.clear();
        self.lying = false;
        self.hang = Duration::ZERO;

        let mut unsynced: Vec<(u64, Unsynced)> = Vec::new();
        for (order, naming) in std::mem::take(&mut self.pending) {
            unsynced.push((order, Unsynced::Name(naming)));
        }

        for (inode, file) in self.inodes.iter_mut().enumerate() {
            if let Some(order) = file.resized.take() {
                unsynced.push((order, Unsynced::Size(inode)));
            }
            for (sector, order) in std::mem::take(&mut file.dirty) {
                unsynced.push((order, Unsynced::Sector(SectorId { inode, sector })));
            }
        }

        unsynced.sort_unstable_by_key(|(order, _)| *order);
        for (at, (_, change)) in unsynced.into_iter().enumerate() {
            if !keep(at) {
                continue;
            }

            match change {
                Unsynced::Name(naming) => {
                    naming.apply(&mut self.durable_names, &mut self.durable_dirs);
                }
                Unsynced::Size(inode) => {
                    let len = self.inodes[inode].cache.len();
                    Arc::make_mut(&mut self.inodes[inode].durable).resize(len, 0);
                }
                Unsynced::Sector(sector_id) => self.write_back(sector_id),
            }
        }

        // Losing a directory loses its contents.
        let lost: Vec<_> = self.dirs.difference(&self.durable_dirs).cloned().collect();
        let stays = |path: &OsString| !lost.iter().any(|dir| Path::new(path).starts_with(dir));
        self.durable_names.retain(|path, _| stays(path));
        self.durable_dirs.retain(stays);
        self.dirs.clone_from(&self.durable_dirs);
        self.names.clone_from(&self.durable_names);

        let named: BTreeSet<_> = self.names.values().copied().collect();
        for (inode, file) in self.inodes.iter_mut().enumerate() {
            if named.contains(&inode) {
                file.misdirected.clear();
                file.cache = Arc::clone(&file.durable);
            } else {
                *file = Inode::default();
            }
        }
    }

    /// Invalidates all locks and handles.
    pub(super) fn end_process(&mut self) {
        self.generation += 1;
        self.locks.clear();
        self.power = None;
    }

    /// Flips a bit on the device, and in the cache unless the sector is dirty.
    pub(super) fn flip(&mut self, inode: usize, byte: usize, bit: u8) {
        let file = &mut self.inodes[inode];
        let shown = !file.dirty.contains_key(&(byte / SECTOR_LEN));
        if let Some(byte) = Arc::make_mut(&mut file.durable).get_mut(byte) {
            *byte ^= 1 << (bit % 8);
        }
        if shown && let Some(byte) = Arc::make_mut(&mut file.cache).get_mut(byte) {
            *byte ^= 1 << (bit % 8);
        }
    }
}

impl NameChange {
    pub(super) fn apply(&self, names: &mut Names, dirs: &mut Dirs) {
        match self {
            Self::Link(path, inode) => {
                names.insert(path.into(), *inode);
            }
            Self::Rename(from, to, inode) => {
                if names.get(from.as_os_str()) == Some(inode) {
                    names.remove(from.as_os_str());
                }
                names.insert(to.into(), *inode);
            }
            Self::Unlink(path) => {
                names.remove(path.as_os_str());
            }
            Self::MakeDir(path) => {
                dirs.insert(path.into());
            }
        }
    }

    pub(super) fn dir(&self) -> Option<&Path> {
        match self {
            Self::Link(path, _)
            | Self::Rename(path, ..)
            | Self::Unlink(path)
            | Self::MakeDir(path) => path.parent(),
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
