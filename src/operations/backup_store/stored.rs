//! Finds one backup, and reads its files.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::listing::{self, Condition};
use super::{ArchiveError, BackupId, BackupOptions, Destination, Download, ListedBackup, Manifest};
use crate::operations::backup::Progress;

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
        Self::find_in(&Destination::open(url, options)?, None).await
    }

    /// Like [`StoredBackup::find`], among the backups that were taken before a time, if one is given.
    pub async fn find_in(
        destination: &Destination,
        before: Option<SystemTime>,
    ) -> Result<Self, ArchiveError> {
        let url = destination.url().to_owned();
        let now = paxos_env::time::system_now();
        let mut backups = destination.list().await?;

        // A listing soon gives up on a manifest. This waits out an outage, and reads the rest again.
        if backups.iter().any(ListedBackup::is_unreadable) {
            let chosen = listing::choose(&backups, before, now).ok().flatten();
            if let Some(likely) = chosen.or(backups.last()) {
                Self::open(destination, likely).await?;
            }
            backups = destination.list().await?;
        }

        match listing::choose(&backups, before, now) {
            Ok(Some(chosen)) => Self::open(destination, chosen).await,
            Ok(None) if backups.is_empty() => Err(ArchiveError::NoBackup(url)),
            Ok(None) => Err(ArchiveError::NoEarlierBackup(url)),
            Err(reason) => Err(ArchiveError::Ambiguous { url, reason }),
        }
    }

    /// Opens a backup that the destination has listed.
    pub async fn open(
        destination: &Destination,
        listed: &ListedBackup,
    ) -> Result<Self, ArchiveError> {
        Self::open_prefix(destination, listed.prefix.clone()).await
    }

    async fn open_prefix(destination: &Destination, prefix: String) -> Result<Self, ArchiveError> {
        let (id, manifest) = Manifest::read(&destination.store, &prefix).await?;
        let url = destination.store.url_at(&prefix);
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
        let store = &self.destination.store;
        let bytes = store.size(&key).await?;
        if bytes != entry.bytes {
            let reason = format!("it has {bytes} bytes instead of {}", entry.bytes);
            return Err(ArchiveError::damaged(store.url_at(&key), reason));
        }
        Ok(Download::new(store.clone(), key, entry.clone()))
    }

    /// Copies one of its files to `path`, where it appears once it is verified and durable.
    ///
    /// After an error or a crash, a second call continues from what the first left in `PATH.partial~`.
    pub async fn download(&self, name: &str, path: &Path) -> Result<(), ArchiveError> {
        self.read(name).await?.save(path).await
    }

    /// Copies and verifies the whole backup, and returns the copy. An interrupted copy to a directory
    /// is continued.
    pub async fn copy_to(&self, destination: &Destination) -> Result<Self, ArchiveError> {
        let prefix = self.id.prefix();
        for file in &self.manifest.files {
            if let Some(dir) = destination.dir() {
                self.download(&file.name, &dir.join(&prefix).join(&file.name)).await?;
                continue;
            }

            let mut download = self.read(&file.name).await?;
            let mut upload = destination.create(&self.id, &file.name, file.bytes).await?;
            while let Some(bytes) = download.next().await? {
                upload.write(&bytes).await?;
            }
            upload.finish().await?;
        }

        destination.commit(&self.id, &self.manifest).await?;
        Self::open_prefix(destination, prefix).await
    }

    /// See [`Destination::for_restore`].
    pub(crate) fn for_restore(&self, progress: &Progress) -> Self {
        Self { destination: self.destination.for_restore(progress), ..self.clone() }
    }

    /// Verifies a listed backup. It and later listings of this destination show whether it is damaged.
    pub(crate) async fn read_back(
        destination: &Destination,
        listed: &mut ListedBackup,
    ) -> Result<(), ArchiveError> {
        let verified = async { Self::open(destination, listed).await?.verify().await }.await;
        let condition = match &verified {
            Ok(()) => Condition::Intact,
            Err(error @ ArchiveError::Damaged { .. }) => Condition::Damaged(error.to_string()),
            Err(_) => return verified,
        };

        // Without its manifest, the listing may have misplaced it.
        if !listed.is_unreadable() {
            listed.condition = condition;
            destination.known.insert(listed);
        }
        verified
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
