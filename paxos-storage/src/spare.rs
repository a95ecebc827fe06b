//! Preallocates and recycles segment files, like etcd's file pipeline.
//!
//! A spare is written as `making-*.tmp` and renamed to `spare-*.tmp` when it is complete.
//!
//! # Invariants
//!
//! - With `prewrite`, a spare is fully allocated, so writing records cannot run out of space.
//! - A full disk is detected here, while there is still space for in-flight writes.
//! - At most one spare is being created at a time.
//! - The log never waits for a file to be removed.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use crate::fs::{
    FileSystem, LogFile, OpenExt as _, final_error, is_full, is_out_of_descriptors, sync, write_all,
};
use crate::options::WalOptions;

/// Zeros are synced in pieces of this size.
const PIECE: usize = 1 << 20;
/// Zeros are written in calls of this size. Larger ones make Linux cache the file in large folios,
/// which every later append and fsync has to walk.
const WRITE_BYTES: usize = 32 << 10;
/// The extra space in the small segment that is created on a full disk.
const SMALL_ROOM: u64 = 16 << 10;

/// Makes and keeps spare segments.
#[derive(Debug)]
pub(crate) struct Spares<F> {
    fs: F,
    dir: PathBuf,
    /// The size of a spare in bytes.
    size: u64,
    /// The number of spares to create ahead.
    wanted: usize,
    /// The number of spares to keep when recycling, so that a regularly trimmed log need not zero
    /// new files.
    kept: usize,
    prewrite: bool,
    ready: VecDeque<u64>,
    making: Option<Receiver<io::Result<u64>>>,
    /// Files to remove after the current removal job.
    surplus: Vec<PathBuf>,
    /// The size of those files and of the ones in that job.
    surplus_bytes: u64,
    removing_bytes: u64,
    removing: Option<Receiver<io::Result<()>>>,
    /// Set when the log closes. Background jobs stop and leave the rest to the next start.
    closing: Arc<AtomicBool>,
    next: u64,
    full: bool,
}

impl<F: FileSystem> Spares<F> {
    /// Adopts the usable spares in `dir` and removes the others.
    pub(crate) fn open(fs: F, dir: PathBuf, options: &WalOptions) -> io::Result<Self> {
        let WalOptions { segment_bytes: size, spares: wanted, prewrite, .. } = *options;
        let kept = (2 * wanted).max((options.recycled_bytes_max / size) as usize);
        let mut spares = Self {
            fs,
            dir,
            size,
            wanted,
            kept,
            prewrite,
            ready: VecDeque::new(),
            making: None,
            surplus: Vec::new(),
            surplus_bytes: 0,
            removing_bytes: 0,
            removing: None,
            closing: Arc::default(),
            next: 1,
            full: false,
        };

        for name in spares.fs.list(&spares.dir)? {
            let path = spares.dir.join(&name);
            if name.starts_with("making-") {
                spares.fs.remove(&path)?;
            } else if let Some(number) = spare_number(&name) {
                spares.next = spares.next.max(number + 1);
                let usable =
                    spares.ready.len() < kept && spares.fs.open_file(&path)?.size()? == size;
                if usable {
                    spares.ready.push_back(number);
                } else {
                    spares.fs.remove(&path)?;
                }
            }
        }
        Ok(spares)
    }

    /// Returns the size of a spare in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Returns the size of the spares, and of the files that await removal.
    pub(crate) fn bytes(&self) -> u64 {
        let removing = if self.removing.is_some() { self.removing_bytes } else { 0 };
        self.ready.len() as u64 * self.size + self.surplus_bytes + removing
    }

    /// Returns the size of the spares that are created ahead.
    pub(crate) fn wanted_bytes(&self) -> u64 {
        self.wanted as u64 * self.size
    }

    /// Queues the other spares for removal.
    pub(crate) fn release_recycled(&mut self) {
        for number in self.ready.split_off(self.wanted.min(self.ready.len())) {
            self.surplus.push(self.path(number));
            self.surplus_bytes += self.size;
        }
    }

    /// Returns whether no spare is ready.
    pub(crate) fn is_empty(&self) -> bool {
        self.ready.is_empty()
    }

    /// Returns whether a spare is missing because the disk was full.
    pub(crate) fn is_full(&self) -> bool {
        self.full && self.ready.len() < self.wanted
    }

