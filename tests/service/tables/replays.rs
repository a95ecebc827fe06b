//! Replicas that replay commands with another release than the one that first applied them.

use std::cell::Cell;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use paxos::operations::admin::{Answer, Request};
use paxos::sim::ask_node;
use paxos::sim::simulate;
use paxos::tables::{AnyTable, Table, TableApp, Tables, Transaction};
use paxos::{
    AppNode, ClientError, Consistency, Context, GroupId, Kinds, Opener, Rejection, ServiceError,
    Slot, TestCluster,
};
use paxos_env::fs;
use scratch_space::{Scratch, copy_files};
use serde::{Deserialize, Serialize};
use testkit::{PATIENCE, eventually, until_within};
use tokio::time::{Instant, sleep, timeout};

const ORDERS: Table<u64, Status> = Table::new("orders");
/// The index of open orders, in the table that it leaves and in the one that it moves to.
const OLD_INDEX: Table<u64, ()> = Table::new("open");
const NEW_INDEX: Table<(u8, u64), ()> = Table::new("open-by-shop");

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
enum Status {
    Open,
    Expired,
    Paid,
}

#[derive(Deserialize, Serialize)]
enum Command {
    Place(u64),
    /// Expires the orders in the index.
    Expire,
    Pay(u64),
    MoveIndex,
    Redeem(Coupon),
}

thread_local! {
    /// Whether the running release can decode a coupon.
    static READS_COUPONS: Cell<bool> = const { Cell::new(true) };
}

#[derive(Deserialize, Serialize)]
#[serde(try_from = "u8")]
struct Coupon(u8);

impl TryFrom<u8> for Coupon {
    type Error = &'static str;

    fn try_from(percent: u8) -> Result<Self, Self::Error> {
        READS_COUPONS.get().then_some(Self(percent)).ok_or("coupons have ended")
    }
}

/// The first release has both indexes. The others have removed the old table, and the last one fails
/// on the command that emptied it.
struct Shop<const RELEASE: u8>;

const FIRST: u8 = 0;
const NEXT: u8 = 1;
const STRICT: u8 = 2;
/// Has another type of orders, and so cannot read the stored ones.
const RETYPED: u8 = 3;
const RETYPED_ORDERS: Table<u64, u8> = Table::new("orders");

impl<const RELEASE: u8> TableApp for Shop<RELEASE> {
    type Command = Command;
    type Reply = ();
    type Error = Status;
    const TABLES: &[&dyn AnyTable] = match RELEASE {
        FIRST => &[&ORDERS, &OLD_INDEX, &NEW_INDEX],
        RETYPED => &[&RETYPED_ORDERS, &NEW_INDEX],
        _ => &[&ORDERS, &NEW_INDEX],
    };

    fn apply(tx: &mut Transaction, _: &Context, command: Command) -> Result<(), Status> {
        match command {
            _ if RELEASE == RETYPED => tx.insert(RETYPED_ORDERS, &1, &0),
            Command::Place(id) => {
                tx.insert(ORDERS, &id, &Status::Open);
                if RELEASE == FIRST {
                    tx.insert(OLD_INDEX, &id, &());
                }
            }
            Command::Expire if RELEASE == FIRST => {
                for (id, ()) in tx.range(OLD_INDEX, ..).collect::<Vec<_>>() {
                    tx.insert(ORDERS, &id, &Status::Expired);
                }
            }
            Command::Pay(id) => match tx.get(ORDERS, &id) {
                Some(Status::Open) | None => tx.insert(ORDERS, &id, &Status::Paid),
                Some(status) => return Err(status),
            },
            Command::MoveIndex if RELEASE != NEXT => {
                for (id, ()) in tx.range(OLD_INDEX, ..).collect::<Vec<_>>() {
                    tx.remove(OLD_INDEX, &id);
                    tx.insert(NEW_INDEX, &(0, id), &());
                }
            }
            Command::Expire | Command::MoveIndex | Command::Redeem(_) => {}
        }
        Ok(())
    }
}

