//! Creates the first node of a new cluster from a backup.

use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use paxos_core::ids::{ClusterId, GroupId, ReplicaId, Slot};
use paxos_core::membership::{Member, Membership};
use paxos_core::port::{Format, Storage};
use paxos_env::fs;

use super::layout::{COPY_DIR, FirstLog, Layout, RESTORE_DIR, group_file};
use super::{GROUP_ZERO, small_disk};
use crate::low_level::node::NodeIdentity;
use crate::operations::backup::bootstrap::Bootstrapper;
use crate::operations::backup::{Backup, BackupError, Progress, state_files};
use crate::operations::backup_store::{ArchiveError, BackupOptions, Destination, StoredBackup};
use crate::service::blocking::blocking;
use crate::service::directory::{Directory, PENDING, Record, create_durably};
use crate::service::error::ServiceError;
use crate::service::protocol::orders::{Lineage, Order};
use crate::service::protocol::profile::{Names, Source};
use crate::settings::{Adapters, Settings, SettingsError};

/// Fills an empty directory from a backup, as the only member of a new cluster, which peers reach
/// at `address`. Blocks on the disk.
///
/// Start that node as usual, with the codec of the old cluster. The other nodes join it when they
/// start, with empty directories or restored from the same backup. It waits for a majority of its
/// peers, and while one of them has other data.
///
/// # Errors
///
/// Fails if the address is invalid, the directory is in use or holds a replica, or the backup cannot
/// be read. The call can then be repeated; see [`RestoreOrder`].
pub fn restore(backup: &Backup, dir: &Path, address: &str) -> Result<ClusterId, ServiceError> {
    RestoreOrder::record(dir, address)?.restore(backup)
}

/// Like [`restore`], for the backup of a whole cluster. The directory needs space for all of it,
/// and for a second copy of its largest group, unless that has its state on disk.
///
/// It waits out an outage of the destination, and a repeated call continues its downloads.
///
/// The node hands the groups to the other hosts once they have joined. No host is ready before that.
///
/// # Errors
///
/// As [`restore`].
#[doc(hidden)]
pub async fn restore_stored(
    backup: &StoredBackup,
    dir: &Path,
    address: &str,
    progress: &Progress,
) -> Result<ClusterId, ServiceError> {
    let dir = dir.to_owned();
    let address = address.to_owned();
    let order = blocking(move || RestoreOrder::record(&dir, &address)).await?;
    order.restore_stored(backup, progress).await
}

/// Makes a verified copy of the backup in `dir`, or continues one.
async fn download(
    backup: &StoredBackup,
    dir: &Path,
    progress: &Progress,
) -> Result<StoredBackup, ArchiveError> {
    let destination = Destination::open(&dir.to_string_lossy(), &BackupOptions::default())?;
    backup.for_restore(progress).copy_to(&destination).await
}

/// Creates `dir` if it is missing, and durably deletes all that is in it except `kept` and its parents.
fn clear_except(dir: &Path, kept: &Path) -> io::Result<()> {
    create_durably(dir)?;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        if !entry.file_type()?.is_dir() {
            fs::remove_file(path)?;
        } else if !kept.starts_with(&path) {
            fs::remove_dir_all(path)?;
        } else if path != kept {
            clear_except(&path, kept)?;
        }
    }
    fs::sync_dir(dir)
}

/// Deletes the downloads of an earlier attempt that are of no use, and returns whether the backup
/// must be restored in parts.
fn make_room(dir: &Path, backup: &StoredBackup, has_dump: bool) -> io::Result<bool> {
    let kept = dir.join(backup.id().to_string());
    clear_except(dir, &kept)?;

    let needs_parts = small_disk::is_small(dir, &kept, backup.manifest())? && !has_dump;
    if needs_parts {
        state_files::delete(&kept);
    }
    Ok(needs_parts)
}

/// What a backup says about itself.
struct Contents {
    cluster: ClusterId,
    application: Option<String>,
    codec: Option<String>,
    layout: Layout,
    /// Tells it from other backups of that cluster and position.
    fingerprint: String,
}

/// A directory that is locked and durably marked for a restore.
///
/// From then on no node starts in it empty, even after a crash, until a restore succeeds. A tool
/// records the order first if finding or converting its backup takes time.
#[derive(Debug)]
pub struct RestoreOrder {
    directory: Directory,
    /// The directory that one rename turns into the replica's.
    home: PathBuf,
    format: Format,
    lineage: Lineage,
    /// Whether the directory had no earlier, unfinished order.
    is_first: bool,
    adapters: Adapters,
}

