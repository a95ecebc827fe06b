//! Groups that are created at any point in the life of a migration, and builds that differ.

use std::cell::Cell;

use futures::future::join_all;
use paxos::operations::admin::Request;
use paxos::sim::ask_node;
use paxos::sim::simulate;
use paxos::tables::{
    AnyTable, ForEachRow, Migration, Retired, Table, TableApp, Tables, Transaction,
};
use paxos::{AppNode, Context, GroupId, Kinds, Opener, StateDir, TestCluster};
use testkit::{PATIENCE, eventually, until_within};
use tokio::time::{sleep, timeout};

use super::cluster::{assert_mentions, cause};
use super::hotel::AUDIT_TIME;

const GROUP: GroupId = GroupId::new(1);
const COUNTS: Table<u8, u32> = Table::new("counts");
const DOUBLE: &dyn Migration =
    &ForEachRow::new("double", 10, COUNTS, |tx, key, count| tx.insert(COUNTS, &key, &(count * 2)));
const TRIPLE: &dyn Migration =
    &ForEachRow::new("double", 10, COUNTS, |tx, key, count| tx.insert(COUNTS, &key, &(count * 3)));

const INCREMENT: &dyn Migration = &ForEachRow::new("increment", 10, COUNTS, |tx, key, count| {
    tx.insert(COUNTS, &key, &(count + 1));
});

const FIRST: u8 = 0;
const DOUBLING: u8 = 1;
/// Another build of the same source.
const REBUILT: u8 = 2;
/// A build with another function under the same name.
const TRIPLING: u8 = 3;
const RETIRING: u8 = 4;

thread_local! {
    /// Makes `RETIRING` leave out its entry.
    static IS_UNLISTED: Cell<bool> = const { Cell::new(false) };
    /// Puts `INCREMENT` before the migration of the other releases.
    static HAS_TWO: Cell<bool> = const { Cell::new(false) };
}

/// Each release counts as a build.
struct Counts<const RELEASE: u8>;

type Host<const RELEASE: u8> = AppNode<Tables<Counts<RELEASE>>>;

impl<const RELEASE: u8> TableApp for Counts<RELEASE> {
    type Command = (u8, u32);
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&COUNTS];

    fn apply(tx: &mut Transaction, _: &Context, (key, count): (u8, u32)) -> Result<(), ()> {
        tx.insert(COUNTS, &key, &count);
        Ok(())
    }

    fn level() -> u32 {
        if RELEASE == FIRST { 0 } else { 10 }
    }

    fn migrations() -> Vec<&'static dyn Migration> {
        let own = match RELEASE {
            FIRST => return Vec::new(),
            RETIRING if IS_UNLISTED.get() => return Vec::new(),
            RETIRING => const { &Retired::new("double", 10) },
            TRIPLING => TRIPLE,
            _ => DOUBLE,
        };
        HAS_TWO.get().then_some(INCREMENT).into_iter().chain([own]).collect()
    }
}

async fn start<const RELEASE: u8>(cluster: &TestCluster, index: usize) -> Host<RELEASE> {
    start_with_kind::<RELEASE, RELEASE>(cluster, index).await
}

/// Starts a node whose created groups have the app of another release than its main group.
async fn start_with_kind<const RELEASE: u8, const KIND: u8>(
    cluster: &TestCluster,
    index: usize,
) -> Host<RELEASE> {
    let kinds = Kinds::new().tables::<Counts<KIND>>("counts");
    let opener = Opener::new(cluster.settings(index)).kinds(kinds);
    let node = opener.tables::<Counts<RELEASE>>().await.unwrap();
    timeout(PATIENCE, node.ready()).await.unwrap().unwrap();
    node
}

async fn found<const RELEASE: u8>() -> (TestCluster, Vec<Host<RELEASE>>) {
    let cluster = TestCluster::new(3).unwrap();
    let nodes = join_all((0..3).map(|index| start(&cluster, index))).await;
    (cluster, nodes)
}

