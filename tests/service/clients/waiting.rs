//! Waiting for state, and streams of its changes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt as _, StreamExt as _};
use paxos::sim::simulate;
use paxos::{App, ClientError, Context, GroupId, Rejection};
use serde::{Deserialize, Serialize};
use testkit::{PATIENCE, eventually};
use tokio::time::{sleep, timeout};

use crate::support::counters::{
    Counter, Total, next, patient_cluster, sparse_hosts, start_counters,
};

#[test]
fn changes_skip_repeats_and_continue_through_cancellation_and_an_election() {
    simulate(async {
        let cluster = patient_cluster(3);
        let nodes = start_counters(&cluster).await;
        let leader = nodes.iter().position(|node| node.id() == node.leader()).unwrap();
        let follower = &nodes[(leader + 1) % 3];
        let client = paxos::connect::<Counter>(cluster.settings(leader)).await.unwrap();
        let mut streams = [follower.changes(|counter| counter.0), client.query_changes(Total)];
        let mut on_leader = nodes[leader].changes(|_| 0);
        assert_eq!(next(&mut on_leader).await, Ok(0));

        for total in 1..=4 {
            if total == 3 {
                cluster.stop(leader).await;
            }
            follower.execute(1).await.unwrap();
            for changes in &mut streams {
                let cancelled = async || changes.next().now_or_never();
                assert_eq!(eventually("a change", cancelled).await, Ok(total));

                follower.execute(0).await.unwrap();
                assert!(timeout(Duration::from_millis(20), changes.next()).await.is_err());
            }
        }

        let stopped = Err(ClientError::Rejected(Rejection::Stopped));
        assert_eq!(next(&mut on_leader).await, stopped);
        assert_eq!(on_leader.into_stream().collect::<Vec<_>>().await, [stopped]);
        let panicked = follower.wait_until::<()>(|_| panic!("a bug")).await;
        assert!(panicked.unwrap_err().to_string().contains("a bug"));
    });
}

#[test]
fn waiter_on_a_returning_node_sees_only_the_state_of_the_snapshot_that_it_gets() {
    simulate(async {
        let cluster = patient_cluster(3);
        let nodes = start_counters(&cluster).await;
        nodes[2].execute(1).await.unwrap();
        cluster.stop(2).await;
        for node in &nodes[..2] {
            node.execute(10).await.unwrap();
            let snapshot = node.node().unwrap().snapshot().await.unwrap();
            node.node().unwrap().trim(Some(snapshot.slot)).await.unwrap();
        }

        let returned = cluster.open(2, Counter(0)).await.unwrap();
        let mut changes = returned.changes(|counter| counter.0);
        assert_eq!(next(&mut changes).await, Ok(21));
        nodes[0].execute(1).await.unwrap();
        assert_eq!(next(&mut changes).await, Ok(22));
    });
}

/// A counter that a read can corrupt.
#[derive(Default, Deserialize, Serialize)]
struct Fragile(AtomicU64);

impl App for Fragile {
    type Command = u64;
    type Reply = ();

    fn apply(&mut self, _: &Context, amount: u64) {
        *self.0.get_mut() += amount;
    }
}

#[test]
fn repair_wakes_a_waiter_without_a_further_command() {
    simulate(async {
        let cluster = patient_cluster(3);
        let nodes = cluster.start(Fragile::default).await.unwrap();
        nodes[2].read(|state| state.0.store(1000, Ordering::Relaxed)).await.unwrap();

        let repaired =
            nodes[2].wait_until(|state| (state.0.load(Ordering::Relaxed) == 1).then_some(()));
        let outcomes = tokio::join!(timeout(PATIENCE, repaired), nodes[0].execute(1));
        assert_eq!(outcomes, (Ok(Ok(())), Ok(())));
    });
}

