//! Deletes backups, and what interrupted ones have left.
//!
//! # Invariants
//!
//! - A backup's files are deleted only after its manifest.
//! - A request that fails stops no other deletion.
//! - An object that the bucket still protects is left for a later round, which is no failure.

use core::time::Duration;
use std::collections::BTreeMap;

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use paxos_core::ids::ClusterId;

use super::backend::{Object, PartialUpload};
use super::id::{MANIFEST, backup_prefix};
use super::inventory::{Inventory, Unreadable};
use super::listing::is_in_future;
use super::retention::Retention;
use super::{ArchiveError, BackupId, Destination};

/// The most backups that are deleted at once, and the most files of each.
const DELETIONS_MAX: usize = 4;
/// How much older than a complete backup the files of one without a manifest must be to count as
/// abandoned, if nothing else shows that.
const ABANDONED_AFTER: Duration = Duration::from_hours(24);

/// The files and uploads of one backup that no manifest covers. It may still be in progress.
#[derive(Clone, Default, Eq, PartialEq)]
pub(crate) struct Leftover {
    files: Vec<Object>,
    uploads: Vec<PartialUpload>,
}

impl Leftover {
    /// Returns only the partial uploads and the temporary files, whose names end in `~`.
    ///
    /// Deleting them is safe even if their writer still runs: it cannot finish those files, so its
    /// backup fails before it has a manifest.
    pub(crate) fn unfinished_part(mut self) -> Self {
        self.files.retain(|file| file.key.ends_with('~'));
        self
    }
}

impl Inventory {
    /// Returns the files without a manifest, by the prefix of their backup.
    pub(crate) fn leftovers(&self) -> BTreeMap<String, Leftover> {
        let leftover = |files: &[Object]| Leftover { files: files.to_vec(), uploads: Vec::new() };
        self.incomplete.iter().map(|(prefix, files)| (prefix.clone(), leftover(files))).collect()
    }

    /// Returns whether a leftover has files, and all are over a day older than the newest backup.
    pub(crate) fn has_outlived(&self, leftover: &Leftover) -> bool {
        let age = |file: &Object| self.backups.last()?.completed.duration_since(file.modified).ok();
        leftover.files.iter().map(age).min().flatten().is_some_and(|age| age > ABANDONED_AFTER)
    }
}

impl Destination {
    /// Deletes a backup, whether it is complete or not.
    pub async fn delete(&self, id: &BackupId) -> Result<(), ArchiveError> {
        self.delete_prefix(id.prefix()).await
    }

    /// Deletes all but the newest `keep` backups of the cluster that has just completed `latest`,
    /// and the files of those that were interrupted over a day earlier. It also keeps the daily and
    /// weekly backups of the options that the destination was opened with, those of `paxosctl
    /// backup`, and the last before each raise of a level.
    pub async fn prune(&self, latest: &BackupId, keep: usize) -> Result<(), ArchiveError> {
        let inventory = self.inventory(latest.cluster(), Unreadable::Retry).await?;
        let latest = latest.prefix();
        if inventory.backups.iter().all(|backup| backup.prefix != latest) {
            return Ok(());
        }

        let mut expired = Retention { newest: keep, ..self.retention }.expired(&inventory.backups);
        expired.retain(|prefix| *prefix != latest);
        let mut leftovers = inventory.leftovers();
        leftovers.retain(|_, leftover| inventory.has_outlived(leftover));
        expired.extend(leftovers.into_keys());
        self.delete_prefixes(expired).await
    }

    /// Deletes the backups that the options do not keep.
    pub(crate) async fn delete_expired(&self, inventory: &Inventory) -> Result<(), ArchiveError> {
        // A backup that only a wrong clock puts last must not displace the real newest.
        let now = paxos_env::time::system_now();
        let newest = inventory.backups.iter().rfind(|backup| !backup.is_manual);
        if newest.is_some_and(|newest| newest.rank().is_none() && is_in_future(newest.taken, now)) {
            return Ok(());
        }
        self.delete_prefixes(self.retention.expired(&inventory.backups)).await
    }

