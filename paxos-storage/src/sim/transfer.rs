//! Reads, writes and fsyncs of an open file, with the faults that were injected into them.

use std::io;
use std::path::Path;

use super::device::{Disk, Random};
use super::inode::SectorId;
use super::{SECTOR_LEN, SimOp};

impl Disk {
    pub(super) fn read_at(
        &mut self,
        inode: usize,
        path: &Path,
        buffer: &mut [u8],
        start: usize,
    ) -> io::Result<usize> {
        let misdirected = self.call(SimOp::Read, path)?;
        let file = &self.inodes[inode];
        let len = self.transfer(file.cache.len().saturating_sub(start).min(buffer.len()))?;
        let sector = start / SECTOR_LEN;
        if file.unreadable.range(sector..(start + len).div_ceil(SECTOR_LEN)).next().is_some() {
            return Err(io::Error::other("a medium error"));
        }

        let buffer = &mut buffer[..len];
        match misdirected.and_then(|seed| self.elsewhere(seed, SectorId { inode, sector })) {
            Some(other) => self.inodes[other.inode].durable.read(buffer, other.sector * SECTOR_LEN),
            None => file.cache.read(buffer, start),
        }
        Ok(len)
    }

    pub(super) fn write_at(
        &mut self,
        inode: usize,
        path: &Path,
        bytes: &[u8],
        start: usize,
    ) -> io::Result<usize> {
        let misdirected = self.call(SimOp::Write, path)?;
        let len = self.transfer(bytes.len())?;
        let end = start + len;
        let more = end.saturating_sub(self.inodes[inode].cache.len()) as u64;
        if self.capacity.is_some_and(|most| more > 0 && self.used() + more > most) {
            return Err(io::ErrorKind::StorageFull.into());
        }

        self.write(inode, &bytes[..len], start);
        let written = start.div_ceil(SECTOR_LEN)..end / SECTOR_LEN;
        self.inodes[inode].unreadable.retain(|sector| !written.contains(sector));

        // The write's first sector is misdirected on write-back.
        let sector = start / SECTOR_LEN;
        let target = misdirected.and_then(|seed| self.elsewhere(seed, SectorId { inode, sector }));
        if let Some(target) = target {
            self.inodes[inode].misdirected.insert(sector, target);
        }
        Ok(len)
    }

    pub(super) fn sync_file(&mut self, inode: usize, path: &Path) -> io::Result<()> {
        let called = self.call(SimOp::Sync, path);
        self.wait();

        if called.is_err() {
            // Without power, the cache stays untouched until the crash.
            if self.power != Some(0) {
                let mut random = Random(self.calls);
                self.sync_in_part(inode, || random.coin());
            }
            return called.map(|_| ());
        }

        if !self.lying {
            self.sync(inode);
        }
        Ok(())
    }

    /// Fsyncs a directory. The call counts even if there is none.
    pub(super) fn sync_dir(&mut self, inode: Option<usize>, path: &Path) -> io::Result<()> {
        self.call(SimOp::SyncDir, path)?;
        self.wait();

        if let Some(inode) = inode.filter(|_| !self.lying) {
            self.names.commit(|change| change.is_in(inode));
            self.sync(inode);
        }
        Ok(())
    }
}
