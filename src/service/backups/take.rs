//! Takes a backup of a running cluster. This host reads every group from the replica that has kept its
//! state of the cut, and writes all files itself.

use core::time::Duration;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use paxos_core::codec::decode_snapshot_meta;
use paxos_core::ids::{GroupId, ReplicaId, Slot};
use paxos_core::value::Level;
use paxos_env::time::system_now;
use tokio::time::{Instant, sleep};

use super::calls::{Call, ask};
use super::cut::{self, Cut, Found, Listing};
use super::layout::{DUMP_FILE, Layout, group_file};
use super::{Backups, GROUP_ZERO, running_groups, text};
use crate::operations::backup::file::Encoder;
use crate::operations::backup::{BackupOrigin, BackupSource, Progress};
use crate::operations::backup_store::{
    BackupId, Destination, FileEntry, Levels, Manifest, Unreadable, Upload, next_position,
};
use crate::runtime::snapshot::image::Head;
use crate::service::groups::{GroupError, GroupSpec, Groups};
use crate::service::protocol::profile::wall_millis;

/// The number of groups that are copied at once.
const COPIES_MAX: usize = 4;
/// How many cuts are tried. Only one replica keeps each state, and it may fail or move before it is read.
const CUTS_MAX: u32 = 3;
/// How often a group's hosts are tried without a cut, and the pause between those rounds.
const ROUNDS: u32 = 2;
const ROUND_PAUSE: Duration = Duration::from_secs(1);

/// The backups that this host takes.
#[derive(Default)]
pub(super) struct Writing {
    /// Those in progress.
    pub(super) prefixes: BTreeSet<String>,
    /// The start of the last one that it completed in the configured destination.
    pub(super) last_success_began: Option<Instant>,
}

/// Who has asked for a backup.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Taker {
    Operator,
    Schedule,
}

/// Writes a backup, or nothing. If the future is dropped, files without a manifest may remain.
pub(crate) async fn take(
    backups: &Backups,
    destination: &Destination,
    taker: Taker,
    progress: &Progress,
) -> Result<BackupId, String> {
    let groups = running_groups(&backups.state)?;
    groups.refresh().await.map_err(|error| format!("a backup needs a quorum: {error}"))?;
    if groups.catalog().is_restoring() {
        return Err("the cluster is being restored; wait until it is ready".to_owned());
    }

    let id = BackupId::new(groups.host.cluster());
    let began = Instant::now();
    let destination = &destination.reporting_to(progress);
    backups.writing().prefixes.insert(id.prefix());
    Box::pin(Job { backups, groups, destination, id: &id, progress }.run(taker)).await?;

    if backups.is_configured(destination) {
        backups.writing().last_success_began = Some(began);
    }
    Ok(id)
}

enum CopyError {
    /// Another replica or another cut may do better.
    Source(String),
    Final(String),
}

impl CopyError {
    fn destination(error: impl ToString) -> Self {
        Self::Final(text(error))
    }
}

/// A group's file.
struct Copied {
    file: FileEntry,
    last: Slot,
    /// `None` if the group has applied nothing.
    level: Option<Level>,
}

/// The files of a backup, and what its manifest says of them.
#[derive(Default)]
struct Contents {
    files: Vec<FileEntry>,
    layout: Layout,
    levels: Levels,
}

impl Contents {
    fn add_main(&mut self, copied: Copied) {
        self.layout.has_main = true;
        self.layout.position = copied.last.number();
        self.files.push(copied.file);
    }

    fn add_created(&mut self, spec: GroupSpec, copied: Copied) {
        if let Some(level) = copied.level {
            self.levels.add_kind(&spec.kind, level.machine);
        }
        self.files.push(copied.file);
        self.layout.groups.push(spec);
    }

    fn set_level(&mut self, level: Level) {
        self.layout.level = level.machine;
        self.levels.add_library(level.library);
    }
}

struct Job<'a> {
    backups: &'a Backups,
    groups: &'a Arc<Groups>,
    destination: &'a Destination,
    id: &'a BackupId,
    progress: &'a Progress,
}

