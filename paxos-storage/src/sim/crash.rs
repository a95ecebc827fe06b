//! Runs the real log on a simulated disk, as a storage for the `paxos-core` simulator.
//!
//! # Invariants
//!
//! - A power loss can interrupt any file system call, in `persist` and in `recover`.
//! - The same seed loses the same sectors and names.
//! - Only records that later data vouches for are damaged, because damage to the last write is
//!   indistinguishable from a torn write.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use paxos_core::durable::{Durable, WriteBatch};
use paxos_core::ids::{GroupId, ReplicaId, Slot};
use paxos_core::port::{
    Blocking, DiskSpace, Format, LoadRange, Loaded, Recovered, SnapshotStore, Storage, StorageError,
};
use paxos_core::sim::{CrashStorage, DiskFault, Rng};

use super::{SECTOR_LEN, SimFs, SimOp};
use crate::fs::FileSystem;
use crate::layout::{Kind, SEGMENT_HEADER_LEN, SegmentHead, take_record};
use crate::snapshots::SNAPSHOTS_DIR;
use crate::{SEGMENT_BYTES_MIN, SNAPSHOT_BLOCK_BYTES_MIN, Wal, WalOptions};

const DIR: &str = "/replica";
/// A power loss during recovery comes after fewer than this many disk changes.
const CHANGES_OF_A_START: u64 = 22;
/// The number of disk changes in a `persist` that rolls and frees segments.
const CHANGES_OF_A_CALL: u64 = 18;
/// The chance, per thousand, that damage hits the snapshots if there are any.
const SNAPSHOTS: u32 = 400;
/// Bit rot in replica 1's log hits this many bytes at its end.
const NEWEST_BYTES: usize = 1000;
/// A single-call fault hits one of this many next calls of its kind.
const NEXT_CALLS: u64 = 4;

/// A [`Wal`] on a [`SimFs`], for `paxos_core::sim::run_seed_on`.
///
/// Segments have the smallest size, so that short runs seal, free and recycle them.
#[derive(Debug)]
#[doc(hidden)]
pub struct SimWal {
    fs: SimFs,
    format: Format,
    wal: Option<Wal<SimFs>>,
    /// The power losses that interrupt the next recovery attempts.
    starts_cut: Vec<Cut>,
    /// The newest segment, and the offset from which nothing vouches for its records.
    unvouched: Option<(PathBuf, usize)>,
    /// The disk as it was before the current incarnation started.
    before: Option<SimFs>,
}

/// A power loss after `changes` disk changes. `seed` selects the unsynced data that survives.
#[derive(Clone, Copy, Debug)]
struct Cut {
    changes: u64,
    seed: u64,
}

/// The part of a file that may be damaged.
struct Target {
    path: PathBuf,
    bytes: Vec<u8>,
}

impl Target {
    fn sectors(&self) -> usize {
        self.bytes.len() / SECTOR_LEN
    }

    fn sector(&self, at: usize) -> &[u8] {
        &self.bytes[at * SECTOR_LEN..(at + 1) * SECTOR_LEN]
    }
}

impl SimWal {
    /// Creates a log on a new disk, to be formatted by the first recovery.
    pub fn new(format: Format) -> Self {
        Self {
            fs: SimFs::new(),
            format,
            wal: None,
            starts_cut: Vec::new(),
            unvouched: None,
            before: None,
        }
    }

    /// Returns the disk, for inspection and further fault injection.
    pub fn disk(&self) -> &SimFs {
        &self.fs
    }

    fn start(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        self.wal = None;
        let options = WalOptions {
            segment_bytes: SEGMENT_BYTES_MIN,
            spares: 1,
            snapshot_block_bytes: SNAPSHOT_BLOCK_BYTES_MIN,
            compress_snapshots: false,
            ..WalOptions::default()
        };

        let mut wal = Wal::open_or_format_on(self.fs.clone(), DIR, &self.format, options)?;
        let recovered = wal.recover(nonce)?;
        self.wal = Some(wal);
        Ok(recovered)
    }

    fn running(&mut self) -> &mut Wal<SimFs> {
        self.wal.as_mut().expect("a storage is recovered before anything else")
    }

    fn segments(&self) -> Vec<PathBuf> {
        let files = self.fs.files().into_iter();
        files.filter(|path| path.extension().is_some_and(|extension| extension == "wal")).collect()
    }

    /// Updates `unvouched` to the start of the last write, or to its end if `all_vouched`.
    fn note_unvouched(&mut self, all_vouched: bool) {
        self.unvouched = self.fs.last_file("wal").and_then(|newest| {
            let (start, end) = self.fs.last_write(&newest)?;
            Some((newest, if all_vouched { end } else { start }))
        });
    }

