//! What a cluster's backup holds, and what a restored directory has yet to do
//! (docs/formats/backup.md).

use std::io;
use std::path::Path;

use paxos_core::ids::{ClusterId, GroupId, ReplicaId};
use paxos_core::membership::Membership;
use paxos_core::port::{Format, Storage};
use serde::{Deserialize, Serialize};

use super::GROUP_ZERO;
use crate::operations::backup::bootstrap::{Bootstrapper, fill, found};
use crate::operations::backup::{BackupError, Founded, Progress};
use crate::service::directory::{create_durably, mark_as_restoring, write_json};
use crate::service::groups::GroupSpec;

/// The name of the application's dump in a backup.
pub(super) const DUMP_FILE: &str = "dump";
/// The directory, beside a replica's log, that holds the plan and the copy of the backup.
pub(super) const RESTORE_DIR: &str = "restore";
pub(super) const PLAN_FILE: &str = "plan.json";
pub(super) const COPY_DIR: &str = "backup";

pub(super) fn group_file(group: GroupId) -> String {
    format!("{}.backup", group.number())
}

/// Returns the format of a group whose only voter is `replica`.
pub(super) fn founder_format(cluster: ClusterId, group: GroupId, replica: ReplicaId) -> Format {
    let membership = Membership::voters_only([replica]).expect("one voter is valid");
    Format { cluster, group, replica, membership }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Layout {
    /// Identifies the backup among restored nodes: the main group's last slot if there is nothing
    /// else, and otherwise the time in milliseconds. The manifest's position orders backups.
    pub(super) position: u64,
    pub(super) has_main: bool,
    pub(super) has_dump: bool,
    /// The machine level of group 0.
    pub(super) level: u32,
    pub(super) groups: Vec<GroupSpec>,
    /// The retired ids, each with its successor if it has one.
    pub(super) retired: Vec<(GroupId, Option<GroupId>)>,
}

impl Layout {
    pub(super) fn is_only_main(&self) -> bool {
        self.has_main && !self.has_dump && self.groups.is_empty() && self.retired.is_empty()
    }
}

/// The groups that the first host of `cluster` stores, until its catalog lists them all.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Plan {
    pub(super) cluster: ClusterId,
    /// Whether the catalog has durably recorded that a restore is in progress.
    pub(super) has_begun: bool,
    pub(super) layout: Layout,
    /// The size of each group's snapshot, in the order of the layout.
    pub(super) sizes: Vec<u64>,
    /// The plan that this one has overwritten. It applies until the new log has replaced the old.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) previous: Option<Box<Self>>,
}

impl Plan {
    /// Returns this plan or the previous one, whichever is that of `cluster`.
    pub(super) fn of(mut self, cluster: ClusterId) -> Option<Self> {
        let previous = self.previous.take().map(|previous| *previous);
        [self].into_iter().chain(previous).find(|plan| plan.cluster == cluster)
    }

    /// Writes the plan durably into `home`, the directory that holds the log.
    pub(super) fn store(&self, home: &Path) -> io::Result<()> {
        let dir = home.join(RESTORE_DIR);
        create_durably(&dir)?;
        write_json(&dir, PLAN_FILE, self)
    }
}

/// The first log of a cluster that starts with the data of the cluster `old`.
pub(super) struct FirstLog<'a> {
    pub(super) storage: &'a mut dyn Storage,
    pub(super) format: &'a Format,
    /// The directory that will hold the log.
    pub(super) home: &'a Path,
    pub(super) old: ClusterId,
    /// The plan of `old` in that directory, if it has one.
    pub(super) old_plan: Option<Plan>,
}

impl FirstLog<'_> {
    /// Bootstraps each group with what `copy` supplies, and stores the plan. Blocks on the disk.
    pub(super) fn fill(
        mut self,
        layout: Layout,
        progress: &Progress,
        mut copy: impl FnMut(GroupId, &mut Bootstrapper<'_>) -> Result<(), BackupError>,
    ) -> Result<Founded, BackupError> {
        let Format { cluster, replica, .. } = *self.format;
        progress.set_step("writing group 0");
        let founded = found(self.storage, self.old, |sink| {
            if layout.has_main { copy(GROUP_ZERO, sink) } else { Ok(()) }
        })?;
        if layout.is_only_main() {
            return Ok(founded);
        }

        let formats: Vec<_> =
            layout.groups.iter().map(|spec| founder_format(cluster, spec.group, replica)).collect();
        let mut sizes = Vec::new();
        for empty in self.storage.create_groups(&formats)? {
            progress.set_step(format!("{} of {} groups are written", sizes.len(), formats.len()));
            let group = empty.format.group;
            let filled = fill(&mut self.storage, empty, |sink| copy(group, sink))?;
            sizes.push(filled.snapshot.map_or(0, |meta| meta.bytes));
        }

        let previous = self.old_plan.map(Box::new);
        let plan = Plan { cluster, has_begun: false, layout, sizes, previous };
        let what = format!("cannot write {PLAN_FILE} in {}", self.home.display());
        plan.store(self.home)
            .and_then(|()| mark_as_restoring(self.home))
            .map_err(|source| BackupError::Io { what, source })?;
        Ok(founded)
    }
}
