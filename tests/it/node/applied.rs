//! Tests of streams of applied slots, served from memory and from the log.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;

use futures::{StreamExt, poll};
use paxos::core::config::Config as CoreConfig;
use paxos::core::ids::{ClientId, LogClock, RequestNumber, Time};
use paxos::core::output::{Output, Role};
use paxos::core::port::Storage as _;
use paxos::core::replica::Replica;
use paxos::core::snapshot::{EffectiveMembership, SnapshotMeta};
use paxos::core::value::Command;
use paxos::storage::MemoryStorage;
use paxos::{
    AppliedSlot, CodecError, CommandCodec, Config, Encoded, GroupId, ImageDigest, Membership,
    MemoryNetwork, Node, NodeOptions, Postcard, Slot, StreamEnd,
};

use crate::support::{Cluster, Kept, Marks, Op, config, id, mark, simulate, soon, storage, until};

/// Returns the names that were marked in a slot.
fn names(slot: AppliedSlot<Op>) -> Vec<u64> {
    let AppliedSlot::Batch(batch) = slot else { return Vec::new() };
    let name = |op| if let Op::Mark(name) = op { name } else { panic!("{op:?} is no mark") };
    batch.commands.into_iter().map(name).collect()
}

#[test]
fn stream_yields_every_slot_in_order_on_every_node() {
    simulate(async {
        let cluster = Cluster::start(3).await;
        for name in 0..20 {
            assert_eq!(mark(&cluster.node(0).client(), name).await, Ok(1));
        }
        let mut told = Vec::new();
        for place in 0..3 {
            let mut stream = cluster.node(place).applied_from(Slot::ZERO);
            told.push(tokio::spawn(async move {
                let (mut all, mut last) = (Vec::new(), Slot::ZERO);
                while all.len() < 40 {
                    let slot = stream.next().await.unwrap();
                    assert_eq!(slot.slot(), last.next(), "each slot once, and none left out");
                    last = slot.slot();
                    all.extend(names(slot));
                }
                all
            }));
        }
        // Later slots are streamed as they are applied.
        for name in 20..40 {
            assert_eq!(mark(&cluster.node(1).client(), name).await, Ok(1));
        }
        for told in told {
            assert_eq!(soon("all slots", told).await.unwrap(), (0..40).collect::<Vec<_>>());
        }
        // Start in the middle, using the `futures::Stream` adapter.
        let applied = cluster.node(0).status().replica.applied;
        let stream = cluster.node(0).applied_from(applied.previous()).into_stream();
        let slots: Vec<_> = soon("two slots", stream.take(2).collect::<Vec<_>>()).await;
        let slots: Vec<_> = slots.into_iter().map(|slot| slot.unwrap().slot()).collect();
        assert_eq!(slots, [applied.previous(), applied]);
    });
}

#[test]
fn stream_reads_evicted_slots_from_log() {
    simulate(async {
        let small = Config { tail_bytes_max: 0, page_bytes_max: 300, ..config() };
        let cluster = Cluster::tuned(1, small, NodeOptions::default()).await;
        for name in 0..30 {
            assert_eq!(mark(&cluster.node(0).client(), name).await, Ok(1));
        }
        let loads = cluster.node(0).metrics().loads;
        let mut stream = cluster.node(0).applied_from(Slot::FIRST);
        let mut all = Vec::new();
        while all.len() < 30 {
            all.extend(names(soon("a slot", stream.next()).await.unwrap()));
        }
        assert_eq!(all, (0..30).collect::<Vec<_>>());
        let pages = cluster.node(0).metrics().loads - loads;
        assert!(pages > 3, "{pages} pages, each of a few slots");
    });
}

#[test]
fn a_stream_waits_is_cancel_safe_and_ends_with_its_node() {
    simulate(async {
        let mut cluster = Cluster::start(1).await;
        let client = cluster.node(0).client();
        assert_eq!(mark(&client, 1).await, Ok(1));
        let next = client.execute_at(Op::Mark(1)).await.unwrap().slot.next();
        let mut stream = cluster.node(0).applied_from(next);
        for _ in 0..3 {
            let mut waits = Box::pin(stream.next());
            assert!(poll!(&mut waits).is_pending(), "it is not applied yet");
        }
        assert_eq!(mark(&client, 2).await, Ok(1));
        // Cancelling `next` does not lose a slot.
        until("the slot to be applied", || cluster.node(0).status().replica.applied >= next).await;
        let asked = poll!(Box::pin(stream.next()));
        let slot = match asked {
            Poll::Ready(slot) => slot,
            Poll::Pending => soon("the slot", stream.next()).await,
        };
        assert_eq!(slot.unwrap().slot(), next);
        let node = cluster.nodes[0].take().unwrap();
        let waits = tokio::spawn(async move { stream.next().await });
        soon("the node to stop", node.shutdown()).await;
        assert_eq!(soon("the end of the stream", waits).await.unwrap(), Err(StreamEnd::Stopped));
    });
}

