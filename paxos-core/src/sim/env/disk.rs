//! Simulated stable storage, in which durable writes survive a crash and pending writes may not.
//!
//! [`CrashStorage`] extends the storage port with crashes and fault injection, and [`SimDisk`]
//! implements it in memory. The disk has no clock: the cluster decides when to call `persist` and
//! when to deliver the durability proof.
//!
//! # Invariants
//!
//! - After a crash the disk holds every durable write and a prefix of the pending ones, unless an
//!   injected fault destroyed them.

use core::fmt::Debug;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::rng::Rng;
use super::snapshot_store::SimSnapshotStore;
use crate::ballot::Ballot;
use crate::durable::{Durable, Write, WriteBatch};
use crate::ids::{Incarnation, LogClock, ReplicaId, Slot};
use crate::port::{
    Blocking, DiskSpace, Format, LoadRange, Loaded, Recovered, RecoveredVote, SnapshotStore, Start,
    Storage, StorageError,
};
use crate::snapshot::EffectiveMembership;
use crate::value::Value;

/// A disk fault to inject, or the end of one.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum DiskFault {
    /// One of the next reads fails.
    ReadError,
    /// One of the next writes fails.
    WriteError,
    /// One of the next fsyncs fails, leaving an arbitrary part of its data on the device.
    SyncError,
    /// One of the next reads returns data from the wrong location.
    StrayRead,
    /// The disk has no space for new files.
    Full,
    /// The disk has space again.
    Space,
    /// Every later fsync takes this much longer.
    Slow(Duration),
    /// The next fsync takes this much longer.
    Hang(Duration),
    /// A bit flips in the log or its metadata.
    Rot,
    /// One of the newest values becomes unreadable, and the next recovery reports which. Inject it
    /// only while the process is down.
    LostValue,
    /// A bit flips in a snapshot or its metadata, or in the log if there is no snapshot.
    RotSnapshot,
    /// An earlier write never reached the device, so the old contents reappear.
    LostWrite,
    /// An earlier write went to the wrong location: it is missing, and it overwrote other data.
    StrayWrite,
    /// Until the next crash, fsync reports success without making anything durable.
    Lie,
    /// An operator replaces the directory with a copy from an earlier incarnation. Inject it only
    /// while the process is down.
    RollBack,
}

/// The worst effect that a [`DiskFault`] may have on a replica.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum FaultImpact {
    /// The process may have to stop, but nothing durable is lost and a later start succeeds.
    Passing,
    /// One durable record may be unreadable. Recovery detects it, and the replica repairs it from
    /// its peers.
    Loss,
    /// Durable data may be unreadable beyond repair. The replica then reports it and stays down.
    Damage,
    /// Like `Damage`, with a whole write missing.
    Gap,
    /// Durable data may be lost without any trace on the disk.
    Amnesia,
}

impl DiskFault {
    /// Returns the worst effect of this fault.
    pub const fn harm(self) -> FaultImpact {
        match self {
            Self::ReadError
            | Self::WriteError
            | Self::SyncError
            | Self::StrayRead
            | Self::Full
            | Self::Space
            | Self::Slow(_)
            | Self::Hang(_) => FaultImpact::Passing,
            Self::Rot | Self::LostValue => FaultImpact::Loss,
            Self::RotSnapshot => FaultImpact::Damage,
            Self::LostWrite | Self::StrayWrite => FaultImpact::Gap,
            Self::Lie | Self::RollBack => FaultImpact::Amnesia,
        }
    }
}

/// A storage whose power can fail. Implement it over a simulated file system to run a storage
/// adapter in a [`crate::sim::Cluster`].
pub trait CrashStorage: Storage + Debug {
    /// Cuts the power while the `unproved` batches are being written in order.
    ///
    /// Any prefix of their writes may survive, as may any prefix of a snapshot image that was not
    /// fsynced. The next incarnation then calls [`Storage::recover`].
    fn crash(&mut self, unproved: Vec<WriteBatch>, rng: &mut Rng);

