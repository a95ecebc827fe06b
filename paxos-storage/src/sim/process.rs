//! One process's access to a simulated disk, through [`paxos_env::fs`].
//!
//! # Invariants
//!
//! - Every call of a dead process fails without effect, so its destructors cannot alter the disk.
//! - A dead process holds no lock.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use paxos_env::fs::{Attribute, Handle, Metadata, MountGuard, OpenOptions, Space, TryLockError};
use paxos_env::time::system_now;

use super::device::{Disk, broken};
use super::inode::{Attributes, Inode};
use super::{SimFs, SimOp};

/// One process's access to a [`SimFs`]. Clones belong to the same process.
///
/// There are no symbolic links. Modes and owners are stored but not enforced, a directory keeps the
/// time of its creation, and the working directory is `/`.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct ProcessFs {
    fs: SimFs,
    id: u64,
}

/// An open file, which can hold a lock.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct LockOwner {
    process: u64,
    handle: u64,
}

impl SimFs {
    /// Starts a process on this disk. It dies at the next power loss or [`SimFs::kill`].
    pub fn attach(&self) -> ProcessFs {
        let mut disk = self.disk();
        disk.make_dirs(Path::new("/"));

        let id = disk.next_order();
        disk.processes.insert(id, u64::MAX);
        ProcessFs { fs: self.clone(), id }
    }
}

impl Disk {
    fn is_alive(&self, process: u64) -> bool {
        self.power != Some(0) && self.processes.contains_key(&process)
    }

    fn kill_after(&mut self, process: u64, changes: u64) {
        if changes == 0 {
            self.processes.remove(&process);
            self.inode_locks.retain(|_, owner| owner.process != process);
            self.handles.retain(|owner, _| owner.process != process);
        } else if let Some(changes_left) = self.processes.get_mut(&process) {
            *changes_left = changes;
        }
    }
}

impl ProcessFs {
    /// Sends the library's file calls on this thread to the disk, until the guard is dropped.
    pub fn mount(&self) -> MountGuard {
        paxos_env::fs::mount(Arc::new(self.clone()))
    }

    /// Releases the process's locks and fails all its later calls. The page cache survives.
    pub fn kill(&self) {
        self.kill_after(0);
    }

    /// Kills the process after `changes` more of its writes, fsyncs and name changes.
    pub fn kill_after(&self, changes: u64) {
        self.fs.disk().kill_after(self.id, changes);
    }

    /// Cancels [`ProcessFs::kill_after`], unless it has taken effect.
    pub fn cancel_kill(&self) {
        self.kill_after(u64::MAX);
    }

    /// Returns whether the process was killed, or its disk has lost power.
    pub fn is_dead(&self) -> bool {
        !self.fs.disk().is_alive(self.id)
    }

    /// Runs a call that makes at most one change, unless the process is dead.
    fn call<T>(&self, call: impl FnOnce(&mut Disk) -> io::Result<T>) -> io::Result<T> {
        let mut disk = self.fs.disk();
        if !disk.is_alive(self.id) {
            return Err(broken());
        }

        let changes_before = disk.changes;
        let result = call(&mut disk);
        if disk.changes > changes_before {
            let changes_left = disk.processes[&self.id] - 1;
            disk.kill_after(self.id, changes_left);
        }
        result
    }

    fn call_at<T>(
        &self,
        path: &Path,
        call: impl FnOnce(&mut Disk, &Path) -> io::Result<T>,
    ) -> io::Result<T> {
        self.call(|disk| call(disk, &normalize(path)?))
    }
}

/// Makes a path absolute, and resolves `.` and `..`.
fn normalize(path: &Path) -> io::Result<PathBuf> {
    if path.as_os_str().is_empty() {
        return Err(ErrorKind::NotFound.into());
    }

    let mut normal = PathBuf::from("/");
    for component in path.components() {
        match component {
            Component::Normal(name) => normal.push(name),
            Component::ParentDir => _ = normal.pop(),
            Component::Prefix(_) | Component::RootDir | Component::CurDir => {}
        }
    }
    Ok(normal)
}

