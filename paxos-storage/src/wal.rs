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
use crate::fs::{FileSystem, RealFs, is_full};
use crate::layout::Owner;
use crate::log::{Log, corrupt, failed};
use crate::meta::{Founded, META, META_TMP, Meta, MetaError};
use crate::private::parent_of;
use crate::replay;
use crate::snapshots::{
    self, Place, SNAPSHOT_BLOCK_BYTES_MAX, SNAPSHOT_BLOCK_BYTES_MIN, SNAPSHOTS_DIR, Snapshots,
    block_bytes_fit,
};

/// The smallest segment.
pub const SEGMENT_BYTES_MIN: u64 = 64 << 10;
/// The largest segment that is made for more than one call.
const SEGMENT_BYTES_MAX: u64 = 4 << 30;
/// Above this a log would be written again for what its own heads take.
const REWRITE_BELOW_PERCENT_MAX: u8 = 90;
/// The most spare segments.
pub const SPARES_MAX: usize = 16;

const LOCK: &str = "LOCK";
const LOCK_ATTEMPTS: usize = 5;
const LOCK_PAUSE: Duration = Duration::from_millis(50);
pub(crate) const LOG_DIR: &str = "wal";
/// Created by `mkfs` at the root of a volume. It does not count as content, and is never read.
pub(crate) const LOST_AND_FOUND: &str = "lost+found";

/// How a log uses its disk. May differ from one start to the next.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct WalOptions {
    /// The size of a segment, a multiple of 4 KiB from 64 KiB ([`SEGMENT_BYTES_MIN`]) to 4 GiB.
    /// One call that brings more than fits gets a segment of its own size, and a log of so many groups that their heads
    /// would fill it has longer ones. Default 64 MiB.
    pub segment_bytes: u64,
    /// How many empty segments are made ahead, 1 to 16 ([`SPARES_MAX`]). While one is missing for
    /// want of disk space, the log takes no new commands. Default 2.
    pub spares: usize,
    /// Of the segments that trims give back, so many bytes are kept for another use, and twice `spares` segments at
    /// least. With as much as the log grows by between two snapshots, no file is filled with zeros any more, which
    /// halves what the disk has to write. Default 0.
    pub recycled_bytes_max: u64,
    /// Whether segments are filled with zeros before use. Makes each sync cheaper, and makes a
    /// full disk known before a record meets it; without it a full disk is final when a record
    /// does. Reserves nothing on a copy-on-write file system (Btrfs, ZFS). Default yes.
    pub prewrite: bool,
    /// The length of the blocks that images of snapshots are cut into, each with a checksum: a
    /// multiple of 512 from 512 ([`SNAPSHOT_BLOCK_BYTES_MIN`]) to 4 MiB
    /// ([`SNAPSHOT_BLOCK_BYTES_MAX`]). An image is synced every 16 blocks. Default 256 KiB.
    pub snapshot_block_bytes: u32,
    /// Whether those blocks are compressed with LZ4, which takes the feature `lz4`. An image keeps its length
    /// as a file and has holes, so that `du` and not `ls` shows what is saved: in steps of the file system's
    /// own blocks, and nothing where it knows no holes. Images of either kind are read. Default no.
    pub compress_snapshots: bool,
    /// How much of the log must be needed, in percent up to 90. Where less is, because a group that lags behind
    /// needs a little of old segments, that little is written again into each new segment, which frees the old
    /// ones; it takes a quarter of a usual one at most, or one slot that is longer. Up to three full segments are left alone. 0 writes
    /// nothing again, and the log of all groups grows until the last one trims. Default 40.
    pub rewrite_below_percent: u8,
}

impl Default for WalOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            spares: 2,
            recycled_bytes_max: 0,
            prewrite: true,
            snapshot_block_bytes: 256 << 10,
            compress_snapshots: false,
            rewrite_below_percent: 40,
        }
    }
}