    /// Returns a new, empty storage of the same kind, formatted with `format`.
    fn blank(&self, format: Format) -> Box<dyn CrashStorage>;

    /// Injects a fault, possibly while the process is down. Returns false if this storage does not
    /// support it or has nothing for it to affect.
    fn inject(&mut self, fault: DiskFault, rng: &mut Rng) -> bool {
        let _ = (fault, rng);
        false
    }

    /// Returns the slot whose value [`DiskFault::Rot`] would corrupt with this generator, if any.
    /// The simulator uses it to corrupt at most one copy of each slot.
    fn would_rot(&self, rng: Rng) -> Option<Slot> {
        let _ = rng;
        None
    }

    /// Ends all transient faults: a full disk, delays, errors and faked fsyncs. Corruption remains.
    fn calm(&mut self) {}

    /// Returns the extra time that the next write takes.
    fn delay(&self) -> Duration {
        Duration::ZERO
    }

    /// Reads like [`Storage::load`] on behalf of the checker, without consuming any injected fault.
    fn audit(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        self.load(range)
    }
}

/// The faults currently injected into a [`SimDisk`].
#[derive(Debug, Default)]
struct ActiveFaults {
    reads_fail: bool,
    /// If set, the next `persist` fails after this many writes.
    writes_fail: Option<u64>,
    poisoned: bool,
    slow: Duration,
    hang: Duration,
}

/// In-memory storage for one group of one replica.
#[derive(Debug)]
#[doc(hidden)]
pub struct SimDisk {
    format: Format,
    /// The last incarnation started.
    incarnation: Option<Incarnation>,
    refused: Option<(ReplicaId, Incarnation)>,
    promised: Option<Ballot>,
    votes: BTreeMap<Slot, (Ballot, Value)>,
    chosen: BTreeMap<Slot, Value>,
    lost: BTreeSet<Slot>,
    committed: Slot,
    trimmed: Slot,
    clock: LogClock,
    peers: BTreeMap<ReplicaId, Incarnation>,
    governs: Vec<EffectiveMembership>,
    snapshot_store: SimSnapshotStore,
    faults: ActiveFaults,
}

impl SimDisk {
    /// Creates a freshly formatted disk.
    pub fn new(format: Format) -> Self {
        Self {
            format,
            incarnation: None,
            refused: None,
            promised: None,
            votes: BTreeMap::new(),
            chosen: BTreeMap::new(),
            lost: BTreeSet::new(),
            committed: Slot::ZERO,
            trimmed: Slot::ZERO,
            clock: LogClock::default(),
            peers: BTreeMap::new(),
            governs: Vec::new(),
            snapshot_store: SimSnapshotStore::default(),
            faults: ActiveFaults::default(),
        }
    }

    /// Poisons the disk and returns an injected I/O error.
    fn fail(&mut self, what: &str) -> StorageError {
        self.faults.poisoned = true;
        let source = io::Error::other("injected input/output error");
        StorageError::Io { what: what.to_owned(), source }
    }

    fn write(&mut self, write: &Write) {
        match write {
            Write::Promised(ballot) => self.promised = self.promised.max(Some(*ballot)),
            Write::Accepted { slot, ballot, value } => {
                self.promised = self.promised.max(Some(*ballot));
                self.read_clock(value);
                self.lost.remove(slot);
                self.votes.insert(*slot, (*ballot, value.clone()));
            }
            Write::Chosen { slot, value } => {
                self.read_clock(value);
                self.lost.remove(slot);
                self.chosen.insert(*slot, value.clone());
            }
            Write::Committed(slot) => self.committed = self.committed.max(*slot),
            Write::Governs { from, membership } => {
                self.governs
                    .push(EffectiveMembership { from: *from, membership: (**membership).clone() });
            }
            Write::Trimmed(slot) => {
                self.trimmed = self.trimmed.max(*slot);
                self.votes = self.votes.split_off(&self.trimmed.next());
                self.chosen = self.chosen.split_off(&self.trimmed.next());
                self.lost = self.lost.split_off(&self.trimmed.next());
            }
            Write::Peer { peer, incarnation } => {
                self.peers.insert(*peer, *incarnation);
            }
            Write::Refused { by, remembered } => self.refused = Some((*by, *remembered)),
        }
    }

