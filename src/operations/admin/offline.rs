//! What `paxosctl` does with the directory of a stopped node. Everything here blocks on the disk.

use std::path::Path;

use paxos_core::ids::GroupId;
use paxos_storage::inspect::Inspection;

use crate::operations::admin::directory::{has_several_groups, node_record};
use crate::operations::backup::stopped::{self, StoppedLog, Writes};
use crate::operations::backup::{self, BackupError, BackupInfo, Recovery, RecoveryError, Survey};

/// The way in which a stopped node's directory is recovered.
#[derive(Debug)]
#[doc(hidden)]
pub enum RecoveryMethod {
    /// An interrupted recovery was completed, and nothing is left to do.
    Resumed(Recovery),
    /// [`Survey::recover`] keeps all that there is.
    OneLog(Box<Survey>),
    /// There are several groups or survivors, which only `service::Survivors` keeps.
    Survivors,
}

impl RecoveryMethod {
    /// Chooses the method for the log in `dir`, beside which `other_survivors` are to be used.
    /// Nothing is changed unless the operator has confirmed the recovery.
    ///
    /// # Errors
    ///
    /// As [`backup::survey`] and [`Recovery::resume`].
    pub fn choose(
        dir: &Path,
        other_survivors: usize,
        is_confirmed: bool,
    ) -> Result<Self, RecoveryError> {
        if is_confirmed && let Some(recovery) = Recovery::resume(dir)? {
            return Ok(Self::Resumed(recovery));
        }
        if other_survivors > 0 || has_several_groups(dir) {
            return Ok(Self::Survivors);
        }

        #[cfg_attr(not(feature = "service"), expect(unused_mut, reason = "no catalog is read"))]
        let mut survey = Box::new(backup::survey(dir)?);
        // The node may have stopped before it marked its directory.
        #[cfg(feature = "service")]
        if survey.lists_other_groups() {
            return Ok(Self::Survivors);
        }
        Ok(Self::OneLog(survey))
    }
}

/// The export of one of the application's groups from a stopped node.
#[derive(Debug)]
#[doc(hidden)]
pub struct OfflineExport<'a> {
    dir: &'a Path,
    group: Option<GroupId>,
}

impl<'a> OfflineExport<'a> {
    /// Selects a group of the log in `dir`. Returns `None` if `group` is a host's catalog, or if
    /// none is named and the cluster has several.
    pub fn select(dir: &'a Path, group: Option<GroupId>) -> Option<Self> {
        let is_one_group = match group {
            Some(group) => group != GroupId::default() || node_record(dir)["is_host"] != true,
            None => !has_several_groups(dir),
        };
        is_one_group.then_some(Self { dir, group })
    }

    /// Writes a new backup file, with the name of the node's application.
    ///
    /// # Errors
    ///
    /// As [`backup::export_stopped_group`].
    pub fn write(&self, file: &Path) -> Result<BackupInfo, BackupError> {
        self.write_from(&mut Inspection::open(self.dir)?, false, file)
    }

    /// Like [`OfflineExport::write`], for any replica. The file may lack acknowledged writes.
    pub fn write_as_is(&self, file: &Path) -> Result<BackupInfo, BackupError> {
        self.write_from(&mut Inspection::open(self.dir)?, true, file)
    }

    /// Like either of the above, from a log that is open already.
    pub fn write_from(
        &self,
        log: &mut dyn StoppedLog,
        as_is: bool,
        file: &Path,
    ) -> Result<BackupInfo, BackupError> {
        let writes = if as_is { Writes::AsIs } else { Writes::Acknowledged };
        let record = node_record(self.dir);
        let application = record["names"]["application"].as_str();
        stopped::export(log, self.dir, self.group, application, writes, file)
    }
}