type ShopNode<const RELEASE: u8> = AppNode<Tables<Shop<RELEASE>>>;

/// Leaves order 1 expired and the old table empty. A later release would leave the order paid.
fn history() -> Vec<Command> {
    vec![Command::Place(1), Command::Expire, Command::Pay(1), Command::MoveIndex]
}

/// Starts the first release, and waits until its replicas have recorded its history.
async fn with_history(cluster: &TestCluster) -> Vec<ShopNode<FIRST>> {
    let nodes = cluster.start_tables::<Shop<FIRST>>().await.unwrap();
    nodes[0].execute_all(history()).await.unwrap();
    sleep(Duration::from_secs(2)).await;
    nodes
}

async fn upgraded<const RELEASE: u8>(cluster: &TestCluster) -> Vec<ShopNode<RELEASE>> {
    with_history(cluster).await;
    let mut nodes = Vec::new();
    for index in 0..3 {
        nodes.push(cluster.restart_tables(index).await.unwrap());
    }
    nodes
}

async fn wipe(cluster: &TestCluster, index: usize) {
    cluster.stop(index).await;
    fs::remove_dir_all(cluster.dir(index)).unwrap();
}

/// Stops nodes, and leaves their files as they were while they ran.
pub(super) async fn kill(cluster: &TestCluster, indexes: &[usize]) {
    let scratch = Scratch::new();
    let copy = |index: usize| scratch.path().join(index.to_string());
    for index in indexes {
        copy_files(&cluster.dir(*index), &copy(*index));
    }

    join_all(indexes.iter().map(|index| wipe(cluster, *index))).await;
    for index in indexes {
        fs::rename(copy(*index), cluster.dir(*index)).unwrap();
    }
}

/// Kills nodes after `write`, and leaves the tables of the node `index` as they were before it. That is how
/// equal builds leave them, which do not sync before an answer.
pub(super) async fn kill_unsynced(
    cluster: &TestCluster,
    indexes: &[usize],
    index: usize,
    write: impl Future<Output = ()>,
) {
    let scratch = Scratch::new();
    let earlier = scratch.path().join("state");
    let state = cluster.dir(index).join("replica/state");
    copy_files(&state, &earlier);

    write.await;
    kill(cluster, indexes).await;
    fs::remove_dir_all(&state).unwrap();
    fs::rename(earlier, state).unwrap();
}

async fn status<const RELEASE: u8>(node: &ShopNode<RELEASE>) -> Result<Status, ClientError> {
    node.read(|view| view.get(ORDERS, &1).expect("the order was placed")).await
}

/// Checks the first answers that a node gives, to a read and to a command that are sent at once.
async fn assert_first_answers<const RELEASE: u8>(node: &ShopNode<RELEASE>) {
    let read = eventually("a read", async || status(node).await.ok());
    let reply = eventually("a reply", async || node.execute(Command::Pay(1)).await.ok());
    assert_eq!(tokio::join!(read, reply), (Status::Expired, Err(Status::Expired)));
}

fn has_alarm<const RELEASE: u8>(node: &ShopNode<RELEASE>) -> bool {
    node.prometheus().contains("divergence_alarm")
}

/// **H18** Tables that have started, or were copied other than by a repair, answer no read and take
/// no command until a verdict keeps them, or no peer can compare them.
#[test]
#[ignore = "slow"]
fn h18_wiped_node_that_replays_differently_is_rebuilt_before_it_answers() {
    simulate(async {
        for digest_slots in [1024, 2] {
            let mut cluster = TestCluster::new(3).unwrap();
            cluster.settings_mut().node.digest_slots = digest_slots;
            let mut nodes = upgraded::<NEXT>(&cluster).await;
            assert!(!nodes.iter().any(has_alarm));

            for (index, node) in nodes.iter_mut().enumerate() {
                wipe(&cluster, index).await;
                *node = cluster.open_tables(index).await.unwrap();
                let is_rebuilt_when_ready = async {
                    node.ready().await.unwrap();
                    node.node().unwrap().metrics().states_repaired == 1
                };
                assert!(tokio::join!(assert_first_answers(node), is_rebuilt_when_ready).1);
                assert!(has_alarm(node));
            }
        }
    });
}

