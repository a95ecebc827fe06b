//! Lets a node's handles ask about migrations, beside the apply task.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use paxos_core::ids::Slot;

use crate::base::blocking::spawn_blocking;
use crate::equal_states::migration_step::{Build, Results};
use crate::tables::api::migration::DeclaredMigration;
use crate::tables::api::progress::Phase;
use crate::tables::copies::trial::Trial;
use crate::tables::indexes::outlook;
use crate::tables::migrations::history::History;
use crate::tables::migrations::results;
use crate::tables::replica::store::Store;
use crate::types::error::panic_message;
use crate::types::machine::migrations::{Migrations, OnProgress, TrialReport};

#[derive(Debug)]
pub(super) struct MigrationAccess {
    store: Weak<Store>,
    build: Build,
    /// Held during a trial.
    trial: Mutex<()>,
    hashing: Arc<Mutex<Hashing>>,
}

/// The slot of the last comparison of results, and its outcome once that is known.
type Hashing = (Slot, Option<Results>);

impl MigrationAccess {
    pub(super) fn new(store: &Arc<Store>, build: Build) -> Self {
        Self { store: Arc::downgrade(store), build, trial: Mutex::new(()), hashing: Arc::default() }
    }

    fn store(&self) -> io::Result<Arc<Store>> {
        let complete = self.store.upgrade().filter(|store| store.state().reader.is_some());
        complete.ok_or_else(|| {
            io::Error::other("the tables are closed, or wait for a copy; ask another node")
        })
    }

    fn run_trial(&self, on_progress: OnProgress<'_>) -> io::Result<TrialReport> {
        let store = self.store()?;
        let pending = pending(&store);
        let migrations =
            pending.iter().map(|declared| declared.migration.name().to_owned()).collect();
        let mut report = TrialReport { migrations, ..TrialReport::default() };
        if store.level() < store.schema.level {
            report.refusal = self.check_raise().err().map(|why| why.to_string());
        }

        if pending.is_empty() {
            report.warnings.extend(outlook::duplicates(
                &store.schema,
                &store.state(),
                store.level(),
            )?);
        } else {
            Trial::copy(&store, on_progress)?.run(self.build, &mut report, on_progress)?;
        }
        Ok(report)
    }
}

fn pending(store: &Store) -> Vec<DeclaredMigration> {
    let view = store.view();
    let all = store.schema.migrations.iter().copied();
    all.filter(|declared| view.progress(declared.migration).phase != Phase::Ended).collect()
}

impl Migrations for MigrationAccess {
    fn build(&self) -> Build {
        self.build
    }

    fn check_raise(&self) -> io::Result<()> {
        let store = self.store()?;
        let view = store.view();
        History::check(&view.schema, &view.state)?.check_raise(&store.dir, view.level)?;

        // New tables must reach their first level, whatever the migrations up to it would do.
        let is_used = view.state.summary.has_app_rows() || view.founded_level().is_some();
        let mut later =
            view.schema.migrations.iter().filter(|declared| is_used && declared.level > view.level);
        later.try_for_each(|declared| outlook::check_none_is_left_behind(&view.schema, declared))
    }

    fn check_automatic_raise(&self) -> io::Result<()> {
        let store = self.store()?;
        let view = store.view();
        let history = History::check(&view.schema, &view.state)?;
        if !history.has_rows || !history.is_unrecorded(&store.dir, view.level) {
            return Ok(());
        }
        history.check_has_retired(view.level).map_err(|doubt| {
            let choice = "if the group was created after that release, run `paxosctl raise` for it";
            io::Error::other(format!("{doubt}; or, {choice}"))
        })
    }

    fn begin_results(&self, slot: Slot) {
        let Ok(store) = self.store() else { return };
        let view = store.view();
        let hashing = Arc::clone(&self.hashing);
        *hashing.lock() = (slot, None);

        drop(spawn_blocking(move || {
            let is_wanted = || hashing.lock().0 == slot;
            // A view unwinds when it fails.
            let hash = catch_unwind(AssertUnwindSafe(|| results::hash(&view, is_wanted)));
            let mut current = hashing.lock();
            if current.0 == slot {
                current.1 = Some(hash.ok().flatten().map_or(Results::Unknown, Results::Hash));
            }
        }));
    }

    fn results(&self, slot: Slot) -> Option<Results> {
        let (current, results) = *self.hashing.lock();
        if current == slot { results } else { Some(Results::Unknown) }
    }

    fn try_pending(&self, on_progress: OnProgress<'_>) -> io::Result<TrialReport> {
        let Some(_running) = self.trial.try_lock() else {
            return Err(io::Error::other("another trial is running; wait, or ask another node"));
        };
        // A view unwinds when it fails.
        catch_unwind(AssertUnwindSafe(|| self.run_trial(on_progress)))
            .unwrap_or_else(|panic| Err(io::Error::other(panic_message(panic.as_ref()))))
    }
}