impl WalOptions {
    fn check(&self) -> Result<(), StorageError> {
        let size = (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&self.segment_bytes)
            && self.segment_bytes.is_multiple_of(4096);
        if !size {
            return Err(StorageError::Mismatch {
                what: format!(
                    "segment_bytes must be a multiple of 4096 from {SEGMENT_BYTES_MIN} to \
                     {SEGMENT_BYTES_MAX}, not {}",
                    self.segment_bytes
                ),
            });
        }
        if !(1..=SPARES_MAX).contains(&self.spares) {
            return Err(StorageError::Mismatch {
                what: format!("spares must be 1 to {SPARES_MAX}, not {}", self.spares),
            });
        }
        if self.rewrite_below_percent > REWRITE_BELOW_PERCENT_MAX {
            return Err(StorageError::Mismatch {
                what: format!(
                    "rewrite_below_percent must be 0 to {REWRITE_BELOW_PERCENT_MAX}, not {}",
                    self.rewrite_below_percent
                ),
            });
        }
        if self.compress_snapshots && !cfg!(feature = "lz4") {
            return Err(StorageError::Mismatch {
                what: "compress_snapshots takes the feature `lz4`, which is off".into(),
            });
        }
        if !block_bytes_fit(self.snapshot_block_bytes) {
            return Err(StorageError::Mismatch {
                what: format!(
                    "snapshot_block_bytes must be a multiple of {SNAPSHOT_BLOCK_BYTES_MIN} up to \
                     {SNAPSHOT_BLOCK_BYTES_MAX}, not {}",
                    self.snapshot_block_bytes
                ),
            });
        }
        Ok(())
    }
}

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
    life: Life<F>,
    /// Declared last, so that the directory is given up after everything in it; shared with the
    /// snapshots, which may be used longer.
    lock: Arc<F::Lock>,
}

#[derive(Debug)]
enum Life<F: FileSystem> {
    /// Not recovered yet.
    Before,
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
        if !fs.exists(dir).map_err(failed("cannot look for", dir))? {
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
            life: Life::Before,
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
            matches!(self.life, Life::Before),
            "groups are added before a storage is recovered"
        );
        if self.meta.groups.iter().any(|founded| founded.format.group == format.group)
            || self.meta.owner() != (Owner { cluster: format.cluster, replica: format.replica })
        {
            return check_format(&self.dir, &self.meta, format);
        }
        let since = self.meta.last.map_or(0, Incarnation::boot).saturating_add(1);
        let mut meta = self.meta.clone();
        meta.groups.push(Founded { format: format.clone(), since });
        if !meta.fits() {
            let groups = self.meta.groups.len();
            return Err(StorageError::Mismatch {
                what: format!(
                    "{} has {groups} groups, and META has no room for another: give it a log of its own",
                    self.dir.display()
                ),
            });
        }
        meta.write(&self.fs, &self.dir).map_err(failed("cannot write META in", &self.dir))?;
        self.meta = meta;
        self.keep_room()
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
        look_for_orphans(&fs, dir)?;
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

    fn begin_life(&mut self, nonce: u32) -> Result<(Life<F>, Vec<Recovered>), StorageError> {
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
        let stock = snapshots::read(&self.fs, &snapshots_dir, owner, &found.trimmed())?;
        let life = match self.meta.last {
            None => Incarnation::first(nonce),
            Some(last) if last.boot() == u32::MAX => {
                return Err(StorageError::Mismatch {
                    what: format!("{} was started 2^32 times", self.dir.display()),
                });
            }
            Some(last) => last.following(nonce),
        };
        self.meta.last = Some(life);
        self.meta.newest = found.newest();
        self.meta.write(&self.fs, &self.dir).map_err(failed("cannot write META in", &self.dir))?;
        // Before a segment takes what room there is.
        self.keep_room()?;
        let (log, mut recovered) =
            replay::begin(&self.fs, &log_dir, &self.meta, life, found, &self.options)?;
        self.count_on(log.newest())?;
        for group in &mut recovered {
            group.snapshot = stock[&group.format.group].newest().cloned();
        }
        let place = Place {
            fs: self.fs.for_snapshots(),
            root: self.dir.clone(),
            owner,
            block_bytes: self.options.snapshot_block_bytes,
            compress: self.options.compress_snapshots,
            lock: Arc::clone(&self.lock),
        };
        let (log, snapshots) = (Box::new(log), Snapshots::begin(place, stock)?);
        Ok((Life::Running { _permit: self.fs.permit_waiting(), log, snapshots }, recovered))
    }

