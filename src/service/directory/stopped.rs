//! Reads the log in a stopped node's directory, without changing any file.

use core::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use paxos_core::ids::{GroupId, Slot};
use paxos_core::port::{LoadRange, StorageError};
use paxos_core::value::{CommandKind, Value};
use paxos_env::fs;
use paxos_storage::inspect::Inspection;

use crate::base::floor::slots_between;
use crate::equal_states::migration_step;
use crate::low_level::node::NodeIdentity;
use crate::operations::backup::state_files::replica_dir;
use crate::operations::backup::stopped::StoppedLog;
use crate::service::directory::{LOG, REPLICA};

const LOAD_BYTES_MAX: usize = 1 << 20;

/// Locks a node's directory. Returns its log, turned to `group`, and that replica's state directory.
pub(crate) fn open_log(dir: &Path, group: GroupId) -> io::Result<(Inspection, PathBuf)> {
    let home = dir.join(REPLICA);
    if !fs::is_dir(home.join(LOG)) {
        return Err(not_found(dir, "no node's log that can be read; pass its setting `dir`"));
    }

    let mut log = Inspection::open(home.join(LOG)).map_err(io::Error::other)?;
    let state_dir = select_group(&mut log, dir, group)?;
    Ok((log, state_dir))
}

/// Turns the log of the node in `dir` to `group`, and returns that replica's state directory.
pub(crate) fn select_group(
    log: &mut dyn StoppedLog,
    dir: &Path,
    group: GroupId,
) -> io::Result<PathBuf> {
    if !log.turn_to(group) {
        return Err(not_found(dir, format_args!("no replica of {group}")));
    }
    Ok(replica_dir(&dir.join(REPLICA), NodeIdentity::of(log.format())))
}

pub(crate) fn not_found(dir: &Path, what: impl fmt::Display) -> io::Error {
    io::Error::new(ErrorKind::NotFound, format!("{} has {what}", dir.display()))
}

/// Returns whether applying a value can change the state.
pub(crate) fn has_commands(value: &Value) -> bool {
    let Value::Batch(batch) = value else { return false };
    let mut kinds = batch.commands().iter().map(|command| command.kind);
    migration_step::decode(batch).is_some()
        || kinds.any(|kind| matches!(kind, CommandKind::Apply | CommandKind::InSession { .. }))
}

/// Counts the slots after `applied` that have commands, or that the log no longer holds. All those
/// up to a floor count as one.
pub(crate) fn slots_after(log: &mut dyn StoppedLog, applied: Slot) -> Result<u64, StorageError> {
    let group = log.format().group;
    let Some((first, through)) = log.slots() else { return Ok(0) };

    let mut count = slots_between(applied.next(), first).unwrap_or(1);
    let mut from = applied.next().max(first);
    while from <= through {
        let loaded = log.load(LoadRange { group, from, through, bytes_max: LOAD_BYTES_MAX })?;
        count += loaded.values.iter().filter(|value| has_commands(value)).count() as u64;
        count += u64::from(loaded.values.is_empty());
        from = Slot::new(from.number() + loaded.values.len().max(1) as u64);
    }
    Ok(count)
}
