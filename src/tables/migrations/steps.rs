//! Applies the steps of migrations, and repeats writes in the new table of a move. Rule W6.
//!
//! # Invariants
//!
//! - While a move runs, the new table holds exactly the converted rows that it has passed.
//! - While it is paused, no result depends on its function, so replicas with different functions agree.
//! - A step without a build does exactly what it did in release 0.1.5.

use core::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use crate::equal_states::migration_step::{Build, MigrationStep};
use crate::tables::api::migration::{DeclaredMigration, Obstacle};
use crate::tables::api::progress::{PROGRESS, Phase, Progress, Step};
use crate::tables::api::schema::{Declared, NewRow};
use crate::tables::api::transaction::Transaction;
use crate::tables::storage::database::End;
use crate::tables::storage::rows::{PREFIX_BYTES, Row};

pub(crate) const STEP_ROWS_MAX: u16 = 1000;
/// A step keeps the values up to this length from the scan for its keys. It looks the others up.
const KEPT_VALUE_BYTES_MAX: usize = 1024;

/// The keys of a step, each with its row before the step if that is short.
type Scanned = Vec<(Bytes, Option<Row>)>;

impl Transaction {
    /// Raises these tables to `level`, and runs its migrations to their end, in a unit test.
    ///
    /// # Panics
    ///
    /// Panics if a migration cannot end, or if the tables are not those of [`Transaction::new`].
    pub fn run_migrations(&mut self, level: u32) {
        assert!(self.refusal.is_none(), "a node runs its migrations by itself");
        self.view.level = level;
        while self.next_migration().is_some() {
            self.migrate(STEP_ROWS_MAX).unwrap_or_else(|reason| panic!("{reason}"));
        }
    }

    /// Takes a step in tables that are only in memory.
    pub(crate) fn migrate(&mut self, rows: u16) -> Result<(), String> {
        self.take_step(MigrationStep { rows, build: Build(1) }).map_err(|obstacle| obstacle.cause)
    }

    /// Takes one step of the current migration, if there is one.
    pub(crate) fn take_step(&mut self, step: MigrationStep) -> Result<(), Obstacle> {
        let Some((declared, mut progress)) = self.next_migration() else { return Ok(()) };
        let MigrationStep { rows, build } = step;
        if build != Build::NONE {
            self.record_history();
            // Release 0.1.5 would skip these steps in a replay, but it refuses a stored build.
            self.must_be_stored |= progress.build.is_none();
            progress.is_inherited |=
                progress.build.is_none() && declared.target.is_some() && progress.repeats_writes();
            let is_other_build = progress.build.is_some_and(|last| Build(last).differs_from(build));
            let is_outdated = (progress.is_paused || is_other_build) && !progress.has_migrated();
            if is_outdated && declared.target.is_some_and(|target| self.rows_of(target) > 0) {
                progress = Progress { phase: Phase::Resetting, ..Progress::default() };
            } else if is_outdated && declared.target.is_some() {
                progress = Progress::default();
            }
            progress.build = Some(build.0);
        }

        let outcome = self.advance(declared, &mut progress, rows);
        progress.is_paused = build != Build::NONE && (rows == 0 || outcome.is_err());
        if progress.phase == Phase::Ended {
            progress.build = None;
            progress.is_inherited = false;
        }

        // The next release may have another function, or none, so it must not replay these steps.
        self.must_be_stored |= progress.is_paused || progress.phase == Phase::Ended;
        self.insert(PROGRESS, declared.migration.name(), &progress);
        outcome
    }

    fn advance(
        &mut self,
        declared: DeclaredMigration,
        progress: &mut Progress,
        rows: u16,
    ) -> Result<(), Obstacle> {
        let phase = progress.phase;
        let table =
            declared.target.filter(|_| phase == Phase::Resetting).unwrap_or(declared.source);
        let scanned = self.next_rows(&self.schema.tables[table], progress, rows);
        let is_last = scanned.len() < rows.into();

        match phase {
            Phase::Visiting => self.visit_all(declared, progress, scanned, is_last)?,
            Phase::Verifying => self.verify_all(declared, progress, scanned)?,
            Phase::Resetting | Phase::Clearing | Phase::Ended => {
                for (key, row) in scanned {
                    self.visited = row.map(|row| (key.clone(), row));
                    self.write(table, key, None, None);
                }
            }
        }

        if is_last {
            progress.cursor = None;
            progress.phase = match (phase, declared.target) {
                (Phase::Clearing | Phase::Ended, _) | (_, None) => Phase::Ended,
                (Phase::Resetting, _) => Phase::Visiting,
                (Phase::Visiting, _) if progress.build.is_some() => Phase::Verifying,
                (Phase::Verifying, Some(target)) if self.rows_of(target) != self.rows_of(table) => {
                    Phase::Resetting
                }
                (Phase::Visiting | Phase::Verifying, _) => Phase::Clearing,
            };
            if phase == Phase::Resetting {
                progress.visited = 0;
            }
        }
        Ok(())
    }

    fn visit_all(
        &mut self,
        declared: DeclaredMigration,
        progress: &mut Progress,
        scanned: Scanned,
        is_last: bool,
    ) -> Result<(), Obstacle> {
        let migration = declared.migration.name();
        let keys = scanned.iter().map(|(key, _)| key.clone()).collect();
        self.view.step = Some(Box::new(Step { migration, keys, current: 0, is_last }));

        let outcome = scanned.into_iter().try_for_each(|row| {
            self.pass(declared, progress, row, Self::visit)?;
            progress.visited += 1;
            if let Some(step) = &mut self.view.step {
                step.current += 1;
            }
            Ok(())
        });
        self.view.step = None;
        outcome
    }