impl RestoreOrder {
    /// Marks `dir` as the first node of a new cluster, which peers reach at `address`. Blocks on the
    /// disk.
    ///
    /// # Errors
    ///
    /// Fails if the address is invalid, or the directory is in use or holds a replica.
    pub fn record(dir: &Path, address: &str) -> Result<Self, ServiceError> {
        Settings::default().advertise(address).check()?;
        let directory = Directory::lock(dir)?;
        if directory.record()?.is_some() {
            return Err(directory.failed(&"it holds a replica; restore into an empty directory"));
        }

        let key = directory.pending_key()?.pin();
        let is_first = directory.record_restore_order()?;

        let replica = ReplicaId::new(1);
        let member = Member { id: replica, addresses: vec![address.to_owned()], keys: vec![key] };
        let membership =
            Membership::majority(vec![member]).map_err(|error| directory.failed(&error))?;
        // The key is random and belongs to this directory, so no other cluster has this id.
        let (first, _) = key.split_first_chunk().expect("a pin has 32 bytes");
        let cluster = ClusterId::new(u128::from_le_bytes(*first));
        let format = Format { cluster, group: GROUP_ZERO, replica, membership };

        let home = dir.join(PENDING);
        state_files::delete(&home.join(state_files::ROOT));
        let files = home.join(RESTORE_DIR);
        clear_except(&files, &files.join(COPY_DIR)).map_err(|error| directory.failed(&error))?;

        let seen = directory.lineage()?.seen;
        let lineage = Lineage { cluster: Some(cluster), seen, ..Lineage::default() };
        Ok(Self { directory, home, format, lineage, is_first, adapters: Adapters::default() })
    }

    /// Like [`RestoreOrder::record`], for the node with these settings. If they have a
    /// [storage adapter](Settings::storage_adapter), the backup is restored into that.
    pub fn record_with(settings: &Settings, address: &str) -> Result<Self, ServiceError> {
        let dir = settings.dir.as_deref().ok_or_else(|| SettingsError::missing("dir"))?;
        Ok(Self { adapters: settings.adapters.clone(), ..Self::record(dir, address)? })
    }

    /// Takes the order back, because it named no backup. An earlier one that is unfinished stays.
    /// Blocks on the disk.
    pub fn withdraw(self) -> Result<(), ServiceError> {
        if self.is_first { self.directory.withdraw_restore_order() } else { Ok(()) }
    }

    /// Reports an export that cannot be opened. The order stays, because the file may be partly
    /// copied, or on a volume that is not mounted yet.
    pub(super) fn refuse_export(&self, error: &BackupError) -> ServiceError {
        let dir = self.directory.path().display();
        let remedy = self.directory.restore_remedy();
        ServiceError::Backup(format!("{error}. No node starts in {dir} until you {remedy}"))
    }

    /// Names the cluster that the data came from, for a backup that a tool has converted.
    pub fn replaces(&mut self, cluster: ClusterId) {
        self.lineage.add(Order::restore(cluster));
    }

    /// Like [`RestoreOrder::replaces`], for the cluster of `backup` and those that it had replaced.
    pub fn replaces_source_of(&mut self, backup: &StoredBackup) {
        // Backups of release 0.1.3 have no lineage.
        let stored: Lineage =
            serde_json::from_value(backup.manifest().lineage.clone()).unwrap_or_default();
        // The restore replaces those clusters from any voter's place, not only from a survivor's.
        for order in stored.orders.iter().rev() {
            self.replaces(order.cluster);
        }
        self.lineage.round_floor = self.lineage.round_floor.max(stored.round_floor);
        self.lineage.old_voters = stored.old_voters;
        self.replaces(backup.id().cluster());
    }

    /// Like [`RestoreOrder::replaces_source_of`], for an exported file.
    pub fn replaces_source_of_export(&mut self, backup: &Backup) {
        self.replaces(backup.info().origin.cluster);
        self.lineage.old_voters.clone_from(&backup.addresses);
    }

    /// Does the work of [`restore`].
    pub fn restore(mut self, backup: &Backup) -> Result<ClusterId, ServiceError> {
        let info = backup.info();
        if self.lineage.orders.is_empty() {
            self.replaces_source_of_export(backup);
        }

        let contents = Contents {
            cluster: info.origin.cluster,
            application: backup.application().map(ToOwned::to_owned),
            codec: None,
            layout: Layout { position: info.last.number(), has_main: true, ..Layout::default() },
            fingerprint: group_file(info.origin.group),
        };
        self.create(contents, &Progress::default(), |_, sink| backup.copy_to(sink))
    }

    /// Restores the backup at a URL, or the newest one under it that was taken before a time, and
    /// returns the new cluster and that backup.
    ///
    /// # Errors
    ///
    /// As [`StoredBackup::find`] and [`restore_stored`]. If the URL is invalid or holds no backup, the
    /// order is withdrawn.
    pub async fn restore_url(
        self,
        url: &str,
        options: &BackupOptions,
        before: Option<SystemTime>,
        progress: &Progress,
    ) -> Result<(ClusterId, StoredBackup), ServiceError> {
        let (order, backup) = self.find(url, options, before, progress).await?;
        Ok((order.restore_stored(&backup, progress).await?, backup))
    }