#[test]
#[ignore = "slow"]
fn thousand_idle_waiters_of_each_kind_are_not_polled_and_leave_their_group_quiescent() {
    simulate(async {
        let mut cluster = patient_cluster(2);
        // Long polls last three election timeouts.
        cluster.settings_mut().config.election_timeout = Duration::from_millis(800);
        let hosts = sparse_hosts(&mut cluster).await;
        let id = GroupId::new(1);
        let local = hosts[0].group::<Counter>(id).await.unwrap();
        let routed = hosts[1].group::<Counter>(id).await.unwrap();
        let client = paxos::connect_host(cluster.settings(0)).await.unwrap();
        let remote = client.group::<Counter>(id).await.unwrap();
        local.execute(0).await.unwrap();

        let polls = Arc::new(AtomicU64::new(0));
        let spawn = |group: &paxos::Group<Counter>| {
            let group = group.clone();
            let polls = Arc::clone(&polls);
            let check = |total| (total > 0).then_some(total);
            let mut waiter = Box::pin(async move {
                match group.node() {
                    Some(_) => group.wait_until(move |counter| check(counter.0)).await,
                    None => group.query_until(Total, check).await,
                }
            });
            tokio::spawn(std::future::poll_fn(move |cx| {
                polls.fetch_add(1, Ordering::Relaxed);
                waiter.poll_unpin(cx)
            }))
        };
        let waiters: Vec<_> =
            [&local, &routed, &remote].repeat(1000).into_iter().map(spawn).collect();

        // The period includes the renewal of each long poll.
        let is_idle = async || {
            let before = polls.load(Ordering::Relaxed);
            for _ in 0..25 {
                sleep(Duration::from_millis(100)).await;
                let metrics = hosts[0].prometheus();
                metrics
                    .lines()
                    .find(|it| it.starts_with("paxos_groups_quiescent") && it.ends_with(" 1"))?;
                (polls.load(Ordering::Relaxed) == before).then_some(())?;
            }
            Some(())
        };
        eventually("an idle period", is_idle).await;

        remote.execute(7).await.unwrap();
        for outcome in timeout(PATIENCE, join_all(waiters)).await.unwrap() {
            assert_eq!(outcome.unwrap(), Ok(7));
        }
    });
}

#[test]
fn streams_of_queries_follow_a_move_and_end_with_their_group() {
    simulate(async {
        let mut cluster = patient_cluster(2);
        let hosts = sparse_hosts(&mut cluster).await;
        let id = GroupId::new(1);
        let client = paxos::connect_host(cluster.settings(0)).await.unwrap();
        let groups =
            [hosts[0].group::<Counter>(id).await, hosts[1].group(id).await, client.group(id).await]
                .map(Result::unwrap);
        let mut streams = groups.each_ref().map(|group| group.query_changes(Total));
        assert_eq!(join_all(streams.iter_mut().map(next)).await, [Ok(0), Ok(0), Ok(0)]);

        let moving = async {
            let [from, to] = [0, 1].map(|index| hosts[index].id().unwrap());
            hosts[0].move_replica(id, from, to).await.unwrap();
            eventually("the move", async || groups[0].node().is_none().then_some(())).await;
            groups[1].execute(5).await.unwrap();
        };
        let left_behind = timeout(PATIENCE, groups[0].wait_until(|_| None::<()>));
        let (totals, left_behind, ()) =
            tokio::join!(join_all(streams.iter_mut().map(next)), left_behind, moving);
        assert_eq!(totals, [Ok(5), Ok(5), Ok(5)]);
        assert_eq!(left_behind, Ok(Err(ClientError::Rejected(Rejection::NotLocal))));

        let (ends, retired) =
            tokio::join!(join_all(streams.iter_mut().map(next)), hosts[0].retire(id));
        retired.unwrap();
        assert_eq!(ends, vec![Err(ClientError::Rejected(Rejection::RetiredGroup)); 3]);
    });
}

/// The queries of a later release.
#[derive(Deserialize, Serialize)]
enum NewQuery {
    Double,
}

impl paxos::app::Query<Counter> for NewQuery {
    type Answer = u64;

    fn answer(self, counter: &Counter) -> u64 {
        2 * counter.0
    }
}

#[test]
fn query_of_a_later_release_is_retryable_and_its_waiter_outlasts_the_rollout() {
    simulate(async {
        let cluster = patient_cluster(1);
        let node = start_counters(&cluster).await.remove(0);
        node.execute(4).await.unwrap();
        let client = paxos::connect::<Counter>(cluster.settings(0)).await.unwrap();
        let error = client.query(NewQuery::Double).await.unwrap_err();
        assert!(error.is_retryable() && error.to_string().contains("the query"), "{error}");

        let mut changes = client.query_changes(NewQuery::Double);
        assert!(timeout(Duration::from_secs(2), changes.next()).await.is_err());
        node.serve_queries::<NewQuery>();
        assert_eq!(next(&mut changes).await, Ok(8));
    });
}
