//! Change feeds, through every kind of handle.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{join, join_all};
use paxos::app::Query;
use paxos::operations::backup::Backup;
use paxos::service::AppType;
use paxos::sim::simulate;
use paxos::tables::{AnyTable, ForEachRow, Migration, MoveRows, Table, Tables, Transaction, View};
use paxos::types::request::{RequestNumber, SessionRequest};
use paxos::{
    AppNode, ClientError, CommandStream, Context, FeedPosition, Group, GroupId, Kinds, Rejection,
    StreamEnd, TableApp, TestCluster,
};
use paxos_env::fs;
use scratch_space::Scratch;
use serde::{Deserialize, Serialize};
use testkit::{PATIENCE, eventually};
use tokio::time::{sleep, timeout};

use crate::support::counters::{Counter, Release, Total, patient_cluster, start_counters};

/// Hides the commands that add nothing.
fn nonzero(amount: u64) -> Option<u64> {
    (amount > 0).then_some(amount)
}

async fn start(cluster: &TestCluster) -> Vec<AppNode<Counter>> {
    let nodes = start_counters(cluster).await;
    for node in &nodes {
        node.serve_feed(nonzero);
    }
    nodes
}

async fn next(feed: &mut CommandStream<u64>) -> Result<u64, StreamEnd> {
    Ok(timeout(PATIENCE, feed.next()).await.expect("an event")?.command)
}

async fn trim(node: &AppNode<Counter>) {
    node.read(|_| ()).await.unwrap();
    let snapshot = node.node().unwrap().snapshot().await.unwrap();
    node.node().unwrap().trim(Some(snapshot.slot)).await.unwrap();
}

#[test]
fn feed_yields_each_selected_command_once_through_retries_cancellation_and_an_election() {
    simulate(async {
        let cluster = patient_cluster(3);
        let nodes = start(&cluster).await;
        let leader = nodes.iter().position(|node| node.id() == node.leader()).unwrap();
        let follower = &nodes[(leader + 1) % 3];
        follower.execute(9).await.unwrap();
        let client = paxos::connect::<Counter>(cluster.settings(leader)).await.unwrap();
        let mut feeds = [client.feed().await.unwrap(), follower.feed::<u64>().await.unwrap()];
        let mut on_leader = nodes[leader].feed().await.unwrap();

        let session = follower.open_session(Duration::from_secs(600)).await.unwrap();
        for amount in 1..=4 {
            if amount == 3 {
                cluster.stop(leader).await;
            }
            let request = RequestNumber::new(amount);
            let name = SessionRequest { session, request, acknowledged_below: request };
            for _ in 0..2 {
                follower.execute_in_session(name, amount).await.unwrap();
            }
            let hidden = follower.execute_at(0).await.unwrap().slot;

            for feed in &mut feeds {
                let event = eventually("an event", async || feed.next().now_or_never()).await;
                assert_eq!(event.unwrap().command, amount);
                assert!(timeout(Duration::from_secs(5), feed.next()).await.is_err());
                assert!(feed.position().slot() > hidden);
            }
        }
        assert_eq!(next(&mut on_leader).await, Err(StreamEnd::Stopped));
    });
}

#[test]
fn state_and_feed_have_no_gap_and_no_overlap_under_load() {
    simulate(async {
        let cluster = patient_cluster(3);
        let nodes = start(&cluster).await;
        let client = paxos::connect::<Counter>(cluster.settings(0)).await.unwrap();
        let writing = async {
            for _ in 0..100 {
                nodes[1].execute_all(vec![1, 1]).await.unwrap();
            }
            nodes[1].execute(1000).await.unwrap();
        };
        let reading = async {
            let mut states = Vec::new();
            for group in [client.group(), nodes[2].group()].iter().cycle().take(40) {
                states.push(group.query_with_position(Total).await.unwrap());
            }
            states
        };

        for (mut total, position) in join(writing, reading).await.1 {
            let mut feed = client.feed_from(position);
            while total < 1000 {
                total += next(&mut feed).await.unwrap();
            }
            assert_eq!(total, 1200);
        }
    });
}

