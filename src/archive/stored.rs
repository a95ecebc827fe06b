//! Finds one backup, and reads its files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;

use super::backend::offload;
use super::directory::create_file;
use super::error::failed;
use super::manifest::{MANIFEST, MANIFEST_BYTES_MAX};
use super::{
    ArchiveError, BackupId, BackupOptions, Destination, Download, ListedBackup, Manifest, Upload,
    listing,
};

/// A complete backup whose manifest is intact. Its files are verified as they are read.
#[derive(Clone, Debug)]
pub struct StoredBackup {
    destination: Destination,
    prefix: String,
    url: String,
    id: BackupId,
    manifest: Manifest,
}

impl StoredBackup {
    /// Opens the backup at a URL, or the newest one under it.
    ///
    /// # Errors
    ///
    /// Fails if there is none, or there are backups of several clusters. It never falls back from
    /// a damaged backup to an older one.
    pub async fn find(url: &str, options: &BackupOptions) -> Result<Self, ArchiveError> {
        let destination = Destination::open(url, options)?;
        let backups = destination.list().await?;

        let url = destination.url().to_owned();
        if let Some(reason) = listing::doubt(&backups) {
            return Err(ArchiveError::Ambiguous { url, reason });
        }
        Self::open(&destination, backups.last().ok_or(ArchiveError::NoBackup(url))?).await
    }

    /// Opens a backup that the destination has listed.
    pub async fn open(
        destination: &Destination,
        listed: &ListedBackup,
    ) -> Result<Self, ArchiveError> {
        Self::open_prefix(destination, listed.prefix.clone()).await
    }

    async fn open_prefix(destination: &Destination, prefix: String) -> Result<Self, ArchiveError> {
        let key = format!("{prefix}{MANIFEST}");
        let reading = destination.call("read", &key, |backend, key| match backend.size(key)? {
            0 => Ok(Bytes::new()),
            size @ 1..=MANIFEST_BYTES_MAX => backend.read(key, 0..size),
            _ => Err(io::ErrorKind::FileTooLarge.into()),
        });
        let (id, manifest) = Manifest::decode(&reading.await?, &destination.url_at(&key))?;

        let url = destination.url_at(&prefix);
        Ok(Self { destination: destination.clone(), prefix, url, id, manifest })
    }

    /// Returns its id.
    pub fn id(&self) -> &BackupId {
        &self.id
    }

    /// Returns its URL.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns its manifest.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Returns the path of a file that the manifest lists, if the backup is in a directory.
    pub fn path(&self, name: &str) -> Option<PathBuf> {
        let entry = self.manifest.files.iter().find(|file| file.name == name)?;
        Some(self.destination.dir()?.join(&self.prefix).join(&entry.name))
    }

    /// Starts reading one of its files.
    pub async fn read(&self, name: &str) -> Result<Download, ArchiveError> {
        let entry = self.manifest.files.iter().find(|file| file.name == name);
        let unlisted = || ArchiveError::damaged(&self.url, format!("it has no file {name:?}"));
        let entry = entry.ok_or_else(unlisted)?;

        let key = format!("{}{name}", self.prefix);
        let bytes = self.destination.call("read", &key, |backend, key| backend.size(key)).await?;
        if bytes != entry.bytes {
            let reason = format!("it has {bytes} bytes instead of {}", entry.bytes);
            return Err(ArchiveError::damaged(self.destination.url_at(&key), reason));
        }
        Ok(Download::new(self.destination.clone(), key, entry.clone()))
    }

    /// Copies one of its files to `path`, where it appears once it is verified and durable.
    pub async fn download(&self, name: &str, path: &Path) -> Result<(), ArchiveError> {
        let download = self.read(name).await?;

        let url = path.display().to_string();
        let path = path.to_owned();
        let writer = offload(move || create_file(&path)).await.map_err(failed("write", &url))?;
        download.copy_to(Upload::new(url, name, writer)).await
    }

    /// Copies and verifies the whole backup, and returns the copy.
    pub async fn copy_to(&self, destination: &Destination) -> Result<Self, ArchiveError> {
        self.copy_counting(destination, &Arc::default()).await
    }

    /// Like [`StoredBackup::copy_to`], and adds what it has read to `bytes`.
    pub(crate) async fn copy_counting(
        &self,
        destination: &Destination,
        bytes: &Arc<AtomicU64>,
    ) -> Result<Self, ArchiveError> {
        for file in &self.manifest.files {
            let mut download = self.read(&file.name).await?;
            download.count_in(Arc::clone(bytes));
            download.copy_to(destination.create(&self.id, &file.name, file.bytes).await?).await?;
        }

        destination.commit(&self.id, &self.manifest).await?;
        Self::open_prefix(destination, format!("{}/", self.id)).await
    }

    /// Reads every file, and compares it with the manifest.
    pub async fn verify(&self) -> Result<(), ArchiveError> {
        for file in &self.manifest.files {
            let mut download = self.read(&file.name).await?;
            while download.next().await?.is_some() {}
        }
        Ok(())
    }
}
