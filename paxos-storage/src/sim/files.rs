//! Implements [`FileSystem`] and [`LogFile`] on the simulated disk.
//!
//! Calls are counted and can be made to fail. A handle from before a crash has no effect.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::device::{Disk, Inode, NameChange, Random, SectorId, broken, lock};
use super::{SECTOR_LEN, SimFs, SimOp};
use crate::fs::{FileSystem, LogFile};

/// An open file of [`SimFs`]. Every call on it fails after a crash.
#[derive(Debug)]
pub struct SimFile {
    disk: Arc<Mutex<Disk>>,
    path: PathBuf,
    inode: usize,
    generation: u64,
}

/// A lock of [`SimFs`].
#[derive(Debug)]
pub struct SimLock {
    disk: Arc<Mutex<Disk>>,
    path: PathBuf,
    generation: u64,
}

impl FileSystem for SimFs {
    type File = SimFile;
    type Lock = SimLock;

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let disk = &mut *self.disk();
        for dir in path.ancestors().skip(1) {
            // Missing ancestors are treated as having existed all along.
            if disk.dirs.insert(dir.into()) {
                disk.durable_dirs.insert(dir.into());
            }
        }

        if !disk.dirs.contains(path.as_os_str()) {
            disk.name(NameChange::MakeDir(path.to_owned()));
        }
        Ok(())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let disk = self.disk();
        Ok(disk.names.contains_key(path.as_os_str()) || disk.dirs.contains(path.as_os_str()))
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let disk = self.disk();
        // A byte prefix test rules out most paths without parsing them.
        let written = path.as_os_str().as_encoded_bytes();
        let names: BTreeSet<_> = disk
            .names
            .keys()
            .chain(&disk.dirs)
            .filter(|child| child.as_encoded_bytes().starts_with(written))
            .map(Path::new)
            .filter(|child| child.parent() == Some(path))
            .filter_map(|child| Some(child.file_name()?.to_string_lossy().into_owned()))
            .collect();
        Ok(names.into_iter().collect())
    }

    fn open(&self, path: &Path) -> io::Result<SimFile> {
        let disk = self.disk();
        Ok(SimFile {
            disk: Arc::clone(&self.disk),
            path: path.to_owned(),
            inode: disk.find(path)?,
            generation: disk.generation,
        })
    }

    fn create(&self, path: &Path) -> io::Result<SimFile> {
        let mut disk = self.disk();
        disk.call(SimOp::Create, path)?;
        if disk.names.contains_key(path.as_os_str()) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }

        disk.inodes.push(Inode::default());
        let inode = disk.inodes.len() - 1;
        disk.name(NameChange::Link(path.to_owned(), inode));
        Ok(SimFile {
            disk: Arc::clone(&self.disk),
            path: path.to_owned(),
            inode,
            generation: disk.generation,
        })
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        disk.call(SimOp::Rename, to)?;
        let inode = disk.find(from)?;
        disk.name(NameChange::Rename(from.to_owned(), to.to_owned(), inode));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        disk.call(SimOp::Remove, path)?;
        disk.find(path)?;
        disk.name(NameChange::Unlink(path.to_owned()));
        Ok(())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let disk = &mut *self.disk();
        disk.call(SimOp::SyncDir, path)?;
        disk.wait();

        if disk.lying {
            return Ok(());
        }

        let names = &mut disk.durable_names;
        let dirs = &mut disk.durable_dirs;
        disk.pending.retain(|(_, naming)| {
            let here = naming.dir() == Some(path);
            if here {
                naming.apply(names, dirs);
            }
            !here
        });
        Ok(())
    }

    fn try_lock(&self, path: &Path) -> io::Result<Option<SimLock>> {
        let mut disk = self.disk();
        if !disk.locks.insert(path.into()) {
            return Ok(None);
        }

        Ok(Some(SimLock {
            disk: Arc::clone(&self.disk),
            path: path.to_owned(),
            generation: disk.generation,
        }))
    }

    fn wait(&self, _duration: Duration) {}

    fn total_bytes(&self, _dir: &Path) -> Option<u64> {
        self.disk().total_bytes
    }

    fn needs_parity(&self) -> bool {
        self.disk().needs_parity
    }

    fn free_bytes(&self, _dir: &Path) -> Option<u64> {
        let disk = self.disk();
        disk.capacity.map(|most| most.saturating_sub(disk.used()))
    }

    fn background(&self, job: Box<dyn FnOnce() + Send>) {
        job();
    }
}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut disk = lock(&self.disk);
        if disk.generation == self.generation {
            disk.locks.remove(self.path.as_os_str());
        }
    }
}

