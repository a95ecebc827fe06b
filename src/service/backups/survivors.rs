//! Recovers a cluster whose group 0 has lost its quorum, from the directories of its stopped
//! survivors. Rule B11.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::FutureExt as _;
use paxos_core::bootstrap::{known_prefix, salvage};
use paxos_core::ids::{ClusterId, GroupId, ReplicaId, Slot};
use paxos_core::port::{Format, Recovered, Storage, StorageError};
use paxos_storage::WalOptions;
use paxos_storage::inspect::Inspection;

use super::layout::{FirstLog, Layout, PLAN_FILE, Plan, RESTORE_DIR};
use super::merge::{Merged, Others, Replica, merge};
use super::{GROUP_ZERO, stored_catalog};
use crate::low_level::node::NodeIdentity;
use crate::operations::backup::error::failed;
use crate::operations::backup::recover::{successor_format, survey_log, voters};
use crate::operations::backup::state_files::replica_dir;
use crate::operations::backup::stopped::{StoppedLog, copy_directory};
use crate::operations::backup::{Progress, Recovery, RecoveryError, Survey};
use crate::service::directory::adapter_log::AdapterLog;
use crate::service::directory::{Directory, REPLICA};
use crate::service::groups::{Catalog, RestoreStep};
use crate::settings::{Adapters, Settings, SettingsError};

/// What the survivors hold of one group.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct SurvivingGroup {
    /// The group's id.
    pub group: GroupId,
    /// The hosts of its voters.
    pub voters: Vec<ReplicaId>,
    /// The hosts whose replicas are used. If there are none, its data is lost.
    pub survivors: Vec<ReplicaId>,
    /// The last slot that one of them knows to be committed.
    pub committed: Slot,
    /// The last slot that is kept.
    pub last: Slot,
    /// The damage that was found in the survivors' on-disk states, and what becomes of it.
    pub damage: Vec<String>,
}

/// The directories of a cluster's stopped nodes. They stay locked and unmodified while this exists.
///
/// Every method blocks on the disk, so a runtime with other tasks must not call it.
#[derive(Debug)]
pub struct Survivors {
    directory: Arc<Directory>,
    first: First,
    /// The directory that holds the first survivor's log.
    home: PathBuf,
    /// The first survivor's replica of group 0.
    main: Box<Recovered>,
    others: Others,
    /// The plan of the restore or the recovery that created the cluster, and the survivor that has it.
    old_plan: Option<(Plan, ReplicaId)>,
    layout: Layout,
    groups: Vec<SurvivingGroup>,
}

/// The log of the survivor that founds the new cluster.
#[derive(Debug)]
enum First {
    BuiltIn(Box<Survey>),
    Adapter(Box<AdapterLog>, Adapters),
}

impl First {
    fn log(&mut self) -> &mut dyn StoppedLog {
        match self {
            Self::BuiltIn(survey) => &mut survey.inspection,
            Self::Adapter(log, _) => &mut **log,
        }
    }
}

fn refusal(reason: impl ToString) -> RecoveryError {
    StorageError::Mismatch { what: super::text(reason) }.into()
}

/// Returns the plan of the restore or the recovery that created `cluster`.
fn read_plan(directory: &Directory, cluster: ClusterId) -> Option<Plan> {
    directory.read_json::<Plan>(&format!("{RESTORE_DIR}/{PLAN_FILE}")).ok()?.of(cluster)
}

fn restored_already(dir: &Path) -> RecoveryError {
    refusal(format!("{} is restored or recovered already; start its node", dir.display()))
}

impl Survey {
    /// Returns whether the log's catalog lists groups beside the main one. Only [`Survivors`] keeps
    /// those. Blocks on the disk, and leaves it to the recovery to report damage.
    pub fn lists_other_groups(&mut self) -> bool {
        if !self.home.ends_with(REPLICA) || !self.facts().missing.is_empty() {
            return false;
        }

        let Ok(recovered) = self.inspection.recovered() else { return false };
        let catalog = stored_catalog::read_embedded(&mut self.inspection, &recovered);
        catalog.is_ok_and(|catalog| !catalog.specs().is_empty())
    }
}

impl Survivors {
    /// Inspects the node directory `dir`, which is to become the first of the new cluster, and
    /// those of the other survivors, or copies of them.
    ///
    /// # Errors
    ///
    /// As [`crate::operations::backup::survey`], and if the directories belong to different clusters.
    pub fn inspect(
        dir: &Path,
        others: &[PathBuf],
        progress: &Progress,
    ) -> Result<Self, RecoveryError> {
        let survivors = Self::open(dir, others, &Adapters::default(), progress)?;
        if survivors.layout.has_main {
            return survivors
                .with_plan()
                .now_or_never()
                .expect("only a dedicated catalog is replayed");
        }

        let plan = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.map_err(refusal)?.block_on(survivors.with_plan())
        };
        if tokio::runtime::Handle::try_current().is_err() {
            return plan();
        }
        if paxos_env::is_simulated() {
            return Err(refusal("a simulated process must call `Survivors::inspect_async`"));
        }

