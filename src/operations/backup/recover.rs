//! Recovers from a permanently lost majority by turning a survivor into a new one-replica cluster.
//!
//! [`survey`] reports what would be kept. [`Survey::recover`] builds the new log in
//! `DIR.recovering`, renames `DIR` to `DIR.of-cluster-ID`, and renames `DIR.recovering` to `DIR`.
//! If `DIR` cannot be renamed, `in_place` swaps its contents instead. [`Recovery::resume`]
//! completes an interrupted recovery. `paxos_core::bootstrap` decides which values to keep
//! (protocol.md §17, rule B6).
//!
//! Unlike hashicorp/raft's `RecoverCluster` and etcd's `--force-new-cluster`, this gives the
//! cluster a new id.
//!
//! # Invariants
//!
//! - At any moment `DIR` holds the old log, no usable log, or the complete new log.
//! - The old log is kept unmodified under another name, and on-disk state is copied.
//! - Rerunning an interrupted recovery completes it.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use paxos_core::ballot::Ballot;
use paxos_core::bootstrap::{SalvageReason, known_prefix, salvage};
use paxos_core::ids::{ClusterId, Epoch, Incarnation, ReplicaId, Slot};
use paxos_core::membership::{Member, Membership};
use paxos_core::port::{Format, Recovered, StorageError};
use paxos_core::quorum::QuorumRule;
use paxos_env::{fs, random};
use paxos_storage::fs::{FileSystem as _, RealFs};
use paxos_storage::inspect::Inspection;
use paxos_storage::{Wal, WalOptions, private};

use crate::low_level::node::NodeIdentity;
use crate::operations::backup::bootstrap::{Founded, found};
use crate::operations::backup::error::{BackupError, failed};
use crate::operations::backup::in_place;
use crate::operations::backup::state_damage::StateDamage;
use crate::operations::backup::state_files::{self, StoredState};
use crate::operations::backup::stopped::copy_directory;
use crate::runtime::snapshot::status::SnapshotInfo;

/// An error recovering a directory.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// An earlier recovery was interrupted before its last step. Call [`Recovery::resume`].
    #[error("the recovery of {dir} was interrupted and must be completed")]
    Unfinished {
        /// The directory, which is currently missing or incomplete.
        dir: PathBuf,
    },
    /// The path has no final component from which to derive the other directories' names.
    #[error("cannot recover {0}: the path has no directory name")]
    NoName(PathBuf),
    /// Reading the old directory or creating the new one failed.
    #[error("{0}")]
    Backup(#[from] BackupError),
}

impl From<StorageError> for RecoveryError {
    fn from(error: StorageError) -> Self {
        Self::Backup(error.into())
    }
}

/// The paths that a recovery uses.
#[derive(Clone, Debug)]
struct Paths {
    dir: PathBuf,
    recovering: PathBuf,
    parent: PathBuf,
}

impl Paths {
    fn of(dir: &Path) -> Result<Self, RecoveryError> {
        // Resolve symlinks and `.`, so that the real directory is renamed.
        let linked = fs::read_link(dir).map(|to| dir.parent().unwrap_or(Path::new("")).join(to));
        let dir = linked.as_deref().unwrap_or(dir);
        let real = fs::canonicalize(dir).or_else(|_| std::path::absolute(dir));
        let dir = real.map_err(failed("cannot resolve", dir))?;
        let (Some(name), Some(parent)) = (dir.file_name(), dir.parent()) else {
            return Err(RecoveryError::NoName(dir));
        };

        let mut recovering = OsString::from(name);
        recovering.push(".recovering");
        let recovering = parent.join(recovering);
        Ok(Self { recovering, parent: parent.to_owned(), dir: dir.clone() })
    }

    /// Returns the path at which the old directory is kept.
    fn kept(&self, old: ClusterId) -> PathBuf {
        let mut name = self.dir.clone().into_os_string();
        name.push(format!(".of-cluster-{old}"));
        name.into()
    }

    /// Returns whether only the final rename is missing.
    fn is_unfinished(&self) -> bool {
        !fs::is_present(&self.dir) && fs::is_present(&self.recovering)
    }

    fn sync(&self) -> Result<(), BackupError> {
        in_place::sync_dir(&self.parent)
    }

