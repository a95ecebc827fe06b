//! Shares one log among the nodes of several groups, with group commit.
//!
//! Works on any [`Storage`] that holds several groups. See docs/adr/storage.md
//! and "Implementation Techniques for Main Memory Database Systems" (SIGMOD 1984).
//!
//! # Invariants
//!
//! - A caller that finds the log idle writes all waiting batches in one call.
//! - A caller never waits for a write that started after its own batches became durable.
//! - After a failed or panicking write, no caller gets another durability proof.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use paxos_core::durable::{Durable, WriteBatch};
use paxos_core::ids::{GroupId, Slot};
use paxos_core::port::{
    Blocking, DiskSpace, Headroom, LoadRange, Loaded, Recovered, SnapshotStore, Storage,
    StorageError,
};

/// A log shared by several nodes in one process, one node per group.
///
/// Calls to [`Storage::persist`] that arrive during a write share the next write and fsync. No
/// extra thread or timer is involved.
///
/// All groups share the incarnation started by the first recovery, and an error in one poisons all
/// of them. To restart one node, stop all of them and reopen the log.
///
/// ```
/// use paxos_core::ids::{ClusterId, GroupId, ReplicaId};
/// use paxos_core::membership::Membership;
/// use paxos_core::port::{Format, Storage};
/// use paxos_storage::{SharedLog, Wal, WalOptions};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let scratch = tempfile::tempdir()?;
/// # let dir = scratch.path().join("data");
/// let format = |group| -> Result<Format, Box<dyn std::error::Error>> {
///     Ok(Format {
///         cluster: ClusterId::new(7),
///         group: GroupId::new(group),
///         replica: ReplicaId::new(1),
///         membership: Membership::voters_only([ReplicaId::new(1)])?,
///     })
/// };
/// # let options = WalOptions { segment_bytes: 1 << 20, ..WalOptions::default() };
/// let mut wal = Wal::open_or_format(&dir, &format(1)?, options)?;
/// wal.add(&format(2)?)?;
/// let log = SharedLog::new(wal);
/// let (mut first, mut second) = (log.group(GroupId::new(1)), log.group(GroupId::new(2)));
/// // A node takes each of them as its storage, and recovers it.
/// assert_eq!(first.recover(1)?[0].incarnation, second.recover(2)?[0].incarnation);
/// // A second node of that group would be a second voter.
/// assert!(log.group(GroupId::new(1)).recover(3).is_err());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct SharedLog {
    state: Arc<SharedState>,
}

impl SharedLog {
    /// Wraps a storage that has not been recovered yet.
    pub fn new(storage: impl Storage + 'static) -> Self {
        let blocking = storage.blocking();
        let shared = Inner { storage: Box::new(storage), recovered: None };
        let queue = Mutex::default();
        let free = Condvar::new();
        Self { state: Arc::new(SharedState { shared: Mutex::new(shared), queue, free, blocking }) }
    }

    /// Returns the storage for one group's node. Each group can be recovered only once.
    pub fn group(&self, group: GroupId) -> GroupLog {
        GroupLog { group, state: Arc::clone(&self.state), room: DiskSpace::Ample, headroom: None }
    }
}

/// One group's [`Storage`] within a [`SharedLog`].
#[derive(Debug)]
pub struct GroupLog {
    group: GroupId,
    state: Arc<SharedState>,
    /// The disk space reported after the last write.
    room: DiskSpace,
    headroom: Option<Headroom>,
}

struct SharedState {
    shared: Mutex<Inner>,
    queue: Mutex<Queue>,
    /// Signalled when a write ends.
    free: Condvar,
    blocking: Blocking,
}

struct Inner {
    storage: Box<dyn Storage>,
    /// The recovered state of the groups that have not claimed it yet.
    recovered: Option<BTreeMap<GroupId, Recovered>>,
}

#[derive(Default)]
struct Queue {
    /// The number of the next call.
    next: u64,
    /// Calls waiting to be written, in arrival order.
    waiting: Vec<(u64, Vec<WriteBatch>)>,
    /// Results not yet collected by their callers.
    written: BTreeMap<u64, Written>,
    state: State,
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum State {
    #[default]
    Free,
    Writing,
    Failed,
}

type Written = (Vec<Durable>, DiskSpace, Option<Headroom>);

impl fmt::Debug for SharedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedState").field("blocking", &self.blocking).finish_non_exhaustive()
    }
}

