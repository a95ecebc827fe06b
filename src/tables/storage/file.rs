//! The file under redb, with a checksum for each page. redb verifies its own only in a repair, so
//! it would otherwise return damaged rows, or miss intact ones. See docs/formats/tables.md.
//!
//! # Invariants
//!
//! - redb gets only bytes that match their checksum.
//! - redb never overwrites a page of its last durable commit, and every such commit has two phases.
//!   A crash therefore leaves wrong checksums only on pages that nothing refers to.
//! - A written page waits in memory at most until the next header, sync or change of length.
//!   The file thus has the same content at each sync as if no page had waited.
//! - Cached pages and checksums equal the file's, and the scrub does not use them.
//! - After a failure or [`PageFile::close`], the file is not touched again.

use core::ops::Range;
use core::sync::atomic::{AtomicU64, Ordering};
use std::io::{self, ErrorKind};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard, RwLock};
use paxos_env::fs::File;
use redb::BackendError;

use super::disk_reads::DiskReads;
use super::page_cache::PageCache;
use super::pending::Pending;

pub(crate) const PAGE_BYTES: usize = 4096;
const PAGE: u64 = PAGE_BYTES as u64;
const CHECKSUM_BYTES: usize = 4;
/// The number of pages that follow each page of checksums.
const RUN_PAGES: u64 = PAGE / CHECKSUM_BYTES as u64;
/// The header is one sector, which a device writes atomically.
const HEADER_BYTES: usize = 512;
/// The magic and version 1.
const FORMAT: &[u8] = b"PAXOSTDB\x01\x00";
/// The number of pages that one call of [`PageFile::scrub`] covers.
const SCRUB_PAGES: u64 = 256;
/// The most pages that one call writes or scrubs.
const JOINED_PAGES_MAX: usize = 32;
const PENDING_BYTES_MAX: usize = 2 << 20;
/// redb divides its cache into 131 parts, each of which should hold a few pages.
const REDB_BYTES_MIN: usize = 3 << 19;

/// How a database divides its memory, in bytes. An eighth is left for redb's lists of pages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caches {
    pub(crate) redb: usize,
    checksums: usize,
    pending: usize,
    pages: usize,
}

impl Caches {
    pub(crate) fn within(bytes: usize) -> Self {
        let checksums = bytes / 16;
        let pending = (bytes / 5).min(PENDING_BYTES_MAX);
        let redb = (bytes / 8).max(REDB_BYTES_MIN).min(bytes / 2);
        Self { redb, checksums, pending, pages: bytes - bytes / 8 - checksums - pending - redb }
    }
}

pub(crate) fn damaged(why: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why.into())
}

fn copy_of(error: &io::Error) -> io::Error {
    let with_text = || io::Error::new(error.kind(), error.to_string());
    error.raw_os_error().map_or_else(with_text, io::Error::from_raw_os_error)
}

fn closed() -> io::Error {
    io::Error::other("the tables were closed, or replaced by a copy")
}

/// Pages are numbered from 0, after the one that holds the header.
#[derive(Debug)]
pub(crate) struct PageFile {
    /// `None` once it is closed.
    file: RwLock<Option<File>>,
    failure: OnceLock<io::Error>,
    /// One bit for each page that was read or written since the file was opened.
    used: Mutex<Vec<u64>>,
    /// Held while the header is written or scrubbed.
    header: Mutex<Header>,
    /// Each run of pages has one place here, which it may share with others.
    checksums: Vec<Mutex<Checksums>>,
    /// Held to change `pending`, so that no page is added between writing and clearing it.
    writing: Mutex<()>,
    /// Readers share it while its pages are written.
    pending: RwLock<Pending>,
    pending_pages_max: usize,
    /// A page that is pending is newer than its copy here.
    cache: Mutex<PageCache>,
    unsynced_bytes: AtomicU64,
    pub(crate) reads: DiskReads,
}

/// A copy of one page of checksums.
#[derive(Debug, Default)]
struct Checksums {
    run: Option<u64>,
    bytes: Vec<u8>,
}

