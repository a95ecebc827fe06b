//! Backup, restore and forced recovery of a cluster with any number of groups.
//!
//! This folder owns [`Backups`]. It may use destinations, call other hosts, and fill an empty or
//! stopped node's directory. On a running host it creates replicas, changes the catalog and the
//! level, deletes the files of a finished restore, and records the destination's directory.
//!
//! | Operation | While the hosts are stopped | While they run |
//! |---|---|---|
//! | Backup | | `take`, by hand or by `schedule`, finds a `cut` with the `leaders`, and reads their `images` |
//! | Restore | `restore` fills the first directory | `resume` lists its groups in the catalog |
//! | Group 0 lost its quorum | `survivors` fills the first directory | `resume` |
//! | Other groups lost theirs | | `lost_groups` |
//!
//! protocol.md §17 has the safety argument.

mod calls;
mod cut;
mod dump;
mod images;
mod layout;
mod leaders;
mod lost_groups;
mod merge;
mod meters;
pub(super) mod restore;
mod restore_source;
mod resume;
pub(super) mod schedule;
mod small_disk;
mod stored_catalog;
mod survivors;
mod take;
mod volume;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::{ClusterId, GroupId, ReplicaId};

pub(super) use self::calls::answer_call;
use self::take::{Taker, Writing, take};
use crate::operations::admin::{Answer, BackupAge, BackupReport, Request};
use crate::operations::backup::Progress;
use crate::operations::backup_store::{BackupOptions, Destination, offload};
use crate::service::backups::dump::DumpSlot;
use crate::service::backups::images::OpenImages;
use crate::service::backups::meters::BackupMeters;
use crate::service::directory::{REPLICA, mounts};
use crate::service::groups::{Command, Groups, RestoreStep};
use crate::service::state::State;
use crate::types::metrics::Page;

pub use self::dump::{Dump, DumpError};

pub use self::restore::{RestoreOrder, restore, restore_stored};
pub use self::restore_source::RestoreSource;
pub(super) use self::resume::{begin_restore, wait_for_restore};
pub use self::survivors::{SurvivingGroup, Survivors};

const GROUP_ZERO: GroupId = GroupId::new(0);

/// A host's state for backups and recoveries.
pub(crate) struct Backups {
    state: Arc<State>,
    pub(super) dump: DumpSlot,
    open_images: OpenImages,
    cuts: leaders::Cuts,
    /// Lets this host bootstrap one successor of a lost group at a time.
    recovering: tokio::sync::Mutex<()>,
    meters: BackupMeters,
    /// The destination in the settings.
    configured: Option<Destination>,
    /// The directory that holds the replica's log.
    home: PathBuf,
    writing: Mutex<Writing>,
}

impl Backups {
    pub(super) fn new(state: Arc<State>, options: &BackupOptions, dir: &Path) -> Self {
        let open = |url| Destination::open(url, options).expect("the settings have been checked");
        Self {
            state,
            dump: DumpSlot::default(),
            open_images: OpenImages::default(),
            cuts: leaders::Cuts::default(),
            recovering: tokio::sync::Mutex::default(),
            meters: BackupMeters::default(),
            configured: options.url.as_deref().map(open),
            home: dir.join(REPLICA),
            writing: Mutex::default(),
        }
    }

    pub(super) fn metrics(&self) -> Page {
        self.meters.metrics()
    }

    /// Returns the age of the newest backup that this node knows, if it has a schedule.
    pub(crate) fn age(&self) -> Option<BackupAge> {
        self.meters.age(paxos_env::time::system_now())
    }

    fn writing(&self) -> MutexGuard<'_, Writing> {
        self.writing.lock()
    }

    fn is_configured(&self, destination: &Destination) -> bool {
        self.configured.as_ref().is_some_and(|configured| configured.url() == destination.url())
    }

    /// Fails if the destination is a directory whose volume is missing.
    async fn check_volume(
        &self,
        destination: &Destination,
        cluster: ClusterId,
    ) -> Result<(), String> {
        let Some(dir) = destination.dir().map(Path::to_owned) else { return Ok(()) };
        let home = self.is_configured(destination).then(|| self.home.clone());

        let check = move || {
            mounts::check_shared(&dir)?;
            home.map_or(Ok(()), |home| volume::check_unchanged(&dir, cluster, &home))
        };
        offload(move || Ok(check())).await.map_err(text)?
    }
}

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
    backups: &Backups,
    request: Request,
    progress: &Progress,
) -> Result<Answer, String> {
    if let Request::RecoverGroups(request) = request {
        return lost_groups::recover(backups, &request, progress).await.map(Answer::LostGroups);
    }
    let Request::Backup { url } = request else {
        unreachable!("only backups and recoveries report progress");
    };

    let options = &running_groups(&backups.state)?.settings.backup;
    let named = url.map(|url| Destination::open(&url, options)).transpose().map_err(text)?;
    let other = named.as_ref().filter(|named| !backups.is_configured(named));
    let destination = other.or(backups.configured.as_ref());
    let destination =
        destination.ok_or("name a destination, or give the node the setting `backup.url`")?;

    let id = take(backups, destination, Taker::Operator, progress).await?;
    Ok(Answer::BackedUp(BackupReport { url: destination.url_of(&id) }))
}

impl Groups {
    async fn restore_step(self: &Arc<Self>, step: RestoreStep) -> Result<(), String> {
        self.execute(Command::Restore(step)).await.map_err(text)
    }
}