    /// Returns a file of at least `size` bytes for a new segment. On a full disk without a spare it
    /// is a small one, enough for promises and in-flight writes.
    pub(crate) fn take(&mut self, size: u64) -> io::Result<PathBuf> {
        match self.take_usual(size) {
            Err(error) if is_full(&error) => {
                // A half-written spare occupies disk space.
                self.finish_making()?;
                self.full = true;
                self.make_now((size + SMALL_ROOM).min(self.size.max(size)))
            }
            taken => taken,
        }
    }

    fn take_usual(&mut self, size: u64) -> io::Result<PathBuf> {
        if size > self.size {
            return self.make_now(size);
        }

        if self.ready.is_empty() {
            self.finish_making()?;
        }
        match self.ready.pop_front() {
            Some(number) => Ok(self.path(number)),
            None => self.make_now(self.size),
        }
    }

    /// Turns a freed segment into a spare, or queues it for [`Spares::remove_surplus`] if there are
    /// enough. The caller must fsync the directory before the file is reused.
    pub(crate) fn recycle(&mut self, path: PathBuf, size: u64) -> io::Result<()> {
        if size != self.size || self.ready.len() >= self.kept {
            self.surplus.push(path);
            self.surplus_bytes += size;
            return Ok(());
        }

        let number = self.number();
        self.fs.rename(&path, &self.path(number))?;
        self.ready.push_back(number);
        Ok(())
    }

    /// Removes surplus files in the background, as deleting a gibibyte after a snapshot can take
    /// seconds. Returns the previous removal's error, if any.
    pub(crate) fn remove_surplus(&mut self) -> io::Result<()> {
        self.poll_removal()?;
        if self.removing.is_some() || self.surplus.is_empty() {
            return Ok(());
        }

        let (sender, receiver) = channel();
        let fs = self.fs.clone();
        let closing = Arc::clone(&self.closing);
        let files = core::mem::take(&mut self.surplus);
        self.removing_bytes = core::mem::take(&mut self.surplus_bytes);
        self.fs.background(Box::new(move || {
            let mut files = files.iter().take_while(|_| !closing.load(Ordering::Relaxed));
            // The receiver is gone if the log has closed.
            let _ = sender.send(files.try_for_each(|file| fs.remove(file)));
        }));

        self.removing = Some(receiver);
        self.poll_removal()
    }

    fn poll_removal(&mut self) -> io::Result<()> {
        match self.removing.as_ref().map(Receiver::try_recv) {
            None | Some(Err(TryRecvError::Empty)) => Ok(()),
            Some(Ok(removed)) => {
                self.removing = None;
                removed
            }
            // No thread could be spawned. The next start removes the files.
            Some(Err(TryRecvError::Disconnected)) => {
                self.removing = None;
                Ok(())
            }
        }
    }

    /// Collects the last background result, and starts creating a spare if one is missing. A full
    /// disk is not an error here.
    pub(crate) fn refill(&mut self) -> io::Result<()> {
        self.poll()?;
        if self.making.is_none() && self.ready.len() < self.wanted {
            let (sender, receiver) = channel();
            let number = self.number();
            // Under a quota only writing reveals that the disk is still full, and this is retried
            // twenty times a second. Avoid flushing zeros that will be deleted again.
            let syncs = if self.full { Syncs::Once } else { Syncs::Often };
            let job = (self.fs.clone(), self.dir.clone(), self.size, self.prewrite);
            let closing = Arc::clone(&self.closing);
            self.fs.background(Box::new(move || {
                let (fs, dir, size, prewrite) = job;
                let made = make(&fs, &dir, number, size, prewrite, syncs, &closing);
                // The receiver is gone if the log has closed.
                let _ = sender.send(made.map(|_| number));
            }));

            self.making = Some(receiver);
            self.poll()?;
        }

        if self.ready.len() >= self.wanted {
            self.full = false;
        }
        Ok(())
    }

    fn poll(&mut self) -> io::Result<()> {
        let Some(receiver) = &self.making else {
            return Ok(());
        };

        match receiver.try_recv() {
            Ok(made) => self.made(made),
            Err(TryRecvError::Empty) => Ok(()),
            // No thread could be spawned. The next call tries again.
            Err(TryRecvError::Disconnected) => {
                self.making = None;
                Ok(())
            }
        }
    }