impl Checksums {
    fn of(&mut self, first: u64, count: usize) -> &mut [u8] {
        &mut self.bytes[(first % RUN_PAGES) as usize * CHECKSUM_BYTES..][..count * CHECKSUM_BYTES]
    }
}

/// When redb's header reaches the file.
#[derive(Debug, Default)]
enum Header {
    #[default]
    AtOnce,
    /// At the next sync, after the pages are durable. Holds the header if one is waiting.
    AfterPages(Option<Vec<u8>>),
}

impl PageFile {
    pub(crate) fn new(file: File, caches: Caches) -> io::Result<Arc<Self>> {
        file.try_lock()
            .map_err(|error| io::Error::other(format!("cannot lock the tables: {error}")))?;
        let file = RwLock::new(Some(file));
        Ok(Arc::new(Self {
            file,
            failure: OnceLock::new(),
            used: Mutex::default(),
            header: Mutex::default(),
            checksums: (0..=caches.checksums / PAGE_BYTES).map(|_| Mutex::default()).collect(),
            writing: Mutex::default(),
            pending: RwLock::default(),
            pending_pages_max: caches.pending / PAGE_BYTES,
            cache: Mutex::new(PageCache::new(caches.pages)),
            unsynced_bytes: AtomicU64::new(0),
            reads: DiskReads::default(),
        }))
    }

    /// Releases the file, its lock and, if it was deleted, its space, although readers may remain.
    pub(crate) fn close(&self) {
        // A child process that another thread is starting shares the descriptor until its `exec`.
        // Closing alone would leave the lock with that child, and the next `open` would fail.
        if let Some(Ok(file)) = self.file.write().take().map(File::into_std) {
            let _unlocked = file.unlock();
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.file.read().is_none()
    }

    /// Records a failure, and returns the first one, which later ones only follow from.
    pub(crate) fn fail(&self, error: io::Error) -> io::Error {
        copy_of(self.failure.get_or_init(|| error))
    }

    pub(crate) fn len(&self) -> io::Result<u64> {
        Ok(self.with(File::metadata)?.len())
    }

    /// Gives every commit two phases, or ends that. redb's compaction makes commits with only one.
    pub(crate) fn order_commits(&self, is_ordered: bool) -> io::Result<()> {
        self.sync_in_order()?;
        *self.header() = if is_ordered { Header::AfterPages(None) } else { Header::AtOnce };
        Ok(())
    }

    fn header(&self) -> MutexGuard<'_, Header> {
        self.header.lock()
    }

