//! The [`Storage`] implementation on disk: formatting, opening, locking and recovery.
//!
//! # Invariants
//!
//! - A directory has at most one user at a time, and is never formatted twice.
//! - Durability proofs are issued only in `persist`, after the fsync.
//! - After an error, the log neither writes nor reads.

mod groups;
mod scrub;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use paxos_core::durable::{Durable, WriteBatch};
use paxos_core::ids::{GroupId, Incarnation, Slot};
use paxos_core::membership::{Member, Membership};
use paxos_core::port::{
    Blocking, DiskSpace, Format, Headroom, LoadRange, Loaded, Recovered, SnapshotStore, Storage,
    StorageError,
};

use crate::descriptors::{RetryFs, WaitPermit};
use crate::error::{corrupt, failed, unknown_version};
use crate::fs::{FileSystem, RealFs, is_full};
use crate::layout::{META, Owner, VERSION};
use crate::lifecycle::check_new;
use crate::log::Log;
use crate::meta::{LEN_MAX, META_TMP, Meta, MetaError, MetaGroup, RETURNS_VERSION};
use crate::options::WalOptions;
use crate::private::parent_of;
use crate::replay;
use crate::snapshots::{self, SNAPSHOTS_DIR, Snapshots, StoreSetup};

const LOCK: &str = "LOCK";
const LOCK_ATTEMPTS: usize = 5;
const LOCK_PAUSE: Duration = Duration::from_millis(50);
pub(crate) const LOG_DIR: &str = "wal";
/// Created by `mkfs` at the root of a volume. It does not count as content, and is never read.
pub(crate) const LOST_AND_FOUND: &str = "lost+found";

/// A replica's write-ahead log in a dedicated directory, for one or more groups.
///
/// With one group, pass it to the node directly. With several, pass it to a host, which creates
/// and retires groups while it runs, or add them with [`Wal::add`] and wrap it in a
/// [`crate::SharedLog`].
///
/// ```text
/// DIR/LOCK              locked while the log is open
/// DIR/META              cluster, replica, groups with initial memberships, retired ids,
///                       last incarnation
/// DIR/wal/*.wal         segments, named by their sequence number in hexadecimal
/// DIR/wal/spare-*.tmp   preallocated segments
/// DIR/wal/*.torn        torn writes, saved for debugging
/// DIR/snapshots/        snapshot images and manifests
/// ```
///
/// Every call blocks on the disk. Network file systems are not supported, because their locks and
/// fsync give weaker guarantees.
///
/// Files are private to their owner ([`crate::private`]). Running out of file descriptors does not
/// fail a recovered log: it uses 16 that the process keeps in reserve, then waits for one.
#[derive(Debug)]
pub struct Wal<F: FileSystem = RealFs> {
    fs: RetryFs<F>,
    dir: PathBuf,
    options: WalOptions,
    meta: Meta,
    phase: Phase<F>,
    /// Declared last, so that the lock is released after every file is closed. Shared with the
    /// snapshot store, which may outlive the log.
    lock: Arc<F::Lock>,
}

#[derive(Debug)]
enum Phase<F: FileSystem> {
    /// Not recovered yet.
    Opened,
    Running {
        /// Declared first: dropping the log joins a thread that may be waiting for a descriptor.
        _permit: WaitPermit,
        log: Box<Log<RetryFs<F>>>,
        snapshots: Snapshots<RetryFs<F>>,
    },
    /// An operation failed.
    Poisoned,
}

impl Wal {
    /// Durably formats an empty or missing directory as a replica's log.
    ///
    /// # Errors
    ///
    /// Fails with [`StorageError::AlreadyFormatted`] if it contains anything but `lost+found`.
    pub fn format(
        dir: impl AsRef<Path>,
        format: &Format,
        options: WalOptions,
    ) -> Result<Self, StorageError> {
        Self::format_on(RealFs, dir, format, options)
    }

