//! Rows in redb. Every function blocks on the disk. See docs/formats/tables.md.
//!
//! All rows are in one of redb's tables, because it commits several in a random order, and a
//! simulated run must repeat exactly.
//!
//! # Invariants
//!
//! - The slot and the summary of a durable commit cover exactly its rows. [`Database::write_ahead`] lets
//!   rows run ahead of them, but only in volatile commits, which a crash or a drop undoes together.
//! - A file gets its final name only when it is complete and durable.

use core::ops::Bound;
use std::borrow::Cow;
use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use paxos_core::ids::Slot;
use paxos_env::fs::{self, File};
use paxos_storage::private;
use redb::{
    CompactionMode, Durability, ReadableDatabase as _, ReadableTable as _, TableDefinition,
};

use super::file::{Backend, Caches, PAGE_BYTES, PageFile, damaged, read_header};
use super::overlay::Overlay;
use super::page_cache::Replacing;
use super::rows::{Change, Fingerprints, Head, Indexes, ROW, Row, SortedKeys, Summary, Totals};
use crate::operations::backup::state_files::TABLES;
use crate::types::error::panic_message;
use crate::types::machine::outcomes::Outcomes;

type Slice = &'static [u8];
type Table<'a> = redb::Table<'a, Slice, Slice>;

const ENTRIES: TableDefinition<Slice, Slice> = TableDefinition::new("entries");
const UNFINISHED: &str = "tables.new";
/// The key of the slot, the summary, the fingerprints, the lists of indexes and sorted keys, and the outcomes.
const PROGRESS: Slice = &[ROW - 1];
/// The first byte of the keys of the parts of long values.
const PART: u8 = ROW + 1;
/// An empty entry between the rows and the parts. redb gives a page of its own to each entry that is
/// inserted just before a long one.
const DIVIDER: Slice = &[PART];
/// What a part's page holds beside the part and its row's key: redb's lengths, and the index.
const PART_OVERHEAD: usize = 12 + 4;
/// What a page holds for a row beside its key and value: redb's lengths, and the head.
const ROW_OVERHEAD: usize = 8 + 12;
const PART_PAGE_BYTES_MAX: usize = 64 << 10;
/// A long key is also in the pages above its row, which a write replaces. About this many hold one.
const KEY_COPIES: usize = 8;
/// redb reuses a replaced page only after a durable commit. One is made when such pages may take
/// this share of the state, within these limits.
const REPLACED_SHARE: u64 = 32;
const REPLACED_BYTES_MIN: u64 = 4 << 20;
const REPLACED_BYTES_MAX: u64 = 256 << 20;
/// A durable commit that has replaced more than this is followed by one that frees those pages.
const UNRECLAIMED_BYTES_MAX: u64 = 10 << 20;
/// Volatile pages are synced in amounts of this size, so that no fsync takes long.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;
/// A file that only grows stays below this many times the space that its rows need.
const EXCESS_FACTOR: u64 = 4;

/// Calls redb, and tells damage from other failures. It panics on some damage, such as truncation.
fn call<T>(file: &PageFile, work: impl FnOnce() -> Result<T, redb::Error>) -> io::Result<T> {
    let error = match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(value)) => return Ok(value),
        Ok(Err(redb::Error::Io(error))) => error,
        Ok(Err(error @ redb::Error::Corrupted(_))) => damaged(error.to_string()),
        Ok(Err(error)) => io::Error::other(error),
        Err(panic) => damaged(format!("the database panicked: {}", panic_message(panic.as_ref()))),
    };
    Err(file.fail(error))
}

pub(crate) fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// What [`Database::settle`] has left to do.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Unsettled {
    Nothing,
    /// The last commit holds a whole slot, which may become durable.
    Volatile,
    Durable,
}

