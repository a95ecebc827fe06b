//! The calls of [`paxos_env::fs`] on a simulated disk, with the checks and errors of Linux.
//!
//! A call that is refused does not count as a change, and triggers no injected fault.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::SystemTime;

use paxos_env::fs::{Attribute, FileType, Metadata, OpenOptions, Space};

use super::SimOp;
use super::device::Disk;
use super::inode::{Attributes, Inode};
use super::names::{NameChange, Survival};

/// The size that a disk reports unless it was given one.
const DEFAULT_TOTAL_BYTES: u64 = 64 << 30;

fn refuse_if(condition: bool, kind: ErrorKind) -> io::Result<()> {
    if condition { Err(kind.into()) } else { Ok(()) }
}

impl Disk {
    /// Returns the inode of a file or a directory.
    pub(super) fn resolve(&self, path: &Path) -> io::Result<usize> {
        if let Some(inode) = self.names.find(path) {
            return Ok(inode);
        }

        self.check_parent(path)?;
        Err(ErrorKind::NotFound.into())
    }

    pub(super) fn check_dir(&self, path: &Path) -> io::Result<()> {
        refuse_if(!self.inodes[self.resolve(path)?].is_dir, ErrorKind::NotADirectory)
    }

    fn check_parent(&self, path: &Path) -> io::Result<()> {
        path.parent().map_or(Ok(()), |parent| self.check_dir(parent))
    }

    fn check_vacant(&self, path: &Path) -> io::Result<()> {
        self.check_parent(path)?;
        refuse_if(self.names.find(path).is_some(), ErrorKind::AlreadyExists)
    }

    fn check_empty_dir(&self, path: &Path) -> io::Result<()> {
        self.check_dir(path)?;
        refuse_if(!self.names.list(path).is_empty(), ErrorKind::DirectoryNotEmpty)
    }

    pub(super) fn metadata(&self, inode: usize) -> Metadata {
        let file = &self.inodes[inode];
        let Attributes { mode, uid, gid, modified } = file.attributes;
        let file_type = if file.is_dir { FileType::DIRECTORY } else { FileType::FILE };
        let links = self.names.files.values().filter(|named| **named == inode);

        Metadata {
            len: file.cache.len() as u64,
            mode: file_type.mode() | mode,
            uid,
            gid,
            dev: self.device,
            ino: inode as u64 + 1,
            nlink: if file.is_dir { 1 } else { links.count() as u64 },
            modified: Some(modified),
        }
    }

    pub(super) fn space(&self) -> Space {
        let total_bytes = self.total_bytes.unwrap_or(DEFAULT_TOTAL_BYTES);
        let free_bytes = self.capacity.unwrap_or(total_bytes).saturating_sub(self.used());
        Space { free_bytes, total_bytes }
    }

    pub(super) fn open(
        &mut self,
        path: &Path,
        options: &OpenOptions,
        now: SystemTime,
    ) -> io::Result<usize> {
        if options.create_new || (options.create && self.names.find(path).is_none()) {
            let attributes = Attributes::new(options.mode.unwrap_or(0o666), now);
            return self.create_new(path, Inode { attributes, ..Inode::default() });
        }

        let inode = self.resolve(path)?;
        refuse_if(options.write && self.inodes[inode].is_dir, ErrorKind::IsADirectory)?;
        if options.truncate {
            self.set_len(inode, path, 0, now)?;
        }
        Ok(inode)
    }

    pub(super) fn create_new(&mut self, path: &Path, inode: Inode) -> io::Result<usize> {
        self.check_vacant(path)?;
        self.check_name(path, None)?;
        self.call(SimOp::Create, path)?;
        Ok(self.create(path, inode, Survival::Causal))
    }

    pub(super) fn set_len(
        &mut self,
        inode: usize,
        path: &Path,
        len: usize,
        now: SystemTime,
    ) -> io::Result<()> {
        self.call(SimOp::Write, path)?;

        // A crash can keep a truncation and lose what was written after it.
        let order = self.next_order();
        let file = &mut self.inodes[inode];
        if len < file.truncated.map_or(file.cache.len(), |(_, shortest)| shortest) {
            file.truncated = Some((order, len));
        }

        self.resize(inode, len);
        self.set_attribute(inode, Attribute::Modified(now));
        Ok(())
    }

    pub(super) fn set_attribute(&mut self, inode: usize, attribute: Attribute) {
        let order = self.next_order();
        let Inode { attributes, old_attributes, .. } = &mut self.inodes[inode];
        old_attributes.get_or_insert((order, *attributes));

        match attribute {
            Attribute::Mode(mode) => attributes.mode = mode & 0o7777,
            Attribute::Modified(time) => attributes.modified = time,
            Attribute::Owner(uid, gid) => {
                attributes.uid = uid.unwrap_or(attributes.uid);
                attributes.gid = gid.unwrap_or(attributes.gid);
            }
        }
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        self.check_parent(from)?;
        self.check_parent(to)?;
        let inode = self.resolve(from)?;
        let replaced = self.names.find(to);
        if replaced == Some(inode) {
            return Ok(());
        }

        refuse_if(to.starts_with(from), ErrorKind::InvalidInput)?;
        refuse_if(from.starts_with(to), ErrorKind::DirectoryNotEmpty)?;
        let is_dir = self.inodes[inode].is_dir;
        match replaced {
            Some(_) if is_dir => self.check_empty_dir(to)?,
            Some(replaced) => refuse_if(self.inodes[replaced].is_dir, ErrorKind::IsADirectory)?,
            None => {}
        }
        self.check_name(to, Some(from))?;
        self.check_closed_below(from)?;

        self.call(SimOp::Rename, to)?;
        if replaced.is_some() && !is_dir {
            self.record_deletion(to);
        }
        self.name(NameChange::Rename(from, to), Survival::Causal);
        Ok(())
    }

    pub(super) fn hard_link(&mut self, original: &Path, link: &Path) -> io::Result<()> {
        let inode = self.resolve(original)?;
        self.check_vacant(link)?;
        self.check_name(link, None)?;
        refuse_if(self.inodes[inode].is_dir, ErrorKind::PermissionDenied)?;

        self.call(SimOp::Create, link)?;
        self.inodes[inode].is_hard_linked = true;
        self.name(NameChange::Link(link, inode), Survival::Causal);
        Ok(())
    }

    pub(super) fn remove_file(&mut self, path: &Path) -> io::Result<()> {
        refuse_if(self.inodes[self.resolve(path)?].is_dir, ErrorKind::IsADirectory)?;
        self.record_deletion(path);
        self.unlink(path)
    }

    pub(super) fn remove_dir(&mut self, path: &Path) -> io::Result<()> {
        self.check_empty_dir(path)?;
        self.unlink(path)
    }

    pub(super) fn unlink(&mut self, path: &Path) -> io::Result<()> {
        self.resolve(path)?;
        self.call(SimOp::Remove, path)?;
        self.name(NameChange::Unlink(path), Survival::Causal);
        Ok(())
    }
}