    /// Creates the empty directory for the new log, and returns whether it is beside the old one.
    ///
    /// It is created inside the old one, where it inherits the log's owner, and then moved out. The
    /// move fails exactly when the old directory cannot be renamed: it is a mount point, or its
    /// parent is not writable.
    fn stage(&self, home: &Path, old: ClusterId) -> Result<bool, BackupError> {
        let inside = in_place::staging(&self.dir);
        for leftover in [&self.recovering, &inside] {
            if fs::symlink_metadata(leftover).is_ok() {
                // Left by an earlier attempt. No replica has run on it.
                if let Ok(Format { cluster, .. }) = Wal::format_of(leftover)
                    && cluster != old
                {
                    state_files::delete(&state_files::cluster_dir(home, cluster));
                }
                fs::remove_dir_all(leftover).map_err(failed("cannot remove", leftover))?;
            }
        }

        private::create_dir(&inside).map_err(failed("cannot create", &inside))?;
        Ok(fs::rename(&inside, &self.recovering).is_ok())
    }

    /// Renames a log's directory durably, if possible while `lock` is held.
    ///
    /// Windows renames no directory with an open file in it, so the lock is released there. If
    /// another process takes it in between, the same rule fails the rename.
    fn rename(
        &self,
        from: &Path,
        to: &Path,
        lock: &mut Option<Inspection>,
    ) -> Result<(), BackupError> {
        let renamed = match fs::rename(from, to) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied && lock.is_some() => {
                *lock = None;
                fs::rename(from, to)
            }
            renamed => renamed,
        };

        let what = format!("cannot rename {} to", from.display());
        renamed.map_err(failed(&what, to))?;
        self.sync()
    }
}

/// Returns the clusters whose logs a recovery has kept beside or inside the log in `dir`.
#[cfg(feature = "service")]
pub(crate) fn kept_clusters(dir: &Path) -> Vec<ClusterId> {
    let Ok(paths) = Paths::of(dir) else { return Vec::new() };
    let entries =
        [&paths.parent, &paths.dir].into_iter().flat_map(fs::read_dir).flatten().flatten();
    let cluster_of = |path: PathBuf| {
        let (_, id) = path.file_name()?.to_str()?.rsplit_once(in_place::KEPT_PREFIX)?;
        let old = id.parse().ok()?;
        [paths.kept(old), in_place::kept(&paths.dir, old)].contains(&path).then_some(old)
    };
    entries.filter_map(|entry| cluster_of(entry.path())).collect()
}

/// Returns the log with which an interrupted recovery was to replace the one in `dir`.
#[cfg(feature = "service")]
pub(crate) fn unfinished_log(dir: &Path) -> Option<PathBuf> {
    let paths = Paths::of(dir).ok()?;
    if fs::is_present(&paths.recovering) {
        return Some(paths.recovering);
    }
    in_place::has_staged_log(&paths.dir).then(|| in_place::staging(&paths.dir))
}

/// An inspected survivor. Its directory stays locked and unmodified while this value exists.
#[derive(Debug)]
#[doc(hidden)]
pub struct Survey {
    paths: Paths,
    /// The directory that holds the log and the state directories.
    pub(crate) home: PathBuf,
    state: StoredState,
    state_damage: StateDamage,
    pub(crate) inspection: Inspection,
    recovered: Recovered,
    found: SurveyFacts,
}

/// The state of a survivor, for deciding whether to recover from it.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
#[doc(hidden)]
pub struct SurveyFacts {
    /// The cluster that has lost its majority.
    pub cluster: ClusterId,
    /// The survivor.
    pub replica: ReplicaId,
    /// The survivor's last incarnation.
    pub life: Option<Incarnation>,
    /// The voters of the newest membership that it knows.
    pub voters: Vec<ReplicaId>,
    /// Its newest snapshot.
    pub snapshot: Option<SnapshotInfo>,
    /// The end of its committed prefix, which is kept.
    pub committed: Slot,
    /// The last slot for which it has any record.
    pub last: Slot,
    /// The number of slots after `committed` that are known to be chosen.
    pub chosen: u64,
    /// The number of slots after `committed` that it accepted but that may not be chosen. They are
    /// kept.
    pub accepted: u64,
    /// The highest ballot among the `accepted` slots.
    pub accepted_at: Option<Ballot>,
    /// The number of slots after `committed` with no record. They become no-ops.
    pub unknown: u64,
    /// The number of slots after `committed` whose vote, if any, was lost to disk damage. They
    /// become no-ops.
    pub damaged: u64,
    /// The committed slots whose values were lost to disk damage. If there are any, recovery is
    /// impossible.
    pub missing: Vec<Slot>,
    /// The highest ballot that it promised.
    pub promised: Option<Ballot>,
    /// A peer that refused this directory, and the later incarnation that the peer remembers. The
    /// directory may lack that incarnation's data.
    pub refused: Option<(ReplicaId, Incarnation)>,
}

