//! An in-memory file system with power loss and fault injection, for the simulator and tests.
//!
//! The real log runs on [`SimFs`] unchanged. The corruption faults follow "Redundancy Does Not
//! Imply Fault Tolerance" (FAST 2017). A whole node runs on it through [`ProcessFs`].
//!
//! # Invariants
//!
//! - The same calls and seeds give the same results.
//! - Successfully fsynced data survives a crash, unless the disk was told to lie.
//! - Each unsynced 512-byte sector and each unsynced name change survives or not independently.
//!   Only a name change of a [`ProcessFs`] also keeps the earlier ones that made it possible.
//! - Losing a directory loses its contents.

mod contents;
mod crash;
mod device;
mod files;
mod inode;
mod machine;
mod names;
mod posix;
mod process;
mod transfer;
mod windows;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use contents::Contents;
use device::{Disk, Effect, Fault, Random, lock};
use inode::Inode;

pub use crash::SimWal;
pub use files::{SimFile, SimLock};
pub use machine::Deletion;
pub use process::ProcessFs;

/// The size of an atomic write.
#[doc(hidden)]
pub const SECTOR_LEN: usize = 512;

/// A kind of file system call, for fault injection and traces.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[doc(hidden)]
pub enum SimOp {
    /// [`crate::fs::LogFile::read_at`].
    Read,
    /// [`crate::fs::LogFile::write_at`] and [`crate::fs::LogFile::set_size`].
    Write,
    /// [`crate::fs::LogFile::sync_data`].
    Sync,
    /// [`crate::fs::FileSystem::create`].
    Create,
    /// [`crate::fs::FileSystem::rename`].
    Rename,
    /// [`crate::fs::FileSystem::remove`].
    Remove,
    /// [`crate::fs::FileSystem::sync_dir`].
    SyncDir,
}

/// The simulated file system. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct SimFs {
    disk: Arc<Mutex<Disk>>,
}

impl SimFs {
    /// Creates an empty disk of unlimited size.
    pub fn new() -> Self {
        Self::default()
    }

    fn from_disk(disk: Disk) -> Self {
        Self { disk: Arc::new(Mutex::new(disk)) }
    }

