//! Runs a [`Shard`] as a group's state machine.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use futures::{StreamExt as _, stream};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use paxos::types::cluster::{GroupId, Slot};
use paxos::types::machine::{Batch, SnapshotError, SnapshotStream};
use paxos::{StateMachine, async_trait};

use crate::shard::{Command, Query, Reply, Restore, Shard};

/// A shard, shared with the host so that reads need no request to the group.
#[derive(Clone, Debug, Default)]
pub(super) struct Machine(Arc<RwLock<Shard>>);

impl Machine {
    pub(super) fn state(&self) -> RwLockReadGuard<'_, Shard> {
        self.0.read()
    }
}

/// The state machines of this host's replicas. Each is freed when its replica stops.
#[derive(Clone, Debug, Default)]
pub(super) struct Machines(Arc<Mutex<BTreeMap<GroupId, Weak<RwLock<Shard>>>>>);

impl Machines {
    pub(super) fn create(&self, group: GroupId) -> Machine {
        let machine = Machine::default();
        self.0.lock().insert(group, Arc::downgrade(&machine.0));
        machine
    }

    pub(super) fn forget_stopped(&self) {
        self.0.lock().retain(|_, shard| shard.strong_count() > 0);
    }

    pub(super) fn find(&self, group: GroupId) -> Option<Machine> {
        self.0.lock().get(&group)?.upgrade().map(Machine)
    }
}

#[async_trait]
impl StateMachine for Machine {
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = Reply;

    async fn apply(&mut self, batch: Batch<Command>) -> Vec<Reply> {
        let mut shard = self.0.write();
        batch.commands.into_iter().map(|command| shard.apply(command)).collect()
    }

    fn adds_data(command: &Command) -> bool {
        // The later steps of a transaction, and those of a split, must be able to finish.
        matches!(command, Command::Lock { part, .. } | Command::Commit { part, .. } if part.adds_data())
    }

    fn memory_bytes(&self) -> u64 {
        self.state().memory_bytes() as u64
    }

    fn is_in_memory(&self) -> bool {
        true
    }

    async fn query(&self, query: Query) -> Reply {
        self.state().query(&query)
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        Ok(stream::iter(self.state().snapshot()).map(Ok).boxed())
    }

    async fn restore(&mut self, _: Slot, mut from: SnapshotStream) -> Result<(), SnapshotError> {
        let mut restore = Restore::default();
        while let Some(chunk) = from.next().await {
            chunk.and_then(|chunk| restore.push(&chunk)).map_err(SnapshotError::Io)?;
        }
        let shard = restore.finish().map_err(SnapshotError::Io)?;
        *self.0.write() = shard;
        Ok(())
    }
}
