//! What a simulator does to the disk of a whole machine, from outside its processes.

use std::io;
use std::path::{Path, PathBuf};

use super::SimFs;
use super::device::Disk;
use super::names::{NameChange, Survival};

/// A process's attempt to delete or replace a file, or to delete a directory with its contents.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[doc(hidden)]
pub struct Deletion {
    /// The file or directory.
    pub path: PathBuf,
    /// A [`SimFs::snapshot`] from just before.
    pub before: SimFs,
}

impl SimFs {
    /// Creates a disk with a root directory and a device number, for [`SimFs::attach`].
    pub fn for_machine(device: u64) -> Self {
        let fs = Self::new();
        fs.disk().device = device;
        fs.set_parity(true);
        fs.make_dirs("/");
        fs
    }

    /// Returns whether [`SimFs::cut_power_after`] has taken effect.
    pub fn has_lost_power(&self) -> bool {
        self.disk().power == Some(0)
    }

    /// Cancels [`SimFs::cut_power_after`], unless it has taken effect.
    pub fn cancel_power_cut(&self) {
        self.disk().power.take_if(|changes| *changes > 0);
    }

    /// Like [`SimFs::fork`], but without the pending faults and the limits. Damage is copied.
    #[must_use]
    pub fn snapshot(&self) -> Self {
        Self::from_disk(self.disk().snapshot())
    }

    /// Makes everything durable.
    pub fn sync_all(&self) {
        let mut disk = self.disk();
        disk.names.commit(|_| true);
        for inode in 0..disk.inodes.len() {
            disk.sync(inode);
        }
    }

    /// Durably creates a directory and its parents. No fault applies.
    pub fn make_dirs(&self, path: impl AsRef<Path>) {
        let mut disk = self.disk();
        disk.make_dirs(path.as_ref());
        disk.names.commit_path(path.as_ref());
    }

    /// Durably removes a file or a directory with its contents, if it exists. No fault applies.
    pub fn remove_tree(&self, path: impl AsRef<Path>) {
        let path = path.as_ref();
        let mut disk = self.disk();
        if disk.names.find(path).is_some() {
            disk.name(NameChange::Unlink(path), Survival::Causal);
        }
        disk.names.commit_path(path);
    }

    /// Durably copies a file or a directory to `to` on `target`, which may be this disk. Replaces
    /// what is there, and creates missing parents. Fails only if `from` is missing.
    pub fn copy_tree(
        &self,
        from: impl AsRef<Path>,
        target: &Self,
        to: impl AsRef<Path>,
    ) -> io::Result<()> {
        let source = self.disk().snapshot();
        let top = source.resolve(from.as_ref())?;
        let descendants = source.names.descendants(from.as_ref());

        let to = to.as_ref();
        target.remove_tree(to);
        let mut disk = target.disk();
        disk.make_parents(to);

        let start = disk.next_order();
        for (relative, inode) in [(PathBuf::new(), top)].into_iter().chain(descendants) {
            let original = &source.inodes[inode];
            let copy = original.with_contents(original.cache.clone());
            disk.create(&to.join(relative), copy, Survival::Causal);
        }
        disk.names.commit(|change| change.order > start);
        Ok(())
    }

    /// Records from now on the deletions by attached processes whose path `filter` accepts.
    pub fn watch_deletions(&self, filter: fn(&Path) -> bool) {
        self.disk().deletion_filter = Some(filter);
    }

    /// Returns the deletions that were recorded since the last call.
    pub fn take_deletions(&self) -> Vec<Deletion> {
        std::mem::take(&mut self.disk().deletions)
    }
}

impl Disk {
    fn snapshot(&self) -> Self {
        Self {
            device: self.device,
            inodes: self.inodes.clone(),
            names: self.names.clone(),
            needs_parity: self.needs_parity,
            order: self.order,
            ..Self::default()
        }
    }

    pub(super) fn record_deletion(&mut self, path: &Path) {
        if self.deletion_filter.is_some_and(|filter| filter(path)) {
            let before = SimFs::from_disk(self.snapshot());
            self.deletions.push(Deletion { path: path.to_owned(), before });
        }
    }
}
