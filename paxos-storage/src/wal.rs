//! The write-ahead log as a storage: formatting, opening, and the life of a log.
//!
//! Owns: [`Wal`], its options, the directory's lock. Holds the only call in this crate by which
//! the log proves a write.
//! Invariants: one holder per directory; nothing is formatted twice; after an error nothing is
//! proved and nothing is read.
//! Source: Write-Ahead Log; docs/formats/log.md, section "Disk".

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use paxos_core::durable::{Durable, WriteBatch};
use paxos_core::ids::{GroupId, Incarnation, Slot};
use paxos_core::membership::{Member, Membership};
use paxos_core::port::{
    Blocking, Format, LoadRange, Loaded, Recovered, Room, SnapshotStore, Storage, StorageError,
};

use crate::descriptors::{RetryFs, WaitPermit};
use crate::error::{corrupt, failed};
use crate::fs::{FileSystem, RealFs, is_full};
use crate::layout::{META, Owner};
use crate::log::Log;
use crate::meta::{META_TMP, Meta, MetaError, MetaGroup};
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

/// A replica's log in a directory of its own, for one group or several.
///
/// A node takes it as it is where it holds one group. Where it holds more ([`Wal::add`]), a
/// [`crate::SharedLog`] gives the node of each group a storage of its own.
///
/// ```text
/// DIR/LOCK              held while the log is open
/// DIR/META              cluster, replica, groups with their first memberships, last life
/// DIR/wal/*.wal         segments, named by their sequence in hexadecimal
/// DIR/wal/spare-*.tmp   segments to come
/// DIR/wal/*.torn        ends of writes that were cut short, kept for people
/// DIR/snapshots/        images and manifests of snapshots, once there was one
/// ```
///
/// Every call waits for the disk. A directory on a network file system is not supported: its lock
/// and its sync promise less.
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
    /// Declared last, so that the directory is given up after everything in it; shared with the
    /// snapshots, which may be used longer.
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
    /// Something failed.
    Poisoned,
}

impl Wal {
    /// Makes an empty or missing directory the log of a replica.
    ///
    /// Fails with [`StorageError::AlreadyFormatted`] if anything but `lost+found` is in it. Nothing is
    /// formatted unless this returns without an error, and then durably.
    pub fn format(
        dir: impl AsRef<Path>,
        format: &Format,
        options: WalOptions,
    ) -> Result<Self, StorageError> {
        Self::format_on(RealFs, dir, format, options)
    }

    /// Opens the log of a replica, with all its groups.
    ///
    /// Fails with [`StorageError::NotFormatted`] if there is none, with [`StorageError::Corrupt`]
    /// if META is damaged or is missing beside a log, and with [`StorageError::Mismatch`] if the
    /// log is that of another cluster or replica, does not know the group, or was made for other voters or
    /// observers of it. Of the membership in `format` only the ids are compared; the rest of it is taken
    /// from the log.
    pub fn open(
        dir: impl AsRef<Path>,
        format: &Format,
        options: WalOptions,
    ) -> Result<Self, StorageError> {
        Self::open_on(RealFs, dir, format, options)
    }

    /// Opens the log of a replica, and formats the directory first if it is empty or missing.
    ///
    /// Peers remember the lives of a replica, so one whose directory was wiped is refused by them.
    pub fn open_or_format(
        dir: impl AsRef<Path>,
        format: &Format,
        options: WalOptions,
    ) -> Result<Self, StorageError> {
        Self::open_or_format_on(RealFs, dir, format, options)
    }
}

impl<F: FileSystem> Wal<F> {
    /// [`Wal::format`] on another file system.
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

    /// [`Wal::open`] on another file system.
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

    /// [`Wal::open_or_format`] on another file system.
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

