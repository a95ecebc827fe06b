//! The kinds of backups that `paxosctl restore` accepts.

use std::time::SystemTime;

use paxos_core::ids::ClusterId;
use paxos_env::fs;

use super::restore::RestoreOrder;
use crate::operations::backup::{Backup, Progress};
use crate::operations::backup_store::{BackupOptions, StoredBackup};
use crate::service::blocking::blocking;
use crate::service::error::ServiceError;

/// The backup that [`RestoreOrder::restore_from`] has used.
#[derive(Debug)]
pub enum RestoreSource {
    /// The backup of a whole cluster.
    Cluster(Box<StoredBackup>),
    /// The export of one group.
    File(Box<Backup>),
}

impl RestoreSource {
    /// Returns whether `location` is a URL or a directory, which hold backups of whole clusters.
    pub fn is_destination(location: &str) -> bool {
        location.contains("://") || fs::is_dir(location)
    }
}

impl RestoreOrder {
    /// Restores from a URL, a directory or an exported file, and returns the new cluster and the
    /// backup. This is `paxosctl restore`. A file needs neither `options` nor `before`.
    ///
    /// # Errors
    ///
    /// As [`RestoreOrder::restore_url`], or as [`Backup::open`] and [`RestoreOrder::restore`].
    /// If the file is missing or unusable, the order stays.
    pub async fn restore_from(
        self,
        location: &str,
        options: &BackupOptions,
        before: Option<SystemTime>,
        progress: &Progress,
    ) -> Result<(ClusterId, RestoreSource), ServiceError> {
        if RestoreSource::is_destination(location) {
            let (cluster, backup) = self.restore_url(location, options, before, progress).await?;
            return Ok((cluster, RestoreSource::Cluster(Box::new(backup))));
        }

        let file = location.to_owned();
        let progress = progress.clone();
        blocking(move || {
            progress.set_step(format!("verifying {file}"));
            let backup = Backup::open(file).map_err(|error| self.refuse_export(&error))?;

            progress.set_step("writing the new log");
            Ok((self.restore(&backup)?, RestoreSource::File(Box::new(backup))))
        })
        .await
    }
}
