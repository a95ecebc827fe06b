//! Records which migrations the data has had, and refuses a release or a raise that would skip one,
//! or take another for it.
//!
//! # Invariants
//!
//! - The history is in rows, so copies and backups have it. That of release 0.1.5 has only names.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::founding::{self, FOUNDED};
use crate::service::StateDir;
use crate::tables::api::migration::DeclaredMigration;
use crate::tables::api::progress::{NOTE, PROGRESS, Phase, Progress};
use crate::tables::api::schema::{Schema, unsupported};
use crate::tables::api::transaction::Transaction;
use crate::tables::storage::database::End;
use crate::tables::storage::rows::Summary;
use crate::tables::storage::state::State;

/// Precedes a migration's name in that of the note with its [`Identity`].
const IDENTITY: &str = "paxos:migration:";

#[derive(Deserialize, PartialEq, Serialize)]
struct Identity {
    level: u32,
    /// Its table, and the one that it moves the rows to.
    tables: Vec<String>,
}

impl Identity {
    fn of(schema: &Schema, declared: &DeclaredMigration) -> Self {
        let positions = [declared.source].into_iter().chain(declared.target);
        let tables = positions.map(|position| schema.tables[position].name.to_owned()).collect();
        Self { level: declared.level, tables }
    }
}

impl Transaction {
    /// Records each migration that the level allows, also one that waits for another.
    pub(crate) fn record_history(&mut self) {
        let schema = Arc::clone(&self.schema);
        for declared in &schema.migrations {
            let name = format!("{IDENTITY}{}", declared.migration.name());
            // Another release may have retired one that has ended.
            let is_pending = self.progress(declared.migration).phase != Phase::Ended;
            if declared.level <= self.level && is_pending && !self.contains(PROGRESS, &name) {
                let identity = postcard::to_vec(&Identity::of(&schema, declared));
                self.insert(PROGRESS, &name, &Progress::note(identity.expect("it is plain data")));
            }
        }
    }
}

#[derive(Default)]
struct Entry {
    identity: Option<Identity>,
    /// `None` until it has begun.
    phase: Option<Phase>,
}

/// The migrations that some data has had, beside those of a release.
pub(crate) struct History<'a> {
    schema: &'a Schema,
    entries: BTreeMap<String, Entry>,
    /// The level up to which the data has never needed a migration, if that is recorded.
    founded: Option<u32>,
    /// Whether any of the app's tables has rows.
    pub(crate) has_rows: bool,
}

/// Names the remedy for data that needs a migration which this release cannot run.
pub(crate) fn run_release_with(name: &str) -> String {
    format!(
        "run the release that has the function of {name:?}, raise the cluster and each group to its \
         level, and wait until health no longer shows `migrating`"
    )
}

fn name_is_taken(name: &str, how: &str) -> io::Error {
    unsupported(format!(
        "the data has had a migration {name:?} {how}, so that of this release is another one; give it a \
         new name, and run the previous release until then"
    ))
}

fn level_was_passed(declared: &DeclaredMigration, other: &str) -> io::Error {
    unsupported(format!(
        "the data has reached level {} with the migration {other:?}, but without {:?}; if that was \
         renamed, restore its name, because it would run twice; if it is new, give it a new level; run \
         the previous release until then",
        declared.level,
        declared.migration.name()
    ))
}

impl<'a> History<'a> {
    /// Reads the history, and fails if the release's migrations do not continue it.
    pub(crate) fn check(schema: &'a Schema, state: &State) -> io::Result<Self> {
        let history = Self::read(schema, state)?;
        for (name, entry) in &history.entries {
            let can_run = schema.migrations.iter().any(|known| known.migration.name() == name);
            if !can_run && entry.phase != Some(Phase::Ended) {
                return Err(unsupported(format!(
                    "the migration {name:?} has not ended, but this release cannot run it; {}",
                    run_release_with(name)
                )));
            }
        }

        schema.listed_migrations().try_for_each(|declared| history.check_identity(declared))?;
        schema
            .migrations
            .iter()
            .try_for_each(|declared| history.check_can_begin(declared, state))?;
        Ok(history)
    }

    fn read(schema: &'a Schema, state: &State) -> io::Result<Self> {
        let table = schema.find(PROGRESS)?;
        let mut entries = BTreeMap::<String, Entry>::new();
        let mut founded = None;
        let mut scan = state.scan(table.bounds());
        while let Some((key, row)) = scan.next(End::Front)? {
            let name: String = table.decode_key(&key)?;
            let progress = table.decode::<Progress>(&row, false)?;
            if name == FOUNDED {
                founded = founding::level_in(&progress);
            } else if let Some(name) = name.strip_prefix(IDENTITY) {
                let identity = postcard::from_bytes(&progress.cursor.unwrap_or_default()).ok();
                entries.entry(name.to_owned()).or_default().identity = identity;
            } else if !name.starts_with(NOTE) {
                entries.entry(name).or_default().phase = Some(progress.phase);
            }
        }

        Ok(Self { entries, founded, ..Self::unread(schema, &state.summary) })
    }

    /// Returns what is known before any row is read.
    pub(crate) fn unread(schema: &'a Schema, summary: &Summary) -> Self {
        Self { schema, entries: BTreeMap::new(), founded: None, has_rows: summary.has_app_rows() }
    }