        // Tokio does not run one runtime inside another.
        let thread = paxos_env::thread::spawn("paxos-survivors", plan).map_err(refusal)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Like [`Survivors::inspect`], for a tool that has a runtime. It still blocks on the disk.
    pub async fn inspect_async(
        dir: &Path,
        others: &[PathBuf],
        progress: &Progress,
    ) -> Result<Self, RecoveryError> {
        Self::open(dir, others, &Adapters::default(), progress)?.with_plan().await
    }

    /// Like [`Survivors::inspect_async`], for the node with these settings. It also reads survivors
    /// whose log is in their [storage adapter](Settings::storage_adapter).
    ///
    /// Reading such a storage counts as a start: it begins an incarnation, and fails if the node
    /// would refuse the storage. The node can still return to its old cluster.
    pub async fn inspect_with(
        settings: &Settings,
        others: &[PathBuf],
        progress: &Progress,
    ) -> Result<Self, RecoveryError> {
        let dir = settings.dir.as_deref().ok_or_else(|| refusal(SettingsError::missing("dir")))?;
        Self::open(dir, others, &settings.adapters, progress)?.with_plan().await
    }

    fn open(
        dir: &Path,
        others: &[PathBuf],
        adapters: &Adapters,
        progress: &Progress,
    ) -> Result<Self, RecoveryError> {
        progress.set_step(format!("reading {}", dir.display()));
        let directory = lock(dir)?;
        let record = directory.record().map_err(refusal)?.unwrap_or_default();
        let home = std::path::absolute(dir.join(REPLICA)).map_err(failed("cannot resolve", dir))?;
        let mut first = match AdapterLog::open(&directory, adapters).map_err(refusal)? {
            Some(log) => First::Adapter(Box::new(log), adapters.clone()),
            None => First::BuiltIn(Box::new(survey_log(&directory.log())?)),
        };

        let main = Box::new(first.log().recovered()?);
        let Format { cluster, replica, .. } = main.format;
        let mut old_plan = read_plan(&directory, cluster).map(|plan| (plan, replica));
        if old_plan.as_ref().is_some_and(|(plan, _)| !plan.has_begun) {
            return Err(restored_already(dir));
        }

        let mut opened = Others::default();
        for other in others {
            progress.set_step(format!("reading {}", other.display()));
            let other_directory = lock(other)?;
            let adapter_log = AdapterLog::open(&other_directory, adapters).map_err(refusal)?;
            let inspection: Box<dyn StoppedLog> = match adapter_log {
                Some(log) => Box::new(log),
                None => Box::new(Inspection::open(other_directory.log())?),
            };
            if inspection.format().cluster != cluster {
                return Err(refusal(format!("{} is not of cluster {cluster}", other.display())));
            }
            if let Some(plan) = read_plan(&other_directory, cluster) {
                old_plan.get_or_insert((plan, inspection.format().replica));
            }
            opened.logs.push((inspection, other.join(REPLICA)));
        }

        progress.set_step("reading the groups, and verifying their files");
        let layout = Layout { has_main: !record.is_host, ..Layout::default() };
        Ok(Self {
            directory,
            first,
            home,
            main,
            others: opened,
            old_plan,
            layout,
            groups: Vec::new(),
        })
    }

    async fn with_plan(mut self) -> Result<Self, RecoveryError> {
        let mut catalog = Box::pin(self.read_catalog()).await?;
        // A crash can leave the plan of a restore that has ended, so the catalog decides.
        if catalog.is_restoring() {
            self.list_remaining_groups(&mut catalog)?;
        }

        self.plan(&catalog)?;
        Ok(self)
    }

    /// Adds the groups and retired ids that an unfinished restore or recovery had yet to list.
    fn list_remaining_groups(&self, catalog: &mut Catalog) -> Result<(), RecoveryError> {
        let Some((Plan { layout, .. }, founder)) = &self.old_plan else {
            return Err(refusal(
                "the cluster's restore or recovery never finished, and only its first host has all \
                 groups; add that host's directory with --with, or restore a backup",
            ));
        };

        if self.main.format.replica == *founder && voters(&self.main) == [*founder] {
            return Err(restored_already(self.directory.path()));
        }
        if layout.has_dump {
            return Err(refusal("the cluster's restore never finished; restore the backup again"));
        }

        catalog.apply_restore(RestoreStep::Retired(layout.retired.clone())).map_err(refusal)?;
        for spec in layout.groups.iter().cloned() {
            let step = RestoreStep::List { spec, founder: *founder, avoid: Vec::new() };
            catalog.apply_restore(step).map_err(refusal)?;
        }
        Ok(())
    }

    /// Returns all groups in ascending order, starting with group 0.
    pub fn groups(&self) -> &[SurvivingGroup] {
        &self.groups
    }