/// Dropping it loses the writes since the last durable commit, and makes its readers fail.
pub(crate) struct Database {
    /// `None` only while it is dropped.
    redb: Option<redb::Database>,
    file: Arc<PageFile>,
    /// The file's name until [`Database::install`].
    unfinished: Option<PathBuf>,
    /// An upper bound on the pages that were replaced since the last durable commit.
    replaced_bytes: u64,
    /// The same for the pages that the last commit has left to the next, or 0 if it was volatile.
    unreclaimed_bytes: u64,
    unsettled: Unsettled,
    /// The size of redb's own cache.
    redb_bytes: u64,
    /// Whether a commit stays volatile however many pages it keeps from reuse. Rule H20.
    pub(crate) defers_durability: bool,
    /// Each commit stores them. Release 0.1.4 leaves them out, so they never outlast its writes.
    fingerprints: Fingerprints,
}

impl Database {
    /// Opens the database in `dir`, or creates an empty one with these fingerprints.
    pub(crate) fn open(
        dir: &Path,
        cache_bytes: usize,
        fingerprints: Fingerprints,
    ) -> io::Result<Self> {
        if !fs::exists(dir.join(TABLES))? {
            let mut database = Self::create(dir, cache_bytes, fingerprints)?;
            database.install(Slot::ZERO, &Summary::default())?;
            return Ok(database);
        }

        remove_if_present(&dir.join(UNFINISHED))?;
        let file = File::options().read(true).write(true).open(dir.join(TABLES))?;
        read_header(&file, &mut [])?;
        // The last run may have ended between a rename and its fsync.
        fs::sync_dir(dir)?;

        let file = PageFile::new(file, Caches::within(cache_bytes))?;
        Self::on(Backend(Arc::clone(&file)), file, cache_bytes)?.with_stored_fingerprints()
    }

    /// Opens the database in `dir` without changing any file.
    pub(crate) fn open_read_only(dir: &Path, cache_bytes: usize) -> io::Result<Self> {
        let file = File::open(dir.join(TABLES))?;
        read_header(&file, &mut [])?;

        let file = PageFile::new(file, Caches::within(cache_bytes))?;
        let overlay = Overlay::new(Backend(Arc::clone(&file)))?;
        Self::on(overlay, file, cache_bytes)?.with_stored_fingerprints()
    }

    /// Begins a database that is deleted again unless it is installed.
    pub(crate) fn create(
        dir: &Path,
        cache_bytes: usize,
        fingerprints: Fingerprints,
    ) -> io::Result<Self> {
        let path = dir.join(UNFINISHED);
        remove_if_present(&path)?;

        let file = PageFile::new(private::create_env_file(&path)?, Caches::within(cache_bytes))?;
        let mut database = Self::on(Backend(Arc::clone(&file)), file, cache_bytes)?;
        database.unfinished = Some(path);
        database.fingerprints = fingerprints;
        Ok(database)
    }

    /// Begins a database whose file loses its name at once, so that a crash frees its space too.
    pub(crate) fn temporary(dir: &Path, name: &str, cache_bytes: usize) -> io::Result<Self> {
        let path = dir.join(name);
        remove_if_present(&path)?;

        let file = PageFile::new(private::create_env_file(&path)?, Caches::within(cache_bytes))?;
        fs::remove_file(&path)?;
        fs::sync_dir(dir)?;
        Self::on(Backend(Arc::clone(&file)), file, cache_bytes)
    }

    /// Deletes the installed database of `dir`.
    pub(crate) fn delete(dir: &Path) -> io::Result<()> {
        remove_if_present(&dir.join(TABLES))?;
        fs::sync_dir(dir)
    }

    fn on(
        backend: impl redb::StorageBackend,
        file: Arc<PageFile>,
        cache_bytes: usize,
    ) -> io::Result<Self> {
        let redb_bytes = Caches::within(cache_bytes).redb;
        let redb = call(&file, || {
            Ok(redb::Builder::new().set_cache_size(redb_bytes).create_with_backend(backend)?)
        })?;
        let fingerprints = Fingerprints::new();
        Ok(Self {
            redb: Some(redb),
            file,
            unfinished: None,
            replaced_bytes: 0,
            unreclaimed_bytes: 0,
            unsettled: Unsettled::Nothing,
            redb_bytes: redb_bytes as u64,
            defers_durability: false,
            fingerprints,
        })
    }

