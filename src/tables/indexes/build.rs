//! Verifies and builds the indexes of a database, before it is used. Every function blocks on the disk.
//!
//! # Invariants
//!
//! - A commit lists an index only if it has exactly the entries of that commit's rows.
//! - A build takes a fixed amount of memory, because it sorts in a temporary file.

use core::ops::Bound;
use std::io;
use std::path::Path;

use bytes::Bytes;
use paxos_core::ids::Slot;
use redb::Durability;

use crate::base::long_work::LongWork;
use crate::tables::api::index::DeclaredIndex;
use crate::tables::api::schema::{Schema, starting_with};
use crate::tables::storage::database::{Database, End};
use crate::tables::storage::rows::{
    Change, ENTRY, IndexSummary, Indexes, PREFIX_BYTES, Row, Summary, Totals,
};
use crate::tables::storage::saved::SavedRows;
use crate::tables::storage::state::State;
use crate::types::codec::program::covers_shared_libraries;

/// The number of rows at the ends of a table that every start reads.
pub(crate) const SAMPLE_ROWS: u64 = 16;
/// Every start verifies the indexes of a table with at most this many rows.
const SMALL_ROWS_MAX: u64 = 10_000;
/// The name of the temporary file, until it is open.
const SORTED: &str = "tables.sorted";
/// The memory that an entry takes beside its key.
const ENTRY_OVERHEAD: usize = 96;

/// Deletes all indexes but those that are [`verified`], and builds the missing ones. `on_bad_row`
/// gets the error of a row without keys. If it accepts that, the index is left unusable.
pub(crate) fn update(
    dir: &Path,
    schema: &Schema,
    database: &mut Database,
    indexes: Indexes,
    memory_bytes: usize,
    on_bad_row: &dyn Fn(io::Error) -> io::Result<()>,
) -> io::Result<()> {
    let state = State::of(database)?;
    let is_valid = |index: &&DeclaredIndex| indexes.contains_key(index.keys.name);
    let (valid, missing): (Vec<_>, Vec<_>) = schema.indexes.iter().partition(is_valid);

    let mut unused = stored_prefixes(&state)?;
    unused.retain(|prefix| valid.iter().all(|index| index.keys.prefix != prefix[..]));
    if unused.is_empty() && missing.is_empty() && indexes == state.summary.indexes {
        return Ok(());
    }

    let mut summary = Summary { indexes, ..Summary::clone(&state.summary) };
    for index in &missing {
        summary.sorted.remove(&index.keys.prefix);
    }
    let mut builder = Builder { database, slot: state.slot, summary, memory_bytes };
    drop(state);
    for prefix in unused {
        builder.delete(&prefix)?;
    }
    for index in missing {
        match builder.build(dir, schema, index) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                on_bad_row(error)?;
                let summary =
                    IndexSummary { program: IndexSummary::UNUSABLE, totals: Totals::default() };
                builder.summary.indexes.insert(index.keys.name.to_owned(), summary);
            }
            built => built?,
        }
    }
    builder.write(&[], Durability::Immediate)
}

/// Returns the stored indexes whose entries are those that this program would derive.
pub(crate) fn verified(schema: &Schema, state: &State) -> io::Result<Indexes> {
    let mut verified = Indexes::new();
    for index in &schema.indexes {
        let name = index.keys.name;
        let Some(stored) = state.summary.indexes.get(name) else { continue };

        // Nothing tells whether a function has changed, but it cannot have in the same build.
        let program = program_for(schema, index, &state.summary);
        let is_valid = if program.is_some() && stored.program == program {
            has_sample_entries(schema, index, state)?
        } else {
            derive_all(schema, index, state, "verifying an index", |_| Ok(()))? == stored.totals
        };
        if is_valid {
            verified.insert(name.to_owned(), IndexSummary { program, ..*stored });
        }
    }
    Ok(verified)
}

/// Identifies the build, unless every start verifies the indexes, as it does for a small table.
fn program_for(schema: &Schema, index: &DeclaredIndex, summary: &Summary) -> Option<u64> {
    let rows = summary.totals_of(schema.tables[index.table].name).rows;
    (rows > SMALL_ROWS_MAX && covers_shared_libraries()).then(schema.program).flatten()
}