    /// Adds a cluster's unfinished uploads to its leftovers.
    pub(crate) async fn add_uploads(
        &self,
        cluster: ClusterId,
        leftovers: &mut BTreeMap<String, Leftover>,
    ) -> Result<(), ArchiveError> {
        let mut uploads = self.store.list_uploads().await?;
        uploads.retain(|upload| upload.key.starts_with(&format!("{cluster}/")));
        uploads.sort();

        for upload in uploads {
            if let Some(prefix) = backup_prefix(&upload.key) {
                leftovers.entry(prefix.to_owned()).or_default().uploads.push(upload);
            }
        }
        Ok(())
    }

    /// Deletes leftovers, except the files of a backup that has been completed since the listing.
    pub(crate) async fn delete_leftovers(
        &self,
        leftovers: Vec<(String, Leftover)>,
    ) -> Result<(), ArchiveError> {
        let mut deletions = Vec::new();
        for (prefix, Leftover { files, uploads }) in leftovers {
            deletions.push(self.abort(uploads).boxed());
            if !files.is_empty() {
                deletions.push(self.delete_if_incomplete(prefix, files).map(unless_locked).boxed());
            }
        }
        try_all(deletions).await
    }

    /// Aborts the uploads that this process has given up, and could not abort then.
    pub(crate) async fn abort_dropped_uploads(&self) -> Result<(), ArchiveError> {
        let uploads = self.store.dropped_uploads().iter().cloned().collect();
        self.abort(uploads).await
    }

    async fn abort(&self, uploads: Vec<PartialUpload>) -> Result<(), ArchiveError> {
        let aborts = uploads.iter().map(|upload| self.store.abort_upload(upload).boxed()).collect();
        try_all(aborts).await
    }

    async fn delete_if_incomplete(
        &self,
        prefix: String,
        files: Vec<Object>,
    ) -> Result<(), ArchiveError> {
        let manifest = format!("{prefix}{MANIFEST}");
        if self.store.list(&prefix).await?.iter().any(|file| file.key == manifest) {
            return Ok(());
        }
        self.delete_files(files).await
    }

    async fn delete_prefixes(&self, prefixes: Vec<String>) -> Result<(), ArchiveError> {
        let delete = |prefix| self.delete_prefix(prefix).map(unless_locked).boxed();
        try_all(prefixes.into_iter().map(delete).collect()).await
    }

    async fn delete_prefix(&self, prefix: String) -> Result<(), ArchiveError> {
        let manifest = format!("{prefix}{MANIFEST}");
        self.store.delete(&manifest).await?;

        let files = self.store.list(&prefix).await?;
        // Any deletion removes an empty folder, which an upload's abort may have left just now.
        if files.is_empty() && self.is_local() {
            return self.store.delete(&manifest).await;
        }
        self.delete_files(files).await
    }

    async fn delete_files(&self, files: Vec<Object>) -> Result<(), ArchiveError> {
        let deletions = files.iter().map(|file| self.store.delete(&file.key).boxed()).collect();
        try_all(deletions).await
    }
}

fn unless_locked(deleted: Result<(), ArchiveError>) -> Result<(), ArchiveError> {
    match deleted {
        Err(error) if error.is_locked() => {
            tracing::debug!(%error, "the object is deleted once its protection has ended");
            Ok(())
        }
        deleted => deleted,
    }
}

type Deleting<'a> = BoxFuture<'a, Result<(), ArchiveError>>;

/// Runs all of them, and returns the first error.
fn try_all(deletions: Vec<Deleting<'_>>) -> Deleting<'_> {
    let results = stream::iter(deletions).buffer_unordered(DELETIONS_MAX).collect::<Vec<_>>();
    results.map(|results| results.into_iter().collect()).boxed()
}