#[test]
fn stored_position_resumes_within_a_slot_and_across_pages_after_all_nodes_restart() {
    simulate(async {
        let cluster = patient_cluster(3);
        let nodes = start(&cluster).await;
        let mut commands = nodes[0].group().commands().await.unwrap();
        nodes[0].execute_all((1..=20_000).collect()).await.unwrap();
        let stored = commands.next().await.unwrap().position.to_string();

        start(&cluster).await;
        let client = paxos::connect::<Counter>(cluster.settings(2)).await.unwrap();
        let mut feed = client.feed_from(stored.parse().unwrap());
        for amount in 2..=20_000 {
            assert_eq!(next(&mut feed).await, Ok(amount));
        }
    });
}

#[test]
fn feed_uses_any_node_that_has_the_log_and_ends_when_none_has() {
    simulate(async {
        let cluster = patient_cluster(3);
        let nodes = start(&cluster).await;
        let (_, position) = nodes[0].query_with_position(Total).await.unwrap();
        nodes[0].execute(1).await.unwrap();

        for node in &nodes[..2] {
            trim(node).await;
        }
        let mut feed = nodes[0].feed_from(position);
        assert_eq!(next(&mut feed).await, Ok(1));

        trim(&nodes[2]).await;
        let client = paxos::connect::<Counter>(cluster.settings(0)).await.unwrap();
        let ended = next(&mut client.feed_from(position)).await;
        assert!(matches!(ended, Err(StreamEnd::Trimmed { .. })), "{ended:?}");

        nodes[0].execute(2).await.unwrap();
        assert_eq!(next(&mut client.feed_from(feed.position())).await, Ok(2));
    });
}

#[test]
fn position_from_before_a_restore_or_beyond_the_log_is_refused() {
    simulate(async {
        let cluster = patient_cluster(1);
        let scratch = Scratch::new();
        let file = scratch.path().join("backup");
        let node = start(&cluster).await.remove(0);
        node.execute(1).await.unwrap();
        node.node().unwrap().export(&file).await.unwrap();
        let client = paxos::connect::<Counter>(cluster.settings(0)).await.unwrap();
        let mut feed = client.feed().await.unwrap();

        let body = format!("p1.{:x}.0.0.{}.0", node.cluster().unwrap().bits(), u64::MAX);
        let forged: FeedPosition =
            format!("{body}.{:08x}", crc32c::crc32c(body.as_bytes())).parse().unwrap();
        assert_eq!(next(&mut client.feed_from(forged)).await, Err(StreamEnd::OtherLog));

        cluster.stop(0).await;
        fs::remove_dir_all(cluster.dir(0)).unwrap();
        let address = &cluster.settings(0).peers[0];
        paxos::service::restore(&Backup::open(&file).unwrap(), &cluster.dir(0), address).unwrap();
        let node = start(&cluster).await.remove(0);
        assert_eq!(next(&mut feed).await, Err(StreamEnd::Rejected(Rejection::ClusterReplaced)));
        assert_eq!(next(&mut node.feed_from(feed.position())).await, Err(StreamEnd::OtherLog));
    });
}

#[test]
fn feed_needs_the_programs_consent_and_reports_an_event_that_cannot_be_made() {
    simulate(async {
        let cluster = patient_cluster(1);
        let node = start_counters(&cluster).await.remove(0);
        let client = paxos::connect::<Counter>(cluster.settings(0)).await.unwrap();
        let (_, position) = client.query_with_position(Total).await.unwrap();
        node.execute_all(vec![1, 2]).await.unwrap();
        assert!(client.feed::<u64>().await.unwrap_err().to_string().contains("serve_feed"));
        let refusal = next(&mut client.feed_from(position)).await.unwrap_err();
        assert!(refusal.to_string().contains("serve_feed"), "{refusal}");

        node.serve_feed(|amount| Some(1 / (2 - amount)));
        let mut feed = client.feed_from(position);
        assert_eq!(next(&mut feed).await, Ok(1));
        assert!(next(&mut feed).await.unwrap_err().to_string().contains("divide by zero"));
        let mistyped = client.feed_from::<String>(position).next().await;
        assert!(matches!(mistyped, Err(StreamEnd::Undecodable { .. })), "{mistyped:?}");
    });
}