    fn finish_making(&mut self) -> io::Result<()> {
        let made = self.making.take().map(|receiver| receiver.recv());
        // If no thread could be spawned, there is no result.
        made.and_then(Result::ok).map_or(Ok(()), |made| self.made(made))
    }

    fn made(&mut self, made: io::Result<u64>) -> io::Result<()> {
        self.making = None;
        match made {
            Ok(number) => {
                self.ready.push_back(number);
                self.full = false;
                Ok(())
            }
            Err(error) if is_full(&error) => {
                self.full = true;
                Ok(())
            }
            // The job could not wait, because the log was starting. The next call tries again.
            Err(error) if is_out_of_descriptors(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn make_now(&mut self, size: u64) -> io::Result<PathBuf> {
        let number = self.number();
        make(&self.fs, &self.dir, number, size, self.prewrite, Syncs::Once, &self.closing)
    }

    fn number(&mut self) -> u64 {
        let number = self.next;
        self.next += 1;
        number
    }

    fn path(&self, number: u64) -> PathBuf {
        self.dir.join(spare_name(number))
    }
}

impl<F> Drop for Spares<F> {
    /// Waits for the background jobs, so that none outlives the directory lock.
    fn drop(&mut self) {
        self.closing.store(true, Ordering::Relaxed);
        if let Some(receiver) = self.making.take() {
            let _ = receiver.recv();
        }
        if let Some(receiver) = self.removing.take() {
            let _ = receiver.recv();
        }
    }
}

fn spare_name(number: u64) -> String {
    format!("spare-{number}.tmp")
}

fn spare_number(name: &str) -> Option<u64> {
    name.strip_prefix("spare-")?.strip_suffix(".tmp")?.parse().ok()
}

/// Creates a spare under a temporary name, so that an incomplete one is never used.
fn make<F: FileSystem>(
    fs: &F,
    dir: &Path,
    number: u64,
    size: u64,
    prewrite: bool,
    syncs: Syncs,
    closing: &AtomicBool,
) -> io::Result<PathBuf> {
    let temporary = dir.join(format!("making-{number}.tmp"));
    let path = dir.join(spare_name(number));
    if fs.free_bytes(dir).is_some_and(|free| free < size) {
        return Err(io::ErrorKind::StorageFull.into());
    }

    let mut file = fs.create_file(&temporary)?;
    match fill(&mut file, size, prewrite, syncs, closing) {
        Ok(()) => {
            fs.rename(&temporary, &path)?;
            Ok(path)
        }
        Err(error) => {
            // Release the space, and report the original error.
            let _ = fs.remove(&temporary);
            Err(final_error(error))
        }
    }
}

/// How often a file is fsynced while it is filled with zeros.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Syncs {
    /// After each piece, so that the log's concurrent fsyncs do not queue behind a large backlog.
    Often,
    /// Only at the end, for when the log is waiting for the file.
    Once,
}

fn fill(
    file: &mut impl LogFile,
    size: u64,
    prewrite: bool,
    syncs: Syncs,
    closing: &AtomicBool,
) -> io::Result<()> {
    if !prewrite {
        return file.set_size(size);
    }

    let zeros = vec![0; PIECE.min(size as usize)];
    let mut offset = 0;
    while offset < size {
        // A spare of a single piece is always finished.
        if offset > 0 && closing.load(Ordering::Relaxed) {
            return Err(io::Error::other("the log is closing"));
        }

        let piece = zeros.len().min((size - offset) as usize);
        for part in zeros[..piece].chunks(WRITE_BYTES) {
            write_all(file, part, offset)?;
            offset += part.len() as u64;
        }
        if syncs == Syncs::Often || offset == size {
            sync(file)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;
    use crate::fs::RealFs;

    #[test]
    fn closing_abandons_a_spare_that_is_being_prewritten() {
        let dir = tempfile::tempdir().unwrap();
        let options = WalOptions { segment_bytes: 512 << 20, ..WalOptions::default() };
        let mut spares = Spares::open(RealFs, dir.path().to_owned(), &options).unwrap();
        spares.refill().unwrap();
        drop(spares);
        assert_eq!(RealFs.list(dir.path()).unwrap(), [""; 0]);
    }
}