impl SharedState {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("no call panics while it holds the queue")
    }

    /// Locks the storage. A panic inside it poisons it.
    fn shared(&self) -> Result<MutexGuard<'_, Inner>, StorageError> {
        self.shared.lock().map_err(|_| StorageError::Poisoned)
    }

    /// Writes the batches, together with those of any other waiting callers.
    fn persist(&self, batches: Vec<WriteBatch>) -> Result<Written, StorageError> {
        let mut queue = self.queue();
        if queue.state == State::Failed {
            return Err(StorageError::Poisoned);
        }

        let own = queue.next;
        queue.next += 1;
        queue.waiting.push((own, batches));

        let mut queue = self
            .free
            .wait_while(queue, |queue| {
                queue.state == State::Writing && !queue.written.contains_key(&own)
            })
            .expect("no call panics while it holds the queue");
        if let Some(written) = queue.written.remove(&own) {
            return Ok(written);
        }
        if queue.state == State::Failed {
            return Err(StorageError::Poisoned);
        }

        queue.state = State::Writing;
        let calls = core::mem::take(&mut queue.waiting);
        drop(queue);

        let mut turn = WriteGuard { state: self, ended: false };
        let lengths: Vec<_> = calls.iter().map(|(call, batches)| (*call, batches.len())).collect();
        let mut shared = self.shared()?;
        let proofs = shared.storage.persist(calls.into_iter().flat_map(|(_, b)| b).collect())?;
        let room = shared.storage.room();
        let headroom = shared.storage.headroom();
        drop(shared);

        let mut proofs = proofs.into_iter();
        let written = lengths
            .into_iter()
            .map(|(call, length)| (call, (proofs.by_ref().take(length).collect(), room, headroom)));
        let mut queue = self.queue();
        queue.written.extend(written);
        queue.state = State::Free;
        turn.ended = true;
        Ok(queue.written.remove(&own).expect("its own call was among those written"))
    }
}

/// Held during a write. Wakes the waiting callers on drop, and fails them unless the write
/// succeeded.
struct WriteGuard<'a> {
    state: &'a SharedState,
    ended: bool,
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        if !self.ended {
            let mut queue = self.state.queue();
            queue.state = State::Failed;
            // These will never be written.
            queue.waiting.clear();
        }
        self.state.free.notify_all();
    }
}

impl Storage for GroupLog {
    /// The first group to recover starts the incarnation for all, with its nonce.
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        let mut shared = self.state.shared()?;
        if shared.recovered.is_none() {
            let recovered = shared.storage.recover(nonce)?;
            let by_group = recovered.into_iter().map(|found| (found.format.group, found));
            shared.recovered = Some(by_group.collect());
        }

        self.room = shared.storage.room();
        let found = shared.recovered.as_mut().and_then(|found| found.remove(&self.group));
        let found = found.ok_or_else(|| StorageError::Mismatch {
            what: format!(
                "{} is not in the shared log, or was started from it before: add it before the \
                 log is shared, and reopen the log to restart a group",
                self.group
            ),
        })?;
        Ok(vec![found])
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        let (proofs, room, headroom) = self.state.persist(batches)?;
        self.room = room;
        self.headroom = headroom;
        Ok(proofs)
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        self.state.shared()?.storage.load(range)
    }

    fn room(&self) -> DiskSpace {
        self.room
    }

    fn groups_to_trim(&self, bytes_max: u64) -> Vec<GroupId> {
        let groups = self.state.shared().map(|shared| shared.storage.groups_to_trim(bytes_max));
        groups.into_iter().flatten().filter(|group| *group == self.group).collect()
    }

    fn headroom(&self) -> Option<Headroom> {
        self.headroom
    }

    fn log_bytes(&self, group: GroupId, step: u64) -> Vec<(Slot, u64)> {
        let shared = self.state.shared();
        shared.map_or_default(|shared| shared.storage.log_bytes(group, step))
    }

    fn blocking(&self) -> Blocking {
        self.state.blocking
    }

    fn watch_shutdown(&mut self, flag: Arc<AtomicBool>) {
        if let Ok(mut shared) = self.state.shared() {
            shared.storage.watch_shutdown(flag);
        }
    }

    fn snapshots(&mut self) -> Option<Box<dyn SnapshotStore>> {
        self.state.shared().ok()?.storage.snapshots()
    }
}

#[cfg(test)]
mod tests;