    /// Returns the part of each segment that is durable and vouched for.
    fn targets(&self) -> Vec<Target> {
        let Some((newest, limit)) = &self.unvouched else {
            return Vec::new();
        };

        let mut targets = Vec::new();
        for path in self.segments() {
            let mut bytes = self.fs.contents(&path).unwrap_or_default();
            if path > *newest {
                continue;
            }
            if path == *newest {
                bytes.truncate(*limit);
            }
            let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            bytes.truncate(used);
            targets.push(Target { path, bytes });
        }

        targets.retain(|target| target.sectors() > 0);
        targets
    }

    /// Chooses between damaging the log and the snapshot files. Damage to a finished snapshot is
    /// always detectable, so all of its bytes qualify.
    fn victims(&self, rng: &mut Rng) -> Vec<Target> {
        let dir = PathBuf::from(DIR).join(SNAPSHOTS_DIR);
        let files = self.fs.files().into_iter().filter(|path| path.starts_with(&dir));
        let bytes = |path: PathBuf| Some(Target { bytes: self.fs.contents(&path)?, path });
        let mut snapshots: Vec<_> = files.filter_map(bytes).collect();
        snapshots.retain(|target| !target.bytes.is_empty());
        let strikes = !snapshots.is_empty() && rng.chance(SNAPSHOTS);
        if strikes { snapshots } else { self.targets() }
    }

    fn rot(&self, snapshots: bool, rng: &mut Rng) -> bool {
        let Some((path, byte)) = self.draw_byte(snapshots, rng) else { return false };
        self.fs.rot(path, byte, rng.below(8) as u8);
        true
    }

    fn draw_byte(&self, snapshots: bool, rng: &mut Rng) -> Option<(PathBuf, usize)> {
        let meta = PathBuf::from(DIR).join("META");
        if rng.chance(100)
            && let Some(bytes) = self.fs.contents(&meta)
        {
            return Some((meta, rng.below(bytes.len() as u64) as usize));
        }

        let targets = if snapshots { self.victims(rng) } else { self.targets() };
        if targets.is_empty() {
            return None;
        }

        let mut target = rng.pick(&targets);
        let mut first = 0;
        if let Some(newest) = targets.last()
            && !snapshots
            && self.format.replica == ReplicaId::new(1)
        {
            // The newest records are the least redundant, and the simulator restarts this replica
            // soon.
            target = newest;
            first = newest.bytes.len().saturating_sub(NEWEST_BYTES);
        }

        let byte = rng.between(first as u64, target.bytes.len() as u64 - 1) as usize;
        Some((target.path.clone(), byte))
    }

    /// Loses the write of one sector. If `misdirected`, its data also overwrites another sector.
    fn lose_write(&self, misdirected: bool, rng: &mut Rng) -> bool {
        let mut targets = self.victims(rng);
        targets.retain(|target| target.sectors() > 0);
        if targets.is_empty() {
            return false;
        }

        let target = rng.pick(&targets);
        let sector = rng.below(target.sectors() as u64) as usize;
        if misdirected {
            let victim = rng.pick(&targets);
            let over = rng.below(victim.sectors() as u64) as usize * SECTOR_LEN;
            self.fs.overwrite(&victim.path, over, target.sector(sector));
        }

        // Restore the sector's contents from before this incarnation, or zeros for a newer file.
        let at = sector * SECTOR_LEN;
        let old = self.before.as_ref().and_then(|fs| fs.contents(&target.path));
        let old = old.and_then(|bytes| Some(bytes.get(at..at + SECTOR_LEN)?.to_vec()));
        let old = old.filter(|old| old != target.sector(sector));
        self.fs.overwrite(&target.path, at, &old.unwrap_or_else(|| vec![0; SECTOR_LEN]));
        true
    }

    /// Reverts the disk to its state before the last incarnation.
    fn roll_back(&mut self) -> bool {
        let Some(before) = self.before.take() else {
            return false;
        };

        self.fs = before;
        self.wal = None;
        self.starts_cut.clear();
        self.note_unvouched(false);
        true
    }
}

impl Storage for SimWal {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        for cut in std::mem::take(&mut self.starts_cut) {
            self.fs.cut_power_after(cut.changes);
            match self.start(nonce) {
                // If recovery finished first, the power fails before its result is used.
                Ok(_) | Err(StorageError::Io { .. }) => self.fs.crash(cut.seed),
                Err(other) => return Err(other),
            }
        }