    fn sync_in_order(&self) -> io::Result<()> {
        self.drain()?;
        self.sync()?;
        if let Header::AfterPages(waiting) = &mut *self.header()
            && let Some(header) = waiting.take()
        {
            self.with(|file| write_header(file, &header))?;
            self.sync()?;
        }
        Ok(())
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.unsynced_bytes.store(0, Ordering::Relaxed);
        self.with(File::sync_data)
    }

    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.unsynced_bytes.load(Ordering::Relaxed)
    }

    /// Fails if any use of the file has failed.
    pub(crate) fn check(&self) -> io::Result<()> {
        self.with(|_| Ok(()))
    }

    /// Writes the pages that wait.
    pub(crate) fn drain(&self) -> io::Result<()> {
        self.with(|file| self.write_pending(file, 0))
    }

    /// Writes all but the newest `kept` pages that wait.
    fn write_pending(&self, file: &File, kept: usize) -> io::Result<()> {
        self.excluding_writers(|| self.write_older(file, kept))
    }

    /// A failure is recorded before the next caller's turn, which could take a partial write for damage.
    fn excluding_writers<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let _writing = self.writing.lock();
        self.unless_failed(work)
    }

    fn write_older(&self, file: &File, kept: usize) -> io::Result<()> {
        let pending = self.pending.read();
        let written = pending.older_than(kept);
        let mut joined = Vec::new();
        for run in written.chunk_by(|a, b| a / RUN_PAGES == b / RUN_PAGES) {
            let neighbours = run.chunk_by(|a, b| a + 1 == *b);
            for pages in neighbours.flat_map(|pages| pages.chunks(JOINED_PAGES_MAX)) {
                let bytes = if let [page] = pages {
                    pending.content(*page)
                } else {
                    joined.clear();
                    joined.reserve(pages.len() * PAGE_BYTES);
                    for page in pages {
                        joined.extend_from_slice(pending.content(*page));
                    }
                    &joined
                };
                file.write_all_at(bytes, locate(pages[0]).0)?;
                self.unsynced_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                self.note_used(pages[0], pages.len());
            }

            // The checksums in between keep their values, whichever sectors survive a power loss.
            let first = run[0];
            let count = (run[run.len() - 1] - first) as usize + 1;
            let mut checksums = self.checksums_around(file, first)?;
            for &page in run {
                let content = pending.content(page);
                checksums.of(page, 1).copy_from_slice(&checksum(page, content));
                self.cache.lock().on_written(page, content);
            }
            file.write_all_at(checksums.of(first, count), locate(first).1)?;
        }

        drop(pending);
        self.pending.write().remove(&written);
        Ok(())
    }

    fn write_run(&self, file: &File, first: u64, pages: &[u8]) -> io::Result<()> {
        for (content, page) in pages.chunks(PAGE_BYTES).zip(first..) {
            let writing = self.writing.lock();
            let mut pending = self.pending.write();
            pending.push(page, content);
            if pending.len() >= self.pending_pages_max {
                drop((pending, writing));
                self.write_pending(file, self.pending_pages_max / 4 * 3)?;
            }
        }
        Ok(())
    }

    fn read_run(&self, file: &File, first: u64, out: &mut [u8]) -> io::Result<()> {
        let count = out.len() / PAGE_BYTES;
        let pending = self.pending.read();
        let is_pending = pending.has_any(first, count);
        if is_pending && pending.read(first, out) {
            return Ok(());
        }

        drop(pending);
        if is_pending {
            self.write_pending(file, 0)?;
        } else if count == 1 && self.cache.lock().read(first, out) {
            return Ok(());
        }

        self.reads.count(|| file.read_exact_at(out, locate(first).0))?;
        verify(first, out, self.checksums_around(file, first)?.of(first, count))?;
        self.note_used(first, count);
        if count == 1 {
            self.cache.lock().on_read(first, out);
        }
        Ok(())
    }

    fn checksums_around(&self, file: &File, page: u64) -> io::Result<MutexGuard<'_, Checksums>> {
        let run = page / RUN_PAGES;
        let mut checksums = self.checksums[run as usize % self.checksums.len()].lock();
        if checksums.run.take() != Some(run) {
            checksums.bytes.resize(PAGE_BYTES, 0);
            self.reads
                .count(|| file.read_exact_at(&mut checksums.bytes, locate(run * RUN_PAGES).1))?;
        }
        checksums.run = Some(run);
        Ok(checksums)
    }

    fn note_used(&self, first: u64, count: usize) {
        let mut used = self.used();
        for page in (first as usize..).take(count) {
            let word = page / 64;
            if used.len() <= word {
                used.resize(word + 1, 0);
            }
            used[word] |= 1 << (page % 64);
        }
    }

    /// Verifies the used pages among some from `first` on. redb may hold those in its cache, where
    /// a scan of the rows would not notice their damage. Returns the bytes read and the next page.
    pub(crate) fn scrub(&self, first: u64) -> io::Result<(u64, Option<u64>)> {
        let header = self.header();
        self.with(|file| read_header(file, &mut []))?;
        drop(header);

        // Writers change a page and its checksum in two steps.
        self.with(|file| self.excluding_writers(|| self.scrub_pages(file, first)))
    }

    fn scrub_pages(&self, file: &File, first: u64) -> io::Result<(u64, Option<u64>)> {
        let used = self.used();
        let end = used.len() as u64 * 64;
        let is_used = |page: &u64| used[*page as usize / 64] >> (page % 64) & 1 == 1;
        let step_end = first.saturating_add(SCRUB_PAGES).min(end);
        let pages: Vec<_> = (first..step_end).filter(is_used).collect();
        let next = (step_end..end).find(is_used);
        drop(used);

        let neighbours = pages.chunk_by(|a, b| a + 1 == *b && !b.is_multiple_of(RUN_PAGES));
        for pages in neighbours.flat_map(|pages| pages.chunks(JOINED_PAGES_MAX)) {
            verify_stored(file, pages[0], pages.len())?;
        }
        Ok((pages.len() as u64 * PAGE, next))
    }

    fn with<T>(&self, work: impl FnOnce(&File) -> io::Result<T>) -> io::Result<T> {
        let file = self.file.read();
        self.unless_failed(|| file.as_ref().ok_or_else(closed).and_then(work))
    }

    fn unless_failed<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        if let Some(failure) = self.failure.get() {
            return Err(copy_of(failure));
        }
        work().map_err(|error| self.fail(error))
    }

    fn used(&self) -> MutexGuard<'_, Vec<u64>> {
        self.used.lock()
    }

    /// Splits redb's range into those that are contiguous in the file, and passes on the first page
    /// of each, with its place in the buffer.
    fn for_each_run(
        &self,
        offset: u64,
        len: usize,
        mut work: impl FnMut(&File, u64, Range<usize>) -> io::Result<()>,
    ) -> io::Result<()> {
        self.with(|file| {
            if !offset.is_multiple_of(PAGE) || !len.is_multiple_of(PAGE_BYTES) {
                return Err(io::Error::other("this version of redb does not access whole pages"));
            }

            let first = offset / PAGE - 1;
            let mut start = 0;
            while start < len {
                let page = first + start as u64 / PAGE;
                let end = len.min(start + ((RUN_PAGES - page % RUN_PAGES) * PAGE) as usize);
                work(file, page, start..end)?;
                start = end;
            }
            Ok(())
        })
    }
}

