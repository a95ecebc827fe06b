//! Writes and lists the backups under one URL.

use core::fmt;
use core::time::Duration;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use paxos_core::ids::ClusterId;

use super::backend::Backend;
use super::directory::Directory;
use super::error::failed;
use super::inventory::{Inventory, KnownBackups, Unreadable};
use super::manifest::is_file_name;
use super::retention::Retention;
use super::store::Store;
use super::{ArchiveError, BackupId, BackupOptions, ListedBackup, Manifest, Upload};
use crate::operations::backup::Progress;

/// A directory, or a prefix in a bucket, that holds backups. Cheap to clone.
#[derive(Clone)]
#[doc(hidden)]
pub struct Destination {
    pub(super) store: Store,
    pub(super) known: KnownBackups,
    pub(super) retention: Retention,
    dir: Option<PathBuf>,
    restore_retry: Duration,
}

impl Destination {
    /// Checks a URL, which is `s3://BUCKET/PREFIX`, `file:///DIRECTORY` or a path. Does no I/O.
    ///
    /// # Errors
    ///
    /// Fails if the URL is invalid, or a bucket's options are invalid or lack credentials.
    pub fn open(url: &str, options: &BackupOptions) -> Result<Self, ArchiveError> {
        // These errors do not quote the URL, in case it has a key in it.
        let invalid = |reason: &str| ArchiveError::Invalid(reason.to_owned());
        let path = match url.split_once("://") {
            Some(("s3", location)) if !location.contains(['?', '#']) => {
                let backend = open_bucket(location, options).map_err(invalid)?;
                return Ok(Self::new(url.trim_end_matches('/'), backend, options));
            }
            #[cfg(feature = "sim")]
            Some(("sim", location)) => {
                let backend = super::sim_bucket::connect(location, options).map_err(invalid)?;
                return Ok(Self::new(url.trim_end_matches('/'), backend, options));
            }
            Some(("file", path)) if Path::new(path).is_absolute() => path,
            // Only on Windows, where a drive may follow the slash.
            Some(("file", path)) if path.starts_with('/') => {
                if Path::new(&path[1..]).is_absolute() { &path[1..] } else { path }
            }
            None if !url.is_empty() && !url.starts_with("s3:") && !url.starts_with("file:") => url,
            _ => {
                return Err(invalid(
                    "the backup URL must be s3://BUCKET/PREFIX or file:///DIRECTORY",
                ));
            }
        };

        let dir = std::path::absolute(path).map_err(failed("find", path))?;
        let dir: PathBuf = dir.components().collect();
        let url = format!("file://{}", dir.display());
        Ok(Self { dir: Some(dir.clone()), ..Self::new(&url, Arc::new(Directory(dir)), options) })
    }

    fn new(url: &str, backend: Arc<dyn Backend>, options: &BackupOptions) -> Self {
        Self {
            store: Store::new(url.to_owned(), backend),
            known: KnownBackups::default(),
            retention: Retention::of(options),
            dir: None,
            restore_retry: options.restore_retry,
        }
    }

    /// Returns a copy that waits out an outage for [`BackupOptions::restore_retry`]. It shows the
    /// error meanwhile in `progress`, and the bytes that it reads.
    #[must_use]
    pub fn for_restore(&self, progress: &Progress) -> Self {
        let mut destination = self.reporting_to(progress);
        destination.store.retry_for = self.restore_retry;
        destination
    }

    pub(crate) fn reporting_to(&self, progress: &Progress) -> Self {
        let mut destination = self.clone();
        destination.store.progress = progress.clone();
        destination
    }

    /// Returns its URL.
    pub fn url(&self) -> &str {
        &self.store.url
    }

    /// Returns the URL of one backup.
    pub fn url_of(&self, id: &BackupId) -> String {
        self.store.url_at(&id.to_string())
    }

    /// Returns the URL of a backup that [`Destination::list`] has found.
    pub fn url_of_listed(&self, backup: &ListedBackup) -> String {
        self.store.url_at(&backup.prefix)
    }

    /// Returns whether it is a directory.
    pub fn is_local(&self) -> bool {
        self.dir.is_some()
    }

    pub(crate) fn dir(&self) -> Option<&Path> {
        self.dir.as_deref()
    }

    /// Starts a file of a backup. `bytes_hint` is its approximate size, or 0 if that is unknown,
    /// which limits it to 156 GiB in a bucket.
    #[allow(
        clippy::unused_async,
        clippy::unused_async_trait_impl,
        reason = "the released signature"
    )]
    pub async fn create(
        &self,
        id: &BackupId,
        name: &str,
        bytes_hint: u64,
    ) -> Result<Upload, ArchiveError> {
        if !is_file_name(name) {
            return Err(ArchiveError::Invalid(format!("{name:?} cannot name a file of a backup")));
        }

        Ok(Upload::new(self.store.clone(), format!("{id}/{name}"), bytes_hint))
    }

    /// Completes a backup: checks that all its files are there, and writes its manifest.
    ///
    /// After an error or a cancellation the manifest may still arrive, so do not delete the files.
    pub async fn commit(&self, id: &BackupId, manifest: &Manifest) -> Result<(), ArchiveError> {
        let prefix = id.prefix();
        manifest.check_files(&self.store, &prefix, &self.store.list(&prefix).await?)?;
        manifest.write(&self.store, id).await
    }

    /// Lists the complete backups, cluster by cluster, each in the order of its history. The URL may
    /// also be a cluster's or a backup's.
    pub async fn list(&self) -> Result<Vec<ListedBackup>, ArchiveError> {
        Ok(self.known.list(&self.store, "", Unreadable::Retry).await?.backups)
    }

    /// Returns a cluster's newest complete backup.
    pub async fn newest(&self, cluster: ClusterId) -> Result<Option<ListedBackup>, ArchiveError> {
        Ok(self.inventory(cluster, Unreadable::Retry).await?.backups.pop())
    }

    pub(crate) async fn inventory(
        &self,
        cluster: ClusterId,
        unreadable: Unreadable,
    ) -> Result<Inventory, ArchiveError> {
        self.known.list(&self.store, &format!("{cluster}/"), unreadable).await
    }
}

impl fmt::Debug for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Destination").field("url", &self.url()).finish_non_exhaustive()
    }
}

#[cfg(feature = "s3")]
fn open_bucket(location: &str, options: &BackupOptions) -> Result<Arc<dyn Backend>, &'static str> {
    Ok(Arc::new(super::bucket::Bucket::new(location, options)?))
}

#[cfg(not(feature = "s3"))]
fn open_bucket(_: &str, _: &BackupOptions) -> Result<Arc<dyn Backend>, &'static str> {
    Err("this program cannot use s3:// URLs: build it with the feature `s3` of multi-paxos")
}