    /// Returns whether the data has had a migration, or was founded after it.
    pub(crate) fn covers(&self, name: &str, level: u32) -> bool {
        self.includes(name) || self.founded.is_some_and(|founded| founded >= level)
    }

    /// Returns whether an earlier release may have created the group at level 0 under a `Retired`,
    /// because a founder was down. Such data looks like a backup from before the migration.
    pub(crate) fn is_unrecorded(&self, dir: &StateDir, level: u32) -> bool {
        dir.is_of_created_group() && level == 0 && self.founded.is_none() && self.entries.is_empty()
    }

    pub(crate) fn includes(&self, name: &str) -> bool {
        self.entries.contains_key(name)
    }

    /// Returns the migrations that the data has had, and that the release does not even list as retired.
    pub(crate) fn unlisted(&self) -> impl Iterator<Item = &str> {
        let is_listed = |name: &str| {
            self.schema.listed_migrations().any(|known| known.migration.name() == name)
        };
        self.entries.keys().map(String::as_str).filter(move |name| !is_listed(name))
    }

    fn check_identity(&self, declared: &DeclaredMigration) -> io::Result<()> {
        let name = declared.migration.name();
        let Some(had) = self.entries.get(name).and_then(|entry| entry.identity.as_ref()) else {
            return Ok(());
        };
        let is_same = if declared.migration.is_retired() {
            had.level == declared.level
        } else {
            *had == Identity::of(self.schema, declared)
        };
        if is_same {
            return Ok(());
        }
        Err(name_is_taken(name, &format!("at level {}, on the tables {:?}", had.level, had.tables)))
    }

    fn check_can_begin(&self, declared: &DeclaredMigration, state: &State) -> io::Result<()> {
        let name = declared.migration.name();
        if self.founded.is_some_and(|founded| founded >= declared.level) {
            return Ok(());
        }

        let is_as_late =
            |entry: &Entry| entry.identity.as_ref().is_some_and(|had| had.level >= declared.level);
        if !self.includes(name)
            && let Some((other, _)) = self.entries.iter().find(|(_, entry)| is_as_late(entry))
        {
            return Err(level_was_passed(declared, other));
        }

        if self.entries.get(name).is_none_or(|entry| entry.phase.is_none())
            && let Some(target) = declared.target.map(|target| &self.schema.tables[target])
            && state.summary.totals_of(target.name).rows > 0
        {
            return Err(
                target.error(format!("it has rows, but the migration {name:?} needs a new table"))
            );
        }
        Ok(())
    }

    /// Refuses data of at most this level that lack a retired migration. A cluster that was founded
    /// at its level or later never needed it.
    pub(crate) fn check_has_retired(&self, level: u32) -> io::Result<()> {
        for declared in self.schema.retired.iter().filter(|declared| declared.level > level) {
            let name = declared.migration.name();
            if !self.covers(name, declared.level) {
                return Err(unsupported(format!(
                    "the data has not had the migration {name:?} of level {}, which this release has retired; {}",
                    declared.level,
                    run_release_with(name)
                )));
            }
        }
        Ok(())
    }

    /// Makes the checks that need the data's exact level.
    pub(crate) fn check_at_level(&self, dir: &StateDir, level: u32) -> io::Result<()> {
        if !self.is_unrecorded(dir, level) {
            self.check_has_retired(level)?;
        }
        let later = self.schema.migrations.iter().filter(|declared| declared.level > level);
        match later.map(|declared| declared.migration.name()).find(|name| self.includes(name)) {
            Some(name) => Err(name_is_taken(name, &format!("at level {level} or below"))),
            None => Ok(()),
        }
    }

    /// Refuses a backup of release 0.1.5 in which a migration seems to have run under another name.
    pub(crate) fn check_not_renamed(&self, level: u32) -> io::Result<()> {
        let is_idle = self.entries.values().all(|entry| entry.phase == Some(Phase::Ended));
        let other = self.unlisted().find(|name| is_idle && self.entries[*name].identity.is_none());
        let mut allowed = self.schema.migrations.iter().filter(|declared| declared.level <= level);
        let missing =
            allowed.find(|declared| !self.covers(declared.migration.name(), declared.level));
        let Some((declared, other)) = missing.zip(other) else { return Ok(()) };

        let name = declared.migration.name();
        Err(unsupported(format!(
            "the data has reached the level of {name:?} without it, and has had {other:?}; if that was \
             renamed, restore its name, because it would run twice; otherwise list {other:?} as `Retired`"
        )))
    }

    /// Refuses to raise data of this level, if its history contradicts the release.
    pub(crate) fn check_raise(&self, dir: &StateDir, from: u32) -> io::Result<()> {
        if self.has_rows { self.check_at_level(dir, from) } else { Ok(()) }
    }

    /// Returns whether going from one level to another passes over one of which the release says nothing.
    /// That is only a suspicion, because levels may have gaps.
    pub(crate) fn may_skip_before(&self, from: u32, to: u32) -> bool {
        let before = to.saturating_sub(1);
        self.has_rows
            && before > from
            && self.schema.listed_migrations().all(|known| known.level != before)
    }
}