    /// Opens an existing log with all its groups.
    ///
    /// Only the member ids in `format` are compared. The rest of the membership comes from the log.
    /// If the group has been retired, only the owner is compared, and recovery returns the others.
    ///
    /// # Errors
    ///
    /// - [`StorageError::NotFormatted`] if there is no log.
    /// - [`StorageError::Corrupt`] if META is damaged, or is missing although segments exist.
    /// - [`StorageError::Mismatch`] if the log belongs to another cluster or replica, lacks the
    ///   group, or was formatted with other voters or observers.
    pub fn open(
        dir: impl AsRef<Path>,
        format: &Format,
        options: WalOptions,
    ) -> Result<Self, StorageError> {
        Self::open_on(RealFs, dir, format, options)
    }

    /// Returns the format that a log was created with, of its first group. Takes no lock.
    ///
    /// # Errors
    ///
    /// [`StorageError::NotFormatted`] if there is no log, and [`StorageError::Corrupt`] if META is
    /// damaged.
    pub fn format_of(dir: impl AsRef<Path>) -> Result<Format, StorageError> {
        let dir = dir.as_ref();
        let meta = read_meta(&RealFs, dir)?;
        let meta = meta.ok_or_else(|| StorageError::NotFormatted { path: dir.to_owned() })?;
        Ok(meta.format().clone())
    }

    /// Opens a log, formatting the directory first if it is empty or missing.
    ///
    /// Peers remember a replica's incarnations, so they refuse one whose directory was wiped.
    pub fn open_or_format(
        dir: impl AsRef<Path>,
        format: &Format,
        options: WalOptions,
    ) -> Result<Self, StorageError> {
        Self::open_or_format_on(RealFs, dir, format, options)
    }
}

impl<F: FileSystem> Wal<F> {
    /// Like [`Wal::format`], on the given file system.
    pub fn format_on(
        fs: F,
        dir: impl AsRef<Path>,
        format: &Format,
        options: WalOptions,
    ) -> Result<Self, StorageError> {
        let dir = dir.as_ref();
        options.check()?;
        make_dir(&fs, dir)?;
        let lock = lock(&fs, dir)?;
        Self::format_locked(fs, dir, lock, format, options)
    }

    /// Like [`Wal::open`], on the given file system.
    pub fn open_on(
        fs: F,
        dir: impl AsRef<Path>,
        format: &Format,
        options: WalOptions,
    ) -> Result<Self, StorageError> {
        let dir = dir.as_ref();
        options.check()?;
        if !fs.exists(dir).map_err(failed("cannot access", dir))? {
            return Err(StorageError::NotFormatted { path: dir.to_owned() });
        }

        let lock = lock(&fs, dir)?;
        let Some(meta) = read_meta(&fs, dir)? else {
            return Err(StorageError::NotFormatted { path: dir.to_owned() });
        };
        Self::with_meta(fs, dir, lock, meta, format, options)
    }

    /// Like [`Wal::open_or_format`], on the given file system.
    pub fn open_or_format_on(
        fs: F,
        dir: impl AsRef<Path>,
        format: &Format,
        options: WalOptions,
    ) -> Result<Self, StorageError> {
        let dir = dir.as_ref();
        options.check()?;
        make_dir(&fs, dir)?;

        let lock = lock(&fs, dir)?;
        match read_meta(&fs, dir)? {
            Some(meta) => Self::with_meta(fs, dir, lock, meta, format, options),
            None => Self::format_locked(fs, dir, lock, format, options),
        }
    }

    fn with_meta(
        fs: F,
        dir: &Path,
        lock: F::Lock,
        meta: Meta,
        format: &Format,
        options: WalOptions,
    ) -> Result<Self, StorageError> {
        check_format(dir, &meta, format)?;
        Ok(Self {
            fs: RetryFs::new(fs),
            dir: dir.to_owned(),
            options,
            meta,
            phase: Phase::Opened,
            lock: Arc::new(lock),
        })
    }