    fn with_stored_fingerprints(mut self) -> io::Result<Self> {
        self.fingerprints = self.reader()?.fingerprints()?;
        Ok(self)
    }

    pub(crate) fn fingerprints(&self) -> &Fingerprints {
        &self.fingerprints
    }

    /// Durably records the types that have read all rows. The database must have no reader.
    pub(crate) fn set_fingerprints(&mut self, fingerprints: Fingerprints) -> io::Result<()> {
        if fingerprints == self.fingerprints {
            return Ok(());
        }

        // After a long key, release 0.1.4 may have filled the disk with pages that no commit uses.
        let (slot, summary) = self.reader()?.progress()?;
        let needed: u64 = summary.tables.values().map(|table| file_bytes(table.totals)).sum();
        if self.fingerprints.is_empty()
            && self.file.len()? > EXCESS_FACTOR * (needed + REPLACED_BYTES_MIN)
        {
            self.shrink()?;
        }

        self.fingerprints = fingerprints;
        self.write(&[], slot, &summary, Durability::Immediate)
    }

    /// Returns the file's free space to the file system.
    fn shrink(&mut self) -> io::Result<()> {
        tracing::info!("compacting the tables, whose file is mostly unused");
        let redb = self.redb.as_mut().expect("it has not been dropped");

        self.file.order_commits(true)?;
        call(&self.file, || Ok(redb.compact(CompactionMode::Balanced)?))?;
        self.file.order_commits(false)
    }

    /// Makes a new database durable, and lets it replace the directory's atomically.
    pub(crate) fn install(&mut self, slot: Slot, summary: &Summary) -> io::Result<()> {
        self.install_over(None, slot, summary)
    }

    /// Like [`Database::install`]. Closes `old` if the file system cannot replace an open file.
    pub(crate) fn install_over(
        &mut self,
        old: Option<&PageFile>,
        slot: Slot,
        summary: &Summary,
    ) -> io::Result<()> {
        self.write(&[], slot, summary, Durability::Immediate)?;

        let path = self.unfinished.take().expect("a database is installed once");
        let rename = || fs::rename(&path, path.with_file_name(TABLES));
        match (rename(), old) {
            (Err(error), Some(old)) if error.kind() == ErrorKind::PermissionDenied => {
                old.close();
                rename()?;
            }
            (renamed, _) => renamed?,
        }
        fs::sync_dir(path.parent().expect("the file is in a directory"))
    }

    fn redb(&self) -> &redb::Database {
        self.redb.as_ref().expect("it has not been dropped")
    }

    /// Fails if any use of the file has failed.
    pub(crate) fn check(&self) -> io::Result<()> {
        self.file.check()
    }

    /// Returns a reader of the last commit.
    pub(crate) fn reader(&self) -> io::Result<Reader> {
        let entries = call(&self.file, || Ok(self.redb().begin_read()?.open_table(ENTRIES)?))?;
        Ok(Reader { entries, file: Arc::clone(&self.file) })
    }

    /// Commits some sorted changes of a later slot. The next [`Database::write`] must complete that slot.
    pub(crate) fn write_ahead(&mut self, changes: &[(Bytes, Change)]) -> io::Result<()> {
        self.unsettled = Unsettled::Nothing;
        if core::mem::take(&mut self.unreclaimed_bytes) > UNRECLAIMED_BYTES_MAX {
            // The last commit is durable, and this one has the same rows.
            call(&self.file, || commit(self.redb().begin_write()?, true))?;
        }

        self.replaced_bytes += call(&self.file, || {
            let transaction = self.redb().begin_write()?;
            let replaced_bytes = write_rows(&mut transaction.open_table(ENTRIES)?, changes)?;
            commit(transaction, false)?;
            Ok(replaced_bytes)
        })?;

        if self.file.unsynced_bytes() > UNSYNCED_BYTES_MAX {
            self.file.sync()?;
        }
        Ok(())
    }