#[test]
fn stored_position_resumes_behind_the_snapshots_from_which_all_nodes_have_restarted() {
    simulate(async {
        let cluster = patient_cluster(3);
        let nodes = start(&cluster).await;
        let (_, position) = nodes[0].query_with_position(Total).await.unwrap();
        nodes[0].execute(1).await.unwrap();
        for node in &nodes {
            node.read(|_| ()).await.unwrap();
            node.node().unwrap().snapshot().await.unwrap();
        }

        let nodes = start(&cluster).await;
        assert_eq!(next(&mut nodes[0].feed_from(position)).await, Ok(1));
    });
}

#[test]
fn query_that_waits_for_a_restored_node_gets_a_position_above_the_floor() {
    simulate(async {
        let cluster = patient_cluster(1);
        let scratch = Scratch::new();
        let file = scratch.path().join("backup");
        let node = start(&cluster).await.remove(0);
        node.execute(1).await.unwrap();
        node.node().unwrap().export(&file).await.unwrap();
        cluster.stop(0).await;
        fs::remove_dir_all(cluster.dir(0)).unwrap();
        let address = &cluster.settings(0).peers[0];
        paxos::service::restore(&Backup::open(&file).unwrap(), &cluster.dir(0), address).unwrap();

        let node = cluster.open(0, Counter::default()).await.unwrap();
        node.serve_queries::<Total>();
        node.serve_feed(Some);
        let (_, position) = node.query_with_position(Total).await.unwrap();
        node.execute(2).await.unwrap();
        assert_eq!(next(&mut node.feed_from(position)).await, Ok(2));
    });
}

#[test]
fn function_gets_the_level_of_each_command_also_later_and_after_a_restart() {
    simulate(async {
        let cluster = patient_cluster(3);
        let first = start(&cluster).await.remove(0);
        let (_, before) = first.query_with_position(Total).await.unwrap();
        first.execute(1).await.unwrap();
        let upgrade = async || {
            let nodes = cluster.start(|| Release::<1>(0)).await.unwrap();
            for node in &nodes {
                node.serve_feed_with_level(|amount, level| Some(amount + 10 * u64::from(level)));
            }
            nodes
        };

        let nodes = upgrade().await;
        nodes[0].execute(2).await.unwrap();
        let raise = async || nodes[0].node()?.raise_level(1).await.ok();
        eventually("the raise", raise).await;
        let after = nodes[0].feed::<u64>().await.unwrap().position();
        nodes[0].execute(3).await.unwrap();
        let mut feed = nodes[1].feed_from(before);
        for event in [1, 2, 13] {
            assert_eq!(next(&mut feed).await, Ok(event));
        }

        for node in &nodes {
            node.read(|_| ()).await.unwrap();
            node.node().unwrap().snapshot().await.unwrap();
        }
        let node = upgrade().await.remove(0);
        assert_eq!(next(&mut node.feed_from(after)).await, Ok(13));
        let unknown = next(&mut node.feed_from(before)).await;
        assert!(matches!(unknown, Err(StreamEnd::Trimmed { .. })), "{unknown:?}");
    });
}

/// Sends a command twice in a session, so that the log has a duplicate.
async fn execute_twice<A: AppType<Request = u64>>(group: &Group<A>, command: u64) {
    let session = group.open_session(Duration::from_secs(600)).await.unwrap();
    let request = RequestNumber::new(1);
    let name = SessionRequest { session, request, acknowledged_below: request };
    for _ in 0..2 {
        group.execute_in_session(name, command).await.unwrap();
    }
}