    /// Opens another group of the same replica, and founds it if the directory does not know it. Durable when
    /// it returns. Belongs before [`Storage::recover`], which gives back every group.
    ///
    /// As formatting is, founding is for a group that this replica never ran in, here or elsewhere. Fails with
    /// [`StorageError::Mismatch`] if it is of another cluster or replica, or was founded for other voters or
    /// observers.
    pub fn add(&mut self, format: &Format) -> Result<(), StorageError> {
        assert!(
            matches!(self.phase, Phase::Opened),
            "groups are added before a storage is recovered"
        );
        if self.meta.groups.iter().any(|founded| founded.format.group == format.group)
            || self.meta.owner() != (Owner { cluster: format.cluster, replica: format.replica })
        {
            return check_format(&self.dir, &self.meta, format);
        }
        let since = self.meta.last.map_or(0, Incarnation::boot).saturating_add(1);
        let mut meta = self.meta.clone();
        meta.groups.push(MetaGroup { format: format.clone(), since });
        if !meta.fits() {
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

    /// Formats a directory whose lock is held. META comes last: without it nothing was formatted,
    /// and what an attempt that was cut short left is written over.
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
        // Somebody who was interrupted may have made the directory.
        match sync_name(&fs, dir) {
            // Not in a parent that is closed to this user or read-only, as that of a volume can be.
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
        // A process that died may have left names that are not durable; what is counted on must be.
        self.fs.sync_dir(&log_dir).map_err(failed("cannot sync", &log_dir))?;
        let snapshots_dir = self.dir.join(SNAPSHOTS_DIR);
        for dir in [&log_dir, &snapshots_dir] {
            self.fs.make_private(dir).map_err(failed("cannot restrict access to", dir))?;
        }
        let found = replay::read(&self.fs, &log_dir, &self.meta)?;
        let owner = self.meta.owner();
        let inventory = snapshots::read(&self.fs, &snapshots_dir, owner, &found.trimmed())?;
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
        // Before a segment takes what room there is.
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
            owner,
            block_bytes: self.options.snapshot_block_bytes,
            compress: self.options.compress_snapshots,
            lock: Arc::clone(&self.lock),
        };
        let (log, snapshots) = (Box::new(log), Snapshots::begin(setup, inventory)?);
        Ok((Phase::Running { _permit: self.fs.permit_waiting(), log, snapshots }, recovered))
    }

    /// Makes durable that a segment, whose name is durable, must be there from here on. Comes before
    /// anything in it is acknowledged.
    ///
    /// A full disk does not stop the log, as what is in flight has room in its spares; the next call
    /// tries again. Only until then would the loss of that segment be taken for an earlier end.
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

    /// The next life has room for its META, whatever fills the disk meanwhile.
    fn reserve_meta_space(&self) -> Result<(), StorageError> {
        let kept = self.meta.reserve_meta_space(&self.fs, &self.dir);
        kept.map_err(failed("cannot reserve space for META in", &self.dir))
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
        Ok(recovered)
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        let log = self.running()?;
        let written = log.persist(&batches).map(|()| log.newest());
        let newest = self.poison(written)?;
        let counted = self.require_segment(newest);
        self.poison(counted)?;
        // Everything above was written and synced without an error.
        Ok(batches.into_iter().map(WriteBatch::into_durable).collect())
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        let loaded = self.running()?.load(range);
        self.poison(loaded)
    }

    /// While it is full, an empty call of [`Storage::persist`] tries to make a spare segment
    /// again; a trim that frees one does as well.
    fn room(&self) -> Room {
        match &self.phase {
            Phase::Running { log, .. } => log.room(),
            Phase::Opened | Phase::Poisoned => Room::Ample,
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

    /// They go on where the log failed, and the log goes on where they do. The directory stays
    /// locked until all of what this returned is gone.
    fn snapshots(&mut self) -> Option<Box<dyn SnapshotStore>> {
        match &self.phase {
            Phase::Opened => panic!("a storage is recovered before anything else"),
            Phase::Running { snapshots, .. } => Some(Box::new(snapshots.clone())),
            Phase::Poisoned => None,
        }
    }
}

fn make_dir<F: FileSystem>(fs: &F, dir: &Path) -> Result<(), StorageError> {
    if fs.exists(dir).map_err(failed("cannot access", dir))? {
        return Ok(());
    }
    // Whatever has to be made on the way is made durable on the way.
    if let Some(parent) = dir.parent().filter(|parent| parent.file_name().is_some()) {
        make_dir(fs, parent)?;
    }
    fs.create_dir(dir).map_err(failed("cannot create", dir))?;
    sync_name(fs, dir)
}

/// Whether a directory refused to be opened or synced. Read-only images answer `EINVAL`.
fn is_off_limits(kind: ErrorKind) -> bool {
    use ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
    matches!(kind, PermissionDenied | ReadOnlyFilesystem | InvalidInput)
}

/// Makes the name of a directory durable.
fn sync_name<F: FileSystem>(fs: &F, dir: &Path) -> Result<(), StorageError> {
    let parent = parent_of(dir);
    fs.sync_dir(parent).map_err(failed("cannot sync", parent))
}

/// Takes the lock. A process that was killed may hold it a moment longer, so it is tried again.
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

/// The ids of a membership, for comparison and for people.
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

/// A log without its META was not cut short by an interrupted format if any life wrote to it: those
/// begin with the second segment.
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

/// Reads META; `None` if nothing was ever formatted.
pub(crate) fn read_meta<F: FileSystem>(fs: &F, dir: &Path) -> Result<Option<Meta>, StorageError> {
    let meta = Meta::read(fs, dir).map_err(|error| match error {
        MetaError::Io(source) => failed("cannot read META in", dir)(source),
        MetaError::Version(version) => crate::error::other_version(dir.display(), version),
        MetaError::Damaged(why) => corrupt(dir.join(META).display(), why),
    })?;
    if meta.is_none() {
        check_orphaned_log(fs, dir)?;
    }
    Ok(meta)
}

/// Removes what a format that was cut short left: the first segment, never used, and no other.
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

/// Checksums have been wrong on some processors; one that is would call every log corrupt.
fn self_test() -> Result<(), StorageError> {
    if crc32c::crc32c(b"123456789") == 0xe306_9283 {
        return Ok(());
    }
    Err(StorageError::Mismatch {
        what: "this processor computes CRC-32C wrongly: move the replica to another machine"
            .to_owned(),
    })
}

/// Whether a directory is that of this replica, knows this group, and was made for the same members of it.
fn check_format(dir: &Path, meta: &Meta, format: &Format) -> Result<(), StorageError> {
    let founded = meta.groups.iter().find(|founded| founded.format.group == format.group);
    let found = founded.map_or(meta.format(), |founded| &founded.format);
    let (made_for, named) = (ids_of(&found.membership), ids_of(&format.membership));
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