    /// Commits `changes`, which are sorted by key, with at least the given durability.
    pub(crate) fn write(
        &mut self,
        changes: &[(Bytes, Change)],
        slot: Slot,
        summary: &Summary,
        durability: Durability,
    ) -> io::Result<()> {
        let progress = (slot.number(), summary, &self.fingerprints);
        let mut progress = postcard::to_vec(&progress).map_err(io::Error::other)?;
        // A release that does not maintain one of these leaves it out, and thereby marks it as stale.
        let lists = (&summary.indexes, &summary.sorted);
        postcard::to_extend(&lists, &mut progress).map_err(io::Error::other)?;
        progress.extend(summary.outcomes.encode());
        let limit =
            (summary.totals().bytes / REPLACED_SHARE).clamp(REPLACED_BYTES_MIN, REPLACED_BYTES_MAX);

        self.unsettled = Unsettled::Nothing;
        let (replaced_bytes, is_durable) = call(&self.file, || {
            let transaction = self.redb().begin_write()?;
            let mut entries = transaction.open_table(ENTRIES)?;
            entries.insert(PROGRESS, &progress[..])?;
            if entries.get(DIVIDER)?.is_none() {
                entries.insert(DIVIDER, &[][..])?;
            }

            let replaced_bytes = self.replaced_bytes + write_rows(&mut entries, changes)?;
            drop(entries);

            let is_due = replaced_bytes > limit && !self.defers_durability;
            let is_durable = matches!(durability, Durability::Immediate) || is_due;
            commit(transaction, is_durable)?;
            Ok((replaced_bytes, is_durable))
        })?;
        self.replaced_bytes = if is_durable { 0 } else { replaced_bytes };
        self.unreclaimed_bytes = replaced_bytes - self.replaced_bytes;
        self.file.drain()?;

        // Reads of a smaller state do not miss redb's cache.
        if summary.totals().bytes > self.redb_bytes && (is_durable || !self.defers_durability) {
            self.unsettled = if is_durable { Unsettled::Durable } else { Unsettled::Volatile };
        }
        Ok(())
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.unsettled == Unsettled::Nothing
    }

    /// Makes reads fast again after a flush, with commits that change no row.
    ///
    /// After a volatile commit, each miss in redb's cache tries the locks of its 131 write buffers. A
    /// durable commit that frees pages ends with a volatile one of redb's own, so another must follow.
    pub(crate) fn settle(&mut self) -> io::Result<()> {
        let commits = match core::mem::replace(&mut self.unsettled, Unsettled::Nothing) {
            Unsettled::Nothing => return Ok(()),
            Unsettled::Volatile => 2,
            Unsettled::Durable => 1,
        };
        for _ in 0..commits {
            call(&self.file, || commit(self.redb().begin_write()?, true))?;
        }
        self.replaced_bytes = 0;
        self.unreclaimed_bytes = 0;
        Ok(())
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // redb commits when it is dropped, even after a failure. The closed file refuses that.
        self.file.close();
        let redb = self.redb.take();
        let _dropped = catch_unwind(AssertUnwindSafe(|| drop(redb)));

        if let Some(path) = &self.unfinished {
            // The next start tries again.
            let _removed = fs::remove_file(path);
        }
    }
}

/// Returns the lengths of the parts that are cut from the start of a value. The rest stays in its
/// row. redb rounds each entry up to a power of two, so a whole value could take twice its length.
///
/// Each part repeats the key, so a value with a long key is not cut.
fn part_lengths(key: &[u8], len: usize) -> impl Iterator<Item = usize> + use<> {
    let overhead = key.len() + PART_OVERHEAD;
    let mut rest = len;
    core::iter::from_fn(move || {
        if overhead >= PAGE_BYTES / 4 {
            return None;
        }

        let needed = rest + overhead;
        let rounded = needed.next_power_of_two();
        // A row of over half a page would make its neighbours split their page early.
        let is_last = rounded == PAGE_BYTES
            || (PAGE_BYTES..=PART_PAGE_BYTES_MAX).contains(&rounded) && rounded - needed <= len / 8;
        let part = if is_last {
            rest
        } else if needed > PAGE_BYTES {
            (rounded / 2).min(PART_PAGE_BYTES_MAX) - overhead
        } else {
            return None;
        };

        rest -= part;
        Some(part)
    })
}