    /// Loses the contents of one of the last four slots. Returns false if that slot was empty.
    fn lose_value(&mut self, rng: &mut Rng) -> bool {
        let last = self.votes.keys().next_back().max(self.chosen.keys().next_back());
        let slot = Slot::new(last.map_or(0, |last| last.number()).saturating_sub(rng.below(4)));
        let vote = self.votes.remove(&slot);
        let chosen = self.chosen.remove(&slot);
        (vote.is_some() || chosen.is_some()) && self.lost.insert(slot)
    }

    fn read_clock(&mut self, value: &Value) {
        if let Value::Batch(batch) = value {
            self.clock = self.clock.max(batch.clock());
        }
    }
}

impl Storage for SimDisk {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        if let Some((by, remembered)) = self.refused {
            return Err(StorageError::Refused { by, remembered });
        }

        let (start, incarnation) = match self.incarnation {
            None => (Start::First, Incarnation::first(nonce)),
            Some(last) => (Start::Again, last.following(nonce)),
        };
        self.incarnation = Some(incarnation);

        let above = self.committed.next();
        Ok(vec![Recovered {
            format: self.format.clone(),
            start,
            incarnation,
            promised: self.promised,
            committed: self.committed,
            trimmed: self.trimmed,
            votes: (self.votes.range(above..))
                .map(|(slot, (ballot, value))| RecoveredVote {
                    slot: *slot,
                    ballot: *ballot,
                    value: value.clone(),
                })
                .collect(),
            chosen: (self.chosen.range(above..))
                .map(|(slot, value)| (*slot, value.clone()))
                .collect(),
            lost: self.lost.iter().copied().collect(),
            clock: self.clock,
            peers: self.peers.iter().map(|(id, incarnation)| (*id, *incarnation)).collect(),
            governs: self.governs.clone(),
            snapshot: self.snapshot_store.newest(),
        }])
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        if self.faults.poisoned {
            return Err(StorageError::Poisoned);
        }

        self.faults.hang = Duration::ZERO;
        if let Some(kept) = self.faults.writes_fail.take() {
            let writes = batches.iter().flat_map(WriteBatch::writes);
            for write in writes.take(kept as usize) {
                self.write(write);
            }
            return Err(self.fail("cannot write to the simulated disk"));
        }

        for write in batches.iter().flat_map(WriteBatch::writes) {
            self.write(write);
        }

        let mut proofs = Vec::with_capacity(batches.len());
        proofs.extend(batches.into_iter().map(WriteBatch::into_durable));
        Ok(proofs)
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        if self.faults.poisoned {
            return Err(StorageError::Poisoned);
        }
        if core::mem::take(&mut self.faults.reads_fail) {
            return Err(self.fail("cannot read from the simulated disk"));
        }

        let mut values = Vec::new();
        let mut bytes = 0;
        let mut slot = range.from;
        while slot <= range.through {
            let vote = || self.votes.get(&slot).map(|(_, value)| value);
            let Some(value) = self.chosen.get(&slot).or_else(vote) else {
                break;
            };
            bytes += value.encoded_len();
            if bytes > range.bytes_max && !values.is_empty() {
                break;
            }
            values.push(value.clone());
            slot = slot.next();
        }