#[test]
#[ignore = "slow"]
fn created_group_is_rebuilt_before_it_answers() {
    async fn open<const RELEASE: u8>(cluster: &TestCluster, index: usize) -> ShopNode<RELEASE> {
        let kinds = Kinds::new().tables::<Shop<RELEASE>>("shop");
        let node = Opener::new(cluster.settings(index)).kinds(kinds).tables().await.unwrap();
        node.ready().await.unwrap();
        node
    }

    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let id = GroupId::new(1);
        let old = join_all((0..3).map(|index| open::<FIRST>(&cluster, index))).await;
        eventually("a group", async || old[0].host().create(id, "shop").await.ok()).await;
        let group = old[0].host().group::<Tables<Shop<FIRST>>>(id).await.unwrap();
        group.execute_all(history()).await.unwrap();
        sleep(Duration::from_secs(2)).await;

        let mut nodes = Vec::new();
        for (index, node) in old.iter().enumerate() {
            node.shutdown().await.unwrap();
            if index == 2 {
                fs::remove_dir_all(cluster.dir(index)).unwrap();
            }
            nodes.push(open::<NEXT>(&cluster, index).await);
        }

        let group = nodes[2].host().group::<Tables<Shop<NEXT>>>(id).await.unwrap();
        assert_eq!(group.read(|view| view.get(ORDERS, &1)).await, Ok(Some(Status::Expired)));
        until_within(PATIENCE, "the alarm", || has_alarm(&nodes[2])).await;
    });
}

#[test]
#[ignore = "slow"]
fn h19_two_replays_do_not_outvote_the_tables_that_served() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let old = with_history(&cluster).await;
        kill(&cluster, &[1, 2]).await;
        for index in [1, 2] {
            fs::remove_file(cluster.dir(index).join("audit/0/digests")).unwrap();
            fs::remove_file(cluster.dir(index).join("audit/0/applied")).unwrap();
        }

        let opening = [1, 2].map(|index| cluster.open_tables::<Shop<NEXT>>(index));
        let nodes = try_join_all(opening).await.unwrap();
        join_all(nodes.iter().map(assert_first_answers)).await;
        assert_first_answers(&old[0]).await;
        assert!(nodes.iter().all(has_alarm) && !has_alarm(&old[0]));
    });
}

#[test]
#[ignore = "slow"]
fn confirmed_tables_outlast_a_dispute_and_the_replacement_of_a_lost_voter() {
    simulate(async {
        for restarts in [false, true] {
            let cluster = TestCluster::new(3).unwrap();
            let mut old = cluster.start_tables::<Shop<FIRST>>().await.unwrap();
            old[1].execute(Command::Pay(2)).await.unwrap().unwrap();
            sleep(Duration::from_secs(2)).await;
            cluster.stop(1).await;
            old[0].execute_all(history()).await.unwrap();
            sleep(Duration::from_secs(3)).await;

            wipe(&cluster, 2).await;
            let returned = cluster.open_tables::<Shop<NEXT>>(1).await.unwrap();
            let is_disputed = || returned.health().to_string().contains("keep-state");
            until_within(PATIENCE, "the dispute", is_disputed).await;
            if restarts {
                old[0] = cluster.open_tables(0).await.unwrap();
            }

            let joined = cluster.open_tables::<Shop<NEXT>>(2).await.unwrap();
            tokio::join!(assert_first_answers(&returned), assert_first_answers(&joined));
            assert_first_answers(&old[0]).await;
            assert!(!has_alarm(&old[0]));
        }
    });
}