#[test]
fn feed_resumes_before_a_duplicate_and_a_raise_after_snapshots_and_two_rollouts() {
    simulate(async {
        let cluster = patient_cluster(3);
        let first = start(&cluster).await.remove(0);
        let (_, position) = first.query_with_position(Total).await.unwrap();
        execute_twice(&first.group(), 1).await;
        let roll_out = async || {
            let mut nodes = Vec::new();
            for index in 0..3 {
                let node = cluster.restart(index, Release::<1>(0)).await.unwrap();
                node.serve_feed_with_level(|amount, level| Some(amount + 10 * u64::from(level)));
                nodes.push(node);
            }
            nodes
        };

        let nodes = roll_out().await;
        eventually("the raise", async || nodes[0].node()?.raise_level(1).await.ok()).await;
        execute_twice(&nodes[0].group(), 2).await;
        for node in &nodes {
            node.read(|_| ()).await.unwrap();
            node.node().unwrap().snapshot().await.unwrap();
        }

        roll_out().await;
        let node = roll_out().await.remove(0);
        node.execute(3).await.unwrap();
        let mut feed = node.feed_from(position);
        for event in [1, 12, 13] {
            assert_eq!(next(&mut feed).await, Ok(event));
        }
    });
}

#[test]
fn metric_shows_the_age_of_the_oldest_command_once_the_log_is_trimmed() {
    simulate(async {
        let cluster = patient_cluster(3);
        let node = start_counters(&cluster).await.remove(0);
        let history = async || {
            sleep(Duration::from_secs(10)).await;
            let page = node.prometheus();
            let (_, rest) = page.split_once("\npaxos_feed_history_seconds ")?;
            rest.lines().next()?.parse::<f64>().ok()
        };
        assert_eq!(history().await, None);
        node.serve_feed(Some);
        node.execute(1).await.unwrap();
        assert!(history().await.unwrap().is_infinite());

        let snapshot = node.node().unwrap().snapshot().await.unwrap();
        node.execute(2).await.unwrap();
        sleep(Duration::from_secs(20)).await;
        node.node().unwrap().trim(Some(snapshot.slot)).await.unwrap();
        let seconds = history().await.unwrap();
        assert!((29.0..=31.0).contains(&seconds), "{seconds}");
    });
}

#[test]
fn consumers_whose_pages_exceed_the_room_of_their_link_get_every_event() {
    const EVENT_BYTES: usize = 900_000;

    simulate(async {
        let cluster = patient_cluster(1);
        let node = start_counters(&cluster).await.remove(0);
        node.serve_feed(|amount| Some((amount, "x".repeat(EVENT_BYTES))));
        let mut positions = Vec::new();
        for amount in 0..5 {
            positions.push((amount, node.query_with_position(Total).await.unwrap().1));
            node.execute(amount).await.unwrap();
        }

        let client = paxos::connect::<Counter>(cluster.settings(0)).await.unwrap();
        let resume = async |(amount, position)| {
            let event = client.feed_from::<(u64, String)>(position).next().await.unwrap().command;
            assert_eq!((event.0, event.1.len()), (amount, EVENT_BYTES));
        };
        timeout(PATIENCE, join_all(positions.into_iter().map(resume))).await.unwrap();
    });
}

/// A set of numbers, which refuses one that it has. Each level has a migration.
struct Numbers<const LEVEL: u32 = 0>;

const NUMBERS: Table<u64, ()> = Table::new("numbers");

const MOVED: Table<u64, ()> = Table::new("moved");
const KEEP: &dyn Migration = &ForEachRow::new("keep", 1, NUMBERS, |tx, number, ()| {
    tx.insert(NUMBERS, &number, &());
});
const DROP_ONE: &dyn Migration = &ForEachRow::new("drop_one", 2, NUMBERS, |tx, number, ()| {
    if number == 1 {
        tx.remove(NUMBERS, &number);
    }
});
const MOVE: &dyn Migration =
    &MoveRows::new("move", 3, NUMBERS, MOVED, |number, ()| (number + 100, ()));
const MIGRATIONS: &[&dyn Migration] = &[KEEP, DROP_ONE, MOVE];