        let trimmed = if self.lost.contains(&range.from) { range.from } else { self.trimmed };
        Ok(Loaded { values, trimmed })
    }

    fn room(&self) -> DiskSpace {
        DiskSpace::Ample
    }

    fn snapshots(&mut self) -> Option<Box<dyn SnapshotStore>> {
        Some(Box::new(self.snapshot_store.clone()))
    }

    fn blocking(&self) -> Blocking {
        Blocking::Never
    }
}

impl CrashStorage for SimDisk {
    fn crash(&mut self, unproved: Vec<WriteBatch>, rng: &mut Rng) {
        let writes = unproved.iter().map(|batch| batch.writes().len()).sum::<usize>();
        let survivors = rng.between(0, writes as u64) as usize;
        // Nothing is written after a failed call.
        let survivors = if self.faults.poisoned { 0 } else { survivors };
        for write in unproved.iter().flat_map(WriteBatch::writes).take(survivors) {
            self.write(write);
        }

        self.snapshot_store.crash(rng);
        let slow = self.faults.slow;
        self.faults = ActiveFaults { slow, ..ActiveFaults::default() };
    }

    fn inject(&mut self, fault: DiskFault, rng: &mut Rng) -> bool {
        match fault {
            DiskFault::ReadError => self.faults.reads_fail = true,
            DiskFault::WriteError | DiskFault::SyncError => {
                self.faults.writes_fail = Some(rng.below(4));
            }
            DiskFault::Slow(by) => self.faults.slow = by,
            DiskFault::Hang(by) => self.faults.hang = by,
            DiskFault::LostValue => return self.lose_value(rng),
            DiskFault::StrayRead
            | DiskFault::Full
            | DiskFault::Space
            | DiskFault::Rot
            | DiskFault::RotSnapshot
            | DiskFault::LostWrite
            | DiskFault::StrayWrite
            | DiskFault::Lie
            | DiskFault::RollBack => return false,
        }
        true
    }

    fn calm(&mut self) {
        let poisoned = self.faults.poisoned;
        self.faults = ActiveFaults { poisoned, ..ActiveFaults::default() };
    }

    fn delay(&self) -> Duration {
        self.faults.slow + self.faults.hang
    }

    fn audit(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        let faults = core::mem::take(&mut self.faults);
        let loaded = self.load(range);
        self.faults = faults;
        loaded
    }

