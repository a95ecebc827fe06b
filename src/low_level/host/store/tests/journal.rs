//! Tests of the shared journal.

use core::pin::pin;

use futures::FutureExt;
use futures::future::join_all;
use paxos_core::config::Config;
use paxos_core::ids::Time;
use paxos_core::output::Output;
use paxos_core::replica::Replica;
use paxos_storage::MemoryStorage;

use super::super::queues::WRITE_BYTES_MAX;
use super::*;

#[tokio::test]
async fn groups_share_a_write_and_get_their_own_proofs() {
    let (store, mut gate) = Gate::open(u64::MAX).await;
    let mut one = Attached::to(&store, 1).await;
    let mut two = Attached::to(&store, 2).await;
    one.write(1);
    assert_eq!(gate.blocked().await, Call::Persist(vec![1]));

    two.write(1);
    one.write(1);
    two.write(1);
    assert!(one.events.is_empty(), "nothing is durable yet");

    gate.release();
    assert_eq!(gate.pass().await, Call::Persist(vec![2, 2, 1]));
    assert_eq!(one.proofs().await, [(1, 1)]);
    assert_eq!(one.proofs().await, [(1, 2)]);
    assert_eq!(two.proofs().await, [(2, 1), (2, 2)]);
}

#[tokio::test]
async fn writes_of_a_round_wait_for_its_end() {
    let (store, mut gate) = Gate::open(u64::MAX).await;
    let mut one = Attached::to(&store, 1).await;
    let mut two = Attached::to(&store, 2).await;
    while !store.journal().queues().is_idle {
        tokio::task::yield_now().await;
    }

    store.journal().hold();
    one.write(1);
    assert!(store.journal().queues().is_idle, "the first write woke the journal");
    two.write(1);
    store.journal().release();
    // The next round does not hold back the writes of this one.
    store.journal().hold();

    assert_eq!(gate.pass().await, Call::Persist(vec![1, 2]));
}

#[tokio::test]
async fn large_backlog_delays_another_group_by_one_bounded_write() {
    let (store, mut gate) = Gate::open(u64::MAX).await;
    let mut hot = Attached::to(&store, 1).await;
    let mut small = Attached::to(&store, 2).await;
    hot.write(1);
    gate.blocked().await;
    (0..12).for_each(|_| hot.write(WRITE_BYTES_MAX / 4));
    gate.release();
    assert_eq!(gate.blocked().await, Call::Persist(vec![1; 4]));

    small.write(1);
    gate.release();
    assert_eq!(gate.pass().await, Call::Persist(vec![2, 1, 1]));
    assert_eq!(small.proofs().await, [(2, 1)]);
}

/// Returns the read with which a restarted replica replays its log.
fn replay(group: u64) -> Job {
    let recovered = Recovered { committed: Slot::FIRST, ..recovered(&format(group)) };
    let replica = Replica::recover(Config::default(), recovered, Slot::ZERO, 1, Time::ZERO);
    let mut replica = replica.unwrap();
    let load = (0..100).find_map(|_| {
        let Output::Load { ticket, range } = replica.poll_output() else { return None };
        Some(Job::Load(ticket, range))
    });
    load.unwrap()
}

#[tokio::test]
async fn reads_alternate_with_writes_of_other_groups_and_keep_their_own_order() {
    let (store, mut gate) = Gate::open(u64::MAX).await;
    let mut reader = Attached::to(&store, 1).await;
    let mut writer = Attached::to(&store, 2).await;
    reader.journal.submit(&mut vec![replay(1), replay(1)], &mut Vec::new());
    reader.write(1);
    assert_eq!(gate.blocked().await, Call::Load(1));
    writer.write(1);
    gate.release();

    for call in [Call::Persist(vec![2]), Call::Load(1), Call::Persist(vec![1])] {
        assert_eq!(gate.pass().await, call);
    }
    assert!(matches!(next(&mut reader.events).await, WorkerEvent::Loaded(..)));
}

#[tokio::test]
async fn storage_failure_stops_every_group() {
    let (store, mut gate) = Gate::open(u64::MAX).await;
    let mut one = Attached::to(&store, 1).await;
    let mut idle = Attached::to(&store, 2).await;
    one.write(1);
    gate.blocked().await;
    gate.results.send(Err(StorageError::Poisoned)).unwrap();
    assert!(matches!(store.failed().await, StopReason::Storage(_)));

    for group in [&mut one, &mut idle] {
        let event = next(&mut group.events).await;
        assert!(matches!(event, WorkerEvent::Failed(StopReason::Storage(_))), "{event:?}");
    }

    assert!(matches!(store.create(format(9)).await, Err(HostError::Stopped)));
    assert!(gate.calls.recv().await.is_none(), "the storage is dropped");
}