    /// Durably adds a group to this log, or checks `format` against it if it exists. Call this
    /// before [`Storage::recover`], which returns every group.
    ///
    /// As with formatting, a new group must be one in which this replica has never run, in any
    /// directory.
    ///
    /// # Errors
    ///
    /// Fails with [`StorageError::Mismatch`] if `format` names another cluster or replica, the
    /// group exists with other voters or observers, or its id is retired.
    pub fn add(&mut self, format: &Format) -> Result<(), StorageError> {
        assert!(
            matches!(self.phase, Phase::Opened),
            "groups are added before a storage is recovered"
        );

        if self.meta.groups.iter().any(|founded| founded.format.group == format.group)
            && !self.meta.returns.contains_key(&format.group)
            || self.meta.owner() != (Owner { cluster: format.cluster, replica: format.replica })
        {
            return check_format(&self.dir, &self.meta, format);
        }

        let Meta { owner, retired, returns, .. } = &self.meta;
        check_new(core::slice::from_ref(format), *owner, retired, returns, |group| {
            returns.contains_key(&group)
        })?;
        let since = self.meta.last.map_or(0, Incarnation::boot).saturating_add(1);
        let mut meta = self.meta.clone();
        meta.groups.push(MetaGroup::new(format.clone(), since));

        // Adding a group this way never changes the format version.
        if meta.is_extended() != self.meta.is_extended() || meta.encoded_len() > LEN_MAX {
            let groups = self.meta.groups.len();
            return Err(StorageError::Mismatch {
                what: format!(
                    "{} has {groups} groups, and META cannot hold another: use a separate log \
                     for the new group",
                    self.dir.display()
                ),
            });
        }

        meta.write(&self.fs, &self.dir).map_err(failed("cannot write META in", &self.dir))?;
        self.meta = meta;
        self.reserve_meta_space()
    }

    /// Formats a locked directory. META is written last, so an interrupted attempt counts as
    /// unformatted and is overwritten.
    fn format_locked(
        fs: F,
        dir: &Path,
        lock: F::Lock,
        format: &Format,
        options: WalOptions,
    ) -> Result<Self, StorageError> {
        let log_dir = dir.join(LOG_DIR);
        for name in fs.list(dir).map_err(failed("cannot list", dir))? {
            if ![LOCK, META_TMP, LOG_DIR, LOST_AND_FOUND].contains(&name.as_str()) {
                return Err(StorageError::AlreadyFormatted { path: dir.to_owned() });
            }
        }
        check_orphaned_log(&fs, dir)?;

        // An interrupted attempt may have created the directory without this fsync.
        match sync_name(&fs, dir) {
            // The parent of a volume may be inaccessible or read-only.
            Err(StorageError::Io { source, .. }) if is_off_limits(source.kind()) => {}
            synced => synced?,
        }

        fs.create_dir(&log_dir).map_err(failed("cannot create", &log_dir))?;
        clear_first_attempt(&fs, dir, &log_dir)?;

        let meta = Meta::formatted(format);
        replay::found(&fs, &log_dir, &meta)?;
        fs.sync_dir(dir).map_err(failed("cannot sync", dir))?;
        meta.write(&fs, dir).map_err(failed("cannot write META in", dir))?;
        Self::with_meta(fs, dir, lock, meta, format, options)
    }