async fn replace<const OLD: u8, const NEW: u8>(
    cluster: &TestCluster,
    index: usize,
    node: &Host<OLD>,
) -> Host<NEW> {
    node.shutdown().await.unwrap();
    start(cluster, index).await
}

async fn create_with_a_row<const RELEASE: u8>(node: &Host<RELEASE>) {
    eventually("a group", async || node.host().create(GROUP, "counts").await.ok()).await;
    let write = async || {
        let group = node.host().group::<Tables<Counts<RELEASE>>>(GROUP).await.ok()?;
        group.execute((1, 7)).await.ok()
    };
    eventually("a write", write).await.unwrap();
}

/// Checks that the node's replica has the row, is past the migration and agrees with the others.
async fn assert_needs_no_migration<const RELEASE: u8>(node: &Host<RELEASE>) {
    let read = async || {
        let group = node.host().group::<Tables<Counts<RELEASE>>>(GROUP).await.ok()?;
        group
            .read(|view| (view.level(), view.has_migrated(DOUBLE), view.get(COUNTS, &1)))
            .await
            .ok()
    };
    assert_eq!(eventually("a read", read).await, (10, true, Some(7)));

    sleep(AUDIT_TIME).await;
    assert!(!node.prometheus().contains("divergence_alarm"));
}

/// **W7** A new group on tables records in its log that it needs no migration up to its first level.
#[test]
fn w7_group_that_is_created_without_one_host_needs_no_retired_migration() {
    simulate(async {
        let (cluster, nodes) = found::<RETIRING>().await;
        nodes[2].shutdown().await.unwrap();
        create_with_a_row(&nodes[0]).await;

        assert_needs_no_migration(&nodes[0]).await;
        assert_needs_no_migration(&start::<RETIRING>(&cluster, 2).await).await;
    });
}

#[test]
#[ignore = "slow"]
fn group_that_is_created_while_a_migration_retires_runs_under_both_releases() {
    simulate(async {
        let (cluster, old) = found::<DOUBLING>().await;
        let new: Host<RETIRING> = replace(&cluster, 0, &old[0]).await;
        create_with_a_row(&new).await;
        assert_needs_no_migration(&new).await;
        assert_needs_no_migration(&old[1]).await;

        let rolled_back: Host<DOUBLING> = replace(&cluster, 0, &new).await;
        assert_needs_no_migration(&rolled_back).await;
        let upgraded: Host<RETIRING> = replace(&cluster, 1, &old[1]).await;
        assert_needs_no_migration(&upgraded).await;
    });
}

#[test]
#[ignore = "slow"]
fn group_that_never_knew_a_migration_is_rolled_back_to_the_release_that_has_it() {
    simulate(async {
        IS_UNLISTED.set(true);
        let cluster = TestCluster::new(3).unwrap();
        let starts = (0..3).map(|index| start_with_kind::<DOUBLING, RETIRING>(&cluster, index));
        let new = join_all(starts).await;
        let host = new[0].host();
        eventually("a group", async || host.create(GROUP, "counts").await.ok()).await;
        let group = host.group::<Tables<Counts<RETIRING>>>(GROUP).await.unwrap();
        group.execute((1, 7)).await.unwrap().unwrap();

        let rolled_back: Host<DOUBLING> = replace(&cluster, 0, &new[0]).await;
        assert_needs_no_migration(&rolled_back).await;
    });
}