/// Estimates the space that a table takes in a new file, as if all its rows had the same length.
pub(crate) fn file_bytes(totals: Totals) -> u64 {
    let mut rest = totals.bytes.div_ceil(totals.rows.max(1)) as usize;
    let mut in_parts = 0;
    for part in part_lengths(&[], rest) {
        rest -= part;
        in_parts += (part + PART_OVERHEAD).next_power_of_two();
    }

    // The pages of rows are about three quarters full.
    totals.rows * (in_parts + (rest + ROW_OVERHEAD) * 4 / 3) as u64
}

fn part_key(key: &[u8], index: usize) -> Vec<u8> {
    [&[PART], &key[1..], &(index as u32).to_le_bytes()].concat()
}

/// Splits a row's entry into its head and the end of its value.
fn split_entry(mut entry: &[u8]) -> (Head, &[u8]) {
    (Head { hash: entry.get_u64_le(), len: entry.get_u32_le() as usize }, entry)
}

fn commit(mut transaction: redb::WriteTransaction, is_durable: bool) -> Result<(), redb::Error> {
    if is_durable {
        // This commits in two phases. Without it, redb reads the whole file after a crash.
        transaction.set_quick_repair(true);
    } else {
        transaction.set_durability(Durability::None)?;
    }
    Ok(transaction.commit()?)
}

/// Writes sorted changes, and returns an upper bound on the bytes of the pages that they replace.
fn write_rows(entries: &mut Table<'_>, changes: &[(Bytes, Change)]) -> Result<u64, redb::Error> {
    let _replacing = Replacing::begin();
    // redb splits a full page in the middle, so ascending keys would leave all pages half
    // empty. Every third row is held back, and then goes into those pages.
    let first = changes.chunks(3).flat_map(|three| three.iter().step_by(2));
    let mut replaced_bytes = 0;
    let mut entry = Vec::new();
    let mut previous_len = 0;
    for (key, change) in first.chain(changes.iter().skip(1).step_by(3)) {
        // New rows tend to follow new rows, and would be searched for twice.
        let expects_row = previous_len > 0;
        previous_len = write_row(entries, key, change.as_ref(), expects_row, &mut entry)?;
        replaced_bytes += (PAGE_BYTES.max(KEY_COPIES * key.len()) + previous_len) as u64;
    }
    Ok(replaced_bytes)
}

/// Writes or removes a row, and returns the length of its previous value. `entry` is a buffer to reuse.
fn write_row(
    entries: &mut Table<'_>,
    key: &[u8],
    row: Option<&Row>,
    expects_row: bool,
    entry: &mut Vec<u8>,
) -> Result<usize, redb::Error> {
    let mut parts = 0;
    let previous = if let Some(Row { value, hash }) = row {
        let len =
            u32::try_from(value.len()).map_err(|_| redb::Error::ValueTooLarge(value.len()))?;
        let mut rest = &value[..];
        for part_len in part_lengths(key, value.len()) {
            entries.insert(&part_key(key, parts)[..], &rest[..part_len])?;
            rest.advance(part_len);
            parts += 1;
        }

        entry.clear();
        entry.extend_from_slice(&hash.to_le_bytes());
        entry.extend_from_slice(&len.to_le_bytes());
        entry.extend_from_slice(rest);
        match expects_row.then(|| overwrite(entries, key, entry)).transpose()?.flatten() {
            Some(head) => Some(head),
            None => entries.insert(key, &entry[..])?.map(|old| split_entry(old.value()).0),
        }
    } else {
        entries.remove(key)?.map(|old| split_entry(old.value()).0)
    };

    let previous_len = previous.map_or(0, |head| head.len);
    for index in parts..part_lengths(key, previous_len).count() {
        entries.remove(&part_key(key, index)[..])?;
    }
    Ok(previous_len)
}

/// Replaces an entry that is at least as long, if there is one, and returns its head. This copies
/// the pages on its path, which an insert would rebuild entry by entry.
fn overwrite(entries: &mut Table<'_>, key: &[u8], new: &[u8]) -> Result<Option<Head>, redb::Error> {
    let Some(mut old) = entries.get_mut(key)? else { return Ok(None) };
    // Only an insert splits a page, or shrinks one.
    if !(new.len()..PAGE_BYTES.saturating_sub(key.len() + ROW_OVERHEAD))
        .contains(&old.value().len())
    {
        return Ok(None);
    }

    let (head, _) = split_entry(old.value());
    old.insert(new)?;
    Ok(Some(head))
}