    fn disk(&self) -> MutexGuard<'_, Disk> {
        lock(&self.disk)
    }

    /// Copies the disk, including its page cache and pending faults, but not its handles and locks.
    #[must_use]
    pub fn fork(&self) -> Self {
        let mut disk = self.disk().clone();
        let power = disk.power;
        disk.end_process();
        Self::from_disk(Disk { power, deletions: Vec::new(), ..disk })
    }

    /// Simulates a power loss. Locks and handles become invalid, and `seed` selects which unsynced
    /// changes survive.
    pub fn crash(&self, seed: u64) {
        let mut random = Random(seed);
        self.crash_keeping(|_| random.coin());
    }

    /// Simulates a power loss in which `keep` selects the unsynced changes that survive. Sectors,
    /// sizes and name changes are numbered from 0 in write order, so `|at| at < n` tears a write
    /// after `n` of them.
    pub fn crash_keeping(&self, keep: impl FnMut(usize) -> bool) {
        self.disk().crash(keep);
    }

    /// Returns the number of sectors, sizes and name changes that a crash could lose.
    pub fn unsynced(&self) -> usize {
        self.disk().unsynced()
    }

    /// Simulates a process crash. Locks and handles become invalid, but the page cache survives.
    pub fn kill(&self) {
        self.disk().end_process();
    }

    /// Makes every call fail after `changes` more writes, fsyncs and name changes, until
    /// [`SimFs::crash`] or [`SimFs::kill`].
    pub fn cut_power_after(&self, changes: u64) {
        self.disk().power = Some(changes);
    }

    /// Returns the number of writes, fsyncs and name changes so far.
    pub fn changes(&self) -> u64 {
        self.disk().changes
    }

    /// Fails one call of type `op` with `kind`, after `skip` such calls. A failed fsync marks the
    /// dirty data clean, with an arbitrary part of it on the device.
    pub fn fail(&self, op: SimOp, skip: u64, kind: io::ErrorKind) {
        self.disk().faults.push(Fault { op, skip, effect: Effect::Fail(kind) });
    }

    /// Silently misdirects one read or write, after `skip` such calls, to a sector chosen by
    /// `seed`. A write's first sector overwrites that sector on the device, while the cache looks
    /// correct. A read returns that sector's data.
    pub fn misdirect(&self, op: SimOp, skip: u64, seed: u64) {
        self.disk().faults.push(Fault { op, skip, effect: Effect::Misdirect(seed) });
    }

    /// Returns the number of injected faults that have not fired.
    pub fn faults_left(&self) -> usize {
        self.disk().faults.len()
    }

    /// Cancels the injected faults that have not fired.
    pub fn clear_faults(&self) {
        self.disk().faults.clear();
    }

    /// Removes the pending faults, for `release_faults` to restore.
    fn hold_faults(&self) -> Vec<Fault> {
        std::mem::take(&mut self.disk().faults)
    }

    fn release_faults(&self, faults: Vec<Fault>) {
        self.disk().faults = faults;
    }

    /// Makes file and directory fsyncs succeed without effect until the next crash.
    pub fn lie(&self) {
        self.disk().lying = true;
    }

    /// Returns whether [`SimFs::lie`] is in effect.
    pub(crate) fn is_lying(&self) -> bool {
        self.disk().lying
    }

    /// Sets the extra latency of every fsync.
    pub fn slow_down(&self, by: Duration) {
        self.disk().slow = by;
    }

    /// Adds latency to the next fsync only.
    pub fn hang(&self, by: Duration) {
        self.disk().hang = by;
    }

    /// Returns the extra latency of the next fsync.
    pub fn delay(&self) -> Duration {
        let disk = self.disk();
        disk.slow + disk.hang
    }

    /// Returns the total extra latency of all fsyncs so far.
    pub fn waited(&self) -> Duration {
        self.disk().waited
    }

    /// Makes some reads and writes short or interrupted from now on.
    pub fn disturb(&self) {
        self.disk().disturbed = true;
    }

    /// Limits the total size of all files. `None` removes the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.disk().capacity = bytes;
    }

    /// Like [`SimFs::set_capacity`], but also reports the limit as the disk's size. A log that starts
    /// afterwards adapts to it, for which it reads the clock.
    pub fn set_total_bytes(&self, bytes: u64) {
        self.set_capacity(Some(bytes));
        self.disk().total_bytes = Some(bytes);
    }

    /// Sets whether a log that starts afterwards writes parity, as on a real disk. By default it does
    /// not, so that a single fault reaches the rules for lost records.
    pub fn set_parity(&self, needs_parity: bool) {
        self.disk().needs_parity = needs_parity;
    }

    /// Returns the total size of all files.
    pub fn used(&self) -> u64 {
        self.disk().used()
    }

    /// Starts a new trace of calls and returns the previous one.
    pub fn trace(&self) -> Vec<(SimOp, PathBuf)> {
        self.disk().trace.replace(Vec::new()).unwrap_or_default()
    }

    /// Returns the paths of all files.
    pub fn files(&self) -> Vec<PathBuf> {
        self.disk().names.files.keys().map(PathBuf::from).collect()
    }

    /// Returns the last path, in sort order, with this extension.
    fn last_file(&self, extension: &str) -> Option<PathBuf> {
        let disk = self.disk();
        let mut paths = disk.names.files.keys().rev().map(Path::new);
        let has_it = |path: &&Path| path.extension().is_some_and(|found| found == extension);
        paths.find(has_it).map(Path::to_owned)
    }

    /// Returns the contents of a file, if it exists.
    pub fn contents(&self, path: impl AsRef<Path>) -> Option<Vec<u8>> {
        let disk = self.disk();
        let inode = disk.names.file(path.as_ref())?;
        Some(disk.inodes[inode].cache.to_vec())
    }

    /// Returns the start and end offsets of a file's last write.
    pub fn last_write(&self, path: impl AsRef<Path>) -> Option<(usize, usize)> {
        let disk = self.disk();
        let inode = disk.names.file(path.as_ref())?;
        Some(disk.inodes[inode].last_write)
    }

    /// Returns whether a file exists and all of it is durable.
    pub fn is_durable(&self, path: impl AsRef<Path>) -> bool {
        let disk = self.disk();
        let inode = disk.names.file(path.as_ref());
        inode.is_some_and(|inode| {
            let inode = &disk.inodes[inode];
            inode.cache.to_vec() == inode.durable.to_vec()
        })
    }

    /// Flips a bit on the device, if the byte exists. Reads do not see it while a newer write to
    /// that sector is cached.
    pub fn rot(&self, path: impl AsRef<Path>, byte: usize, bit: u8) {
        let disk = &mut *self.disk();
        if let Some(inode) = disk.names.file(path.as_ref()) {
            disk.flip(inode, byte, bit);
        }
    }

    /// Makes the sector at `offset` unreadable until it is next written.
    pub fn wear_out(&self, path: impl AsRef<Path>, offset: usize) {
        let disk = &mut *self.disk();
        if let Some(inode) = disk.names.file(path.as_ref()) {
            disk.inodes[inode].unreadable.insert(offset / SECTOR_LEN);
        }
    }

    /// Durably overwrites part of a file, as a misdirected write would. Does not extend the file.
    pub fn overwrite(&self, path: impl AsRef<Path>, offset: usize, bytes: &[u8]) {
        let disk = &mut *self.disk();
        let Some(inode) = disk.names.file(path.as_ref()) else {
            return;
        };

        let file = &mut disk.inodes[inode];
        for contents in [&mut file.cache, &mut file.durable] {
            let end = (offset + bytes.len()).min(contents.len());
            if offset < end {
                contents.write(&bytes[..end - offset], offset);
            }
        }
    }

    /// Replaces the contents of a file, durably, as damage or an operator would.
    #[allow(clippy::needless_pass_by_value, reason = "the signature is released")]
    pub fn replace(&self, path: impl AsRef<Path>, bytes: Vec<u8>) {
        let disk = &mut *self.disk();
        let path = path.as_ref();
        let inode = disk.names.file(path).unwrap_or_else(|| {
            disk.inodes.push(Inode::default());
            disk.inodes.len() - 1
        });
        disk.make_parents(path);
        disk.names.insert_durably(path, inode);

        let mut contents = Contents::default();
        contents.write(&bytes, 0);
        disk.inodes[inode] = disk.inodes[inode].with_contents(contents);
    }
}