/// Returns the offsets of a page and of its checksum.
fn locate(page: u64) -> (u64, u64) {
    let run = (1 + page / RUN_PAGES * (RUN_PAGES + 1)) * PAGE;
    let index = page % RUN_PAGES;
    (run + (1 + index) * PAGE, run + index * CHECKSUM_BYTES as u64)
}

fn checksum(page: u64, content: &[u8]) -> [u8; CHECKSUM_BYTES] {
    crc32c::crc32c_append(page as u32, content).to_le_bytes()
}

fn verify(first: u64, pages: &[u8], stored: &[u8]) -> io::Result<()> {
    let mut pages = (first..).zip(pages.chunks(PAGE_BYTES).zip(stored.chunks(CHECKSUM_BYTES)));
    let wrong = pages.find(|(page, (content, stored))| checksum(*page, content) != **stored);
    if let Some((page, _)) = wrong {
        let offset = locate(page).0;
        return Err(damaged(format!("the tables' page at offset {offset} has a wrong checksum")));
    }
    Ok(())
}

fn verify_stored(file: &File, first: u64, count: usize) -> io::Result<()> {
    let (offset, checksum_offset) = locate(first);
    let mut stored = vec![0; count * CHECKSUM_BYTES];
    let mut content = vec![0; count * PAGE_BYTES];
    file.read_exact_at(&mut stored, checksum_offset)?;
    file.read_exact_at(&mut content, offset)?;
    verify(first, &content, &stored)
}

/// Verifies the header, and fills `out` with the start of redb's.
pub(crate) fn read_header(file: &File, out: &mut [u8]) -> io::Result<()> {
    let mut header = [0; HEADER_BYTES];
    file.read_exact_at(&mut header, 0)?;
    let (body, checksum) = header.split_at(HEADER_BYTES - CHECKSUM_BYTES);
    if crc32c::crc32c(body).to_le_bytes() != checksum {
        return Err(damaged("the tables' header has a wrong checksum"));
    }

    let newer =
        || io::Error::new(ErrorKind::Unsupported, "a newer release wrote the tables; upgrade");
    out.copy_from_slice(&body.strip_prefix(FORMAT).ok_or_else(newer)?[..out.len()]);
    Ok(())
}

