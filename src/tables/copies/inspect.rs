//! [`StoppedTables`]: reads the tables of a stopped node, and tells how far they are behind its log.

use core::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use paxos_core::ids::{GroupId, Slot};
use paxos_env::fs;
use paxos_storage::inspect::Inspection;

use crate::operations::backup::state_files::{OWNER, ROOT, TABLES};
use crate::service::{LOG, REPLICA, not_found, open_log, slots_after};
use crate::tables::api::app::TableApp;
use crate::tables::api::order::list_sorted;
use crate::tables::api::schema::Schema;
use crate::tables::api::view::View;
use crate::tables::indexes::build;
use crate::tables::migrations::history::History;
use crate::tables::replica::checks;
use crate::tables::storage::database::Database;
use crate::tables::storage::state::State;

/// The tables of a stopped node, for reading. Its files are not changed, and the node cannot start
/// until this is dropped.
///
/// ```no_run
/// # fn show<Bank: paxos::tables::TableApp>() -> std::io::Result<()> {
/// let tables = paxos::tables::StoppedTables::open::<Bank>("/var/lib/bank")?;
/// println!("{:?}, without the commands of {} slots", tables.view(), tables.slots_behind());
/// # Ok(())
/// # }
/// ```
pub struct StoppedTables {
    view: View,
    slots_behind: u64,
    _database: Database,
    _log: Inspection,
}

impl fmt::Debug for StoppedTables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoppedTables")
            .field("rows", &self.view)
            .field("applied", &self.applied())
            .field("slots_behind", &self.slots_behind)
            .finish_non_exhaustive()
    }
}

impl StoppedTables {
    /// Opens the main group's tables in a node's directory, which is its setting `dir`. Blocks on
    /// the disk.
    ///
    /// It checks the rows as the start of a node does, so it also tells whether this release could
    /// run on them.
    ///
    /// # Errors
    ///
    /// Fails if the node runs, has no tables, or has damaged files, or if `A` cannot read some row.
    pub fn open<A: TableApp>(dir: impl AsRef<Path>) -> io::Result<Self> {
        Self::open_group::<A>(dir, GroupId::default())
    }

    /// Like [`StoppedTables::open`], for any group that has a replica on the node.
    pub fn open_group<A: TableApp>(dir: impl AsRef<Path>, group: GroupId) -> io::Result<Self> {
        let schema = Schema::of::<A>(&[])?;
        Self::open_with(dir.as_ref(), group, schema, A::CACHE_BYTES)
    }

    fn open_with(
        dir: &Path,
        group: GroupId,
        schema: Schema,
        cache_bytes: usize,
    ) -> io::Result<Self> {
        let (mut log, state_dir) = open_log(dir, group)?;
        if !fs::exists(state_dir.join(TABLES))? {
            return Err(not_found(dir, format_args!("no tables for {group}")));
        }

        let database = Database::open_read_only(&state_dir, cache_bytes)?;
        let mut state = State::of(&database)?;
        checks::check_rows(&schema, &state, database.fingerprints())?;
        History::check(&schema, &state)?;
        let indexes = build::verified(&schema, &state)?;
        Arc::make_mut(&mut state.summary).indexes = indexes;
        list_sorted(&schema, &mut state)?;

        let slots_behind = slots_after(&mut log, state.slot).map_err(io::Error::other)?;
        if slots_behind > 0 {
            tracing::warn!(
                slots_behind,
                "the tables in {} lack the latest commands",
                dir.display()
            );
        }
        let view = View::new(state, schema.into(), None);
        Ok(Self { view, slots_behind, _database: database, _log: log })
    }

    /// Returns the rows. The level is in the log and not in the tables, so [`View::level`] gives 0.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Returns the last slot that the rows include.
    pub fn applied(&self) -> Slot {
        self.view.state.slot
    }

    /// Returns the number of slots in this node's log whose commands the rows lack.
    ///
    /// It is usually 0 after a clean shutdown. After a kill the latest commands are only in the log,
    /// until the node runs again. Other nodes may have later ones in either case.
    pub fn slots_behind(&self) -> u64 {
        self.slots_behind
    }
}

/// Refuses a directory of a stopped node in which opening would create empty tables, or find some
/// that are behind the log.
pub(crate) fn check_shows_current_rows(dir: &Path, cache_bytes: usize) -> io::Result<()> {
    let has = |path: PathBuf| fs::is_present(dir.join(path));
    let is_node_dir = has(Path::new(REPLICA).join(LOG));
    let is_home = has(LOG.into()) && has(ROOT.into());
    if is_node_dir || is_home || has(OWNER.into()) && !has(TABLES.into()) {
        return Err(io::Error::other(format!(
            "{} belongs to a node, and has no tables of its own; to read a stopped node's tables, \
             pass its setting `dir` to `StoppedTables::open`",
            dir.display()
        )));
    }
    if !has(OWNER.into()) {
        return Ok(());
    }

    let applied = State::of(&Database::open_read_only(dir, cache_bytes)?)?.slot;
    match slots_behind(dir, applied) {
        Some(0) => Ok(()),
        Some(slots) => Err(io::Error::other(format!(
            "the tables in {} lack the commands of {slots} slots, which are only in the node's log; \
             start the node and shut it down, or read them as they are with `StoppedTables::open`",
            dir.display()
        ))),
        None => {
            tracing::warn!("cannot tell whether the tables in {} are current", dir.display());
            Ok(())
        }
    }
}

/// Returns `None` if the log of this state directory cannot be read.
fn slots_behind(dir: &Path, applied: Slot) -> Option<u64> {
    let dir = fs::canonicalize(dir).ok()?;
    let (group, _) = dir.file_name()?.to_str()?.split_once('-')?;
    let mut log = Inspection::open(dir.ancestors().nth(3)?.join(LOG)).ok()?;

    log.turn_to(GroupId::new(group.parse().ok()?)).then_some(())?;
    slots_after(&mut log, applied).ok()
}
