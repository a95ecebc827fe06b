//! An in-memory log for tests, simulations, and benchmarks that exclude the disk.
//!
//! Values are shared with the replica rather than encoded, and writes are acknowledged immediately.
//! After [`MemoryStorage::crash`], the old handle can neither write nor read.

mod group;
mod snapshots;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use paxos_core::durable::{Durable, WriteBatch};
use paxos_core::ids::{GroupId, Incarnation, ReplicaId, Slot};
use paxos_core::port::{
    Blocking, DiskSpace, Format, LoadRange, Loaded, Recovered, SnapshotStore, Start, Storage,
    StorageError,
};

use crate::layout::Owner;
use crate::lifecycle::{check_new, check_one_left};
use crate::retired::Retired;
use crate::returns::{Position, Return, Returns};
use group::Group;
use snapshots::MemorySnapshots;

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
    owner: Owner,
    /// Counts recoveries and crashes. A handle from an earlier generation is poisoned.
    generation: u64,
    /// The last incarnation; `None` before the first.
    last: Option<Incarnation>,
    /// The last refusal in any group, which applies to all and outlasts that group.
    refused: Option<(ReplicaId, Incarnation)>,
    /// If set, the next `persist` stores this many writes and fails.
    lose_after: Option<usize>,
    groups: BTreeMap<GroupId, Group>,
    retired: Retired,
    returns: Returns,
}

impl MemoryStorage {
    /// Creates an empty log for the replica that `format` names.
    pub fn formatted(format: Format) -> Self {
        Self {
            log: Arc::new(Mutex::new(MemoryLog {
                owner: Owner { cluster: format.cluster, replica: format.replica },
                generation: 0,
                last: None,
                refused: None,
                lose_after: None,
                groups: BTreeMap::from([(format.group, Group::new(format))]),
                retired: Retired::default(),
                returns: Returns::new(),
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
    /// Stores the first `count` writes of these batches.
    fn take(&mut self, batches: &[WriteBatch], mut count: usize) {
        for batch in batches {
            let Some(group) = self.groups.get_mut(&batch.origin().group) else { continue };
            batch.writes().iter().take(count).for_each(|write| group.take(write));
            count = count.saturating_sub(batch.writes().len());
            self.refused = group.refused.or(self.refused);
        }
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

        let recovered = log.groups.values().map(|group| group.recovered(start, incarnation));
        let generation = log.generation;
        let recovered = recovered.collect();
        drop(log);
        self.generation = generation;
        Ok(recovered)
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        let mut log = self.running()?;
        if let Some(facts) = log.lose_after.take() {
            log.take(&batches, facts);
            log.generation += 1;
            return Err(StorageError::Io {
                what: "writing to memory".to_owned(),
                source: io::Error::other("injected power loss"),
            });
        }

        for batch in &batches {
            let origin = batch.origin();
            let replica = log.groups.get(&origin.group).map(|group| group.format.replica);
            let ours = origin.cluster == log.owner.cluster
                && Some(origin.replica) == replica
                && Some(origin.incarnation) == log.last;
            if !ours {
                log.generation += 1;
                let own = log.last.expect("a running log was recovered");
                return Err(StorageError::Mismatch {
                    what: format!(
                        "a write batch of {}, {}, incarnation {} was given to the log of {}, \
                         incarnation {}",
                        origin.replica, origin.group, origin.incarnation, log.owner.replica, own
                    ),
                });
            }
        }

        log.take(&batches, usize::MAX);
        drop(log);
        // In memory, a write is durable as soon as it is applied.
        let mut proofs = Vec::with_capacity(batches.len());
        // `collect` would shrink the batches' buffer, which costs more than a new one.
        proofs.extend(batches.into_iter().map(WriteBatch::into_durable));
        Ok(proofs)
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        let log = self.running()?;
        let empty = || Loaded { values: Vec::new(), trimmed: Slot::ZERO };
        Ok(log.groups.get(&range.group).map_or_else(empty, |group| group.load(range)))
    }

    fn room(&self) -> DiskSpace {
        DiskSpace::Ample
    }

    fn log_bytes(&self, group: GroupId, step: u64) -> Vec<(Slot, u64)> {
        self.log().groups.get(&group).map_or_default(|group| group.marks(step))
    }

    fn blocking(&self) -> Blocking {
        Blocking::Never
    }

    fn snapshots(&mut self) -> Option<Box<dyn SnapshotStore>> {
        let running = self.running().is_ok();
        let snapshots = MemorySnapshots { log: Arc::clone(&self.log), generation: self.generation };
        running.then(|| Box::new(snapshots) as _)
    }

    fn create_groups(&mut self, formats: &[Format]) -> Result<Vec<Recovered>, StorageError> {
        let mut log = self.running()?;
        check_new(formats, log.owner, &log.retired, &log.returns, |group| {
            log.groups.contains_key(&group)
        })?;

        let owner = log.owner.replica;
        for format in formats.iter().filter(|format| format.replica != owner) {
            let latest = Return { replica: format.replica, start: Position::default() };
            log.retired.remove(format.group);
            log.returns.insert(format.group, latest);
        }

        let incarnation = log.last.expect("a running log was recovered");
        log.groups.extend(formats.iter().map(|format| (format.group, Group::new(format.clone()))));
        Ok(formats.iter().map(|format| Recovered::formatted(format.clone(), incarnation)).collect())
    }

    /// The last group cannot be retired.
    fn retire_groups(&mut self, groups: &[GroupId]) -> Result<(), StorageError> {
        let mut log = self.running()?;
        let existing: BTreeSet<_> =
            groups.iter().filter(|id| log.groups.contains_key(id)).collect();
        check_one_left(&existing.into_iter().copied().collect::<Vec<_>>(), log.groups.len())?;

        for group in groups {
            log.retired.insert(*group);
            log.groups.remove(group);
        }
        Ok(())
    }

    fn is_retired(&self, group: GroupId) -> bool {
        self.log().retired.contains(group)
    }

    /// No group pins another's memory, so this returns the largest groups that make up the excess.
    fn groups_to_trim(&self, bytes_max: u64) -> Vec<GroupId> {
        let log = self.log();
        let mut total: u64 = log.groups.values().map(|group| group.bytes).sum();
        if total <= bytes_max {
            return Vec::new();
        }

        let mut sizes: Vec<_> = log.groups.iter().map(|(id, group)| (*id, group.bytes)).collect();
        sizes.sort_by_key(|(_, bytes)| Reverse(*bytes));

        let mut groups = Vec::new();
        for (id, bytes) in sizes {
            if total <= bytes_max {
                break;
            }
            total -= bytes;
            groups.push(id);
        }
        groups
    }
}