/// The silent founder might run a release that ignores the record, so the group gets none.
#[test]
#[ignore = "slow"]
fn group_without_a_record_runs_but_is_not_raised_past_a_migration_automatically() {
    simulate(async {
        IS_UNLISTED.set(true);
        let mut cluster = TestCluster::new(3).unwrap();
        let starts = (0..3).map(|index| start_with_kind::<RETIRING, FIRST>(&cluster, index));
        let first = join_all(starts).await;
        first[2].shutdown().await.unwrap();

        let host = first[0].host();
        eventually("a group", async || host.create(GROUP, "counts").await.ok()).await;
        let group = host.group::<Tables<Counts<FIRST>>>(GROUP).await.unwrap();
        group.execute((1, 7)).await.unwrap().unwrap();
        sleep(AUDIT_TIME).await;

        join_all(first[..2].iter().map(|node| node.shutdown())).await;
        let unlisted = join_all((0..3).map(|index| start::<RETIRING>(&cluster, index))).await;
        join_all(unlisted.iter().map(|node| node.shutdown())).await;

        IS_UNLISTED.set(false);
        cluster.settings_mut().auto_raise = true;
        let retiring = join_all((0..3).map(|index| start::<RETIRING>(&cluster, index))).await;
        let refuses = |node: &Host<RETIRING>| node.prometheus().contains("raise_refused");
        until_within(PATIENCE, "the warning", || retiring.iter().any(refuses)).await;
        let leader = retiring.iter().find(|node| refuses(node)).unwrap();
        let health = ask_node(leader.probes(), &Request::Health).await;
        assert_mentions(&format!("{health:?}"), "run `paxosctl raise` for it");

        let group = retiring[0].host().group::<Tables<Counts<RETIRING>>>(GROUP).await.unwrap();
        let seen = group.read(|view| (view.level(), view.get(COUNTS, &1))).await.unwrap();
        assert_eq!(seen, (0, Some(7)));
    });
}

#[test]
fn main_group_that_has_stored_no_command_cannot_skip_a_migration() {
    let dir = tempfile::tempdir().unwrap();
    let dir = StateDir::unmanaged(dir.path());
    Tables::<Counts<FIRST>>::open(&dir).unwrap();

    assert_mentions(&Tables::<Counts<RETIRING>>::open(&dir).unwrap_err(), "has retired");
    Tables::<Counts<DOUBLING>>::open(&dir).unwrap();
}

/// Raises two nodes of one build and a third of `OTHER`, which have one row.
async fn raise_beside<const OTHER: u8>() -> (TestCluster, [Host<DOUBLING>; 2], Host<OTHER>) {
    let (cluster, old) = found::<FIRST>().await;
    old[0].execute((1, 7)).await.unwrap().unwrap();

    let nodes = [replace(&cluster, 0, &old[0]).await, replace(&cluster, 1, &old[1]).await];
    let other = replace(&cluster, 2, &old[2]).await;
    eventually("the raise", async || nodes[0].node()?.raise_level(10).await.ok()).await;
    (cluster, nodes, other)
}

async fn count<const RELEASE: u8>(node: &Host<RELEASE>) -> Option<u32> {
    node.read(|view| view.get(COUNTS, &1)).await.ok()?
}

#[test]
fn migration_runs_on_separate_builds_of_one_function() {
    simulate(async {
        let (_cluster, _nodes, rebuilt) = raise_beside::<REBUILT>().await;
        eventually("the new row", async || count(&rebuilt).await.filter(|count| *count == 14))
            .await;
    });
}

#[test]
#[ignore = "slow"]
fn migration_changes_no_row_while_two_builds_give_other_results() {
    simulate(async {
        let (cluster, nodes, other) = raise_beside::<TRIPLING>().await;
        let causes = || {
            let of_others = nodes.iter().map(|node| cause(node, "migration_waiting"));
            of_others.chain([cause(&other, "migration_waiting")]).flatten()
        };
        until_within(PATIENCE, "the warning", || causes().any(|cause| cause.contains("differ")))
            .await;
        assert_eq!([count(&nodes[0]).await, count(&other).await], [Some(7); 2]);

        let corrected: Host<REBUILT> = replace(&cluster, 2, &other).await;
        eventually("the new row", async || count(&corrected).await.filter(|count| *count == 14))
            .await;
    });
}

#[test]
#[ignore = "slow"]
fn agreement_on_one_migration_lets_no_step_of_the_next_pass() {
    simulate(async {
        HAS_TWO.set(true);
        let (_cluster, nodes, other) = raise_beside::<TRIPLING>().await;
        eventually("the first one", async || count(&other).await.filter(|count| *count != 7)).await;

        sleep(AUDIT_TIME).await;
        assert_eq!([count(&nodes[0]).await, count(&other).await], [Some(8); 2]);
        assert!(!other.prometheus().contains("divergence_alarm"));
    });
}