/// Returns metadata for a snapshot whose files do not exist.
fn lost_snapshot(slot: Slot) -> SnapshotMeta {
    let membership = Membership::voters_only([id(0)]).unwrap();
    SnapshotMeta {
        group: GroupId::new(0),
        slot,
        clock: LogClock::default(),
        governs: vec![EffectiveMembership { from: Slot::FIRST, membership }],
        bytes: 1,
        digest: ImageDigest(0),
    }
}

/// Returns a log of ten commands trimmed through `through`, and the state after all ten.
fn trimmed_log(through: Slot) -> (MemoryStorage, Arc<Kept>) {
    let kept = Arc::new(Kept::default());
    let disk = storage(0, 1);
    let mut handle = disk.clone();
    let recovered = handle.recover(1).unwrap().remove(0);
    let mut now = Time::ZERO;
    let mut replica =
        Replica::recover(CoreConfig::default(), recovered, Slot::ZERO, 1, now).unwrap();
    let (mut asked, mut trimmed) = (0, false);
    loop {
        match replica.poll_output() {
            Output::Persist(batch) => {
                for proof in handle.persist(vec![batch]).unwrap() {
                    replica.handle_durable(proof, now);
                }
            }
            Output::Apply { slot, .. } => {
                kept.applied.store(slot.number(), Ordering::SeqCst);
                replica.handle_applied(slot, now);
            }
            Output::Idle { .. } if trimmed => return (disk, kept),
            Output::Idle { .. } if asked == 10 && replica.status().applied == Slot::new(10) => {
                replica.handle_snapshot(&lost_snapshot(through));
                replica.trim(through).unwrap();
                trimmed = true;
            }
            Output::Idle { .. } if replica.role() == Role::Leader => {
                asked += 1;
                let payload = Postcard.encode(&Op::Mark(asked)).unwrap();
                let command = Command::apply(ClientId::new(1), RequestNumber::new(asked), payload);
                replica.propose(vec![command], LogClock::default(), now).unwrap();
            }
            Output::Idle { wake_at } => {
                now = wake_at.unwrap();
                replica.handle_timeout(now);
            }
            Output::Send { .. } | Output::Load { .. } => {
                panic!("unexpected output from a single in-memory replica")
            }
            Output::ReadsReady { .. }
            | Output::ReadsLost { .. }
            | Output::QuorumReadsReady { .. }
            | Output::QuorumReadsLost { .. } => panic!("unexpected read output"),
            Output::SnapshotWanted { .. } => panic!("unexpected snapshot request"),
            Output::Halt(why) => panic!("{why}"),
        }
    }
}

/// The session table was lost with the snapshot files, so even a persistent state machine cannot
/// start. See r33 in tests/docs/coverage.toml.
#[test]
fn r33_a_log_that_begins_after_the_newest_snapshot_is_refused() {
    simulate(async {
        let (disk, kept) = trimmed_log(Slot::new(4));
        let machine = Marks { included: 10, kept, ..Marks::default() };
        let node = Node::builder()
            .storage(disk)
            .transport(MemoryNetwork::new().transport(id(0)))
            .config(config())
            .start(machine)
            .await;
        let Err(error) = node else { panic!("started without a session table") };
        let error = error.to_string();
        assert!(
            error.contains("begins after slot 4") && error.contains("snapshot files"),
            "{error}"
        );
    });
}

/// A codec that can be told to fail decoding.
#[derive(Debug, Default)]
struct Moody(Arc<AtomicU64>);

impl CommandCodec<Op> for Moody {
    fn encode(&self, command: &Op) -> Result<bytes::Bytes, CodecError> {
        Postcard.encode(command)
    }

    fn decode(&self, bytes: Encoded<'_>) -> Result<Op, CodecError> {
        if self.0.load(Ordering::SeqCst) > 0 {
            return Err(CodecError("not today".to_owned()));
        }
        Postcard.decode(bytes)
    }
}

#[test]
fn stream_reports_undecodable_slot() {
    simulate(async {
        let mood = Arc::new(AtomicU64::new(0));
        let node = Node::builder()
            .storage(storage(0, 1))
            .transport(MemoryNetwork::new().transport(id(0)))
            .config(config())
            .codec(Moody(Arc::clone(&mood)))
            .start(Marks::default())
            .await
            .unwrap();
        assert_eq!(mark(&node.client(), 1).await, Ok(1));
        let slot = node.client().execute_at(Op::Mark(1)).await.unwrap().slot;
        mood.store(1, Ordering::SeqCst);
        let what = "not today".to_owned();
        let end = soon("an outcome", node.applied_from(slot).next()).await;
        assert_eq!(end, Err(StreamEnd::Undecodable { slot, what }));
    });
}
