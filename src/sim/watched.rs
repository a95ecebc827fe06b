//! Wraps the user's state machine to report its results to the ledger.

use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt, TryStreamExt};
use paxos_core::ids::{ReplicaId, Slot};

use crate::machine::{Batch, SnapshotError, SnapshotStream, StateDigest, StateMachine};
use crate::node::machine_checks::implements_restore;
use crate::sim::ledger::Ledger;

/// The state machine of one incarnation of a node. Forwards every call unchanged.
pub(super) struct Watched<M: StateMachine> {
    pub(super) id: ReplicaId,
    pub(super) machine: M,
    pub(super) ledger: Arc<Ledger<M>>,
}

#[async_trait]
impl<M: StateMachine> StateMachine for Watched<M> {
    type Command = M::Command;
    type Reply = M::Reply;
    type Query = M::Query;
    type Answer = M::Answer;

    async fn apply(&mut self, batch: Batch<M::Command>) -> Vec<M::Reply> {
        let slot = batch.slot;
        let replies = self.machine.apply(batch).await;
        self.ledger.applied(self.id, slot, &replies, &self.machine);
        replies
    }

    async fn query(&self, query: M::Query) -> M::Answer {
        self.machine.query(query).await
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        let image = self.machine.snapshot().await;
        if !self.ledger.is_unordered() {
            return image;
        }
        let whole = async { image?.try_collect().await.map_err(SnapshotError::Io) };
        let chunks = self.ledger.share_image(self.id, &self.machine, whole.await)?;
        Ok(stream::iter(chunks).map(Ok).boxed())
    }

    // Not an `async fn`, so that the node can tell whether the inner machine implements it.
    fn restore<'a, 'b>(
        &'a mut self,
        slot: Slot,
        from: SnapshotStream,
    ) -> BoxFuture<'b, Result<(), SnapshotError>>
    where
        'a: 'b,
        Self: 'b,
    {
        if !implements_restore(&mut self.machine) {
            return self.machine.restore(slot, from);
        }

        Box::pin(async move {
            self.machine.restore(slot, from).await?;
            self.ledger.restored(self.id, slot, &self.machine);
            Ok(())
        })
    }

    fn digest(&self) -> Option<StateDigest> {
        self.machine.digest()
    }

    fn level(&self) -> u32 {
        self.machine.level()
    }

    fn level_of(command: &M::Command) -> u32 {
        M::level_of(command)
    }

    fn raised(&mut self, level: u32) {
        self.machine.raised(level);
        self.ledger.raised(self.id, &self.machine);
    }

    fn is_in_memory(&self) -> bool {
        self.machine.is_in_memory()
    }

    fn applied(&self) -> Slot {
        self.machine.applied()
    }

    fn sync_state(&mut self, slot: Slot) -> Option<BoxFuture<'static, std::io::Result<()>>> {
        self.machine.sync_state(slot)
    }

    fn state_bytes(&self) -> u64 {
        self.machine.state_bytes()
    }

    fn skipped(&mut self, through: Slot) {
        self.machine.skipped(through);
    }
}