/// Regression: the source dropped the image, because the receiver's log had passed its slot.
#[test]
#[ignore = "slow"]
fn slow_repair_of_a_voter_that_the_quorum_needs_ends_while_the_log_grows() {
    simulate(async {
        let mut cluster = TestCluster::new(3).unwrap();
        cluster.settings_mut().node.snapshot_receive_bytes_per_second = 2048;
        let old = cluster.start_tables::<Shop<FIRST>>().await.unwrap();
        old[1].execute_all((2..300).map(Command::Pay).collect::<Vec<_>>()).await.unwrap();
        sleep(Duration::from_secs(2)).await;
        cluster.stop(1).await;
        old[0].execute_all(history()).await.unwrap();
        sleep(Duration::from_secs(3)).await;

        cluster.stop(2).await;
        let returned = cluster.open_tables::<Shop<NEXT>>(1).await.unwrap();
        let is_disputed = || old[0].health().to_string().contains("`paxosctl dump DIR`");
        until_within(PATIENCE, "the dispute", is_disputed).await;
        let answer = ask_node(old[0].probes(), &Request::KeepState).await;
        assert!(matches!(answer, Ok(Answer::StateKept(_))));

        eventually("the repair", async || {
            sleep(Duration::from_millis(200)).await;
            old[0].execute(Command::Expire).await.ok()?.unwrap();
            (returned.node()?.metrics().states_repaired > 0).then_some(())
        })
        .await;
        assert_first_answers(&returned).await;
    });
}

#[test]
#[ignore = "slow"]
fn restarted_tables_are_not_replaced_while_an_absent_voter_could_decide() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let old = cluster.start_tables::<Shop<FIRST>>().await.unwrap();
        let next = cluster.restart_tables::<Shop<NEXT>>(2).await.unwrap();
        old[0].execute_all(history()).await.unwrap();
        assert_eq!(status(&old[1]).await, Ok(Status::Expired));

        // The faulty release goes on serving, because no check has followed the commands yet.
        tokio::join!(cluster.stop(0), cluster.stop(1));
        let restarted = cluster.open_tables::<Shop<FIRST>>(1).await.unwrap();
        until_within(PATIENCE, "a verdict", || {
            restarted.prometheus().contains("state_diverged") || has_alarm(&next)
        })
        .await;

        let returned = cluster.open_tables::<Shop<FIRST>>(0).await.unwrap();
        assert_first_answers(&returned).await;
        assert_first_answers(&restarted).await;
        assert!(!has_alarm(&restarted));
    });
}

/// **H20** Tables do not become durable while their replay has yet to reproduce the record, or has
/// changed it.
#[test]
#[ignore = "slow"]
fn h20_changed_replay_after_a_crash_of_all_nodes_is_refused_and_the_past_is_kept() {
    simulate(async {
        for size in [1, 3] {
            let mut cluster = TestCluster::new(size).unwrap();
            with_history(&cluster).await;
            let indexes = (0..size).collect::<Vec<_>>();
            kill(&cluster, &indexes).await;
            cluster.settings_mut().node.snapshot_slots = 1;

            let opening = indexes.iter().map(|index| cluster.open_tables::<Shop<NEXT>>(*index));
            for node in try_join_all(opening).await.unwrap() {
                let error = node.ready().await.unwrap_err();
                assert!(matches!(&error, ServiceError::ChangedReplay(why) if why.contains("`o")));
                assert_eq!(status(&node).await, Err(ClientError::Rejected(Rejection::Diverged)));
            }

            for node in cluster.start_tables::<Shop<FIRST>>().await.unwrap() {
                assert_first_answers(&node).await;
            }
        }
    });
}