    fn begin_incarnation(
        &mut self,
        nonce: u32,
    ) -> Result<(Phase<F>, Vec<Recovered>), StorageError> {
        self_test()?;
        let log_dir = self.dir.join(LOG_DIR);
        // A crashed process may have left directory entries that are not durable yet.
        self.fs.sync_dir(&log_dir).map_err(failed("cannot sync", &log_dir))?;

        let snapshots_dir = self.dir.join(SNAPSHOTS_DIR);
        for dir in [&log_dir, &snapshots_dir] {
            self.fs.make_private(dir).map_err(failed("cannot restrict access to", dir))?;
        }

        let found = replay::read(&self.fs, &log_dir, &self.meta)?;
        let inventory = snapshots::read(&self.fs, &snapshots_dir, &self.meta, &found.trimmed())?;
        let incarnation = match self.meta.last {
            None => Incarnation::first(nonce),
            Some(last) if last.boot() == u32::MAX => {
                return Err(StorageError::Mismatch {
                    what: format!("{} was started 2^32 times", self.dir.display()),
                });
            }
            Some(last) => last.following(nonce),
        };

        self.meta.last = Some(incarnation);
        self.meta.newest = found.newest();
        self.meta.write(&self.fs, &self.dir).map_err(failed("cannot write META in", &self.dir))?;
        // Reserve before a new segment takes the remaining space.
        self.reserve_meta_space()?;

        let (log, mut recovered) =
            replay::begin(&self.fs, &log_dir, &self.meta, incarnation, found, &self.options)?;
        self.require_segment(log.newest())?;

        for group in &mut recovered {
            group.snapshot = inventory[&group.format.group].newest().cloned();
        }

        let setup = StoreSetup {
            fs: self.fs.for_snapshots(),
            root: self.dir.clone(),
            owner: self.meta.owner(),
            block_bytes: self.options.snapshot_block_bytes,
            compress: self.options.compress_snapshots,
            lock: Arc::clone(&self.lock),
        };

        let snapshots = Snapshots::begin(setup, inventory, &self.meta.retired)?;
        let log = Box::new(log);
        Ok((Phase::Running { _permit: self.fs.permit_waiting(), log, snapshots }, recovered))
    }

    /// Records in META that segment `newest` must exist, before any write in it is acknowledged.
    ///
    /// A full disk is tolerated, so that in-flight writes can finish, and the next call retries.
    /// Until then, losing that segment would look like an earlier end of the log.
    fn require_segment(&mut self, newest: u64) -> Result<(), StorageError> {
        if newest == self.meta.newest {
            return Ok(());
        }

        let meta = Meta { newest, ..self.meta.clone() };
        match meta.write(&self.fs, &self.dir) {
            Ok(()) => self.meta = meta,
            Err(error) if is_full(&error) => return Ok(()),
            Err(error) => return Err(failed("cannot write META in", &self.dir)(error)),
        }
        self.reserve_meta_space()
    }

    /// Reserves space so that the next start can write META even on a full disk.
    fn reserve_meta_space(&self) -> Result<(), StorageError> {
        let kept = self.meta.reserve_meta_space(&self.fs, &self.dir);
        kept.map_err(failed("cannot reserve space for META in", &self.dir))
    }

    fn measure_space(&mut self) {
        if let Phase::Running { log, snapshots, .. } = &mut self.phase {
            log.measure_space(snapshots);
        }
    }

    fn running(&mut self) -> Result<&mut Log<RetryFs<F>>, StorageError> {
        match &mut self.phase {
            Phase::Opened => panic!("a storage is recovered before anything else"),
            Phase::Running { log, .. } => Ok(log),
            Phase::Poisoned => Err(StorageError::Poisoned),
        }
    }

    fn poison<T>(&mut self, result: Result<T, StorageError>) -> Result<T, StorageError> {
        if result.is_err() {
            self.phase = Phase::Poisoned;
        }
        result
    }
}

impl<F: FileSystem> Storage for Wal<F> {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        match self.phase {
            Phase::Opened => {}
            Phase::Running { .. } => panic!("a storage is recovered once"),
            Phase::Poisoned => return Err(StorageError::Poisoned),
        }