    async fn read_catalog(&mut self) -> Result<Catalog, RecoveryError> {
        let merged = merge(self.first.log(), &self.home, &mut self.others, GROUP_ZERO)?;
        let Merged { base: Replica { inspection, recovered, .. }, .. } =
            merged.ok_or_else(|| refusal("no survivor has an intact group 0; restore a backup"))?;

        let read = if self.layout.has_main {
            stored_catalog::read_embedded(inspection, &recovered).map(|catalog| (catalog, 0))
        } else {
            stored_catalog::read_dedicated(inspection, &recovered).await
        };
        let (catalog, level) = read.map_err(refusal)?;

        self.layout.level = level;
        Ok(catalog)
    }

    /// Describes each group, and gives an empty successor to those without a survivor.
    fn plan(&mut self, catalog: &Catalog) -> Result<(), RecoveryError> {
        self.describe(GROUP_ZERO, voters(&self.main))?;
        self.layout.retired = catalog.retired_ids();

        let mut unused_ids = catalog.unused_ids();
        for (mut spec, (group, entry)) in catalog.specs().into_iter().zip(catalog.entries()) {
            if self.describe(group, entry.placement(group).voters)?.survivors.is_empty() {
                spec.group = unused_ids.next().expect("ids do not run out");
                self.layout.retired.push((group, Some(spec.group)));
            }
            self.layout.groups.push(spec);
        }
        Ok(())
    }

    fn describe(
        &mut self,
        group: GroupId,
        voters: Vec<ReplicaId>,
    ) -> Result<&SurvivingGroup, RecoveryError> {
        let merged = merge(self.first.log(), &self.home, &mut self.others, group)?;
        let recovered = merged.as_ref().map(|merged| &merged.base.recovered);
        let committed = recovered.map_or(Slot::ZERO, known_prefix);
        let last = recovered.and_then(|recovered| salvage(recovered).pop());
        let last = last.map_or(committed, |kept| kept.slot);

        let (survivors, damage) = merged.map_or_default(|merged| (merged.hosts, merged.damage));
        self.groups.push(SurvivingGroup { group, voters, survivors, committed, last, damage });
        Ok(self.groups.last().expect("it was just added"))
    }

    /// Like [`Survey::recover`], with the data of all survivors and all groups. The other
    /// directories are not changed. A node with a storage adapter gets a new storage from it, and
    /// ignores `options`.
    ///
    /// # Errors
    ///
    /// As [`Survey::recover`], and if a group has no survivor, unless `allow_empty` is set.
    pub fn recover(
        self,
        options: WalOptions,
        allow_empty: bool,
        progress: &Progress,
    ) -> Result<Recovery, RecoveryError> {
        let Self { directory, first, home, main, mut others, layout, groups, .. } = self;
        let mut lost = groups.iter().filter(|group| group.survivors.is_empty());
        if !allow_empty && let Some(SurvivingGroup { group, .. }) = lost.next() {
            return Err(refusal(format!(
                "{group} and {} other groups have no survivor, so nothing was changed; add the \
                 directories of more survivors, or pass --allow-empty to lose their data",
                lost.count()
            )));
        }

        let home = home.as_path();
        let old = main.format.cluster;
        let old_plan = read_plan(&directory, old);
        let group_count = 1 + layout.groups.len();
        let fill = |first: &mut dyn StoppedLog, storage: &mut dyn Storage, format: &Format| {
            let log = FirstLog { storage, format, home, old, old_plan };
            log.fill(layout, progress, |group, sink| {
                // The id of an empty successor may be that of an unfinished one (rule B5).
                let is_listed = groups.binary_search_by_key(&group, |listed| listed.group).is_ok();
                let merged = merge(first, home, &mut others, group)?.filter(|_| is_listed);
                let Some(Merged { base, repairs, .. }) = merged else { return Ok(()) };

                let owner = NodeIdentity { group, ..NodeIdentity::of(format) };
                // The damaged bytes may be unreadable.
                let damaged: Vec<_> = repairs.iter().map(|repair| &*repair.damaged).collect();
                base.state.copy_to(home, owner, &damaged)?;
                let dir = replica_dir(home, owner);
                for repair in repairs {
                    repair.apply(&dir).map_err(failed("cannot repair a file in", &dir))?;
                }
                copy_directory(base.inspection, &base.recovered, sink)
            })
        };

        match first {
            First::BuiltIn(survey) => survey.recover_with(options, |survey, wal, format| {
                fill(&mut survey.inspection, wal, format)
            }),
            First::Adapter(mut log, adapters) => {
                let format = successor_format(&main)?;
                directory
                    .recover_into_adapter(&adapters, &format, group_count, |storage| {
                        fill(&mut *log, storage, &format)
                    })
                    .map_err(refusal)
            }
        }
    }
}

fn lock(dir: &Path) -> Result<Arc<Directory>, RecoveryError> {
    if !Directory::holds_replica(dir) {
        return Err(refusal(format!("{} is not the directory of a node", dir.display())));
    }
    Directory::lock(dir).map(Arc::new).map_err(refusal)
}
