//! Wraps the user's state machine to report its results to the ledger.

use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt, TryStreamExt};
use paxos_core::ids::{LogClock, ReplicaId, Slot};

use crate::low_level::node::machine_checks::implements_restore;
use crate::runtime::snapshot::mark::Mark;
use crate::sim::ledger::Ledger;
use crate::sim::settings::Costs;
use crate::sim::state_disks::StateDisks;
use crate::sim::turn::poll_to_end;
use crate::types::machine::{Batch, SnapshotError, SnapshotStream, StateDigest, StateMachine};

/// The state machine of one incarnation of a node. Forwards every call, but simulates its syncs.
pub(super) struct Watched<M: StateMachine> {
    pub(super) id: ReplicaId,
    pub(super) machine: M,
    pub(super) ledger: Arc<Ledger<M>>,
    pub(super) costs: Costs,
    /// Present if the state is on disk.
    disks: Option<StateDisks>,
    /// The slot of the recovered state, or of the latest sync.
    synced: Slot,
}

impl<M: StateMachine> Watched<M> {
    pub(super) fn new(
        id: ReplicaId,
        machine: M,
        ledger: Arc<Ledger<M>>,
        disks: Option<StateDisks>,
    ) -> Self {
        Self { id, machine, ledger, costs: Costs::default(), disks, synced: Slot::ZERO }
    }

    /// Loads the state that an earlier incarnation synced, beside a log that ends at `stored`.
    pub(super) fn recover(&mut self, stored: Slot) -> Option<Mark> {
        let found = self.disks.as_ref()?.recover(self.id, stored);
        let mark = self.disks.as_ref()?.mark(self.id, stored);
        let Some((slot, state)) = found.filter(|(slot, _)| *slot > Slot::ZERO) else {
            return Some(mark);
        };

        let restored = poll_to_end(self.machine.restore(slot, stream::iter(state).map(Ok).boxed()));
        restored.and_then(Result::ok).expect("the synced state can be restored at once");
        self.synced = slot;
        self.ledger.resumes(self.id, slot);
        Some(mark)
    }

    fn is_marked(&self) -> bool {
        self.disks.as_ref().is_some_and(|disks| disks.is_marked(self.id))
    }

    fn require_complete(&self) {
        assert!(!self.is_marked(), "{} uses an incomplete state (N13)", self.id);
    }
}

#[async_trait]
impl<M: StateMachine> StateMachine for Watched<M> {
    type Command = M::Command;
    type Reply = M::Reply;
    type Query = M::Query;
    type Answer = M::Answer;

    fn removed_fields() -> &'static [&'static str] {
        M::removed_fields()
    }

    async fn apply(&mut self, batch: Batch<M::Command>) -> Vec<M::Reply> {
        self.require_complete();
        let slot = batch.slot;
        paxos_env::cost::spend(self.costs.of_batch(batch.commands.len()));
        let replies = self.machine.apply(batch).await;
        // The ledger serializes the state, which must cost the node no time.
        paxos_env::cost::collect(|| self.ledger.applied(self.id, slot, &replies, &self.machine));
        replies
    }

    async fn query(&self, query: M::Query) -> M::Answer {
        self.require_complete();
        self.machine.query(query).await
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        self.require_complete();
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

    fn streams_copies(&self) -> bool {
        self.disks.as_ref().is_some_and(|disks| disks.streams(self.id))
    }

    async fn restore_in_place(
        &mut self,
        slot: Slot,
        from: SnapshotStream,
    ) -> Result<(), SnapshotError> {
        assert!(self.is_marked(), "{} overwrites an unmarked state (N13)", self.id);
        let chunks: Vec<_> = from.try_collect().await.map_err(SnapshotError::Io)?;
        self.restore(slot, stream::iter(chunks).map(Ok).boxed()).await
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

    fn next_timer(&self) -> Option<(LogClock, M::Command)> {
        self.machine.next_timer()
    }

    fn raised(&mut self, level: u32) {
        self.machine.raised(level);
        self.ledger.raised(self.id, &self.machine);
    }

    fn is_in_memory(&self) -> bool {
        self.machine.is_in_memory()
    }

    fn applied(&self) -> Slot {
        self.machine.applied().max(self.synced)
    }

    fn sync_state(&mut self, slot: Slot) -> Option<BoxFuture<'static, std::io::Result<()>>> {
        let disks = self.disks.as_ref()?;
        let state =
            poll_to_end(async { self.machine.snapshot().await.ok()?.try_collect().await.ok() });
        self.synced = slot;
        Some(disks.sync(self.id, slot, state.flatten().expect("the state can be saved at once")))
    }

    fn state_bytes(&self) -> u64 {
        self.machine.state_bytes()
    }

    fn skipped(&mut self, through: Slot) {
        self.machine.skipped(through);
    }
}
