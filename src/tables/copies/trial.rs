//! Runs the pending migrations on a scratch copy of the rows. Every function blocks on the disk.
//!
//! # Invariants
//!
//! - The replica's tables are only read, and the copy's views cannot report to its health.
//! - The copy takes a fixed amount of memory, and its file never outlives the process.

use core::sync::atomic::AtomicBool;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use paxos_env::fs;
use redb::Durability;

use crate::equal_states::migration_step::{Build, MigrationStep};
use crate::tables::api::panics::Panics;
use crate::tables::api::progress::{PROGRESS, Phase};
use crate::tables::api::schema::Schema;
use crate::tables::api::transaction::Transaction;
use crate::tables::api::view::View;
use crate::tables::indexes::outlook;
use crate::tables::replica::store::Store;
use crate::tables::storage::database::{Database, file_bytes};
use crate::tables::storage::open_copy::OpenCopy;
use crate::tables::storage::rows::{IndexSummary, Layer, PREFIX_BYTES, Row, Summary};
use crate::tables::storage::state::State;
use crate::types::machine::migrations::{OnProgress, TrialReport};

/// The name of the temporary file, until it is open.
const SCRATCH: &str = "tables.trial";
/// Few, because rows may be long, and a step that fails has read its other keys in vain.
const STEP_ROWS: u16 = 16;
const LISTED_ROWS_MAX: usize = 100;
const CAUSE_CHARS_MAX: usize = 1000;
/// One part in this many of the disk stays free for the node, up to the limit.
const RESERVE_SHARE: u64 = 10;
const RESERVE_BYTES_MAX: u64 = 1 << 30;

pub(crate) struct Trial {
    state: State,
    database: Database,
    dir: PathBuf,
    schema: Arc<Schema>,
    buffer_bytes: usize,
    level: u32,
}

impl Trial {
    /// Copies the current rows, and derives their indexes.
    pub(crate) fn copy(store: &Store, on_progress: OnProgress<'_>) -> io::Result<Self> {
        let (copy, summary) = store.open_copy();
        let names = store.schema.indexes.iter().map(|index| index.keys.name.to_owned());
        let indexes = names.map(|name| (name, IndexSummary::default())).collect();
        let unindexed = Summary { indexes, ..Summary::clone(&summary) };
        let mut trial = Self {
            state: State { summary: unindexed.into(), ..State::default() },
            database: Database::temporary(&store.dir, SCRATCH, store.buffer_bytes)?,
            dir: store.dir.to_path_buf(),
            schema: Arc::clone(&store.schema),
            buffer_bytes: store.buffer_bytes,
            level: store.level(),
        };

        let tables = summary.tables.values().map(|table| table.totals);
        let totals = tables.chain(summary.indexes.values().map(|index| index.totals));
        // A move holds its rows twice.
        trial.check_room(2 * totals.map(file_bytes).sum::<u64>())?;

        while trial.copy_some(&copy)? {
            on_progress("copying the rows")?;
        }
        Ok(trial)
    }

    /// Returns whether any rows may be left.
    fn copy_some(&mut self, copy: &OpenCopy) -> io::Result<bool> {
        let mut rows = Layer::default();
        let has_more = copy.read(&mut |key, value, hash| {
            let row = Row { value: Bytes::copy_from_slice(value), hash };
            rows.replace(Bytes::copy_from_slice(key), Some(Some(row)));
            rows.weight() <= self.buffer_bytes
        })?;

        let mut tx = Transaction::on(self.view());
        for (key, row) in rows.changes() {
            let mut tables = self.schema.tables.iter();
            if let Some(table) = tables.find(|table| key.starts_with(&table.prefix)) {
                tx.update_indexes(table.position, key, [None, row.as_ref()]);
            }
        }
        tx.view.state.layers.push(rows.into());
        self.commit(tx)?;
        Ok(has_more)
    }

    /// Ends the migrations that the level allows, and then those that a raise would begin.
    pub(crate) fn run(
        mut self,
        build: Build,
        report: &mut TrialReport,
        on_progress: OnProgress<'_>,
    ) -> io::Result<()> {
        let first_level = self.level;
        for level in [first_level, self.schema.level] {
            self.level = level;
            while let Some(progress) = self.describe_progress() {
                on_progress(&progress)?;
                self.step(build, report)?;
            }
        }

        report.warnings.extend(outlook::duplicates(&self.schema, &self.state, first_level)?);
        Ok(())
    }

    /// Returns `None` if all migrations that the level allows have ended.
    fn describe_progress(&self) -> Option<String> {
        let (declared, progress) = self.view().next_migration()?;
        let name = declared.migration.name();
        Some(format!("trying {name:?}: {} rows have passed", progress.visited))
    }

    fn step(&mut self, build: Build, report: &mut TrialReport) -> io::Result<()> {
        let mut view = self.view();
        view.refusal = Some(OnceLock::new());
        view.is_panic = cfg!(panic = "unwind").then(AtomicBool::default);
        Panics::forget_place();

        let mut tx = Transaction::on(view);
        if let Err(obstacle) = tx.take_step(MigrationStep { rows: STEP_ROWS, build }) {
            report.failed += 1;
            if report.failures.len() < LISTED_ROWS_MAX {
                report.failures.push(obstacle.cause.chars().take(CAUSE_CHARS_MAX).collect());
            }
            skip(&mut tx, obstacle.key);
        }
        self.commit(tx)
    }

    fn view(&self) -> View {
        let mut view = View::new(self.state.clone(), Arc::clone(&self.schema), None);
        view.level = self.level;
        view
    }

    fn commit(&mut self, tx: Transaction) -> io::Result<()> {
        self.state = tx.finish()?;
        self.state.merge_layers(0);
        if self.state.weight() > self.buffer_bytes {
            self.check_room(self.state.weight() as u64)?;
            let changes = self.state.changes();
            self.state = self.state.write(&changes, &mut self.database, Durability::None)?;
        }
        Ok(())
    }

    fn check_room(&self, bytes: u64) -> io::Result<()> {
        let space = fs::space(&self.dir)?;
        let needed = bytes + (space.total_bytes / RESERVE_SHARE).min(RESERVE_BYTES_MAX);
        if space.free_bytes >= needed {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "a copy of the rows needs {needed} free bytes, but the disk has {}; free space, or ask \
             another node",
            space.free_bytes
        )))
    }
}

/// Lets the current migration go on after the row at which it is blocked.
fn skip(tx: &mut Transaction, key: Bytes) {
    let (declared, mut progress) = tx.next_migration().expect("a blocked migration has not ended");
    progress.cursor = Some(key[PREFIX_BYTES..].to_vec());
    progress.is_paused = false;

    // A move ends only when both tables have the same rows. It is still paused, so this converts none.
    if declared.target.is_some() && progress.phase == Phase::Visiting {
        tx.write(declared.source, key, None, None);
    }
    tx.insert(PROGRESS, declared.migration.name(), &progress);
}