#[test]
#[ignore = "slow"]
fn changed_replay_is_rebuilt_from_a_node_that_stopped_cleanly() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        with_history(&cluster).await;
        kill(&cluster, &[0, 1]).await;
        cluster.stop(2).await;

        let opening = (0..3).map(|index| cluster.open_tables::<Shop<NEXT>>(index));
        let nodes = try_join_all(opening).await.unwrap();
        join_all(nodes.iter().map(assert_first_answers)).await;
    });
}

#[test]
#[ignore = "slow"]
fn killed_node_keeps_its_tables_under_a_release_that_could_not_read_a_copy() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        with_history(&cluster).await;
        kill(&cluster, &[2]).await;

        let retyped = cluster.open_tables::<Shop<RETYPED>>(2).await.unwrap();
        sleep(Duration::from_secs(10)).await;
        assert!(retyped.health().to_string().contains("replaying the log changed"));

        let previous = cluster.restart_tables::<Shop<FIRST>>(2).await.unwrap();
        assert_first_answers(&previous).await;
        assert_eq!(previous.node().unwrap().metrics().snapshots_received, 0);
    });
}

#[test]
#[ignore = "slow"]
fn wiped_node_takes_a_copy_if_it_cannot_decode_an_old_command() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let nodes = with_history(&cluster).await;
        let redeem = async || {
            READS_COUPONS.set(true);
            nodes[0].execute(Command::Redeem(Coupon(5))).await.unwrap().unwrap();
            sleep(Duration::from_secs(2)).await;
            READS_COUPONS.set(false);
        };

        redeem().await;
        wipe(&cluster, 2).await;
        assert_first_answers(&cluster.restart_tables::<Shop<FIRST>>(2).await.unwrap()).await;

        // It has a record now.
        sleep(Duration::from_secs(2)).await;
        cluster.stop(2).await;
        redeem().await;
        let reason = match cluster.open_tables::<Shop<FIRST>>(2).await {
            Ok(node) => timeout(PATIENCE, node.stopped()).await.unwrap().to_string(),
            Err(error) => error.to_string(),
        };
        assert!(reason.contains("coupons have ended"), "{reason}");
    });
}

#[test]
#[ignore = "slow"]
fn wiped_node_takes_a_copy_if_an_old_command_names_a_removed_table() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let nodes = upgraded::<STRICT>(&cluster).await;
        wipe(&cluster, 2).await;
        let joined = cluster.restart_tables::<Shop<STRICT>>(2).await.unwrap();
        assert_first_answers(&joined).await;

        // No peer can apply it now.
        let error = nodes[0].execute(Command::MoveIndex).await.unwrap_err();
        assert!(matches!(error, ClientError::Rejected(Rejection::Panicked(_))), "{error}");
        assert!(error.to_string().contains("lists no table"), "{error}");
        assert_first_answers(&joined).await;
    });
}

#[test]
fn command_that_differs_between_releases_is_found_at_once() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let old = cluster.start_tables::<Shop<FIRST>>().await.unwrap();
        let next = cluster.restart_tables::<Shop<NEXT>>(2).await.unwrap();
        old[0].execute_all(history()).await.unwrap();

        until_within(Duration::from_secs(2), "the alarm", || has_alarm(&next)).await;
        assert_first_answers(&next).await;
    });
}

#[test]
#[ignore = "slow"]
fn node_without_peers_answers_a_local_read_after_half_of_the_timeout() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        with_history(&cluster).await;
        join_all((0..3).map(|index| cluster.stop(index))).await;

        let node = cluster.open_tables::<Shop<NEXT>>(0).await.unwrap();
        let began = Instant::now();
        let group = node.group();
        let read = group.read_with(Consistency::AtLeast(Slot::ZERO), |view| view.get(ORDERS, &1));
        assert_eq!(read.await, Ok(Some(Status::Expired)));
        assert!(began.elapsed() > cluster.settings(0).node.request_timeout / 4);
        assert!(!node.health().is_ready());
    });
}