fn has_sample_entries(schema: &Schema, index: &DeclaredIndex, state: &State) -> io::Result<bool> {
    let table = &schema.tables[index.table];
    let mut scan = state.scan(table.bounds());
    for end in [End::Front, End::Back].into_iter().cycle().take(SAMPLE_ROWS as usize) {
        let Some((key, row)) = scan.next(end)? else { break };
        for (entry, _) in index.entries(&key, &*table.decode_row(&key, &row)?)? {
            if state.head(&entry)?.is_none() {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Passes the entries of all rows to `visit`, and returns their sums.
fn derive_all(
    schema: &Schema,
    index: &DeclaredIndex,
    state: &State,
    activity: &str,
    mut visit: impl FnMut((Bytes, Row)) -> io::Result<()>,
) -> io::Result<Totals> {
    let table = &schema.tables[index.table];
    let mut progress = Progress::new(index, activity, state.summary.totals_of(table.name).rows);
    let mut totals = Totals::default();

    let mut scan = state.scan(table.bounds());
    while let Some((key, row)) = scan.next(End::Front)? {
        progress.advance();
        let at_row =
            |error| table.error(format_args!("at the row {}, {error}", table.show_key(&key)));
        for entry in index.entries(&key, &*table.decode_row(&key, &row)?).map_err(at_row)? {
            totals = totals.plus(Totals::of(&entry.0, entry.1.head()));
            visit(entry)?;
        }
    }
    Ok(totals)
}

/// Returns the prefix of each index that has entries.
fn stored_prefixes(state: &State) -> io::Result<Vec<Vec<u8>>> {
    let mut prefixes = Vec::new();
    let mut start = Bytes::from_static(&[ENTRY]);
    let end = Bound::Excluded(Bytes::from_static(&[ENTRY + 1]));
    while let Some(key) = state.scan((Bound::Included(start), end.clone())).next_key(End::Front)? {
        prefixes.push(key[..PREFIX_BYTES].to_vec());
        start = [&key[..PREFIX_BYTES], &[crate::tables::api::key::PAST]].concat().into();
    }
    Ok(prefixes)
}

struct Builder<'a> {
    database: &'a mut Database,
    slot: Slot,
    summary: Summary,
    memory_bytes: usize,
}

impl Builder<'_> {
    fn write(&mut self, changes: &[(Bytes, Change)], durability: Durability) -> io::Result<()> {
        self.database.write(changes, self.slot, &self.summary, durability)
    }

    fn delete(&mut self, prefix: &[u8]) -> io::Result<()> {
        loop {
            let state = State::of(self.database)?;
            let mut scan = state.scan(starting_with(prefix.to_vec()));
            let next = || Ok(scan.next_key(End::Front)?.map(|key| (key, None)));
            let chunk = Chunk::fill(self.memory_bytes / 4, next)?;
            drop(scan);
            drop(state);

            if chunk.is_empty() {
                return Ok(());
            }
            self.write(&chunk, Durability::None)?;
        }
    }

    /// Writes the entries in order, because any other would rewrite most pages in every commit.
    fn build(&mut self, dir: &Path, schema: &Schema, index: &DeclaredIndex) -> io::Result<()> {
        let mut runs = SavedRows::new(dir.join(SORTED), "sort the entries of an index");
        let mut run = Chunk::default();
        let state = State::of(self.database)?;
        let totals = derive_all(schema, index, &state, "building an index: reading", |entry| {
            run.push((entry.0, Some(entry.1)));
            if run.bytes < self.memory_bytes { Ok(()) } else { run.move_to(&mut runs) }
        })?;
        run.move_to(&mut runs)?;
        drop(state);

        let mut progress = Progress::new(index, "building an index: writing", totals.rows);
        loop {
            let chunk = Chunk::fill(self.memory_bytes / 4, || runs.take_first(None))?;
            if chunk.is_empty() {
                break;
            }
            self.write(&chunk, Durability::None)?;
            for _ in &chunk {
                progress.advance();
            }
        }

        let summary = IndexSummary { program: program_for(schema, index, &self.summary), totals };
        self.summary.indexes.insert(index.keys.name.to_owned(), summary);
        Ok(())
    }
}

/// Entries in memory.
#[derive(Default)]
struct Chunk {
    entries: Vec<(Bytes, Change)>,
    bytes: usize,
}

impl Chunk {
    fn push(&mut self, entry: (Bytes, Change)) {
        self.bytes += entry.0.len() + ENTRY_OVERHEAD;
        self.entries.push(entry);
    }

    /// Takes at least one entry, if there is any.
    fn fill(
        bytes_max: usize,
        mut next: impl FnMut() -> io::Result<Option<(Bytes, Change)>>,
    ) -> io::Result<Vec<(Bytes, Change)>> {
        let mut chunk = Self::default();
        while chunk.bytes <= bytes_max
            && let Some(entry) = next()?
        {
            chunk.push(entry);
        }
        Ok(chunk.entries)
    }

    fn move_to(&mut self, runs: &mut SavedRows) -> io::Result<()> {
        let mut entries = core::mem::take(self).entries;
        entries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        runs.append(entries.into_iter().map(Ok))
    }
}

/// Logs the progress of a pass that is long enough to delay the start.
struct Progress<'a> {
    index: &'static str,
    activity: &'a str,
    done: u64,
    total: u64,
    work: LongWork,
}

impl<'a> Progress<'a> {
    fn new(index: &DeclaredIndex, activity: &'a str, total: u64) -> Self {
        Self { index: index.keys.name, activity, done: 0, total, work: LongWork::begin() }
    }

    fn advance(&mut self) {
        let Self { index, activity, done, total, .. } = *self;
        if self.work.is_report_due() {
            tracing::info!(index, done, total, "{activity}");
        }
        self.done += 1;
    }
}
