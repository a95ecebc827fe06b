//! An in-memory log for tests, simulations, and benchmarks that exclude the disk.
//!
//! Values are shared with the replica rather than encoded, and writes are acknowledged immediately.
//! After [`MemoryStorage::crash`], the old handle can neither write nor read.

mod snapshots;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use paxos_core::ballot::Ballot;
use paxos_core::durable::{Durable, Write, WriteBatch};
use paxos_core::ids::{GroupId, Incarnation, LogClock, ReplicaId, Slot};
use paxos_core::port::{
    Blocking, DiskSpace, Format, LoadRange, Loaded, Recovered, RecoveredVote, SnapshotStore, Start,
    Storage, StorageError,
};
use paxos_core::snapshot::EffectiveMembership;
use paxos_core::value::Value;

use snapshots::{Images, MemorySnapshots};

/// A storage that lasts as long as the process. Clones share the same log.
///
/// To simulate a restart, keep a clone, call [`MemoryStorage::crash`], and recover from the clone.
/// Values stay in memory until they are trimmed.
#[derive(Clone, Debug)]
pub struct MemoryStorage {
    log: Arc<Mutex<MemoryLog>>,
    /// The generation that this handle recovered, or 0 before recovery.
    generation: u64,
}

#[derive(Debug)]
struct MemoryLog {
    format: Format,
    /// Counts recoveries and crashes. A handle from an earlier generation is poisoned.
    generation: u64,
    /// The last incarnation; `None` before the first.
    last: Option<Incarnation>,
    refused: Option<(ReplicaId, Incarnation)>,
    /// If set, the next `persist` stores this many writes and fails.
    lose_after: Option<usize>,
    promised: Option<Ballot>,
    committed: Slot,
    trimmed: Slot,
    clock: LogClock,
    peers: BTreeMap<ReplicaId, Incarnation>,
    governs: Vec<EffectiveMembership>,
    /// The slots above `trimmed`.
    slots: VecDeque<Entry>,
    /// Slots far beyond `slots`, in which a lagging replica may vote.
    far: BTreeMap<Slot, Entry>,
    snapshots: Images,
}

/// A slot further than this past the end of `slots` goes into `far`.
const STRETCH_MAX: u64 = 65_536;

#[derive(Clone, Debug, Default)]
struct Entry {
    accepted: Option<(Ballot, Value)>,
    chosen: Option<Value>,
}

impl MemoryStorage {
    /// Creates an empty log for the replica that `format` names.
    pub fn formatted(format: Format) -> Self {
        Self {
            log: Arc::new(Mutex::new(MemoryLog {
                format,
                generation: 0,
                last: None,
                refused: None,
                lose_after: None,
                promised: None,
                committed: Slot::ZERO,
                trimmed: Slot::ZERO,
                clock: LogClock::default(),
                peers: BTreeMap::new(),
                governs: Vec::new(),
                slots: VecDeque::new(),
                far: BTreeMap::new(),
                snapshots: Images::default(),
            })),
            generation: 0,
        }
    }

    /// Simulates a crash. The handle that last recovered gets [`StorageError::Poisoned`] from now
    /// on, acknowledged writes survive, and any handle may recover again.
    pub fn crash(&self) {
        self.log().generation += 1;
    }

    /// Simulates a power loss during the next [`Storage::persist`], which stores only its first
    /// `facts` writes, fails, and crashes the storage.
    pub fn lose_next(&self, facts: usize) {
        self.log().lose_after = Some(facts);
    }

    fn log(&self) -> MutexGuard<'_, MemoryLog> {
        lock(&self.log)
    }

    fn running(&self) -> Result<MutexGuard<'_, MemoryLog>, StorageError> {
        let log = self.log();
        if self.generation == 0 || self.generation != log.generation {
            return Err(StorageError::Poisoned);
        }
        Ok(log)
    }
}

fn lock(log: &Mutex<MemoryLog>) -> MutexGuard<'_, MemoryLog> {
    log.lock().expect("no call of the log panics while it holds the lock")
}