/// Inspects a surviving replica's directory without modifying it. Blocks on disk I/O.
///
/// # Errors
///
/// Fails if the directory is in use or unreadable. After [`RecoveryError::Unfinished`], call
/// [`Recovery::resume`].
#[doc(hidden)]
pub fn survey(dir: impl AsRef<Path>) -> Result<Survey, RecoveryError> {
    let survey = survey_log(dir.as_ref())?;
    Ok(Survey { state_damage: StateDamage::of(&survey.state), ..survey })
}

/// Like [`survey`], without reading the state machine's files.
pub(crate) fn survey_log(dir: &Path) -> Result<Survey, RecoveryError> {
    let paths = Paths::of(dir)?;
    if paths.is_unfinished() || in_place::is_unfinished(&paths.dir) {
        return Err(RecoveryError::Unfinished { dir: paths.dir });
    }

    let mut inspection = Inspection::open(&paths.dir)?;
    let recovered = inspection.recovered()?;
    let salvaged = salvage(&recovered);
    let committed = known_prefix(&recovered);
    let ballots = salvaged.iter().filter_map(|kept| match kept.grounds {
        SalvageReason::Accepted(ballot) => Some(ballot),
        SalvageReason::Chosen | SalvageReason::Lost | SalvageReason::Unknown => None,
    });
    let accepted = ballots.clone().count() as u64;
    let accepted_at = ballots.max();
    let of = |grounds| salvaged.iter().filter(|kept| kept.grounds == grounds).count() as u64;

    let found = SurveyFacts {
        cluster: recovered.format.cluster,
        replica: recovered.format.replica,
        life: inspection.incarnation(),
        voters: voters(&recovered),
        snapshot: recovered.snapshot.as_ref().map(SnapshotInfo::of),
        committed,
        last: salvaged.last().map_or(committed, |kept| kept.slot),
        chosen: of(SalvageReason::Chosen),
        accepted,
        accepted_at,
        unknown: of(SalvageReason::Unknown),
        damaged: of(SalvageReason::Lost),
        missing: missing(&recovered),
        promised: recovered.promised,
        refused: inspection.refused(),
    };

    // The log may be a link to another disk.
    let mut home = std::path::absolute(dir).map_err(failed("cannot resolve", dir))?;
    home.pop();
    let state = StoredState::find(&home, &inspection, &recovered);
    Ok(Survey {
        paths,
        home,
        state,
        state_damage: StateDamage::default(),
        inspection,
        recovered,
        found,
    })
}

/// Returns the committed slots that are in neither the log nor the snapshot.
pub(crate) fn missing(recovered: &Recovered) -> Vec<Slot> {
    let covered = recovered.snapshot.as_ref().map_or(Slot::ZERO, |meta| meta.slot);
    let lost = recovered.lost.iter().copied();
    lost.filter(|slot| (covered.next()..=recovered.committed).contains(slot)).collect()
}

/// Returns all stored memberships, newest first.
fn known(recovered: &Recovered) -> Vec<&Membership> {
    let snapshot = recovered.snapshot.iter().flat_map(|meta| &meta.governs);
    let known = snapshot.chain(&recovered.governs).map(|governs| &governs.membership);
    let mut known: Vec<_> = known.chain([&recovered.format.membership]).collect();
    known.sort_by_key(|membership| core::cmp::Reverse(membership.epoch()));
    known
}

fn newest(recovered: &Recovered) -> &Membership {
    known(recovered).first().expect("the format has a membership")
}

/// Returns the voters of the newest stored membership.
pub(crate) fn voters(recovered: &Recovered) -> Vec<ReplicaId> {
    newest(recovered).voters().iter().map(|member| member.id).collect()
}

impl Survey {
    /// Returns the survivor's state.
    pub fn facts(&self) -> &SurveyFacts {
        &self.found
    }

    /// Describes the damage that was found in the state machine's files. A recovery copies it.
    pub fn state_damage(&self) -> Vec<String> {
        self.state_damage.descriptions().collect()
    }

