//! Writes, lists and deletes the backups under one URL.

use core::fmt;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use paxos_core::ids::ClusterId;

use super::backend::{Backend, Object, offload};
use super::directory::Directory;
use super::error::failed;
use super::manifest::{MANIFEST, MANIFEST_BYTES_MAX, is_file_name};
use super::{ArchiveError, BackupId, BackupOptions, ListedBackup, Manifest, Upload, listing};

/// A directory, or a prefix in a bucket, that holds backups. Cheap to clone.
#[derive(Clone)]
pub struct Destination {
    url: String,
    dir: Option<PathBuf>,
    pub(super) backend: Arc<dyn Backend>,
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
                return Ok(Self { url: url.trim_end_matches('/').to_owned(), dir: None, backend });
            }
            Some(("file", path)) if path.starts_with('/') => path,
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
        Ok(Self { url, dir: Some(dir.clone()), backend: Arc::new(Directory(dir)) })
    }

    /// Returns its URL.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the URL of one backup.
    pub fn url_of(&self, id: &BackupId) -> String {
        self.url_at(&id.to_string())
    }

    /// Returns the URL of a backup that [`Destination::list`] has found.
    pub fn url_of_listed(&self, backup: &ListedBackup) -> String {
        self.url_at(&backup.prefix)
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
    pub async fn create(
        &self,
        id: &BackupId,
        name: &str,
        bytes_hint: u64,
    ) -> Result<Upload, ArchiveError> {
        if !is_file_name(name) {
            return Err(ArchiveError::Invalid(format!("{name:?} cannot name a file of a backup")));
        }

        let key = format!("{id}/{name}");
        let writer = self.call("write", &key, move |backend, key| backend.create(key, bytes_hint));
        Ok(Upload::new(self.url_at(&key), name, writer.await?))
    }

    /// Completes a backup: checks that all its files are there, and writes its manifest.
    ///
    /// After an error or a cancellation the manifest may still arrive, so do not delete the files.
    pub async fn commit(&self, id: &BackupId, manifest: &Manifest) -> Result<(), ArchiveError> {
        let objects = self.objects(&format!("{id}/")).await?;
        let stored: BTreeSet<_> =
            objects.iter().map(|object| (&object.key, object.bytes)).collect();
        for file in &manifest.files {
            let key = format!("{id}/{}", file.name);
            if !stored.contains(&(&key, file.bytes)) {
                return Err(ArchiveError::damaged(
                    self.url_at(&key),
                    "it is missing or incomplete",
                ));
            }
        }

        let text = manifest.encode(id);
        let write = move |backend: &dyn Backend, key: &str| {
            if text.len() as u64 > MANIFEST_BYTES_MAX {
                return Err(io::ErrorKind::FileTooLarge.into());
            }

            let mut writer = backend.create(key, text.len() as u64)?;
            writer.write(text.as_bytes())?;
            writer.finish()
        };
        self.call("write", &format!("{id}/{MANIFEST}"), write).await
    }

    /// Lists the complete backups, oldest first. The URL may also be a cluster's or a backup's.
    pub async fn list(&self) -> Result<Vec<ListedBackup>, ArchiveError> {
        Ok(listing::complete(&self.objects("").await?))
    }

    /// Returns a cluster's newest complete backup.
    pub async fn newest(&self, cluster: ClusterId) -> Result<Option<ListedBackup>, ArchiveError> {
        Ok(listing::complete(&self.objects(&format!("{cluster}/")).await?).pop())
    }

    /// Deletes a backup, whether it is complete or not.
    pub async fn delete(&self, id: &BackupId) -> Result<(), ArchiveError> {
        self.delete_prefix(&format!("{id}/")).await
    }

    /// Deletes all but the newest `keep` backups of the cluster that has just completed `latest`,
    /// and the files of those that were interrupted over a day earlier.
    pub async fn prune(&self, latest: &BackupId, keep: usize) -> Result<(), ArchiveError> {
        let objects = self.objects(&format!("{}/", latest.cluster())).await?;
        for prefix in listing::expired(&objects, &format!("{latest}/"), keep.max(1)) {
            self.delete_prefix(&prefix).await?;
        }
        Ok(())
    }

    async fn delete_prefix(&self, prefix: &str) -> Result<(), ArchiveError> {
        let delete = |backend: &dyn Backend, prefix: &str| {
            backend.delete(&format!("{prefix}{MANIFEST}"))?;
            backend.list(prefix)?.iter().try_for_each(|object| backend.delete(&object.key))
        };
        self.call("delete", prefix, delete).await
    }

    async fn objects(&self, prefix: &str) -> Result<Vec<Object>, ArchiveError> {
        self.call("list", prefix, |backend, prefix| backend.list(prefix)).await
    }

    pub(super) fn url_at(&self, key: &str) -> String {
        format!("{}/{key}", self.url).trim_end_matches('/').to_owned()
    }

    pub(super) async fn call<T: Send + 'static>(
        &self,
        action: &'static str,
        key: &str,
        work: impl FnOnce(&dyn Backend, &str) -> io::Result<T> + Send + 'static,
    ) -> Result<T, ArchiveError> {
        let url = self.url_at(key);
        let backend = Arc::clone(&self.backend);
        let key = key.to_owned();
        offload(move || work(&*backend, &key)).await.map_err(failed(action, &url))
    }
}

impl fmt::Debug for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Destination").field("url", &self.url).finish_non_exhaustive()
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