impl MemoryLog {
    fn take(&mut self, write: &Write) {
        match write {
            Write::Promised(ballot) => self.promised = self.promised.max(Some(*ballot)),
            Write::Accepted { slot, ballot, value } => {
                self.promised = self.promised.max(Some(*ballot));
                self.saw(value);
                if let Some(entry) = self.entry(*slot) {
                    entry.accepted = Some((*ballot, value.clone()));
                }
            }
            Write::Chosen { slot, value } => {
                self.saw(value);
                if let Some(entry) = self.entry(*slot) {
                    entry.chosen = Some(value.clone());
                }
            }
            Write::Committed(through) => self.committed = self.committed.max(*through),
            Write::Governs { from, membership } => {
                self.governs
                    .push(EffectiveMembership { from: *from, membership: (**membership).clone() });
            }
            Write::Trimmed(through) => self.trim(*through),
            Write::Peer { peer, incarnation } => {
                self.peers.insert(*peer, *incarnation);
            }
            Write::Refused { by, remembered } => self.refused = Some((*by, *remembered)),
        }
    }

    fn saw(&mut self, value: &Value) {
        if let Value::Batch(batch) = value {
            self.clock = self.clock.max(batch.clock());
        }
    }

    fn entry(&mut self, slot: Slot) -> Option<&mut Entry> {
        if slot <= self.trimmed {
            return None;
        }
        let at = slot.distance_from(self.trimmed.next());
        if at >= self.slots.len() as u64 + STRETCH_MAX {
            return Some(self.far.entry(slot).or_default());
        }
        let at = at as usize;
        if at >= self.slots.len() {
            self.slots.resize(at + 1, Entry::default());
            // Move the far slots that are now in range.
            let reached = self.trimmed.plus(self.slots.len() as u64);
            while let Some(far) = self.far.first_entry().filter(|far| *far.key() <= reached) {
                let at = far.key().distance_from(self.trimmed.next()) as usize;
                self.slots[at] = far.remove();
            }
        }
        self.slots.get_mut(at)
    }

    fn trim(&mut self, through: Slot) {
        let count = through.distance_from(self.trimmed);
        let count = count.min(self.slots.len() as u64) as usize;
        self.slots.drain(..count);
        self.trimmed = self.trimmed.max(through);
        self.committed = self.committed.max(through);
        while let Some(far) = self.far.first_entry().filter(|far| *far.key() <= through) {
            far.remove();
        }
    }

    fn find(&self, slot: Slot) -> Option<&Entry> {
        if slot <= self.trimmed {
            return None;
        }
        let at = usize::try_from(slot.distance_from(self.trimmed.next())).ok()?;
        self.slots.get(at).or_else(|| self.far.get(&slot))
    }

    fn recovered(&self, start: Start, incarnation: Incarnation) -> Recovered {
        let near = (self.trimmed.next().number()..).zip(&self.slots);
        let near = near.map(|(slot, entry)| (Slot::new(slot), entry));
        let far = self.far.iter().map(|(slot, entry)| (*slot, entry));
        let mut recovered = Recovered {
            format: self.format.clone(),
            start,
            incarnation,
            promised: self.promised,
            committed: self.committed,
            trimmed: self.trimmed,
            votes: Vec::new(),
            chosen: Vec::new(),
            lost: Vec::new(),
            clock: self.clock,
            peers: self.peers.iter().map(|(p, i)| (*p, *i)).collect(),
            governs: self.governs.clone(),
            snapshot: self.snapshots.newest().cloned(),
        };
        for (slot, entry) in near.chain(far).filter(|(slot, _)| *slot > self.committed) {
            if let Some((ballot, value)) = &entry.accepted {
                recovered.votes.push(RecoveredVote { slot, ballot: *ballot, value: value.clone() });
            }
            if let Some(value) = &entry.chosen {
                recovered.chosen.push((slot, value.clone()));
            }
        }
        recovered
    }
}