    /// Describes for an operator what a recovery would keep and lose.
    pub fn words(&self) -> String {
        let SurveyFacts { cluster, replica, committed, last, accepted, unknown, .. } = &self.found;
        let voters: Vec<_> = self.found.voters.iter().map(|id| id.number().to_string()).collect();
        let voters = voters.join(", ");
        let kept = match (&self.found.snapshot, committed.number()) {
            (_, 0) => "nothing is known to be committed".to_owned(),
            (None, _) => format!("every slot up to {committed}, known to be committed"),
            (Some(info), _) => format!(
                "every slot up to {committed}, known to be committed: a snapshot of {} ({} bytes, \
                 digest {}) and the log after it",
                info.slot, info.bytes, info.digest
            ),
        };

        let mut lines = vec![
            format!("{replica} of cluster {cluster}, with voters {voters}"),
            format!("kept:      {kept}"),
        ];
        if last > committed {
            let chosen = self.found.chosen;
            let newest = self.found.accepted_at;
            let newest =
                newest.map_or(String::new(), |ballot| format!(", at ballots up to {ballot},"));
            lines.push(format!(
                "kept too:  {accepted} slots up to {last} that it accepted{newest} and {chosen} \
                 known to be chosen. They may include acknowledged writes, and also writes that were \
                 rejected or lost their slot to another write"
            ));
        }

        if *unknown > 0 {
            lines.push(format!(
                "filled:    {unknown} slots for which it has no record become no-ops"
            ));
        }

        if let StoredState::Managed(dir) = &self.state {
            lines.push(format!("copied:    the state machine's files in {}", dir.display()));
        } else if let StoredState::Unmanaged = self.state {
            lines.push("needed:    the state machine's own files, which are elsewhere".to_owned());
        }

        lines.extend(self.damage());
        lines.push(format!(
            "lost:      every write that only the other replicas accepted. Their number is \
             unknown; they are in slots above {committed}"
        ));

        if let Some((by, remembered)) = self.found.refused {
            lines.push(format!(
                "warning:   {by} refused this directory because it remembers incarnation \
                 {remembered}. The directory was wiped or is an old copy, and may lack much more"
            ));
        }

        lines.push("ended:     all client sessions, and the old cluster id".to_owned());
        lines.push(format!(
            "the others: never start them again from their old directories. Those cannot join the \
             new cluster, but if a majority of replicas {voters} restarts, it serves clients as the \
             old cluster"
        ));
        lines.join("\n")
    }

    /// Describes the data lost to disk damage.
    fn damage(&self) -> Vec<String> {
        let SurveyFacts { damaged, missing, .. } = &self.found;
        let mut lines = Vec::new();
        if *damaged > 0 {
            lines.push(format!(
                "damaged:   {damaged} slots that its disk lost may have held acknowledged writes. \
                 They become no-ops; another survivor may still have them"
            ));
        }

        if let Some(first) = missing.first() {
            lines.push(format!(
                "missing:   its disk lost the values of {} committed slots, starting at {first}. This \
                 directory cannot be recovered: use another survivor or a backup",
                missing.len()
            ));
        }
        let of_state = self.state_damage.descriptions();
        lines.extend(
            of_state.map(|what| format!("damaged:   {what}; add another survivor with --with")),
        );
        lines.extend(self.state.check().err().map(|error| format!("missing:   {error}")));
        lines
    }

    /// Turns the directory into a new cluster with the survivor's data and this replica as its only
    /// voter.
    ///
    /// The replica keeps its addresses and keys. The old directory is kept beside the new one, or
    /// inside it if it is a mount point or its parent is not writable, so there must be disk space
    /// for both. The new directory has the old one's owner, even if root calls this. Blocks on disk
    /// I/O.
    ///
    /// # Errors
    ///
    /// Fails if the old log is damaged or the new one cannot be written. A failed or interrupted
    /// recovery can be run again, and may then get a different cluster id.
    pub fn recover(self, options: WalOptions) -> Result<Recovery, RecoveryError> {
        self.state.check()?;
        self.recover_with(options, |survey, wal, format| {
            survey.state.copy_to(&survey.home, NodeIdentity::of(format), &[])?;
            found(wal, survey.found.cluster, |sink| {
                copy_directory(&mut survey.inspection, &survey.recovered, sink)
            })
        })
    }

