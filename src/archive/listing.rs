//! Finds the backups among a destination's objects, and chooses those to restore or delete.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use super::backend::Object;
use super::id::{is_backup_name, parse_cluster};
use super::manifest::MANIFEST;

/// The age at which files without a manifest are taken for the remains of a crash.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);

/// A complete backup in a listing.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ListedBackup {
    /// The time at which its manifest was written, by the destination's clock.
    pub completed: SystemTime,
    /// The size of its files and its manifest.
    pub bytes: u64,
    /// The start of its keys: `CLUSTER/NAME/`, less what the destination's URL ends in.
    pub(super) prefix: String,
}

impl ListedBackup {
    fn cluster(&self) -> Option<&str> {
        Some(self.prefix.trim_end_matches('/').split_once('/')?.0)
    }

    /// Returns text that sorts by the time of the start, on the clock of the host that took it.
    fn started(&self) -> Option<&str> {
        self.prefix.split('-').next()
    }
}

/// Groups objects by the prefixes of their backups, and drops all others.
fn by_backup(objects: &[Object]) -> BTreeMap<&str, Vec<&Object>> {
    let mut backups = BTreeMap::<_, Vec<_>>::new();
    for object in objects {
        let file = match object.key.split('/').collect::<Vec<_>>()[..] {
            [file] => file,
            [name, file] if is_backup_name(name) => file,
            [cluster, name, file] if is_backup_name(name) && parse_cluster(cluster).is_some() => {
                file
            }
            _ => continue,
        };
        backups.entry(&object.key[..object.key.len() - file.len()]).or_default().push(object);
    }
    backups
}

/// Returns the complete backups, oldest first.
pub(super) fn complete(objects: &[Object]) -> Vec<ListedBackup> {
    let listed = by_backup(objects).into_iter().filter_map(|(prefix, files)| {
        let manifest = files.iter().find(|file| &file.key[prefix.len()..] == MANIFEST)?;
        let bytes = files.iter().fold(0, |total, file| file.bytes.saturating_add(total));
        Some(ListedBackup { completed: manifest.modified, bytes, prefix: prefix.to_owned() })
    });

    let mut backups: Vec<_> = listed.collect();
    backups.sort_by_key(|backup| backup.completed);
    backups
}

/// Returns why the last of these backups may not be the one that an operator means.
pub(super) fn doubt(backups: &[ListedBackup]) -> Option<&'static str> {
    let newest = backups.last()?;
    if backups.iter().any(|backup| backup.cluster() != newest.cluster()) {
        return Some("holds backups of several clusters");
    }

    let is_reordered = backups.iter().any(|backup| backup.started() > newest.started());
    is_reordered.then_some("holds backups whose names and times differ in order, as after a copy")
}

/// Returns the prefixes to delete among one cluster's objects, now that the backup at `latest` is
/// complete.
pub(super) fn expired(objects: &[Object], latest: &str, keep: usize) -> Vec<String> {
    let backups = complete(objects);
    let Some(latest) = backups.iter().find(|backup| backup.prefix == latest) else {
        return Vec::new();
    };

    // Copying changes the times, and a wrong clock the names, so the newest by either order stay.
    let by_time = backups.iter().map(|backup| backup.prefix.as_str());
    let by_name: BTreeSet<_> = by_time.clone().collect();
    let mut kept: BTreeSet<_> = by_time.rev().take(keep).collect();
    kept.extend(by_name.iter().rev().take(keep));
    kept.insert(&latest.prefix);

    let is_abandoned = |file: &&Object| {
        latest.completed.duration_since(file.modified).is_ok_and(|age| age > ABANDONED_AFTER)
    };
    let mut expired = by_backup(objects);
    expired.retain(|prefix, files| {
        !kept.contains(prefix) && (by_name.contains(prefix) || files.iter().all(is_abandoned))
    });
    expired.into_keys().map(str::to_owned).collect()
}