    fn blank(&self, format: Format) -> Box<dyn CrashStorage> {
        Box::new(Self::new(format))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;
    use crate::ids::{ClusterId, Epoch, GroupId};
    use crate::membership::Membership;
    use crate::message::Origin;
    use crate::sim::Batches;

    const ME: ReplicaId = ReplicaId::new(1);

    fn disk() -> (SimDisk, Batches) {
        let format = Format {
            cluster: ClusterId::new(1),
            group: GroupId::new(1),
            replica: ME,
            membership: Membership::voters_only([ME]).unwrap(),
        };

        let batches = Batches::new(Origin {
            cluster: format.cluster,
            group: format.group,
            epoch: Epoch::FIRST,
            membership: crate::agreement::MembershipDigest::default(),
            replica: ME,
            incarnation: Incarnation::new(1, 0),
        });
        (SimDisk::new(format), batches)
    }

    fn vote(slot: u64) -> Write {
        Write::Accepted { slot: Slot::new(slot), ballot: Ballot::new(slot, ME), value: Value::Noop }
    }

    #[test]
    fn crash_keeps_durable_writes_and_a_prefix_of_pending_ones() {
        let mut kept = [false; 5];
        for seed in 0..200 {
            let (mut disk, mut batches) = disk();
            assert_eq!(disk.recover(0).unwrap()[0].start, Start::First);
            let proofs = disk.persist(vec![batches.batch(vec![vote(1)])]).unwrap();
            assert_eq!(proofs[0].through().number(), 1);

            let unproved =
                vec![batches.batch(vec![vote(2), vote(3)]), batches.batch(vec![vote(4), vote(5)])];
            disk.crash(unproved, &mut Rng::new(seed));

            let recovered = disk.recover(0).unwrap().remove(0);
            assert_eq!(recovered.start, Start::Again);
            assert_eq!(recovered.incarnation.boot(), 2);

            let slots: Vec<_> = recovered.votes.iter().map(|v| v.slot.number()).collect();
            let count = slots.len() as u64;
            assert_eq!(slots, (1..=count).collect::<Vec<_>>());
            assert_eq!(recovered.promised, Some(Ballot::new(count, ME)));
            kept[slots.len() - 1] = true;
        }
        assert_eq!(kept, [true; 5], "every prefix survives at some seed");
    }

    #[test]
    fn load_stops_at_byte_limit_and_first_hole() {
        let (mut disk, mut batches) = disk();
        let writes = [1, 2, 4].map(vote).to_vec();
        let _proofs = disk.persist(vec![batches.batch(writes)]).unwrap();

        let mut count = |from, through| {
            let range = LoadRange {
                group: GroupId::new(1),
                from: Slot::new(from),
                through: Slot::new(through),
                bytes_max: 0,
            };
            disk.load(range).unwrap().values.len()
        };
        assert_eq!((count(1, 4), count(2, 2), count(3, 4), count(4, 9)), (2, 1, 0, 1));
    }

    /// Any prefix of the failed call may survive, and nothing of later calls.
    #[test]
    fn failed_write_poisons_disk_until_restart() {
        let mut kept = [false; 4];
        for seed in 0..100 {
            let (mut disk, mut batches) = disk();
            let rng = &mut Rng::new(seed);
            disk.recover(0).unwrap();
            assert!(disk.inject(DiskFault::WriteError, rng));

            let failed = disk.persist(vec![batches.batch([1, 2, 3].map(vote).to_vec())]);
            assert!(matches!(failed, Err(StorageError::Io { .. })));

            let later = disk.persist(vec![batches.batch(vec![vote(4)])]);
            assert!(matches!(later, Err(StorageError::Poisoned)));
            disk.crash(vec![batches.batch(vec![vote(5)])], rng);

            let found = disk.recover(0).unwrap().remove(0).votes.len();
            kept[found] = true;
            assert!(disk.persist(vec![batches.batch(vec![vote(6)])]).is_ok());
        }
        assert_eq!(kept, [true; 4], "every prefix survives at some seed");
    }

    #[test]
    fn injected_read_error_hits_one_load_and_no_audit() {
        let (mut disk, mut batches) = disk();
        let rng = &mut Rng::new(1);
        let _proofs = disk.persist(vec![batches.batch(vec![vote(1)])]).unwrap();
        let from = Slot::FIRST;
        let group = GroupId::new(1);
        let range = LoadRange { group, from, through: from, bytes_max: 0 };
        assert!(disk.inject(DiskFault::ReadError, rng));
        assert_eq!(disk.audit(range).unwrap().values.len(), 1);
        assert!(matches!(disk.load(range), Err(StorageError::Io { .. })));

        disk.crash(Vec::new(), rng);
        assert_eq!(disk.load(range).unwrap().values.len(), 1);
    }

    #[test]
    fn slow_and_hang_faults_delay_writes_until_cleared() {
        let (mut disk, mut batches) = disk();
        let rng = &mut Rng::new(1);
        let ms = Duration::from_millis;
        disk.inject(DiskFault::Slow(ms(5)), rng);
        disk.inject(DiskFault::Hang(ms(100)), rng);
        assert_eq!(disk.delay(), ms(105));

        let _proofs = disk.persist(vec![batches.batch(vec![vote(1)])]).unwrap();
        assert_eq!(disk.delay(), ms(5), "it hangs once");
        disk.calm();
        assert_eq!(disk.delay(), Duration::ZERO);
        assert!(!disk.inject(DiskFault::Rot, rng), "memory is never corrupted");
    }
}