impl Storage for MemoryStorage {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        let mut log = self.log();
        if let Some((by, remembered)) = log.refused {
            return Err(StorageError::Refused { by, remembered });
        }
        let (start, incarnation) = match log.last {
            None => (Start::First, Incarnation::first(nonce)),
            Some(last) => (Start::Again, last.following(nonce)),
        };
        log.generation += 1;
        log.last = Some(incarnation);
        log.lose_after = None;
        let (generation, recovered) = (log.generation, log.recovered(start, incarnation));
        drop(log);
        self.generation = generation;
        Ok(vec![recovered])
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        let mut log = self.running()?;
        let writes = batches.iter().flat_map(WriteBatch::writes);
        if let Some(facts) = log.lose_after.take() {
            writes.take(facts).for_each(|write| log.take(write));
            log.generation += 1;
            return Err(StorageError::Io {
                what: "writing to memory".to_owned(),
                source: io::Error::other("injected power loss"),
            });
        }
        for batch in &batches {
            let origin = batch.origin();
            let format = &log.format;
            let whose = (format.cluster, format.group, format.replica);
            let ours = (origin.cluster, origin.group, origin.replica) == whose
                && Some(origin.incarnation) == log.last;
            if !ours {
                log.generation += 1;
                let own = log.last.expect("a running log was recovered");
                return Err(StorageError::Mismatch {
                    what: format!(
                        "a write batch of {}, {}, incarnation {} was given to the log of {}, \
                         {}, incarnation {}",
                        origin.replica,
                        origin.group,
                        origin.incarnation,
                        log.format.replica,
                        log.format.group,
                        own
                    ),
                });
            }
        }
        writes.for_each(|write| log.take(write));
        drop(log);
        // In memory, a write is durable as soon as it is applied.
        Ok(batches.into_iter().map(WriteBatch::into_durable).collect())
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        let log = self.running()?;
        let mut loaded = Loaded { values: Vec::new(), trimmed: log.trimmed };
        let (mut slot, mut bytes) = (range.from, 0);
        while slot <= range.through {
            let entry = log.find(slot).filter(|_| range.group == log.format.group);
            let value = entry.and_then(|entry| {
                let accepted = entry.accepted.as_ref().map(|(_, value)| value);
                entry.chosen.as_ref().or(accepted)
            });
            let Some(value) = value else { break };
            bytes += value.encoded_len();
            if bytes > range.bytes_max && !loaded.values.is_empty() {
                break;
            }
            loaded.values.push(value.clone());
            if slot == Slot::MAX {
                break;
            }
            slot = slot.next();
        }
        Ok(loaded)
    }

    fn room(&self) -> DiskSpace {
        DiskSpace::Ample
    }

    fn log_bytes(&self, group: GroupId, step: u64) -> Vec<(Slot, u64)> {
        let log = self.log();
        let slots = (log.trimmed.next().number()..).zip(&log.slots).map(|(s, e)| (Slot::new(s), e));
        let committed = slots.take_while(|(slot, _)| *slot <= log.committed);
        let (mut marks, mut last, mut bytes) = (Vec::new(), None, 0);
        for (slot, entry) in committed.filter(|_| group == log.format.group) {
            let accepted = entry.accepted.as_ref().map(|(_, value)| value);
            let value = entry.chosen.as_ref().or(accepted);
            bytes += value.map_or(0, |value| value.encoded_len() as u64);
            last = Some((slot, bytes));
            let progress = marks.last().map_or(0, |(_, progress)| *progress);
            if bytes >= progress + step {
                marks.extend(last.take());
            }
        }
        marks.extend(last);
        marks
    }

    fn blocking(&self) -> Blocking {
        Blocking::Never
    }

    fn snapshots(&mut self) -> Option<Box<dyn SnapshotStore>> {
        let running = self.running().is_ok();
        let snapshots = MemorySnapshots { log: Arc::clone(&self.log), generation: self.generation };
        running.then(|| Box::new(snapshots) as _)
    }
}