        let begun = self.begin_incarnation(nonce);
        let (phase, recovered) = self.poison(begun)?;
        self.phase = phase;
        self.measure_space();
        Ok(recovered)
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        let log = self.running()?;
        let written = log.persist(&batches).map(|()| log.newest());
        let newest = self.poison(written)?;
        let counted = self.require_segment(newest);
        self.poison(counted)?;
        self.measure_space();
        // Every batch was written and fsynced successfully.
        Ok(batches.into_iter().map(WriteBatch::into_durable).collect())
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        let loaded = self.running()?.load(range);
        self.poison(loaded)
    }

    /// While the disk is full, an empty [`Storage::persist`] retries creating a spare segment. A
    /// trim that frees a segment also provides one.
    fn room(&self) -> DiskSpace {
        match &self.phase {
            Phase::Running { log, .. } => log.room(),
            Phase::Opened | Phase::Poisoned => DiskSpace::Ample,
        }
    }

    fn headroom(&self) -> Option<Headroom> {
        match &self.phase {
            Phase::Running { log, .. } => log.headroom(),
            Phase::Opened | Phase::Poisoned => None,
        }
    }

    fn log_bytes(&self, group: GroupId, step: u64) -> Vec<(Slot, u64)> {
        match &self.phase {
            Phase::Running { log, .. } => log.bytes(group, step),
            Phase::Opened | Phase::Poisoned => Vec::new(),
        }
    }

    fn blocking(&self) -> Blocking {
        Blocking::Device
    }

    fn watch_shutdown(&mut self, flag: Arc<AtomicBool>) {
        self.fs.watch_shutdown(flag);
    }

    /// The snapshot store and the log fail independently. The directory stays locked until the
    /// store and its writers are dropped.
    fn snapshots(&mut self) -> Option<Box<dyn SnapshotStore>> {
        match &self.phase {
            Phase::Opened => panic!("a storage is recovered before anything else"),
            Phase::Running { snapshots, .. } => Some(Box::new(snapshots.clone())),
            Phase::Poisoned => None,
        }
    }

    /// Also refused while the disk is full, and when META has reached its size limit. The first
    /// replica that returns raises META's format version to 9.
    fn create_groups(&mut self, formats: &[Format]) -> Result<Vec<Recovered>, StorageError> {
        self.create(formats)
    }

    /// The last group cannot be retired. The first call raises META's format version to 8.
    fn retire_groups(&mut self, groups: &[GroupId]) -> Result<(), StorageError> {
        self.retire(groups)
    }

    fn is_retired(&self, group: GroupId) -> bool {
        self.meta.retired.contains(group)
    }

    /// The log's size is that of its segments, without the spares.
    fn groups_to_trim(&self, bytes_max: u64) -> Vec<GroupId> {
        match &self.phase {
            Phase::Running { log, .. } => log.groups_to_trim(bytes_max),
            Phase::Opened | Phase::Poisoned => Vec::new(),
        }
    }
}

fn make_dir<F: FileSystem>(fs: &F, dir: &Path) -> Result<(), StorageError> {
    if fs.exists(dir).map_err(failed("cannot access", dir))? {
        return Ok(());
    }

    // Create missing parents durably too.
    if let Some(parent) = dir.parent().filter(|parent| parent.file_name().is_some()) {
        make_dir(fs, parent)?;
    }

    fs.create_dir(dir).map_err(failed("cannot create", dir))?;
    sync_name(fs, dir)
}

/// Returns whether an error means that a directory cannot be opened or fsynced. Read-only images
/// return `EINVAL`.
fn is_off_limits(kind: ErrorKind) -> bool {
    use ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
    matches!(kind, PermissionDenied | ReadOnlyFilesystem | InvalidInput)
}

/// Makes a directory's entry in its parent durable.
fn sync_name<F: FileSystem>(fs: &F, dir: &Path) -> Result<(), StorageError> {
    let parent = parent_of(dir);
    fs.sync_dir(parent).map_err(failed("cannot sync", parent))
}

/// Locks the directory, retrying briefly because a killed process may still hold the lock.
pub(crate) fn lock<F: FileSystem>(fs: &F, dir: &Path) -> Result<F::Lock, StorageError> {
    let path = dir.join(LOCK);
    for attempt in 1..=LOCK_ATTEMPTS {
        if let Some(lock) = fs.try_lock(&path).map_err(failed("cannot lock", &path))? {
            return Ok(lock);
        }
        if attempt < LOCK_ATTEMPTS {
            fs.wait(LOCK_PAUSE);
        }
    }
    Err(StorageError::AlreadyOpen { path: dir.to_owned(), holder: fs.lock_holder(&path) })
}

/// Formats a membership's ids, for comparison and for error messages.
fn ids_of(membership: &Membership) -> String {
    let list = |members: &[Member]| {
        let ids: Vec<_> = members.iter().map(|member| member.id.number().to_string()).collect();
        ids.join(", ")
    };
    let voters = list(membership.voters());
    match membership.observers() {
        [] => format!("replicas {voters}"),
        observers => format!("replicas {voters} with observers {}", list(observers)),
    }
}

