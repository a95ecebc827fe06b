//! State machines that do not fit their storage, or cannot restore their own snapshots.

use futures::stream::{self, StreamExt};
use paxos::storage::MemoryStorage;
use paxos::{
    Batch, MakeSnapshotError, MemoryNetwork, Node, NodeOptions, Slot, SnapshotError,
    SnapshotStream, StartError, StateMachine, TrimLogError, async_trait,
};

use crate::support::{Marks, Op, PATIENCE, config, id, mark, marked, simulate, soon, storage};

/// [`Marks`] with `snapshot` but without `restore`.
#[derive(Default)]
struct NoRestore(Marks);

#[async_trait]
impl StateMachine for NoRestore {
    type Command = Op;
    type Reply = u64;
    type Query = u64;
    type Answer = u64;

    async fn apply(&mut self, batch: Batch<Op>) -> Vec<u64> {
        self.0.apply(batch).await
    }

    async fn query(&self, name: u64) -> u64 {
        self.0.query(name).await
    }

    fn applied(&self) -> Slot {
        self.0.applied()
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        Ok(stream::empty().boxed())
    }
}

/// Starts a single node that makes a snapshot every `snapshot_slots` and trims right behind it.
async fn start<M: StateMachine>(
    disk: &MemoryStorage,
    machine: M,
    snapshot_slots: u64,
) -> Result<Node<M>, StartError> {
    let trim_tail_slots = if snapshot_slots == NEVER { u64::MAX } else { 0 };
    Node::builder()
        .storage(disk.clone())
        .transport(MemoryNetwork::new().transport(id(0)))
        .config(config())
        .options(NodeOptions { snapshot_slots, trim_tail_slots, ..NodeOptions::default() })
        .start(machine)
        .await
}

/// Snapshots and trims happen only on request.
const NEVER: u64 = u64::MAX;

/// A storage with three marks of name 1 and a snapshot of them, whose slot is returned.
async fn with_snapshot(trim: bool) -> (MemoryStorage, Slot) {
    let disk = storage(0, 1);
    let node = start(&disk, Marks::default(), NEVER).await.unwrap();
    for count in 1..=3 {
        assert_eq!(mark(&node.client(), 1).await, Ok(count));
    }
    let slot = soon("a snapshot", node.snapshot()).await.unwrap().slot;
    if trim {
        assert_eq!(soon("a trim", node.trim(None)).await, Ok(slot));
    }
    node.shutdown().await;
    (disk, slot)
}

fn durable(included: u64) -> Marks {
    Marks { counts: [(1, 3)].into(), included, ..Marks::default() }
}

#[test]
fn a_machine_ahead_of_everything_stored_does_not_start() {
    simulate(async {
        let empty = (storage(0, 1), Slot::ZERO);
        for (disk, last) in [empty, with_snapshot(false).await, with_snapshot(true).await] {
            let error = start(&disk, durable(last.number() + 1), NEVER).await.unwrap_err();
            assert!(error.to_string().contains("ahead of its log"), "{error}");
            let StartError::AheadOfLog { applied, stored } = error else { panic!("{error}") };
            assert_eq!((applied, stored), (last.next(), last));
            let node = start(&disk, durable(last.number()), NEVER).await.unwrap();
            assert_eq!(mark(&node.client(), 1).await, Ok(4));
        }
    });
}

#[test]
fn a_machine_without_restore_never_trims_and_restarts() {
    simulate(async {
        let disk = storage(0, 1);
        for round in 0..2 {
            let node = start(&disk, NoRestore::default(), 2).await.unwrap();
            let client = node.client().with_timeout(PATIENCE);
            for count in 1..=10 {
                assert_eq!(client.execute(Op::Mark(1)).await, Ok(10 * round + count));
            }
            assert_eq!(node.snapshot().await, Err(MakeSnapshotError::NotSupported));
            assert_eq!(node.trim(None).await, Err(TrimLogError::NotSupported));
            assert_eq!(node.status().replica.trimmed, Slot::ZERO);
            node.shutdown().await;
        }
    });
}

#[test]
fn a_machine_without_restore_replays_a_complete_log_despite_a_snapshot() {
    simulate(async {
        let (disk, _) = with_snapshot(false).await;
        let node = start(&disk, NoRestore::default(), NEVER).await.unwrap();
        assert_eq!(node.client().with_timeout(PATIENCE).query(1).await, Ok(3));
    });
}

#[test]
fn a_trimmed_log_asks_for_restore_and_loses_nothing() {
    simulate(async {
        let (disk, slot) = with_snapshot(true).await;
        let error = start(&disk, NoRestore::default(), NEVER).await.unwrap_err().to_string();
        assert!(error.contains("implement `StateMachine::restore`"), "{error}");
        // A durable state that includes the snapshot does not need it.
        let node = start(&disk, NoRestore(durable(slot.number())), NEVER).await.unwrap();
        assert_eq!(node.client().with_timeout(PATIENCE).query(1).await, Ok(3));
        node.shutdown().await;
        let node = start(&disk, Marks::default(), NEVER).await.unwrap();
        assert_eq!(marked(&node.client(), 1).await, 3);
    });
}