// The clock is read before the disk is locked, because a simulator's clock may inspect the disk.
impl paxos_env::fs::Disk for ProcessFs {
    fn open(&self, path: &Path, options: &OpenOptions) -> io::Result<Box<dyn Handle>> {
        let now = system_now();
        let file = self.call_at(path, |disk, path| {
            let inode = disk.open(path, options, now)?;
            let owner = LockOwner { process: self.id, handle: disk.next_order() };
            disk.handles.insert(owner, inode);
            Ok(ProcessFile {
                process: self.clone(),
                path: path.to_owned(),
                inode,
                owner,
                is_writable: options.write,
            })
        })?;
        Ok(Box::new(file))
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        self.call_at(path, |disk, path| Ok(disk.metadata(disk.resolve(path)?)))
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        self.call_at(path, |disk, path| disk.resolve(path).map(|_| path.to_owned()))
    }

    fn list(&self, path: &Path) -> io::Result<Vec<OsString>> {
        self.call_at(path, |disk, path| disk.check_dir(path).map(|()| disk.names.list(path)))
    }

    fn create_dir(&self, path: &Path, mode: u32) -> io::Result<()> {
        let inode = Inode { attributes: Attributes::new(mode, system_now()), ..Inode::directory() };
        self.call_at(path, |disk, path| disk.create_new(path, inode).map(drop))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.call_at(from, |disk, from| disk.rename(from, &normalize(to)?))
    }

    fn hard_link(&self, original: &Path, link: &Path) -> io::Result<()> {
        self.call_at(original, |disk, original| disk.hard_link(original, &normalize(link)?))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.call_at(path, Disk::remove_file)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.call_at(path, Disk::remove_dir)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let descendants = self.call_at(path, |disk, path| {
            disk.check_dir(path)?;
            disk.record_deletion(path);
            Ok(disk.names.descendants(path))
        })?;

        for (relative, _) in descendants.iter().rev() {
            self.call_at(&path.join(relative), Disk::unlink)?;
        }
        self.remove_dir(path)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.call_at(path, |disk, path| disk.resolve(path).map(|_| disk.space()))
    }
}

/// An open file or directory.
#[derive(Debug)]
struct ProcessFile {
    process: ProcessFs,
    /// The path at which it was opened, for the trace.
    path: PathBuf,
    inode: usize,
    owner: LockOwner,
    is_writable: bool,
}

impl Handle for ProcessFile {
    fn metadata(&self) -> io::Result<Metadata> {
        self.process.call(|disk| Ok(disk.metadata(self.inode)))
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.process.call(|disk| {
            if disk.inodes[self.inode].is_dir {
                return Err(ErrorKind::IsADirectory.into());
            }
            disk.check_unlocked(self.inode, &self.path, self.owner)?;
            disk.read_at(self.inode, &self.path, buffer, offset as usize)
        })
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let now = system_now();
        self.process.call(|disk| {
            if bytes.is_empty() {
                return Ok(0);
            }

            disk.check_unlocked(self.inode, &self.path, self.owner)?;
            let count = disk.write_at(self.inode, &self.path, bytes, offset as usize)?;
            disk.set_attribute(self.inode, Attribute::Modified(now));
            Ok(count)
        })
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let now = system_now();
        self.process.call(|disk| disk.set_len(self.inode, &self.path, len as usize, now))
    }

    fn set(&self, attribute: Attribute) -> io::Result<()> {
        self.process.call(|disk| {
            disk.call(SimOp::Write, &self.path)?;
            disk.set_attribute(self.inode, attribute);
            Ok(())
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.process.call(|disk| {
            if disk.inodes[self.inode].is_dir {
                disk.sync_dir(Some(self.inode), &self.path)
            } else {
                disk.check_syncable(&self.path, self.is_writable)?;
                disk.sync_file(self.inode, &self.path)
            }
        })
    }

    fn try_lock(&self) -> Result<(), TryLockError> {
        let lock = |disk: &mut Disk| Ok(*disk.inode_locks.entry(self.inode).or_insert(self.owner));
        let owner = self.process.call(lock).map_err(TryLockError::Error)?;
        if owner == self.owner { Ok(()) } else { Err(TryLockError::WouldBlock) }
    }
}

impl Drop for ProcessFile {
    fn drop(&mut self) {
        let mut disk = self.process.fs.disk();
        disk.handles.remove(&self.owner);
        disk.inode_locks.retain(|_, owner| *owner != self.owner);
    }
}
