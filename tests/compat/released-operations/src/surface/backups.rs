//! The released items of backups, restores and recoveries.

use std::error::Error;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use paxos::admin::{BackupReport, LostGroupReport, RecoveryRequest};
use paxos::archive::{
    ArchiveError, BackupId, BackupOptions, Destination, Download, FileEntry, ListedBackup,
    Manifest, SecretText, StoredBackup, Upload,
};
use paxos::backup::{
    Backup, BackupError, BackupInfo, Progress, Recovery, RecoveryError, export_stopped_group,
};
use paxos::service::{Dump, DumpError, SurvivingGroup, Survivors, restore_stored};
use paxos::storage::WalOptions;
use paxos::{
    Bytes, ClusterId, GroupId, HostService, ServiceError, Settings, SettingsError, async_trait,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Minimal;

shapes! {
    BackupReport => BackupReport { url: _, .. },
    RecoveryRequest => RecoveryRequest { confirmed: _, only: _, file: _, allow_empty: _, .. },
    LostGroupReport => LostGroupReport { group: _, kind: _, lost: _, damaged: _, survivor: _,
        committed: _, successor: _, error: _, .. },
    ArchiveError => ArchiveError::Invalid(_) | ArchiveError::Io { action: _, url: _, error: _ }
        | ArchiveError::NoBackup(_) | ArchiveError::Ambiguous { url: _, reason: _ }
        | ArchiveError::Damaged { url: _, reason: _ } | _,
    ListedBackup => ListedBackup { completed: _, bytes: _, .. },
    Manifest => Manifest { application: _, cluster_name: _, codec: _, files: _, layout: _, .. },
    FileEntry => FileEntry { name: _, bytes: _, sha256: _, .. },
    BackupOptions => BackupOptions { url: _, interval: _, keep: _, endpoint: _, region: _,
        access_key_id: _, secret_access_key: _, session_token: _, instance_credentials: _,
        encryption: _, kms_key_id: _, .. },
    SurvivingGroup => SurvivingGroup { group: _, voters: _, survivors: _, committed: _, last: _,
        .. },
}

implements! {
    [Clone + Debug + DeserializeOwned + Eq + Serialize]: BackupReport, LostGroupReport, FileEntry;
    [Clone + Debug + Default + DeserializeOwned + Eq + Serialize]: RecoveryRequest, Manifest;
    [Debug + Error]: ArchiveError;
    [Clone + Debug + Eq]: ListedBackup, BackupOptions, SurvivingGroup;
    [Clone + Debug + DeserializeOwned + Display + Hash + Ord + Serialize + TryFrom<String>]:
        BackupId;
    [Clone + Debug + Eq + From<String>]: SecretText;
    [Clone + Debug + Send + Sync]: Destination, StoredBackup, Progress;
    [Default + Display]: Progress;
    [Debug + Send]: Upload, Download, Survivors;
}

functions! {
    Destination::open => fn(&str, &BackupOptions) -> Result<Destination, ArchiveError>;
    Destination::url => fn(&Destination) -> &str;
    Destination::url_of => fn(&Destination, &BackupId) -> String;
    Destination::url_of_listed => fn(&Destination, &ListedBackup) -> String;
    Destination::is_local => fn(&Destination) -> bool;
    BackupId::new => fn(ClusterId) -> BackupId;
    Manifest::bytes => fn(&Manifest) -> u64;
    StoredBackup::url => fn(&StoredBackup) -> &str;
    StoredBackup::path => fn(&StoredBackup, &str) -> Option<PathBuf>;
    Upload::count_in => fn(&mut Upload, Arc<AtomicU64>);
    Download::count_in => fn(&mut Download, Arc<AtomicU64>);
    Backup::application => fn(&Backup) -> Option<&str>;
    Backup::check_application => fn(&Backup, &str) -> Result<(), BackupError>;
    Progress::set_step => fn(&Progress, String);
    export_stopped_group => fn(&Path, Option<GroupId>, Option<&str>, &Path)
        -> Result<BackupInfo, BackupError>;
    Survivors::inspect => fn(&Path, &[PathBuf], &Progress) -> Result<Survivors, RecoveryError>;
    Survivors::groups => fn(&Survivors) -> &[SurvivingGroup];
    Survivors::recover => fn(Survivors, WalOptions, bool, &Progress)
        -> Result<Recovery, RecoveryError>;
    HostService::serve_dumps => fn(&HostService, Minimal);
    HostService::current_id => fn(&HostService, GroupId) -> GroupId;
    HostService::is_restored => fn(&HostService) -> bool;
    Settings::backup_from_env => fn() -> Result<BackupOptions, SettingsError>;
}

async_functions! {
    Destination::create => fn(&Destination, &BackupId, &str, u64) -> Result<Upload, ArchiveError>;
    Destination::commit => fn(&Destination, &BackupId, &Manifest) -> Result<(), ArchiveError>;
    Destination::list => fn(&Destination) -> Result<Vec<ListedBackup>, ArchiveError>;
    Destination::newest => fn(&Destination, ClusterId)
        -> Result<Option<ListedBackup>, ArchiveError>;
    Destination::delete => fn(&Destination, &BackupId) -> Result<(), ArchiveError>;
    Destination::prune => fn(&Destination, &BackupId, usize) -> Result<(), ArchiveError>;
    StoredBackup::find => fn(&str, &BackupOptions) -> Result<StoredBackup, ArchiveError>;
    StoredBackup::open => fn(&Destination, &ListedBackup) -> Result<StoredBackup, ArchiveError>;
    StoredBackup::read => fn(&StoredBackup, &str) -> Result<Download, ArchiveError>;
    StoredBackup::download => fn(&StoredBackup, &str, &Path) -> Result<(), ArchiveError>;
    StoredBackup::copy_to => fn(&StoredBackup, &Destination) -> Result<StoredBackup, ArchiveError>;
    StoredBackup::verify => fn(&StoredBackup) -> Result<(), ArchiveError>;
    Upload::write => fn(&mut Upload, &[u8]) -> Result<(), ArchiveError>;
    Upload::finish => fn(Upload) -> Result<FileEntry, ArchiveError>;
    Download::next => fn(&mut Download) -> Result<Option<Bytes>, ArchiveError>;
    restore_stored => fn(&StoredBackup, &Path, &str, &Progress) -> Result<ClusterId, ServiceError>;
    HostService::restored => fn(&HostService) -> ();
}

const _: Duration = Progress::INTERVAL;

#[async_trait]
impl Dump for Minimal {
    async fn dump(&self, out: &mut Upload) -> Result<(), DumpError> {
        Ok(out.write(b"data").await?)
    }

    async fn load(&self, mut input: Download) -> Result<(), DumpError> {
        while input.next().await?.is_some() {}
        Ok(())
    }
}