impl<const LEVEL: u32> TableApp for Numbers<LEVEL> {
    type Command = u64;
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&NUMBERS, &MOVED];
    const LEVEL: u32 = LEVEL;
    const MIGRATIONS: &[&dyn Migration] = MIGRATIONS.split_at(LEVEL as usize).0;

    fn apply(tx: &mut Transaction, _: &Context, number: u64) -> Result<(), ()> {
        if tx.contains(NUMBERS, &number) {
            return Err(());
        }
        tx.insert(NUMBERS, &number, &());
        Ok(())
    }
}

#[derive(Deserialize, Serialize)]
struct All;

impl Query<View> for All {
    type Answer = Vec<u64>;

    fn answer(self, view: &View) -> Vec<u64> {
        view.range(NUMBERS, ..).map(|(number, ())| number).collect()
    }
}

/// Restarts the nodes one at a time.
async fn roll_out<const LEVEL: u32>(cluster: &TestCluster) -> Vec<AppNode<Tables<Numbers<LEVEL>>>> {
    let mut nodes = Vec::new();
    for index in 0..3 {
        let node = cluster.restart_tables::<Numbers<LEVEL>>(index).await.unwrap();
        node.serve_feed(Some);
        nodes.push(node);
    }
    nodes
}

#[test]
fn failed_command_is_no_event_also_after_snapshots_and_restarts() {
    simulate(async {
        let cluster = patient_cluster(3);
        cluster.start_tables::<Numbers>().await.unwrap();
        let nodes = roll_out::<0>(&cluster).await;
        let position = nodes[0].feed::<u64>().await.unwrap().position();
        nodes[0].execute_all(vec![1, 1, 2]).await.unwrap();
        for node in &nodes {
            assert_eq!(node.execute(2).await, Ok(Err(())));
            node.node().unwrap().snapshot().await.unwrap();
        }
        nodes[0].execute_all(vec![1, 3]).await.unwrap();

        let check = async |nodes: Vec<AppNode<Tables<Numbers>>>| {
            let mut feed = nodes[0].feed_from(position);
            for number in [1, 2, 3] {
                assert_eq!(next(&mut feed).await, Ok(number));
            }
        };
        check(nodes).await;
        check(roll_out::<0>(&cluster).await).await;
    });
}

/// Rolls out a release, and runs its migration.
async fn migrate<const LEVEL: u32>(cluster: &TestCluster) -> AppNode<Tables<Numbers<LEVEL>>> {
    let node = roll_out::<LEVEL>(cluster).await.remove(0);
    eventually("the raise", async || node.node()?.raise_level(LEVEL).await.ok()).await;
    let has_ended = |view: &View| view.has_migrated(MIGRATIONS[LEVEL as usize - 1]);
    eventually("the migration", async || node.read(has_ended).await.ok()?.then_some(())).await;
    node
}

#[test]
fn feed_ends_only_where_a_migration_has_changed_rows() {
    simulate(async {
        let cluster = patient_cluster(3);
        let first = cluster.start_tables::<Numbers>().await.unwrap().remove(0);
        first.serve_feed(Some);
        let position = first.feed::<u64>().await.unwrap().position();
        first.execute(1).await.unwrap().unwrap();
        let client = paxos::connect::<Tables<Numbers>>(cluster.settings(0)).await.unwrap();
        let assert_ends = async |feed: &mut CommandStream<u64>| {
            let ended = next(feed).await;
            assert!(matches!(ended, Err(StreamEnd::Trimmed { .. })), "{ended:?}");
        };

        let mut feed = client.feed_from(position);
        migrate::<1>(&cluster).await.execute(2).await.unwrap().unwrap();
        assert_eq!([next(&mut feed).await, next(&mut feed).await], [Ok(1), Ok(2)]);

        let node = migrate::<2>(&cluster).await;
        let mut later = client.feed().await.unwrap();
        node.execute(3).await.unwrap().unwrap();
        assert_ends(&mut feed).await;
        let node = roll_out::<2>(&cluster).await.remove(0);
        assert_ends(&mut node.feed_from(feed.position())).await;

        migrate::<3>(&cluster).await;
        assert_eq!(next(&mut later).await, Ok(3));
        assert_ends(&mut later).await;
    });
}

