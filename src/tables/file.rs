//! The file under redb, with a checksum for each page. redb verifies its own only in a repair, so
//! it would otherwise return damaged rows, or miss intact ones. See docs/formats/tables.md.
//!
//! # Invariants
//!
//! - redb gets only bytes that match their checksum.
//! - redb never overwrites a page of its last durable commit, and every such commit has two phases.
//!   A crash therefore leaves wrong checksums only on pages that nothing refers to.
//! - After a failure or [`PageFile::close`], the file is not touched again.

use core::ops::Range;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock};

use paxos_env::fs::File;

pub(super) const PAGE_BYTES: usize = 4096;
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

pub(super) fn damaged(why: impl Into<String>) -> io::Error {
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
pub(super) struct PageFile {
    /// `None` once it is closed.
    file: RwLock<Option<File>>,
    failure: OnceLock<io::Error>,
    /// One bit for each page that was read or written since the file was opened.
    used: Mutex<Vec<u64>>,
    header: Mutex<Header>,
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
    pub(super) fn new(file: File) -> io::Result<Arc<Self>> {
        file.try_lock()
            .map_err(|error| io::Error::other(format!("cannot lock the tables: {error}")))?;
        let file = RwLock::new(Some(file));
        Ok(Arc::new(Self {
            file,
            failure: OnceLock::new(),
            used: Mutex::default(),
            header: Mutex::default(),
        }))
    }

    /// Releases the file, its lock and, if it was deleted, its space, although readers may remain.
    pub(super) fn close(&self) {
        *self.file.write().unwrap_or_else(PoisonError::into_inner) = None;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.file.read().unwrap_or_else(PoisonError::into_inner).is_none()
    }

    /// Records a failure, and returns the first one, which later ones only follow from.
    pub(super) fn fail(&self, error: io::Error) -> io::Error {
        copy_of(self.failure.get_or_init(|| error))
    }

    pub(super) fn len(&self) -> io::Result<u64> {
        Ok(self.with(File::metadata)?.len())
    }

    /// Gives every commit two phases, or ends that. redb's compaction makes commits with only one.
    pub(super) fn order_commits(&self, is_ordered: bool) -> io::Result<()> {
        self.sync_in_order()?;
        *self.header() = if is_ordered { Header::AfterPages(None) } else { Header::AtOnce };
        Ok(())
    }

    fn header(&self) -> MutexGuard<'_, Header> {
        self.header.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn sync_in_order(&self) -> io::Result<()> {
        self.sync()?;
        if let Header::AfterPages(waiting) = &mut *self.header()
            && let Some(header) = waiting.take()
        {
            self.with(|file| write_header(file, &header))?;
            self.sync()?;
        }
        Ok(())
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.with(File::sync_data)
    }

    /// Verifies the used pages among some from `first` on. redb may hold those in its cache, where
    /// a scan of the rows would not notice their damage. Returns the bytes read and the next page.
    pub(super) fn scrub(&self, first: u64) -> io::Result<(u64, Option<u64>)> {
        // Keeps writers out, which change a page and its checksum in two steps.
        let file = self.file.write().unwrap_or_else(PoisonError::into_inner);
        self.run(file.as_ref(), |file| {
            read_header(file, &mut [])?;

            let used = self.used();
            let end = used.len() as u64 * 64;
            let is_used = |page: &u64| used[*page as usize / 64] >> (page % 64) & 1 == 1;
            let next = first.saturating_add(SCRUB_PAGES).min(end);
            let mut bytes = 0;
            for page in (first..next).filter(is_used) {
                read_pages(file, page, &mut [0; PAGE_BYTES])?;
                bytes += PAGE;
            }
            Ok((bytes, (next..end).find(is_used)))
        })
    }

    fn with<T>(&self, work: impl FnOnce(&File) -> io::Result<T>) -> io::Result<T> {
        self.run(self.file.read().unwrap_or_else(PoisonError::into_inner).as_ref(), work)
    }

    fn run<T>(
        &self,
        file: Option<&File>,
        work: impl FnOnce(&File) -> io::Result<T>,
    ) -> io::Result<T> {
        if let Some(failure) = self.failure.get() {
            return Err(copy_of(failure));
        }
        file.ok_or_else(closed).and_then(work).map_err(|error| self.fail(error))
    }

    fn used(&self) -> MutexGuard<'_, Vec<u64>> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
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

            let mut used = self.used();
            for page in (first as usize..).take(len / PAGE_BYTES) {
                if used.len() <= page / 64 {
                    used.resize(page / 64 + 1, 0);
                }
                used[page / 64] |= 1 << (page % 64);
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

fn checksums(first: u64, pages: &[u8]) -> Vec<u8> {
    let checksum = |(bytes, page)| crc32c::crc32c_append(page as u32, bytes).to_le_bytes();
    pages.chunks(PAGE_BYTES).zip(first..).flat_map(checksum).collect()
}

fn read_pages(file: &File, first: u64, out: &mut [u8]) -> io::Result<()> {
    let (offset, checksum_offset) = locate(first);
    let mut stored = vec![0; out.len() / PAGE_BYTES * CHECKSUM_BYTES];
    file.read_exact_at(&mut stored, checksum_offset)?;
    file.read_exact_at(out, offset)?;

    if checksums(first, out) != stored {
        return Err(damaged(format!("the tables' page at offset {offset} has a wrong checksum")));
    }
    Ok(())
}

/// Verifies the header, and fills `out` with the start of redb's.
pub(super) fn read_header(file: &File, out: &mut [u8]) -> io::Result<()> {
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
pub(super) struct Backend(pub(super) Arc<PageFile>);

impl redb::StorageBackend for Backend {
    fn len(&self) -> io::Result<u64> {
        let pages = self.0.len()?.div_ceil(PAGE);
        Ok((pages - pages.saturating_sub(1).div_ceil(RUN_PAGES + 1)) * PAGE)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        if offset == 0 {
            return self.0.with(|file| read_header(file, out));
        }
        self.0.for_each_run(offset, out.len(), |file, page, range| {
            read_pages(file, page, &mut out[range])
        })
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if offset == 0 {
            if let Header::AfterPages(waiting) = &mut *self.0.header() {
                *waiting = Some(bytes.to_vec());
                return Ok(());
            }
            return self.0.with(|file| write_header(file, bytes));
        }
        self.0.for_each_run(offset, bytes.len(), |file, page, range| {
            let (offset, checksum_offset) = locate(page);
            let pages = &bytes[range];
            file.write_all_at(pages, offset)?;
            file.write_all_at(&checksums(page, pages), checksum_offset)
        })
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let pages = (len / PAGE).saturating_sub(1);
        self.0.with(|file| {
            if let Some((partial, beyond)) =
                self.0.used().get_mut(pages as usize / 64..).and_then(<[u64]>::split_first_mut)
            {
                *partial &= (1 << (pages % 64)) - 1;
                beyond.fill(0);
            }

            file.set_len(len + pages.div_ceil(RUN_PAGES) * PAGE)?;
            // redb cannot open a file that a power loss left shorter than its header says.
            file.sync_all()
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_in_order()
    }
}