impl Drop for Job<'_> {
    fn drop(&mut self) {
        self.backups.writing().prefixes.remove(&self.id.prefix());
    }
}

impl Job<'_> {
    async fn run(self, taker: Taker) -> Result<(), String> {
        let cluster = self.id.cluster();
        let earlier = self.destination.inventory(cluster, Unreadable::Skip).await.map_err(text)?;
        let position = next_position(&earlier.backups, self.claim_slot().await.number());

        let written = self.write().await;
        if written.is_err()
            && let Err(error) = self.destination.delete(self.id).await
        {
            tracing::debug!(%error, "cannot delete the files of a failed backup");
        }

        let is_manual = taker == Taker::Operator;
        let manifest = Manifest { position: Some(position), is_manual, ..written? };
        self.backups.check_volume(self.destination, cluster).await?;
        self.destination.commit(self.id, &manifest).await.map_err(text)?;
        // Records the directory if the manifest was its first file.
        self.backups.check_volume(self.destination, cluster).await
    }

    /// Returns a slot of group 0 that is above that of any earlier backup with other data.
    async fn claim_slot(&self) -> Slot {
        // A full disk must not stop backups. The destination's sequence still orders them.
        if self.count_ids() > 0
            && let Err(error) = self.groups.advance_log().await
        {
            tracing::debug!(%error, "cannot give the backup a slot of its own");
        }
        self.groups.hosts.applied()
    }

    /// Writes all files except the manifest.
    async fn write(&self) -> Result<Manifest, String> {
        let Contents { files, mut layout, levels } = self.write_files().await?;

        let now_millis = u64::try_from(wall_millis(system_now())).unwrap_or(0);
        if !layout.is_only_main() {
            layout.position = now_millis;
        }

        let state = &self.backups.state;
        let mut lineage = state.discovery.lineage.borrow().inherited_by(self.id.cluster());
        let hosts = self.groups.hosts.membership();
        lineage.old_voters =
            hosts.voters().iter().flat_map(|voter| voter.addresses.clone()).collect();
        Ok(Manifest {
            application: self.groups.settings.application.clone(),
            cluster_name: self.groups.settings.cluster_name.clone(),
            codec: self.backups.state.codec.to_owned(),
            files,
            on_disk: self.on_disk(&layout),
            layout: serde_json::to_value(layout).map_err(text)?,
            lineage: serde_json::to_value(lineage).map_err(text)?,
            position: None,
            taken_millis: Some(now_millis),
            is_manual: false,
            levels,
        })
    }

    /// Returns the groups whose state machine has a state directory.
    fn on_disk(&self, layout: &Layout) -> Vec<GroupId> {
        let main = self.groups.hosts.has_state_dir().then_some(GROUP_ZERO);
        let is_on_disk =
            |name: &str| self.groups.kinds.kind(name).is_ok_and(|kind| kind.is_on_disk);
        let created = layout.groups.iter().filter(|spec| is_on_disk(&spec.kind));
        main.into_iter().chain(created.map(|spec| spec.group)).collect()
    }

    async fn create(&self, name: &str, bytes_hint: u64) -> Result<Upload, String> {
        self.backups.check_volume(self.destination, self.id.cluster()).await?;
        let mut upload = self.destination.create(self.id, name, bytes_hint).await.map_err(text)?;
        upload.count_in(Arc::clone(&self.progress.bytes));
        Ok(upload)
    }

    async fn write_dump(&self) -> Result<FileEntry, String> {
        self.progress.set_step("writing the application's dump");
        let dump = self.backups.dump.get()?;
        let mut upload = self.create(DUMP_FILE, 0).await?;
        dump.dump(&mut upload).await.map_err(text)?;
        upload.finish().await.map_err(text)
    }

    async fn write_files(&self) -> Result<Contents, String> {
        let mut attempts = 1;
        loop {
            match self.try_write_files().await {
                Ok(contents) => return Ok(contents),
                Err(CopyError::Source(reason)) if attempts < CUTS_MAX => {
                    tracing::info!(reason, "the backup begins again");
                    self.destination.delete(self.id).await.map_err(text)?;
                    sleep(ROUND_PAUSE * attempts).await;
                    attempts += 1;
                }
                Err(CopyError::Source(reason) | CopyError::Final(reason)) => return Err(reason),
            }
        }
    }

    async fn try_write_files(&self) -> Result<Contents, CopyError> {
        if self.groups.kinds.is_dumped {
            return self.copy_separately().await.map_err(CopyError::Final);
        }

        self.progress.set_step("taking all groups at one instant");
        match cut::find(self.groups).await.map_err(CopyError::Final)? {
            Found::Cut(cut) => {
                let contents = cut.renewed_during(self.groups, Box::pin(self.copy_cut(&cut))).await;
                cut.end(self.groups).await;
                contents
            }
            Found::NoGroups => {
                let contents = self.copy_separately().await.map_err(CopyError::Final)?;
                if !contents.layout.groups.is_empty() {
                    return Err(CopyError::Source(
                        "the first group was created meanwhile".to_owned(),
                    ));
                }
                Ok(contents)
            }
            // That release cannot hold its groups, and a rollout is when a backup is most needed.
            Found::EarlierRelease(host) => {
                tracing::warn!(
                    "{host} runs an earlier release, so this backup takes each group at its own instant"
                );
                self.copy_separately().await.map_err(CopyError::Final)
            }
        }
    }

    async fn copy_cut(&self, cut: &Cut) -> Result<Contents, CopyError> {
        let Listing { specs, retired, level } = &cut.listing;
        let mut contents = Contents::default();
        contents.layout.retired.clone_from(retired);
        contents.set_level(*level);

        if !self.backups.state.is_host {
            self.progress.set_step("copying the main group");
            contents.add_main(self.copy_kept(cut, GROUP_ZERO).await?);
        }

        let copies = specs.clone().into_iter();
        let copies = copies.map(|spec| async { (self.copy_kept(cut, spec.group).await, spec) });
        let mut copies = stream::iter(copies).buffered(COPIES_MAX);
        loop {
            self.show_progress(&contents, specs.len());
            let Some((outcome, spec)) = copies.next().await else { return Ok(contents) };
            contents.add_created(spec, outcome?);
        }
    }

    async fn copy_kept(&self, cut: &Cut, group: GroupId) -> Result<Copied, CopyError> {
        let (host, slot) = cut.kept[&group];
        match self.copy_from(host, group, Some((cut.id, slot))).await {
            Err(CopyError::Source(reason)) => {
                Err(CopyError::Source(format!("cannot back up {group}: {reason}")))
            }
            outcome => outcome,
        }
    }

    fn show_progress(&self, contents: &Contents, total: usize) {
        let copied = contents.layout.groups.len();
        self.progress.set_step(format!("{copied} of {total} groups are copied"));
    }

    /// Copies each group at its own instant, or lets the application dump the created ones.
    async fn copy_separately(&self) -> Result<Contents, String> {
        let mut contents = Contents::default();
        // The main group goes first, so that the backup has every group that it refers to.
        if !self.backups.state.is_host {
            self.progress.set_step("copying the main group");
            contents.add_main(self.copy(GROUP_ZERO).await?.expect("group 0 is never retired"));
        }

        if self.groups.kinds.is_dumped {
            contents.layout.has_dump = true;
            contents.files.push(self.write_dump().await?);
        } else {
            self.copy_created(&mut contents).await?;
        }
        contents.set_level(self.groups.hosts.level());
        Ok(contents)
    }

    async fn copy_created(&self, contents: &mut Contents) -> Result<(), String> {
        let Listing { specs, retired, .. } = Listing::current(self.groups).await?;
        let total = specs.len();
        let ids_before = total + retired.len();
        contents.layout.retired = retired;

        let copies = specs.into_iter().map(|spec| async { (self.copy(spec.group).await, spec) });
        let mut copies = stream::iter(copies).buffered(COPIES_MAX);
        loop {
            self.show_progress(contents, total);
            let Some((outcome, spec)) = copies.next().await else { return Ok(()) };
            if let Some(copied) = outcome? {
                contents.add_created(spec, copied);
            } else if self.count_ids() > ids_before {
                return Err(format!(
                    "{} was retired during the backup, and its data may have moved to a new \
                     group; try again",
                    spec.group
                ));
            } else {
                contents.layout.retired.push((spec.group, None));
            }
        }
    }

    /// Counts the groups that have ever been created.
    fn count_ids(&self) -> usize {
        let catalog = self.groups.catalog();
        catalog.specs().len() + catalog.retired_ids().len()
    }

    /// Copies a group from the first host that can serve it. Returns `None` if it has been retired.
    async fn copy(&self, group: GroupId) -> Result<Option<Copied>, String> {
        let mut reasons = Vec::new();
        for round in 0..ROUNDS {
            sleep(ROUND_PAUSE * round).await;
            let mut hosts = match self.hosts_of(group).await {
                Err(GroupError::Retired(_)) if self.groups.current_id(group) == group => {
                    return Ok(None);
                }
                hosts => hosts.map_err(text)?,
            };
            hosts.sort_by_key(|host| *host != self.groups.host.id());

            reasons.clear();
            for host in hosts {
                match self.copy_from(host, group, None).await {
                    Ok(copied) => return Ok(Some(copied)),
                    Err(CopyError::Source(reason)) => reasons.push(reason),
                    Err(CopyError::Final(reason)) => return Err(reason),
                }
            }
        }
        Err(format!("cannot back up {group}: {}", reasons.join("; ")))
    }

    async fn hosts_of(&self, group: GroupId) -> Result<Vec<ReplicaId>, GroupError> {
        if group == GROUP_ZERO {
            return Ok(self.backups.state.up_members());
        }
        self.groups.hosts_of(group).await
    }

    /// Copies the state that the host has kept for a cut, with its slot, or else its current one.
    async fn copy_from(
        &self,
        host: ReplicaId,
        group: GroupId,
        kept: Option<(u64, Slot)>,
    ) -> Result<Copied, CopyError> {
        let image = paxos_env::random::next_u64();
        let opened = match kept {
            Some((_, Slot::ZERO)) => Ok(Bytes::new()),
            Some((cut, _)) => ask(self.groups, host, Call::OpenKept { cut, group, image }).await,
            None => ask(self.groups, host, Call::Open { group, image }).await,
        };
        let opened = opened.map_err(CopyError::Source)?;
        let meta = (!opened.is_empty()).then(|| decode_snapshot_meta(&opened)).transpose();
        let meta = meta.map_err(|error| CopyError::Source(text(error)))?;

        let cluster = self.groups.host.cluster();
        let origin = BackupOrigin { source: BackupSource::Running, cluster, group, replica: host };
        let mut encoder = Encoder::new(origin, self.groups.settings.application.as_deref());
        let bytes = meta.as_ref().map_or(0, |meta| meta.bytes);
        let mut upload = self.create(&group_file(group), bytes).await.map_err(CopyError::Final)?;

        let mut level = None;
        if let Some(meta) = &meta {
            encoder.snapshot_meta(meta);
            loop {
                let piece = ask(self.groups, host, Call::Read { image }).await;
                let piece = piece.map_err(CopyError::Source)?;
                if piece.is_empty() {
                    break;
                }
                level = level.or_else(|| Head::level_in(&piece));
                encoder.image(&piece);
                upload.write(&encoder.take()).await.map_err(CopyError::destination)?;
            }
        }

        encoder.end();
        upload.write(&encoder.take()).await.map_err(CopyError::destination)?;
        let file = upload.finish().await.map_err(CopyError::destination)?;
        Ok(Copied { file, last: meta.map_or(Slot::ZERO, |meta| meta.slot), level })
    }
}
