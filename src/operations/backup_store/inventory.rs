//! Finds the backups among a destination's objects, and reads each manifest once.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{FutureExt as _, StreamExt as _, stream};
use parking_lot::Mutex;

use super::backend::Object;
use super::id::{MANIFEST, backup_prefix};
use super::listing::{Condition, in_order};
use super::manifest::Levels;
use super::store::Store;
use super::{ArchiveError, ListedBackup, Manifest};

/// The most manifests that are read at once.
const READS_MAX: usize = 8;

/// What a destination holds under one prefix.
pub(crate) struct Inventory {
    /// Oldest first.
    pub(crate) backups: Vec<ListedBackup>,
    /// The files of the backups without a manifest, by prefix.
    pub(super) incomplete: BTreeMap<String, Vec<Object>>,
}

/// What to do about the manifests that an earlier listing could not read.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Unreadable {
    Retry,
    Skip,
}

/// The backups of the latest listings, by prefix. Clones share them.
#[derive(Clone, Default)]
pub(super) struct KnownBackups(Arc<Mutex<BTreeMap<String, ListedBackup>>>);

impl KnownBackups {
    pub(super) fn insert(&self, backup: &ListedBackup) {
        self.0.lock().insert(backup.prefix.clone(), backup.clone());
    }

    pub(super) async fn list(
        &self,
        store: &Store,
        prefix: &str,
        unreadable: Unreadable,
    ) -> Result<Inventory, ArchiveError> {
        let mut folders = BTreeMap::<String, Vec<Object>>::new();
        for object in store.list(prefix).await? {
            let folder = backup_prefix(&object.key).expect("the store lists no other objects");
            folders.entry(folder.to_owned()).or_default().push(object);
        }
        // Files beside the folders of backups are another program's.
        if folders.len() > 1 {
            folders.remove("");
        }
        self.0.lock().retain(|known, _| !known.starts_with(prefix) || folders.contains_key(known));

        // One manifest that cannot be read must not hold up the others.
        let store = store.impatient();
        let mut incomplete = BTreeMap::new();
        let mut reads = Vec::new();
        for (folder, files) in folders {
            if let Some(backup) = unread_backup(&folder, &files) {
                reads.push(self.describe(&store, backup, files, unreadable).boxed());
            } else {
                incomplete.insert(folder, files);
            }
        }

        let backups: Vec<_> = stream::iter(reads).buffered(READS_MAX).collect().boxed().await;
        Ok(Inventory { backups: in_order(backups.into_iter().flatten().collect()), incomplete })
    }

    /// Adds what the manifest says. Returns `None` if the backup has been deleted since the listing.
    async fn describe(
        &self,
        store: &Store,
        mut backup: ListedBackup,
        files: Vec<Object>,
        unreadable: Unreadable,
    ) -> Option<ListedBackup> {
        let known = self.0.lock().get(&backup.prefix).cloned();
        if let Some(known) = known
            && (known.completed, known.bytes) == (backup.completed, backup.bytes)
            && !(known.is_unreadable() && unreadable == Unreadable::Retry)
        {
            return Some(known);
        }

        let checked = Manifest::read(store, &backup.prefix).await.and_then(|(_, manifest)| {
            backup.position = manifest.known_position();
            backup.is_manual = manifest.is_manual;
            backup.levels = manifest.known_levels();
            backup.taken = manifest.taken().unwrap_or(backup.completed);
            manifest.check_files(store, &backup.prefix, &files)
        });
        backup.condition = match checked {
            Ok(()) => Condition::Intact,
            Err(error @ ArchiveError::Damaged { .. }) => Condition::Damaged(error.to_string()),
            Err(error) if error.is_not_found() && is_deleted(store, &backup.prefix).await => {
                return None;
            }
            Err(error) => Condition::Unreadable(error.to_string()),
        };

        self.insert(&backup);
        Some(backup)
    }
}

async fn is_deleted(store: &Store, prefix: &str) -> bool {
    store.list(prefix).await.is_ok_and(|files| unread_backup(prefix, &files).is_none())
}

/// Describes a backup from its files alone, if it has a manifest.
fn unread_backup(prefix: &str, files: &[Object]) -> Option<ListedBackup> {
    let manifest = files.iter().find(|file| file.key.strip_prefix(prefix) == Some(MANIFEST))?;
    Some(ListedBackup {
        completed: manifest.modified,
        taken: manifest.modified,
        bytes: files.iter().fold(0, |total, file| file.bytes.saturating_add(total)),
        prefix: prefix.to_owned(),
        position: None,
        is_manual: false,
        levels: Levels::default(),
        condition: Condition::Intact,
    })
}