/// One end of a range.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum End {
    Front,
    Back,
}

impl End {
    pub(crate) fn next<I: DoubleEndedIterator>(self, mut items: I) -> Option<I::Item> {
        match self {
            Self::Front => items.next(),
            Self::Back => items.next_back(),
        }
    }
}

/// A position in a range of a [`Reader`].
pub(crate) struct Cursor(redb::OwnedRange<Slice, Slice>);

/// A key in its page.
pub(crate) struct StoredKey(redb::OwnedAccessGuard<Slice>);

impl StoredKey {
    pub(crate) fn bytes(&self) -> &[u8] {
        self.0.value()
    }
}

/// A row whose parts have not been read.
pub(crate) struct Entry(redb::OwnedAccessGuard<Slice>);

impl Entry {
    pub(crate) fn head(&self) -> Head {
        split_entry(self.0.value()).0
    }
}

/// The rows of one commit. While it exists, redb reuses no page that later commits replace.
pub(crate) struct Reader {
    entries: redb::ReadOnlyTable<Slice, Slice>,
    pub(crate) file: Arc<PageFile>,
}

impl Reader {
    pub(crate) fn progress(&self) -> io::Result<(Slot, Summary)> {
        let entry = self.entry(PROGRESS)?;
        let progress =
            entry.as_ref().and_then(|entry| postcard::take_from_bytes(entry.0.value()).ok());
        let ((slot, summary), rest) =
            progress.ok_or_else(|| damaged("the tables have no summary"))?;

        let ((_, indexes), rest): ((Fingerprints, Indexes), _) =
            postcard::take_from_bytes(rest).unwrap_or_default();
        let (sorted, rest): (SortedKeys, _) = postcard::take_from_bytes(rest).unwrap_or_default();
        let outcomes = Outcomes::decode(rest);
        Ok((Slot::new(slot), Summary { indexes, sorted, outcomes, ..summary }))
    }

    fn fingerprints(&self) -> io::Result<Fingerprints> {
        let progress: Option<(u64, Summary, Fingerprints)> =
            self.entry(PROGRESS)?.and_then(|entry| postcard::from_bytes(entry.0.value()).ok());
        Ok(progress.map_or_default(|(_, _, fingerprints)| fingerprints))
    }

    pub(crate) fn entry(&self, key: &[u8]) -> io::Result<Option<Entry>> {
        call(&self.file, || Ok(self.entries.get_owned(key)?.map(Entry)))
    }

    /// Returns a row's value, which stays in its page unless it has parts.
    pub(crate) fn value<'a>(&self, key: &[u8], entry: &'a Entry) -> io::Result<Cow<'a, [u8]>> {
        let (Head { len, .. }, rest) = split_entry(entry.0.value());
        if rest.len() == len {
            return Ok(Cow::Borrowed(rest));
        }

        let mut value = Vec::with_capacity(len);
        for index in 0..part_lengths(key, len).count() {
            let part = self.entry(&part_key(key, index))?;
            value.extend_from_slice(part.ok_or_else(|| damaged("a value lacks a part"))?.0.value());
        }

        value.extend_from_slice(rest);
        Ok(Cow::Owned(value))
    }

    pub(crate) fn cursor(&self, bounds: (Bound<&[u8]>, Bound<&[u8]>)) -> io::Result<Cursor> {
        call(&self.file, || Ok(Cursor(self.entries.range_owned(bounds)?)))
    }

    pub(crate) fn advance(
        &self,
        cursor: &mut Cursor,
        end: End,
    ) -> io::Result<Option<(StoredKey, Entry)>> {
        call(&self.file, || {
            let next = end.next(&mut cursor.0).transpose()?;
            Ok(next.map(|(key, entry)| (StoredKey(key), Entry(entry))))
        })
    }
}