        let before = self.fs.fork();
        let recovered = self.start(nonce)?;
        self.before = Some(before);
        self.note_unvouched(true);
        Ok(recovered)
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        let writes = batches.iter().any(|batch| !batch.writes().is_empty());
        let proofs = self.running().persist(batches)?;
        if writes {
            self.note_unvouched(false);
        }
        Ok(proofs)
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        self.running().load(range)
    }

    fn room(&self) -> DiskSpace {
        self.wal.as_ref().map_or(DiskSpace::Ample, Wal::room)
    }

    fn log_bytes(&self, group: GroupId, step: u64) -> Vec<(Slot, u64)> {
        self.wal.as_ref().map_or_else(Vec::new, |wal| wal.log_bytes(group, step))
    }

    fn blocking(&self) -> Blocking {
        Blocking::Never
    }

    /// The store uses the same disk. Drop it and its writers before the next recovery, because
    /// directory operations from before a crash are not rejected.
    fn snapshots(&mut self) -> Option<Box<dyn SnapshotStore>> {
        self.running().snapshots()
    }

    fn create_groups(&mut self, formats: &[Format]) -> Result<Vec<Recovered>, StorageError> {
        self.running().create_groups(formats)
    }

    fn retire_groups(&mut self, groups: &[GroupId]) -> Result<(), StorageError> {
        self.running().retire_groups(groups)?;
        self.note_unvouched(false);
        Ok(())
    }

    fn is_retired(&self, group: GroupId) -> bool {
        self.wal.as_ref().is_some_and(|wal| wal.is_retired(group))
    }

    fn groups_to_trim(&self, bytes_max: u64) -> Vec<GroupId> {
        self.wal.as_ref().map_or_else(Vec::new, |wal| wal.groups_to_trim(bytes_max))
    }
}

impl CrashStorage for SimWal {
    fn crash(&mut self, unproved: Vec<WriteBatch>, rng: &mut Rng) {
        // Some calls may complete before the power fails.
        self.fs.cut_power_after(rng.below(CHANGES_OF_A_CALL));

        let mut left = unproved.into_iter().peekable();
        while left.peek().is_some() && self.wal.is_some() {
            let call = rng.between(1, left.len() as u64) as usize;
            let written = self.running().persist(left.by_ref().take(call).collect());
            // The proofs are discarded, and the remaining batches are never written.
            if written.is_err() {
                break;
            }
        }

        // After a process crash, the next incarnation reads its last writes from the page cache. A
        // lying disk always loses power, so that the lie has an effect.
        if rng.chance(250) && !self.fs.is_lying() {
            self.fs.kill();
        } else {
            self.fs.crash(rng.bits());
        }

        // Dropped after the crash, so that the log's destructor cannot write.
        self.wal = None;
        while rng.chance(200) {
            let changes = rng.below(CHANGES_OF_A_START);
            let seed = rng.bits();
            self.starts_cut.push(Cut { changes, seed });
        }
    }

    fn blank(&self, format: Format) -> Box<dyn CrashStorage> {
        let blank = Self::new(format);
        blank.fs.set_parity(self.fs.needs_parity());
        Box::new(blank)
    }

    fn would_rot(&self, mut rng: Rng) -> Option<Slot> {
        // Mirrors the first draw in `inject`.
        rng.below(NEXT_CALLS);

        let (path, byte) = self.draw_byte(false, &mut rng)?;
        let bytes = self.fs.contents(&path)?;
        let salt = SegmentHead::decode(&bytes).ok()?.salt();
        let mut end = SEGMENT_HEADER_LEN as usize;
        let mut struck = None;
        while end <= byte {
            let record = take_record(&bytes[end..], salt)?;
            end += record.len();
            let has_value = matches!(record.head.kind, Kind::Accepted | Kind::Chosen);
            struck = has_value.then(|| Slot::new(record.head.slot));
        }
        struck
    }

    fn inject(&mut self, fault: DiskFault, rng: &mut Rng) -> bool {
        let skip = rng.below(NEXT_CALLS);
        match fault {
            DiskFault::ReadError => self.fs.fail(SimOp::Read, skip, ErrorKind::Other),
            DiskFault::WriteError => self.fs.fail(SimOp::Write, skip, ErrorKind::Other),
            DiskFault::SyncError => self.fs.fail(SimOp::Sync, skip, ErrorKind::Other),
            DiskFault::StrayRead => self.fs.misdirect(SimOp::Read, skip, rng.bits()),
            DiskFault::Full => {
                let spare = rng.below(2 * SEGMENT_BYTES_MIN);
                self.fs.set_capacity(Some(self.fs.used() + spare));
            }
            DiskFault::Space => self.fs.set_capacity(None),
            DiskFault::Slow(by) => self.fs.slow_down(by),
            DiskFault::Hang(by) => self.fs.hang(by),
            DiskFault::Rot => return self.rot(false, rng),
            DiskFault::RotSnapshot => return self.rot(true, rng),
            DiskFault::LostWrite => return self.lose_write(false, rng),
            DiskFault::StrayWrite => return self.lose_write(true, rng),
            DiskFault::Lie if self.wal.is_some() => self.fs.lie(),
            // A crashed disk cannot start lying, as the power loss would end it.
            DiskFault::Lie | DiskFault::LostValue => return false,
            DiskFault::RollBack => return self.roll_back(),
        }
        true
    }

    fn calm(&mut self) {
        self.fs.set_capacity(None);
        self.fs.clear_faults();
        self.fs.slow_down(Duration::ZERO);
        self.fs.hang(Duration::ZERO);
    }

    fn delay(&self) -> Duration {
        self.fs.delay()
    }

    fn audit(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        let faults = self.fs.hold_faults();
        let loaded = self.running().load(range);
        self.fs.release_faults(faults);
        loaded
    }
}