    /// Like [`Survey::recover`], with the contents that `fill` writes to the new log.
    pub(crate) fn recover_with(
        mut self,
        options: WalOptions,
        fill: impl FnOnce(&mut Self, &mut Wal, &Format) -> Result<Founded, BackupError>,
    ) -> Result<Recovery, RecoveryError> {
        let paths = self.paths.clone();
        let old = self.found.cluster;
        let format = successor_format(&self.recovered)?;
        let kept_beside = paths.kept(old);
        let kept_inside = in_place::kept(&paths.dir, old);
        if let Some(taken) =
            [&kept_beside, &kept_inside].into_iter().find(|kept| fs::is_present(kept))
        {
            return Err(BackupError::Exists { path: taken.clone() }.into());
        }

        let is_beside = paths.stage(&self.home, old)?;
        let (staging, kept) = if is_beside {
            (paths.recovering.clone(), kept_beside)
        } else {
            in_place::check_movable(&paths.dir)?;
            (in_place::staging(&paths.dir), kept_inside)
        };

        let mut wal = Wal::format(&staging, &format, options)?;
        let founded = fill(&mut self, &mut wal, &format)?;
        drop(wal);

        if is_beside {
            paths.sync()?;
            let mut lock = Some(self.inspection);
            paths.rename(&paths.dir, &kept, &mut lock)?;
            paths.rename(&paths.recovering, &paths.dir, &mut None)?;
        } else {
            // On Windows, an open segment would keep its directory from moving.
            self.inspection.close_files();
            in_place::replace(&paths.dir, &kept)?;
        }

        Ok(Recovery {
            dir: paths.dir,
            kept: Some(kept),
            cluster: format.cluster,
            founded: Some(founded),
        })
    }
}

/// Returns the format of a survivor's replica as the only member of a new cluster.
pub(crate) fn successor_format(recovered: &Recovered) -> Result<Format, RecoveryError> {
    let Format { group, replica, .. } = recovered.format;
    Ok(Format { cluster: fresh_cluster(), group, replica, membership: single_member(recovered)? })
}

/// Builds the membership in which this replica is the only member.
fn single_member(recovered: &Recovered) -> Result<Membership, RecoveryError> {
    let id = recovered.format.replica;
    let known = known(recovered);
    // If the replica was removed, an older membership still has its addresses and keys.
    let own = known.iter().flat_map(|known| known.members()).find(|member| member.id == id);
    let mut member = own.cloned().unwrap_or_else(|| Member::new(id));
    // A stored address may contain control characters. It cannot resolve, and `new` refuses it.
    member.addresses.retain(|address| !address.contains(char::is_control));

    let newest = newest(recovered);
    let rule = QuorumRule::Majority;
    let single_member =
        Membership::new(Epoch::FIRST, vec![member], Vec::new(), rule, newest.window())
            .map_err(|error| StorageError::Mismatch { what: error.to_string() })?;
    Ok(match newest.lease() {
        Some(terms) => single_member.with_lease(terms),
        None => single_member,
    })
}

/// A completed recovery.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Recovery {
    /// The recovered directory.
    pub dir: PathBuf,
    /// The path of the old directory. `None` after [`Recovery::resume`].
    pub kept: Option<PathBuf>,
    /// The new cluster.
    pub cluster: ClusterId,
    /// The new log's initial contents. `None` after [`Recovery::resume`].
    pub founded: Option<Founded>,
}

impl Recovery {
    /// Completes a recovery that was interrupted before its last step. Returns `None` if there is
    /// none.
    pub fn resume(dir: impl AsRef<Path>) -> Result<Option<Self>, RecoveryError> {
        let paths = Paths::of(dir.as_ref())?;
        if in_place::is_unfinished(&paths.dir) {
            return Self::resume_in_place(paths.dir).map(Some);
        }
        if !paths.is_unfinished() {
            return Ok(None);
        }

        let inspection = Inspection::open(&paths.recovering)?;
        let cluster = inspection.format().cluster;
        paths.rename(&paths.recovering, &paths.dir, &mut Some(inspection))?;
        Ok(Some(Self { dir: paths.dir, kept: None, cluster, founded: None }))
    }

    fn resume_in_place(dir: PathBuf) -> Result<Self, RecoveryError> {
        let path = dir.join("LOCK");
        let Some(lock) = RealFs.try_lock(&path).map_err(failed("cannot lock", &path))? else {
            let holder = RealFs.lock_holder(&path);
            return Err(StorageError::AlreadyOpen { path: dir, holder }.into());
        };

        // The previous holder of the lock may have finished.
        if in_place::is_unfinished(&dir) {
            in_place::finish(&dir)?;
        }

        drop(lock);
        let cluster = Inspection::open(&dir)?.format().cluster;
        Ok(Self { dir, kept: None, cluster, founded: None })
    }
}

/// Generates a random cluster id.
fn fresh_cluster() -> ClusterId {
    ClusterId::new(u128::from(random::next_u64()) << 64 | u128::from(random::next_u64()))
}