/// Fails if a directory without META holds a log that was used. An interrupted format leaves only
/// segment 1, and incarnations start at segment 2.
fn check_orphaned_log<F: FileSystem>(fs: &F, dir: &Path) -> Result<(), StorageError> {
    let log_dir = dir.join(LOG_DIR);
    if !fs.exists(&log_dir).map_err(failed("cannot access", &log_dir))? {
        return Ok(());
    }

    match replay::sequences(fs, &log_dir)?.last() {
        Some(newest) if *newest > 1 => {
            let why = format!("it is missing, and there is a log in {}", log_dir.display());
            Err(corrupt(dir.join(META).display(), why))
        }
        _ => Ok(()),
    }
}

/// Reads META, or returns `None` if the directory is not formatted.
pub(crate) fn read_meta<F: FileSystem>(fs: &F, dir: &Path) -> Result<Option<Meta>, StorageError> {
    let meta = Meta::read(fs, dir).map_err(|error| match error {
        MetaError::Io(source) => failed("cannot read META in", dir)(source),
        MetaError::Version(version) => {
            unknown_version(dir.display(), version, format!("{VERSION} to {RETURNS_VERSION}"))
        }
        MetaError::Damaged(why) => corrupt(dir.join(META).display(), why),
    })?;

    if meta.is_none() {
        check_orphaned_log(fs, dir)?;
    }
    Ok(meta)
}

/// Removes the unused first segment and the temporary files of an interrupted format.
fn clear_first_attempt<F: FileSystem>(
    fs: &F,
    dir: &Path,
    log_dir: &Path,
) -> Result<(), StorageError> {
    for name in fs.list(log_dir).map_err(failed("cannot list", log_dir))? {
        let first = crate::layout::segment_name(1);
        if name != first && name.strip_suffix(".tmp").is_none() {
            return Err(StorageError::AlreadyFormatted { path: dir.to_owned() });
        }
        let path = log_dir.join(name);
        fs.remove(&path).map_err(failed("cannot remove", &path))?;
    }
    Ok(())
}

/// Checks CRC-32C, which some processors have computed wrongly. That would make every log look
/// corrupt.
fn self_test() -> Result<(), StorageError> {
    if crc32c::crc32c(b"123456789") == 0xe306_9283 {
        return Ok(());
    }
    Err(StorageError::Mismatch {
        what: "this processor computes CRC-32C wrongly: move the replica to another machine"
            .to_owned(),
    })
}

/// Checks that the directory belongs to this replica and has this group with the same initial
/// members, or has retired it.
fn check_format(dir: &Path, meta: &Meta, format: &Format) -> Result<(), StorageError> {
    let owner = Owner { cluster: format.cluster, replica: format.replica };
    let is_retired =
        meta.retired.contains(format.group) || meta.returns.contains_key(&format.group);
    if owner == meta.owner() && is_retired {
        return Ok(());
    }

    let founded = meta.groups.iter().find(|founded| founded.format.group == format.group);
    let found = founded.map_or(meta.format(), |founded| &founded.format);
    let made_for = ids_of(&found.membership);
    let named = ids_of(&format.membership);
    let whose = |format: &Format| (format.cluster, format.group, format.replica);

    if whose(found) != whose(format) {
        return Err(StorageError::Mismatch {
            what: format!(
                "{} belongs to cluster {}, {}, {}; expected cluster {}, {}, {}: use this \
                 replica's directory, or correct its configuration",
                dir.display(),
                found.cluster,
                found.group,
                found.replica,
                format.cluster,
                format.group,
                format.replica
            ),
        });
    }

    if made_for != named {
        return Err(StorageError::Mismatch {
            what: format!(
                "{}: the log was made for {made_for} and the configuration names {named}: the \
                 membership cannot be changed by configuration; restore the original list",
                dir.display()
            ),
        });
    }
    Ok(())
}