impl SimFile {
    fn alive(&self) -> io::Result<MutexGuard<'_, Disk>> {
        let disk = lock(&self.disk);
        if disk.generation == self.generation { Ok(disk) } else { Err(broken()) }
    }

    fn at(&self, offset: usize) -> SectorId {
        SectorId { inode: self.inode, sector: offset / SECTOR_LEN }
    }
}

impl LogFile for SimFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.alive()?.inodes[self.inode].cache.len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut disk = self.alive()?;
        let misdirected = disk.call(SimOp::Read, &self.path)?;
        let cache = &disk.inodes[self.inode].cache;
        let rest = cache.get(offset as usize..).unwrap_or_default();
        let len = disk.transfer(rest.len().min(buffer.len()))?;
        let sectors = offset as usize / SECTOR_LEN..(offset as usize + len).div_ceil(SECTOR_LEN);
        if disk.inodes[self.inode].unreadable.range(sectors).next().is_some() {
            return Err(io::Error::other("a medium error"));
        }

        let other = misdirected.and_then(|seed| disk.elsewhere(seed, self.at(offset as usize)));
        let Some(other) = other else {
            buffer[..len].copy_from_slice(&rest[..len]);
            return Ok(len);
        };

        let there = &disk.inodes[other.inode].durable;
        let found = there.get(other.sector * SECTOR_LEN..).unwrap_or_default();
        let found = &found[..len.min(found.len())];
        buffer[..found.len()].copy_from_slice(found);
        buffer[found.len()..len].fill(0);
        Ok(len)
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let disk = &mut *self.alive()?;
        let misdirected = disk.call(SimOp::Write, &self.path)?;
        let len = disk.transfer(bytes.len())?;
        let start = offset as usize;
        let end = offset as usize + len;
        let size = disk.inodes[self.inode].cache.len();
        let more = end.saturating_sub(size) as u64;
        if disk.capacity.is_some_and(|most| more > 0 && disk.used() + more > most) {
            return Err(io::ErrorKind::StorageFull.into());
        }

        disk.write(self.inode, &bytes[..len], start);
        let written = start.div_ceil(SECTOR_LEN)..end / SECTOR_LEN;
        disk.inodes[self.inode].unreadable.retain(|sector| !written.contains(sector));

        // The write's first sector is misdirected on write-back.
        let target = misdirected.and_then(|seed| disk.elsewhere(seed, self.at(start)));
        if let Some(target) = target {
            disk.inodes[self.inode].misdirected.insert(start / SECTOR_LEN, target);
        }
        Ok(len)
    }

    fn sync_data(&mut self) -> io::Result<()> {
        let disk = &mut *self.alive()?;
        let called = disk.call(SimOp::Sync, &self.path);
        disk.wait();

        if called.is_err() {
            // Without power, the cache stays untouched until the crash.
            if disk.power != Some(0) {
                let mut random = Random(disk.calls);
                disk.sync_in_part(self.inode, || random.coin());
            }
            return called.map(|_| ());
        }

        if !disk.lying {
            disk.sync(self.inode);
        }
        Ok(())
    }

    fn set_size(&mut self, size: u64) -> io::Result<()> {
        let disk = &mut *self.alive()?;
        disk.call(SimOp::Write, &self.path)?;
        let order = disk.next_order();
        let file = &mut disk.inodes[self.inode];
        Arc::make_mut(&mut file.cache).resize(size as usize, 0);
        file.resized = Some(order);
        Ok(())
    }
}