    fn verify_all(
        &mut self,
        declared: DeclaredMigration,
        progress: &mut Progress,
        scanned: Scanned,
    ) -> Result<(), Obstacle> {
        scanned.into_iter().try_for_each(|row| {
            self.pass(declared, progress, row, |tx, declared, key| tx.verify(declared, key))
        })
    }

    /// Runs `work` on a row as a command, and moves the cursor to that row.
    fn pass(
        &mut self,
        declared: DeclaredMigration,
        progress: &mut Progress,
        (key, row): (Bytes, Option<Row>),
        work: fn(&mut Self, DeclaredMigration, &[u8]),
    ) -> Result<(), Obstacle> {
        // The visit of an earlier row may have changed this one, in the transaction's own layer.
        let own = self.state.layers.last().expect("a transaction has its own layer");
        let row = row.filter(|_| !own.changes().contains_key(&key));
        self.visited = row.map(|row| (key.clone(), row));

        let command = |tx: &mut Self| {
            work(tx, declared, &key);
            Ok::<_, ()>(())
        };
        let outcome = self.run_command(command);
        self.visited = None;
        if let Err(why) = outcome {
            let name = declared.migration.name();
            let table = &self.schema.tables[declared.source];
            let row = table.show_key(&key);
            let cause =
                format!("the migration {name:?} waits at the row {row} of {:?}: {why}", table.name);
            return Err(Obstacle { key, cause });
        }
        progress.cursor = Some(key[PREFIX_BYTES..].to_vec());
        Ok(())
    }

    /// Refuses a row that the new table does not hold as the function now converts it.
    fn verify(&self, declared: DeclaredMigration, key: &[u8]) {
        let row = self.visited_row(key);
        let Some(new) = row.and_then(|row| self.convert(declared, key, &row)) else { return };
        if self.or_unwind(self.state.head(&new.key)).is_none_or(|head| head.hash != new.row.hash) {
            let why = "the function has given two results, so the move begins again; it must depend only on its row";
            self.or_refuse::<()>(Err(self.schema.tables[declared.source].error(why)));
        }
    }

    pub(crate) fn next_rows(&self, table: &Declared, progress: &Progress, rows: u16) -> Scanned {
        let (mut start, end) = table.bounds();
        if let Some(cursor) = &progress.cursor {
            start = Bound::Excluded([&table.prefix, &cursor[..]].concat().into());
        }

        let mut scan = self.state.scan((start, end));
        let next = || {
            let (key, source) = self.or_unwind(scan.advance(End::Front))?;
            let is_kept = source.head().len <= KEPT_VALUE_BYTES_MAX;
            Some((key.to_shared(), is_kept.then(|| self.or_unwind(source.row(key.bytes())))))
        };
        core::iter::from_fn(next).take(rows.into()).collect()
    }

    fn visited_row(&self, key: &[u8]) -> Option<Row> {
        let known = self.visited.as_ref().filter(|(visited, _)| visited[..] == *key);
        known.map(|(_, row)| row.clone()).or_else(|| self.or_unwind(self.state.row(key)))
    }

    pub(crate) fn visit(&mut self, declared: DeclaredMigration, key: &[u8]) {
        // The visit of an earlier row may have removed this one.
        let Some(row) = self.visited_row(key) else { return };
        if declared.target.is_some() {
            return self.insert_converted(declared, key, &row);
        }

        let row = self.or_unwind(self.schema.tables[declared.source].decode_for_command(key, &row));
        declared.migration.visit(self, row);
    }

    /// Repeats a write in the new table, if a migration has moved that key already.
    pub(crate) fn repeat_in_new_table(
        &mut self,
        table: usize,
        key: &[u8],
        old: Option<&Row>,
        new: Option<&Row>,
    ) {
        let schema = Arc::clone(&self.schema);
        for declared in schema.migrations.iter().filter(|declared| declared.source == table) {
            let Some(target) = declared.target else { continue };
            let progress = self.progress(declared.migration);
            if let Some(collision) = self.collision.as_ref().filter(|_| progress.is_paused) {
                collision.on_write(&schema, *declared, key, [old, new]);
            }
            if !progress.repeats_writes() || !progress.has_passed(key) {
                continue;
            }

            if let Some(converted) = old.and_then(|old| self.convert(*declared, key, old)) {
                self.write(target, converted.key, None, None);
            }
            if let Some(new) = new {
                self.insert_converted(*declared, key, new);
            }
        }
    }

    pub(crate) fn convert(
        &self,
        declared: DeclaredMigration,
        key: &[u8],
        row: &Row,
    ) -> Option<NewRow> {
        let row = self.or_unwind(self.schema.tables[declared.source].decode_for_command(key, row));
        self.or_refuse(declared.migration.convert(&self.schema.tables[declared.target?], row))
    }

    fn insert_converted(&mut self, declared: DeclaredMigration, key: &[u8], row: &Row) {
        let Some((new, target)) = self.convert(declared, key, row).zip(declared.target) else {
            return;
        };
        if self.or_unwind(self.state.head(&new.key)).is_none() {
            return self.insert_row(target, new);
        }

        let name = declared.migration.name();
        let key = self.schema.tables[target].show_key(&new.key);
        let why = format!("the migration {name:?} gives two rows the key {key}");
        self.or_refuse::<()>(Err(self.schema.tables[target].error(why)));
    }
}
