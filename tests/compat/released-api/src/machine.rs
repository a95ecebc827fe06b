//! The state machines and helpers that the tests share.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt, stream};
use paxos::{
    Batch, Bytes, ClusterId, Format, GroupId, Membership, ReplicaId, Slot, SnapshotError,
    SnapshotStream, StateDigest, StateMachine, async_trait,
};
use serde::{Deserialize, Serialize};

pub const PATIENCE: Duration = Duration::from_secs(60);
pub const CLUSTER: ClusterId = ClusterId::new(7);
pub const IDS: [ReplicaId; 3] = [ReplicaId::new(1), ReplicaId::new(2), ReplicaId::new(3)];

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub enum Op {
    Add(u64),
    /// Needs level 1.
    Double,
}

/// Implements every method of the trait.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct Counter(u64);

#[async_trait]
impl StateMachine for Counter {
    type Command = Op;
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    async fn apply(&mut self, batch: Batch<Op>) -> Vec<u64> {
        let Batch { slot: _, clock: _, commands } = batch;
        let apply = |op| {
            self.0 += match op {
                Op::Add(amount) => amount,
                Op::Double => self.0,
            };
            self.0
        };
        commands.into_iter().map(apply).collect()
    }

    async fn query(&self, (): ()) -> u64 {
        self.0
    }

    fn level(&self) -> u32 {
        1
    }

    fn level_of(command: &Op) -> u32 {
        u32::from(*command == Op::Double)
    }

    fn raised(&mut self, _level: u32) {}

    fn applied(&self) -> Slot {
        Slot::ZERO
    }

    fn skipped(&mut self, _through: Slot) {}

    fn digest(&self) -> Option<StateDigest> {
        Some(StateDigest(self.0.into()))
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        Ok(stream::iter([Ok(Bytes::copy_from_slice(&self.0.to_le_bytes()))]).boxed())
    }

    async fn restore(&mut self, _slot: Slot, from: SnapshotStream) -> Result<(), SnapshotError> {
        let pieces: Vec<Bytes> = from.try_collect().await.map_err(SnapshotError::Io)?;
        self.0 = u64::from_le_bytes(pieces.concat().try_into().unwrap());
        Ok(())
    }
}

/// Implements only the required methods, with types that meet only the required bounds.
pub struct Minimal(pub u8);

#[derive(Deserialize, Serialize)]
pub struct OnlySerde(pub u8);

/// Neither `Sync` nor serializable.
pub struct OnlySend(pub std::cell::Cell<u8>);

#[async_trait]
impl StateMachine for Minimal {
    type Command = OnlySerde;
    type Reply = OnlySerde;
    type Query = OnlySend;
    type Answer = OnlySend;

    async fn apply(&mut self, batch: Batch<OnlySerde>) -> Vec<OnlySerde> {
        let swap = |command: OnlySerde| OnlySerde(std::mem::replace(&mut self.0, command.0));
        batch.commands.into_iter().map(swap).collect()
    }

    async fn query(&self, query: OnlySend) -> OnlySend {
        query.0.set(self.0);
        query
    }
}

pub fn format(replica: ReplicaId, voters: &[ReplicaId]) -> Format {
    let membership = Membership::voters_only(voters.iter().copied()).unwrap();
    Format { cluster: CLUSTER, group: GroupId::default(), replica, membership }
}

/// Retries an idempotent call until it succeeds.
pub async fn retry<T, E: Debug>(call: impl AsyncFn() -> Result<T, E>) -> T {
    let start = Instant::now();
    loop {
        match call().await {
            Ok(value) => return value,
            Err(error) => assert!(start.elapsed() < PATIENCE, "{error:?}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
