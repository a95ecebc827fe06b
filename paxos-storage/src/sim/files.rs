//! Implements [`FileSystem`] and [`LogFile`] on the simulated disk.
//!
//! Calls are counted and can be made to fail. A handle from before a crash has no effect.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::device::{Disk, broken, lock};
use super::inode::Inode;
use super::names::{NameChange, Survival};
use super::{SimFs, SimOp};
use crate::fs::{FileSystem, LogFile};

/// An open file of [`SimFs`]. Every call on it fails after a crash.
#[derive(Debug)]
#[doc(hidden)]
pub struct SimFile {
    disk: Arc<Mutex<Disk>>,
    path: PathBuf,
    inode: usize,
    generation: u64,
}

/// A lock of [`SimFs`].
#[derive(Debug)]
#[doc(hidden)]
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
        disk.make_parents(path);
        if !path.as_os_str().is_empty() && disk.names.dir(path).is_none() {
            disk.create(path, Inode::directory(), Survival::Independent);
        }
        Ok(())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.disk().names.find(path).is_some())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let names = self.disk().names.list(path);
        Ok(names.iter().map(|name| name.to_string_lossy().into_owned()).collect())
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
        if disk.names.find(path).is_some() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }

        disk.make_parents(path);
        let inode = disk.create(path, Inode::default(), Survival::Independent);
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
        disk.find(from)?;
        disk.make_parents(to);
        disk.name(NameChange::Rename(from, to), Survival::Independent);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        disk.call(SimOp::Remove, path)?;
        disk.find(path)?;
        disk.name(NameChange::Unlink(path), Survival::Independent);
        Ok(())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let disk = &mut *self.disk();
        disk.sync_dir(disk.names.dir(path), path)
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
}

impl LogFile for SimFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.alive()?.inodes[self.inode].cache.len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.alive()?.read_at(self.inode, &self.path, buffer, offset as usize)
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.alive()?.write_at(self.inode, &self.path, bytes, offset as usize)
    }

    fn sync_data(&mut self) -> io::Result<()> {
        self.alive()?.sync_file(self.inode, &self.path)
    }

    fn set_size(&mut self, size: u64) -> io::Result<()> {
        let mut disk = self.alive()?;
        disk.call(SimOp::Write, &self.path)?;
        disk.resize(self.inode, size as usize);
        Ok(())
    }
}