#[tokio::test]
async fn concurrent_creations_share_a_write_and_are_reported_once_durable() {
    let (store, mut gate) = Gate::open(u64::MAX).await;
    let mut one = Attached::to(&store, 1).await;
    one.write(1);
    gate.blocked().await;

    let mut created = pin!(join_all([5, 4, 5, 1].map(|group| store.create(format(group)))));
    assert!((&mut created).now_or_never().is_none());
    assert!(store.create(format(6)).now_or_never().is_none(), "this call is cancelled");

    gate.release();
    assert_eq!(gate.blocked().await, Call::Create(vec![4, 5, 6]));
    assert!((&mut created).now_or_never().is_none());
    assert_eq!(store.groups(), [1, 2, 3].map(id));

    gate.release();
    assert!(created.await.iter().all(Result::is_ok));
    assert_eq!(store.groups(), [1, 2, 3, 4, 5, 6].map(id));
}

#[tokio::test]
async fn refused_creation_affects_no_other() {
    let (store, mut gate) = Gate::open(u64::MAX).await;
    let created = join_all([13, 14].map(|group| store.create(format(group))));
    let (results, call) = tokio::join!(created, gate.pass());
    assert_eq!(call, Call::Create(vec![14]));
    assert!(matches!(results[..], [Err(HostError::Storage(_)), Ok(())]), "{results:?}");

    let with = |members: [u16; 2]| Format {
        membership: Membership::voters_only(members.map(ReplicaId::new)).unwrap(),
        ..format(14)
    };
    assert!(matches!(store.create(with([1, 2])).await, Err(HostError::OtherMembers(_))));
    assert!(matches!(store.create(with([2, 3])).await, Err(HostError::NotAMember(_))));
}

#[tokio::test]
async fn retirement_follows_queued_writes_and_is_final() {
    let (store, mut gate) = Gate::open(u64::MAX).await;
    let mut one = Attached::to(&store, 1).await;
    one.write(1);
    gate.blocked().await;
    one.write(1);

    let mut retired = pin!(store.retire(id(1)));
    assert!((&mut retired).now_or_never().is_none());
    gate.release();
    assert_eq!(gate.pass().await, Call::Persist(vec![1]));
    assert_eq!(gate.blocked().await, Call::Retire(vec![1]));

    one.write(1);
    gate.release();
    retired.await.unwrap();
    assert!(store.is_retired(id(1)) && !store.is_retired(id(2)) && !store.is_retired(id(9)));
    assert!(matches!(store.create(format(1)).await, Err(HostError::Retired(_))));

    let attach = |group| store.attach(id(group), mpsc::unbounded_channel().0);
    assert!(matches!(attach(1).await, Err(HostError::Retired(_))));
    assert!(matches!(attach(9).await, Err(HostError::UnknownGroup(_))));
    assert!(attach(2).await.is_ok());
    assert!(matches!(attach(2).await, Err(HostError::AlreadyStarted(_))));
    store.close().await;
    assert_eq!(gate.calls.recv().await, None, "the late write never reached the storage");
}

#[tokio::test]
async fn writes_queued_before_a_journal_is_dropped_are_done() {
    let (store, mut gate) = Gate::open(u64::MAX).await;
    let mut one = Attached::to(&store, 1).await;
    one.write(1);
    gate.blocked().await;
    one.write(1);

    let Attached { journal, mut end, .. } = one;
    drop(journal);
    gate.release();
    gate.blocked().await;
    assert_eq!(end.try_recv(), Err(oneshot::error::TryRecvError::Empty));

    gate.release();
    drop(timeout(PATIENCE, end).await.unwrap());
    drop(store);
    assert_eq!(timeout(PATIENCE, gate.calls.recv()).await, Ok(None), "the storage is dropped");
}

#[tokio::test]
async fn groups_that_pin_the_log_are_asked_to_trim_in_turn() {
    let (store, mut gate) = Gate::open(1 << 20).await;
    let mut hot = Attached::to(&store, 1).await;
    let mut idle = Attached::to(&store, 2).await;
    *gate.pinning.lock() = vec![id(2)];
    hot.write(1 << 20);
    gate.pass().await;
    assert!(matches!(next(&mut idle.events).await, WorkerEvent::TrimWanted(_)));

    *gate.pinning.lock() = vec![id(1), id(3)];
    idle.submit(Write::Trimmed(Slot::FIRST));
    gate.pass().await;
    hot.proofs().await;
    assert!(matches!(next(&mut hot.events).await, WorkerEvent::TrimWanted(_)));

    let mut late = Attached::to(&store, 3).await;
    assert!(matches!(next(&mut late.events).await, WorkerEvent::TrimWanted(_)));
}

#[tokio::test]
async fn storage_that_never_blocks_runs_inline_and_keeps_its_last_group() {
    let store = open(MemoryStorage::formatted(format(1)), &NodeOptions::default(), u64::MAX).await;
    let mut one = Attached::to(&store, 1).await;
    one.write(1);
    assert_eq!(one.proofs().now_or_never(), Some(vec![(1, 1)]));

    let error = store.retire(id(1)).await.unwrap_err().to_string();
    assert!(error.contains("the last group"), "{error}");
    store.close().await;
    assert!(matches!(store.failed().await, StopReason::Shutdown));
}