    /// The first half of [`RestoreOrder::restore_url`], for a tool that converts the backup. Reading
    /// the result waits out outages too, and shows in `progress`.
    pub async fn find(
        self,
        url: &str,
        options: &BackupOptions,
        before: Option<SystemTime>,
        progress: &Progress,
    ) -> Result<(Self, StoredBackup), ServiceError> {
        progress.set_step("looking for the backup");
        let finding = async {
            let destination = Destination::open(url, options)?.for_restore(progress);
            StoredBackup::find_in(&destination, before).await
        };
        let error = match finding.await {
            Ok(backup) => return Ok((self, backup)),
            Err(error) => error,
        };

        if matches!(error, ArchiveError::NoBackup(_) | ArchiveError::Invalid(_)) {
            blocking(move || self.withdraw()).await?;
        }
        Err(ServiceError::Backup(error.to_string()))
    }

    /// Does the work of [`restore_stored`].
    pub async fn restore_stored(
        mut self,
        backup: &StoredBackup,
        progress: &Progress,
    ) -> Result<ClusterId, ServiceError> {
        let manifest = backup.manifest();
        let layout: Layout = serde_json::from_value(manifest.layout.clone()).map_err(|error| {
            self.directory.failed(&format!("the backup needs the release that wrote it: {error}"))
        })?;
        // One group's state follows from its cluster and its last slot.
        let fingerprint =
            if layout.is_only_main() { group_file(GROUP_ZERO) } else { manifest.files_digest() };
        let contents = Contents {
            cluster: backup.id().cluster(),
            application: manifest.application.clone(),
            codec: Some(manifest.codec.clone()),
            layout,
            fingerprint,
        };
        self.replaces_source_of(backup);

        let dir = self.home.join(RESTORE_DIR).join(COPY_DIR);
        let making_room = {
            let dir = dir.clone();
            let backup = backup.clone();
            let has_dump = contents.layout.has_dump;
            blocking(move || Ok(make_room(&dir, &backup, has_dump)))
        };
        let needs_parts = making_room.await?.map_err(|error| self.directory.failed(&error))?;

        progress.set_step(format!("fetching and verifying {} MiB", manifest.bytes() >> 20));
        if needs_parts {
            return Box::pin(self.restore_in_parts(backup, contents, progress)).await;
        }

        let copy = download(backup, &dir, progress).await;
        let copy = copy.map_err(|error| ServiceError::Backup(error.to_string()))?;

        // The manifests of release 0.1.4 do not list the voters. Damage is reported below.
        if self.lineage.old_voters.is_empty()
            && let Some(path) = copy.path(&group_file(GROUP_ZERO))
            && let Ok(main) = blocking(move || Ok(Backup::open(&path))).await?
        {
            self.lineage.old_voters = main.addresses;
        }

        let progress = progress.clone();
        let move_group = move |group, sink: &mut Bootstrapper<'_>| {
            let missing = || BackupError::Damaged { what: format!("the backup lacks {group}") };
            let path = copy.path(&group_file(group)).ok_or_else(missing)?;
            Backup::open(&path)?.copy_to(sink)?;

            // If this fails, the file goes when the restore is finished.
            let _removed = fs::remove_file(path);
            Ok(())
        };
        blocking(move || self.create(contents, &progress, move_group)).await
    }

    async fn restore_in_parts(
        self,
        backup: &StoredBackup,
        contents: Contents,
        progress: &Progress,
    ) -> Result<ClusterId, ServiceError> {
        let backup = backup.for_restore(progress);
        let home = self.home.clone();
        small_disk::download(&backup, &home).await.map_err(ServiceError::Backup)?;

        let main = NodeIdentity::of(&self.format);
        let progress = progress.clone();
        let move_group = move |group, sink: &mut Bootstrapper<'_>| {
            small_disk::move_group(&home, backup.manifest(), NodeIdentity { group, ..main }, sink)
        };
        blocking(move || self.create(contents, &progress, move_group)).await
    }

    fn create(
        self,
        contents: Contents,
        progress: &Progress,
        copy: impl FnMut(GroupId, &mut Bootstrapper<'_>) -> Result<(), BackupError>,
    ) -> Result<ClusterId, ServiceError> {
        let Self { directory, home, format, lineage, adapters, .. } = &self;
        let Contents { cluster: old, application, codec, layout, fingerprint } = contents;
        directory.store_lineage(&Lineage { contents: Some(fingerprint), ..lineage.clone() })?;

        let source = Source::Backup { cluster: old, last: Slot::new(layout.position) };
        let record = Record {
            codec,
            is_host: !layout.has_main,
            names: Names { cluster: None, application },
            ..Record::default().unstarted(format.cluster, source)
        };

        let group_count = 1 + layout.groups.len();
        let fill = |storage: &mut dyn Storage| {
            FirstLog { storage, format, home, old, old_plan: None }.fill(layout, progress, copy)
        };
        if adapters.storage.is_some() {
            directory.restore_into_adapter(adapters, format, &record, group_count, fill)?;
        } else {
            directory.create_replica(format, &record, Settings::default().wal, |wal| {
                fill(wal).map(drop).map_err(|error| directory.failed(&error))
            })?;
        }
        directory.withdraw_restore_order()?;
        Ok(format.cluster)
    }
}
