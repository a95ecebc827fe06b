//! One log for the nodes of several groups in one process.
//!
//! Owns: [`SharedLog`], which hands out a storage for each group, and the turns that their callers take. Knows
//! no file: it stands on any [`Storage`] that holds several groups.
//! Invariants: whoever finds the log free writes everything that waits, its own and that of others, with one
//! call; nobody waits for a write that began after theirs was proved; once a call failed, or a caller
//! panicked, nothing is proved to anybody.
//! Source: Write-Ahead Log; group commit, as in "Implementation Techniques for Main Memory Database Systems"
//! (SIGMOD 1984); docs/adr/0014-shared-log.md.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use paxos_core::durable::{Durable, WriteBatch};
use paxos_core::ids::{GroupId, Slot};
use paxos_core::port::{
    Blocking, LoadRange, Loaded, Recovered, Room, SnapshotStore, Storage, StorageError,
};

/// A log that several nodes of one process share, each for a group of its own.
///
/// Calls of [`Storage::persist`] that come while another one is written share the next write and its sync. There
/// is no thread and no timer in it. All groups live and die together: they share the incarnation that the first
/// recovery began, and an error that one meets poisons all. A node that stopped starts again once the log was
/// opened anew, which takes that all the others are stopped, too.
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
    /// Shares a storage that was not recovered yet.
    pub fn new(storage: impl Storage + 'static) -> Self {
        let blocking = storage.blocking();
        let shared = Inner { storage: Box::new(storage), recovered: None };
        let (queue, free) = (Mutex::default(), Condvar::new());
        Self { state: Arc::new(SharedState { shared: Mutex::new(shared), queue, free, blocking }) }
    }

    /// The storage of one group, to be given to its node. A group can be recovered once.
    pub fn group(&self, group: GroupId) -> GroupLog {
        GroupLog { group, state: Arc::clone(&self.state), room: Room::Ample }
    }
}

/// The part of a [`SharedLog`] that one group sees: a [`Storage`] like any other.
#[derive(Debug)]
pub struct GroupLog {
    group: GroupId,
    state: Arc<SharedState>,
    /// As it was when something was written last.
    room: Room,
}

/// What all callers share.
struct SharedState {
    shared: Mutex<Inner>,
    queue: Mutex<Queue>,
    /// Somebody's write ended.
    free: Condvar,
    blocking: Blocking,
}

struct Inner {
    storage: Box<dyn Storage>,
    /// What the recovery gave, until each group took its own.
    recovered: Option<BTreeMap<GroupId, Recovered>>,
}

#[derive(Default)]
struct Queue {
    /// Numbers the calls.
    next: u64,
    /// Calls that nobody writes yet, in their order.
    waiting: Vec<(u64, Vec<WriteBatch>)>,
    /// Calls that others wrote along with theirs.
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

type Written = (Vec<Durable>, Room);

impl fmt::Debug for SharedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedState").field("blocking", &self.blocking).finish_non_exhaustive()
    }
}

impl SharedState {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("no call panics while it holds the queue")
    }

    /// The storage itself. Whoever panicked in it left it in no state to go on with.
    fn shared(&self) -> Result<MutexGuard<'_, Inner>, StorageError> {
        self.shared.lock().map_err(|_| StorageError::Poisoned)
    }

    /// Writes batches, with whatever others bring meanwhile.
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
        drop(shared);
        let mut proofs = proofs.into_iter();
        let written = lengths
            .into_iter()
            .map(|(call, length)| (call, (proofs.by_ref().take(length).collect(), room)));
        let mut queue = self.queue();
        queue.written.extend(written);
        queue.state = State::Free;
        turn.ended = true;
        Ok(queue.written.remove(&own).expect("its own call was among those written"))
    }
}

/// Somebody writes for all. However that ends, the others go on or learn that they cannot.
struct WriteGuard<'a> {
    state: &'a SharedState,
    ended: bool,
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        if !self.ended {
            let mut queue = self.state.queue();
            queue.state = State::Failed;
            // Nobody writes them any more.
            queue.waiting.clear();
        }
        self.state.free.notify_all();
    }
}

impl Storage for GroupLog {
    /// The first group that is recovered begins a life for all, with its nonce.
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
        let (proofs, room) = self.state.persist(batches)?;
        self.room = room;
        Ok(proofs)
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        self.state.shared()?.storage.load(range)
    }

    fn room(&self) -> Room {
        self.room
    }

    fn log_bytes(&self, group: GroupId, step: u64) -> Vec<(Slot, u64)> {
        let shared = self.state.shared();
        shared.map(|shared| shared.storage.log_bytes(group, step)).unwrap_or_default()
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
