//! Looks for signs that a directory without a replica is not that of a first start. Blocks on the
//! disk.
//!
//! A file that cannot be read, such as `lost+found`, is no evidence. The operator overrules all evidence
//! in one way: by creating the folder [`START_EMPTY`]. Unlike a setting, that cannot stay in force
//! until the next loss of the disk.

use std::path::{Path, PathBuf};

use paxos_core::ids::GroupId;
use paxos_env::fs::{self, File, TryLockError};

use super::{Directory, KEY, PENDING, RECORD, REPLICA, Record, mounts};
use crate::equal_states::audit_dir::AuditDir;
use crate::service::error::ServiceError;
use crate::service::protocol::addresses::canonical;

/// The folder in a node's directory by which the operator lets it start empty once.
pub(crate) const START_EMPTY: &str = "start-empty";
/// How many levels below the directory a replica is looked for: as far as `DIR/shop/node/replica`.
const DEPTH_MAX: usize = 3;
/// The most folders of one level that are looked into.
const FOLDERS_MAX: usize = 1024;

pub(crate) fn is_overruled(dir: &Path) -> bool {
    fs::is_present(dir.join(START_EMPTY))
}

/// Deletes the operator's decision, once the directory has a replica.
pub(crate) fn forget_decision(dir: &Path) {
    let mark = dir.join(START_EMPTY);
    if is_overruled(dir)
        && let Err(error) = fs::remove_dir(&mark).or_else(|_| fs::remove_file(&mark))
    {
        tracing::warn!(%error, "cannot delete {}", mark.display());
    }
}

/// Says what a node in `dir` has `found`, and how the operator decides about it.
pub(crate) fn describe(found: &str, remedy: &str, dir: &Path) -> String {
    let way_out = way_out(dir);
    format!("{found} holds data of an earlier cluster. To keep that cluster, {remedy}. {way_out}")
}

fn way_out(dir: &Path) -> String {
    let mark = dir.join(START_EMPTY);
    format!(
        "To start empty instead, create the folder {} as the user that runs the node",
        mark.display()
    )
}

/// Refuses a path that does not lead where the operator meant, before anything is created there.
pub(super) fn check_path(dir: &Path) -> Result<(), ServiceError> {
    if Directory::holds_replica(dir) || is_overruled(dir) {
        return Ok(());
    }
    let refusal =
        |reason: String| ServiceError::directory(dir, format!("{reason}. {}", way_out(dir)));
    mounts::check_mounted(dir).map_err(refusal)?;

    let text = dir.to_string_lossy();
    let remarks = text.match_indices(['#', ';']).map(|(start, _)| start);
    let mut shortened = remarks.chain([text.len()]).map(|end| text[..end].trim());
    let is_meant = |path: &&str| !path.is_empty() && Directory::holds_replica(Path::new(path));
    let Some(meant) = shortened.find(is_meant) else { return Ok(()) };
    Err(refusal(format!(
        "{meant} holds a node's data, and `dir` differs from it only by a comment or white space. \
         Values are taken literally: correct the setting"
    )))
}

/// Describes data of a cluster in or around `dir`, and how the operator decides about it. The node
/// then founds no cluster, but may join one (rule J7).
pub(super) fn find(dir: &Path, peers: &[String]) -> Option<String> {
    let own = dir.join(REPLICA);
    let audit = AuditDir::of(dir, GroupId::default());
    let (found, remedy) = if let Some(found) = below(dir).or_else(|| above(dir, peers)) {
        let remedy = match found.parent().filter(|_| found.ends_with(REPLICA)) {
            Some(home) => format!("set `dir` to {} and restart", home.display()),
            None => format!("move its files to {} and restart", own.display()),
        };
        (found, remedy)
    } else if fs::is_dir(audit.path()) {
        (audit.path().parent()?.to_owned(), format!("put {} back and restart", own.display()))
    } else {
        return None;
    };
    Some(describe(&found.to_string_lossy(), &remedy, dir))
}

/// Finds a replica that a copy or a rename has put in the wrong place.
fn below(dir: &Path) -> Option<PathBuf> {
    let mut level = vec![dir.to_owned()];
    for _ in 0..DEPTH_MAX {
        if level.iter().any(|folder| is_unused_replica(folder)) {
            break;
        }
        level = level.iter().flat_map(|parent| folders_in(parent)).take(FOLDERS_MAX).collect();
        level.sort();
    }
    level.into_iter().find(|folder| is_unused_replica(folder))
}

/// Leaves out hidden folders, because file systems show their read-only snapshots there.
fn folders_in(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| {
        let name = entry.file_name();
        let is_skipped = name == PENDING || name.as_encoded_bytes().starts_with(b".");
        Some(entry.path()).filter(|path| !is_skipped && fs::is_dir(path))
    })
}

/// A replica whose directory is locked belongs to another service, which runs there.
fn is_unused_replica(folder: &Path) -> bool {
    let is_locked = |home: &Path| {
        File::open(home).is_ok_and(|lock| matches!(lock.try_lock(), Err(TryLockError::WouldBlock)))
    };
    let is_in_use = || folder.ends_with(REPLICA) && folder.parent().is_some_and(is_locked);
    fs::is_file(folder.join(RECORD)) && fs::is_file(folder.join(KEY)) && !is_in_use()
}

/// Finds a replica that was copied one level too high. Another service may have its directory
/// there, so it counts only if its address is among `peers`.
fn above(dir: &Path, peers: &[String]) -> Option<PathBuf> {
    let replica = dir.parent()?.join(REPLICA);
    let record: Record = serde_json::from_slice(&fs::read(replica.join(RECORD)).ok()?).ok()?;
    let address = canonical(&record.address?);
    peers.iter().any(|peer| canonical(peer) == address).then_some(replica)
}
