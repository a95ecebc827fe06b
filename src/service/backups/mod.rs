//! Backup, restore and forced recovery of a cluster with any number of groups.
//!
//! | Operation | While the hosts are stopped | While they run |
//! |---|---|---|
//! | Backup | | `take`, which reads each group from a host's `images` |
//! | Restore | `restore` fills the first directory | `resume` lists its groups in the catalog |
//! | Group 0 lost its quorum | `survivors` fills the first directory | `resume` |
//! | Other groups lost theirs | | `lost_groups` |
//!
//! protocol.md §17 has the safety argument.

mod calls;
mod dump;
mod images;
mod layout;
mod lost_groups;
mod restore;
mod resume;
mod stored_catalog;
mod survivors;
mod take;

use std::sync::Arc;

use paxos_core::ids::{GroupId, ReplicaId};

pub(super) use self::calls::answer_call;
pub(super) use self::dump::DumpSlot;
pub use self::dump::{Dump, DumpError};
pub(super) use self::images::OpenImages;
pub use self::restore::{RestoreOrder, restore, restore_stored};
pub(super) use self::resume::{begin_restore, wait_for_restore};
pub use self::survivors::{SurvivingGroup, Survivors};
pub(super) use self::take::take;
use crate::admin::{Answer, BackupReport, Request};
use crate::archive::Destination;
use crate::backup::Progress;
use crate::service::groups::{Command, Groups, RestoreStep};
use crate::service::host_service::HostService;
use crate::service::state::State;
use crate::shared::Shared;

const GROUP_ZERO: GroupId = GroupId::new(0);

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn text(error: impl ToString) -> String {
    error.to_string()
}

fn running_groups(state: &State) -> Result<&Arc<Groups>, String> {
    state.groups.get().ok_or_else(|| state.health().to_string())
}

/// Returns the hosts that should get no replicas now.
fn down_hosts(state: &State, groups: &Groups) -> Vec<ReplicaId> {
    let up = state.up_members();
    groups.hosts.membership().members().map(|host| host.id).filter(|id| !up.contains(id)).collect()
}

/// Executes an admin request for a backup or a recovery.
pub(super) async fn answer_admin(
    state: &Arc<State>,
    request: Request,
    progress: &Progress,
) -> Result<Answer, String> {
    if let Request::RecoverGroups(request) = request {
        return lost_groups::recover(state, &request, progress).await.map(Answer::LostGroups);
    }
    let Request::Backup { url } = request else {
        unreachable!("only backups and recoveries report progress");
    };

    let options = &running_groups(state)?.settings.backup;
    let url = url.as_ref().or(options.url.as_ref());
    let url = url.ok_or("name a destination, or give the node the setting `backup.url`")?;
    let destination = Destination::open(url, options).map_err(text)?;

    let id = take(state, &destination, progress).await?;
    Ok(Answer::BackedUp(BackupReport { url: destination.url_of(&id) }))
}

impl Groups {
    /// Makes a node name the application in its exports.
    pub(super) fn name_application(&self, node: &Shared) {
        if let Some(application) = &self.settings.application {
            node.application.get_or_init(|| application.clone());
        }
    }

    pub(super) fn current_id(&self, group: GroupId) -> GroupId {
        self.catalog().current_id(group)
    }

    async fn restore_step(self: &Arc<Self>, step: RestoreStep) -> Result<(), String> {
        self.execute(Command::Restore(step)).await.map_err(text)
    }
}

impl HostService {
    /// Returns the id of the group that has replaced `group` in a forced recovery, or else `group`,
    /// according to this host's copy of the catalog.
    ///
    /// Every method and handle follows the old id to the new group, so a program rarely needs this.
    /// The function of the group's kind, and each [`crate::Placement`], have the new id.
    pub fn current_id(&self, group: GroupId) -> GroupId {
        self.state.groups.get().map_or(group, |groups| groups.current_id(group))
    }
}