    /// Makes durable that a segment, whose name is durable, must be there from here on. Comes before
    /// anything in it is acknowledged.
    ///
    /// A full disk does not stop the log, as what is in flight has room in its spares; the next call
    /// tries again. Only until then would the loss of that segment be taken for an earlier end.
    fn count_on(&mut self, newest: u64) -> Result<(), StorageError> {
        if newest == self.meta.newest {
            return Ok(());
        }
        let meta = Meta { newest, ..self.meta.clone() };
        match meta.write(&self.fs, &self.dir) {
            Ok(()) => self.meta = meta,
            Err(error) if is_full(&error) => return Ok(()),
            Err(error) => return Err(failed("cannot write META in", &self.dir)(error)),
        }
        self.keep_room()
    }

    /// The next life has room for its META, whatever fills the disk meanwhile.
    fn keep_room(&self) -> Result<(), StorageError> {
        let kept = self.meta.keep_room(&self.fs, &self.dir);
        kept.map_err(failed("cannot keep room for META in", &self.dir))
    }

    fn running(&mut self) -> Result<&mut Log<RetryFs<F>>, StorageError> {
        match &mut self.life {
            Life::Before => panic!("a storage is recovered before anything else"),
            Life::Running { log, .. } => Ok(log),
            Life::Poisoned => Err(StorageError::Poisoned),
        }
    }

    fn poison<T>(&mut self, result: Result<T, StorageError>) -> Result<T, StorageError> {
        if result.is_err() {
            self.life = Life::Poisoned;
        }
        result
    }
}

impl<F: FileSystem> Storage for Wal<F> {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        match self.life {
            Life::Before => {}
            Life::Running { .. } => panic!("a storage is recovered once"),
            Life::Poisoned => return Err(StorageError::Poisoned),
        }
        let begun = self.begin_life(nonce);
        let (life, recovered) = self.poison(begun)?;
        self.life = life;
        Ok(recovered)
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        let log = self.running()?;
        let written = log.persist(&batches).map(|()| log.newest());
        let newest = self.poison(written)?;
        let counted = self.count_on(newest);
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
        match &self.life {
            Life::Running { log, .. } => log.room(),
            Life::Before | Life::Poisoned => Room::Ample,
        }
    }

    fn log_bytes(&self, group: GroupId, step: u64) -> Vec<(Slot, u64)> {
        match &self.life {
            Life::Running { log, .. } => log.bytes(group, step),
            Life::Before | Life::Poisoned => Vec::new(),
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
        match &self.life {
            Life::Before => panic!("a storage is recovered before anything else"),
            Life::Running { snapshots, .. } => Some(Box::new(snapshots.clone())),
            Life::Poisoned => None,
        }
    }
}

fn make_dir<F: FileSystem>(fs: &F, dir: &Path) -> Result<(), StorageError> {
    if fs.exists(dir).map_err(failed("cannot look for", dir))? {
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
fn look_for_orphans<F: FileSystem>(fs: &F, dir: &Path) -> Result<(), StorageError> {
    let log_dir = dir.join(LOG_DIR);
    if !fs.exists(&log_dir).map_err(failed("cannot look for", &log_dir))? {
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
        MetaError::Version(version) => crate::log::other_version(dir.display(), version),
        MetaError::Damaged(why) => corrupt(dir.join(META).display(), why),
    })?;
    if meta.is_none() {
        look_for_orphans(fs, dir)?;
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
        let first = crate::log::segment_name(1);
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
                "{} belongs to cluster {}, {}, {}; expected cluster {}, {}, {}: name this \
                 replica's own directory, or correct its configuration",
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
                 membership cannot be changed by configuration; give the list back as it was",
                dir.display()
            ),
        });
    }
    Ok(())
}