fn write_header(file: &File, bytes: &[u8]) -> io::Result<()> {
    let mut header = [0; HEADER_BYTES];
    let (body, checksum) = header.split_at_mut(HEADER_BYTES - CHECKSUM_BYTES);
    body[..FORMAT.len() + bytes.len()].copy_from_slice(&[FORMAT, bytes].concat());
    checksum.copy_from_slice(&crc32c::crc32c(body).to_le_bytes());
    file.write_all_at(&header, 0)
}

/// The file as redb sees it: its header at offset 0, and no checksums.
#[derive(Debug)]
pub(crate) struct Backend(pub(crate) Arc<PageFile>);

impl redb::StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        let pages = self.0.len()?.div_ceil(PAGE);
        Ok((pages - pages.saturating_sub(1).div_ceil(RUN_PAGES + 1)) * PAGE)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        if offset == 0 {
            return Ok(self.0.with(|file| read_header(file, out))?);
        }
        self.0.for_each_run(offset, out.len(), |file, page, range| {
            self.0.read_run(file, page, &mut out[range])
        })?;
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), BackendError> {
        if offset == 0 {
            self.0.drain()?;
            let mut header = self.0.header();
            if let Header::AfterPages(waiting) = &mut *header {
                *waiting = Some(bytes.to_vec());
                return Ok(());
            }
            return Ok(self.0.with(|file| write_header(file, bytes))?);
        }
        self.0.for_each_run(offset, bytes.len(), |file, page, range| {
            self.0.write_run(file, page, &bytes[range])
        })?;
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let pages = (len / PAGE).saturating_sub(1);
        self.0.with(|file| {
            self.0.write_pending(file, 0)?;
            // Waits for a scrub of the pages that are cut off.
            let writing = self.0.writing.lock();
            if let Some((partial, beyond)) =
                self.0.used().get_mut(pages as usize / 64..).and_then(<[u64]>::split_first_mut)
            {
                *partial &= (1 << (pages % 64)) - 1;
                beyond.fill(0);
            }
            drop(writing);

            file.set_len(len + pages.div_ceil(RUN_PAGES) * PAGE)?;
            // redb cannot open a file that a power loss left shorter than its header says.
            file.sync_all()
        })?;
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync_in_order()?)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use redb::StorageBackend as _;
    use testkit::Rng;

    use super::*;
    use crate::tables::storage::page_cache::Replacing;

    /// Returns a leaf or a branch, which ends in zeros.
    fn random_page(rng: &mut Rng) -> Vec<u8> {
        let mut page = vec![1 + rng.below(2) as u8];
        page.resize(rng.pick(&[0, 1, 31, 32, 33, 2000, PAGE_BYTES]), rng.below(256) as u8);
        page.resize(PAGE_BYTES, 0);
        page
    }

    #[test]
    fn reads_get_the_last_write_whatever_is_cached_or_pending() {
        for (cache_bytes, seed) in [0, 20 << 10, 100 << 10, 400 << 10, 4 << 20].into_iter().zip(0..)
        {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("pages");
            let file = paxos_storage::private::create_env_file(&path).unwrap();
            let backend = Backend(PageFile::new(file, Caches::within(cache_bytes)).unwrap());
            // The pages lie on both sides of a page of checksums.
            let base = (RUN_PAGES - 20) * PAGE;
            let mut model = vec![0; 44 * PAGE_BYTES];
            backend.set_len(base + model.len() as u64).unwrap();
            backend.write(0, &[]).unwrap();
            backend.write(base, &model).unwrap();

            let mut rng = Rng::new(seed, 1);
            for _ in 0..1500 {
                let _replacing = rng.permille(100).then(Replacing::begin);
                let start = rng.below(40) * PAGE;
                let pages = &mut model[start as usize..][..rng.pick(&[1, 1, 1, 2, 4]) * PAGE_BYTES];
                if rng.permille(10) {
                    backend.0.drain().unwrap();
                } else if rng.permille(300) {
                    for page in pages.chunks_mut(PAGE_BYTES) {
                        page.copy_from_slice(&random_page(&mut rng));
                    }
                    backend.write(base + start, pages).unwrap();
                } else {
                    let mut found = vec![9; pages.len()];
                    backend.read(base + start, &mut found).unwrap();
                    assert!(found == pages, "a read differs with a cache of {cache_bytes}");
                }
            }

            backend.sync_data().unwrap();
            assert_eq!(backend.0.scrub(RUN_PAGES - 100).unwrap(), (44 * PAGE, None));
            backend.0.close();
            let reopened = PageFile::new(File::open(&path).unwrap(), Caches::within(0)).unwrap();
            let mut found = vec![9; model.len()];
            Backend(reopened).read(base, &mut found).unwrap();
            assert!(found == model, "the file differs with a cache of {cache_bytes}");
        }
    }

    #[test]
    fn scrub_finds_no_damage_while_the_file_grows_and_shrinks() {
        let dir = tempfile::tempdir().unwrap();
        let file = paxos_storage::private::create_env_file(&dir.path().join("pages")).unwrap();
        let file = PageFile::new(file, Caches::within(0)).unwrap();
        let backend = Backend(Arc::clone(&file));
        backend.write(0, &[]).unwrap();

        let writer = paxos_env::thread::spawn("writer", move || {
            for byte in 0..20 {
                backend.set_len(101 * PAGE).unwrap();
                backend.write(PAGE, &vec![byte; 100 * PAGE_BYTES]).unwrap();
                backend.set_len(2 * PAGE).unwrap();
            }
        });
        while Arc::strong_count(&file) > 1 {
            file.scrub(0).unwrap();
            paxos_env::thread::sleep(core::time::Duration::from_micros(100));
        }
        writer.unwrap().join().unwrap();
        assert_eq!(file.scrub(0).unwrap(), (PAGE, None));
    }

    #[cfg(unix)]
    #[test]
    fn closed_file_is_unlocked_although_a_child_process_shares_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pages");
        let inherited = paxos_storage::private::create_env_file(&path).unwrap().into_std().unwrap();
        let file = File::from(inherited.try_clone().unwrap());

        PageFile::new(file, Caches::within(0)).unwrap().close();
        PageFile::new(File::open(&path).unwrap(), Caches::within(0)).unwrap();
    }

    #[test]
    fn writer_that_has_waited_for_a_failing_one_does_not_run() {
        let dir = tempfile::tempdir().unwrap();
        let file = paxos_storage::private::create_env_file(&dir.path().join("pages")).unwrap();
        let file = PageFile::new(file, Caches::within(0)).unwrap();

        file.excluding_writers(|| Err::<(), _>(ErrorKind::StorageFull.into())).unwrap_err();
        assert_eq!(file.excluding_writers(|| Ok(())).unwrap_err().kind(), ErrorKind::StorageFull);
    }

    #[test]
    fn no_page_is_lost_when_two_threads_write_read_and_scrub() {
        let dir = tempfile::tempdir().unwrap();
        let file = paxos_storage::private::create_env_file(&dir.path().join("pages")).unwrap();
        let file = PageFile::new(file, Caches::within(1 << 20)).unwrap();
        Backend(Arc::clone(&file)).set_len(3 * PAGE).unwrap();

        let threads = [PAGE, 2 * PAGE].map(|offset| {
            let backend = Backend(Arc::clone(&file));
            paxos_env::thread::spawn("writer", move || {
                let mut found = [0; PAGE_BYTES];
                for byte in (0..=u8::MAX).cycle().take(2000) {
                    backend.write(offset, &[!byte; PAGE_BYTES]).unwrap();
                    backend.write(offset, &[byte; PAGE_BYTES]).unwrap();
                    backend.read(offset, &mut found).unwrap();
                    assert_eq!(found[0], byte);
                    if byte.is_multiple_of(2) {
                        backend.write(0, &[byte; 320]).unwrap();
                        backend.0.scrub(0).unwrap();
                    }
                }
            })
        });
        for thread in threads {
            thread.unwrap().join().unwrap();
        }
    }
}