#[test]
fn created_group_resumes_after_a_rollout_before_more_failures_than_its_tables_store() {
    simulate(async {
        let cluster = patient_cluster(3);
        let open = |settings| async {
            let kinds = Kinds::new().tables::<Numbers>("numbers");
            let kinds = kinds.feed::<Tables<Numbers>, u64>(Some);
            let node = paxos::Opener::new(settings).kinds(kinds).app(Counter(0)).await?;
            Ok(paxos::Service::clone(&node))
        };
        let mut nodes = cluster.start_with(open).await.unwrap();
        let id = GroupId::new(1);
        eventually("a group", async || nodes[0].host().create(id, "numbers").await.ok()).await;
        let group = nodes[0].host().group::<Tables<Numbers>>(id).await.unwrap();
        let position = group.feed::<u64>().await.unwrap().position();
        execute_twice(&group, 1).await;
        group.execute_all(vec![2; 4200]).await.unwrap();

        for (index, node) in nodes.iter_mut().enumerate() {
            let replica = node.host().running_node::<Tables<Numbers>>(id).unwrap();
            let local = node.host().group::<Tables<Numbers>>(id).await.unwrap();
            local.read(|_| ()).await.unwrap();
            replica.snapshot().await.unwrap();
            drop(replica);
            *node = cluster.restart_with(index, open).await.unwrap();
        }

        let group = nodes[0].host().group::<Tables<Numbers>>(id).await.unwrap();
        group.execute(3).await.unwrap().unwrap();
        let mut feed = group.feed_from(position);
        for number in [1, 2, 3] {
            assert_eq!(next(&mut feed).await, Ok(number));
        }
    });
}

#[test]
fn created_group_on_tables_is_followed_from_anywhere_and_only_by_its_own_positions() {
    simulate(async {
        let mut cluster = patient_cluster(3);
        cluster.settings_mut().group_replicas = 1;
        let open = |settings| async {
            let kinds = Kinds::new().tables::<Numbers>("open").tables::<Numbers>("closed");
            let kinds = kinds.internal("closed").queries::<Tables<Numbers>, All>();
            let kinds = kinds.feed::<Tables<Numbers>, u64>(Some);
            let node = paxos::Opener::new(settings).kinds(kinds).app(Counter(0)).await?;
            Ok(paxos::Service::clone(&node))
        };
        let nodes = cluster.start_with(open).await.unwrap();
        let [id, other] = [1, 2].map(GroupId::new);
        for (id, kind) in [(id, "open"), (other, "closed")] {
            eventually("a group", async || nodes[0].host().create(id, kind).await.ok()).await;
        }

        let client = paxos::connect_host(cluster.settings(0)).await.unwrap();
        let mut groups = vec![client.group::<Tables<Numbers>>(id).await.unwrap()];
        for node in &nodes {
            groups.push(node.host().group(id).await.unwrap());
        }
        for (group, number) in groups.iter().zip(0..) {
            let (numbers, position) = group.query_with_position(All).await.unwrap();
            assert_eq!(numbers, (0..number).collect::<Vec<_>>());
            group.execute_all(vec![number, number]).await.unwrap();

            let mut feed = group.feed_from::<u64>(position);
            assert_eq!(next(&mut feed).await, Ok(number));
            assert!(timeout(Duration::from_secs(1), feed.next()).await.is_err(), "it has failed");
        }

        let closed = nodes[0].host().group::<Tables<Numbers>>(other).await.unwrap();
        let foreign = closed.feed::<u64>().await.unwrap().position();
        assert_eq!(next(&mut groups[0].feed_from(foreign)).await, Err(StreamEnd::OtherLog));

        let mut feed = groups[0].feed().await.unwrap();
        let retiring = async {
            sleep(Duration::from_secs(1)).await;
            nodes[0].host().retire(id).await.unwrap();
        };
        let (ended, ()) = join(next(&mut feed), retiring).await;
        assert_eq!(ended, Err(StreamEnd::Rejected(Rejection::RetiredGroup)));
        let refused = groups[0].feed::<u64>().await.unwrap_err();
        assert_eq!(refused, ClientError::Rejected(Rejection::RetiredGroup));
    });
}
