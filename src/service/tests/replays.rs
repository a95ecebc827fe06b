//! Restarts with a program that gives old commands another effect.

use futures::future::join_all;
use paxos_env::fs;
use scratch_space::{Scratch, copy_files};

use super::audits::{alarm, confirmed, one_answer, read, shared, until};
use super::disputes::keep_state;
use super::support::groups::{Counter, add, create, group, settled, sum_of};
use super::*;
use crate::service::{Kinds, Opener, ServiceError, TestCluster};
use crate::types::error::{ClientError, Rejection};
use crate::types::machine::StateDigest;

#[derive(Default, Deserialize, Serialize)]
struct Till<const PRICE: u64> {
    total: u64,
    has_digest: bool,
}

impl<const PRICE: u64> App for Till<PRICE> {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, _: &Context, (): ()) {
        self.total += PRICE;
    }

    fn digest(&self) -> Option<StateDigest> {
        self.has_digest.then_some(StateDigest((self.total + PRICE).into()))
    }
}

type Old = Till<1>;
type New = Till<2>;

async fn total<const PRICE: u64>(nodes: &[AppNode<Till<PRICE>>]) -> u64 {
    one_answer(nodes, |till| till.total).await
}

async fn sell_hundred(nodes: &[AppNode<Old>]) {
    nodes[0].execute_all(vec![(); 100]).await.unwrap();
    assert_eq!(total(nodes).await, 100);
}

async fn sold(size: usize) -> TestCluster {
    let cluster = TestCluster::new(size).unwrap();
    sell_hundred(&cluster.start(Old::default).await.unwrap()).await;
    cluster
}

async fn stop_all(cluster: &TestCluster, size: usize) {
    join_all((0..size).map(|index| cluster.stop(index))).await;
}

async fn open_new(cluster: &TestCluster, size: usize) -> Vec<AppNode<New>> {
    stop_all(cluster, size).await;
    join_all((0..size).map(async |index| cluster.open(index, New::default()).await.unwrap())).await
}

/// Waits for the verdict that nobody can repair the node, and checks that it gives no answer.
async fn refuses<A: App<Command = (), Reply = ()>>(node: &AppNode<A>, cause: &str) {
    until("the verdict", || shared(node).audit().unwrap().refusal().is_some()).await;
    until(cause, || node.health().to_string().contains(cause)).await;

    let refusal = Err(ClientError::Rejected(Rejection::Diverged));
    assert_eq!(node.execute(()).await, refusal);
    assert_eq!(node.read(|_| ()).await, refusal);
}

fn record_path(cluster: &TestCluster, index: usize) -> PathBuf {
    cluster.dir(index).join("audit/0/recorded")
}

/// **H15** A replica that starts below the slot of its record gives no answer, digest or snapshot
/// until its replay has reproduced the record, a peer's snapshot has replaced that slot, or an
/// operator has accepted the change.
#[test]
fn h15_new_price_is_refused_and_the_remedy_keeps_the_past() {
    simulate(async {
        for size in [1, 3] {
            let cluster = sold(size).await;
            for node in open_new(&cluster, size).await {
                refuses(&node, "changed `total`").await;
                node.node().unwrap().snapshot().await.unwrap_err();
            }

            let nodes = cluster.start(Old::default).await.unwrap();
            assert_eq!(total(&nodes).await, 100);
            for node in &nodes {
                node.node().unwrap().snapshot().await.unwrap();
            }
            let nodes = cluster.start(New::default).await.unwrap();
            nodes[0].execute(()).await.unwrap();
            assert_eq!(total(&nodes).await, 102);
        }
    });
}

#[test]
#[ignore = "slow"]
fn new_price_is_refused_after_a_kill_of_all_nodes() {
    simulate(async {
        for size in [1, 3] {
            let cluster = sold(size).await;
            let scratch = Scratch::new();
            let copy = |index: usize| scratch.path().join(index.to_string());
            // A kill leaves the files as they are while the nodes run.
            for index in 0..size {
                until("a record", || fs::is_present(record_path(&cluster, index))).await;
            }
            for index in 0..size {
                copy_files(&cluster.dir(index), &copy(index));
            }
            stop_all(&cluster, size).await;
            for index in 0..size {
                fs::remove_dir_all(cluster.dir(index)).unwrap();
                fs::rename(copy(index), cluster.dir(index)).unwrap();
            }

            for node in open_new(&cluster, size).await {
                refuses(&node, "changed `total`").await;
            }
        }
    });
}

#[test]
fn last_command_is_recorded_by_a_shutdown_and_by_an_exit_without_one() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for shuts_down in [true, false] {
        let cluster = TestCluster::new(1).unwrap();
        let slot = runtime().block_on(async {
            let nodes = cluster.start(Old::default).await.unwrap();
            sell_hundred(&nodes).await;
            until("a record", || fs::is_present(record_path(&cluster, 0))).await;

            let applied = nodes[0].execute_at(()).await.unwrap();
            if shuts_down {
                cluster.stop(0).await;
            }
            applied.slot
        });

        let record = fs::read(record_path(&cluster, 0)).unwrap();
        assert_eq!(record[0], 1);
        assert_eq!(record[19..27], slot.number().to_le_bytes());
    }
}

#[test]
#[ignore = "slow"]
fn rolling_upgrade_to_a_new_price_keeps_the_past() {
    simulate(async {
        let cluster = sold(3).await;
        let mut upgraded = Vec::new();
        for index in 0..3 {
            let node = cluster.open(index, New::default()).await.unwrap();
            assert_eq!(read(&node, |till| till.total).await, 100);
            upgraded.push(node);
        }
        assert!(alarm(&shared(&upgraded[0])).unwrap().contains("replaying the log"));
        assert_eq!(total(&upgraded).await, 100);
        assert_eq!(total(&cluster.start(New::default).await.unwrap()).await, 100);
    });
}

#[test]
#[ignore = "slow"]
fn releases_that_differ_on_a_new_command_wait_for_the_third_voter() {
    simulate(async {
        let cluster = sold(3).await;
        let first = cluster.restart(0, New::default()).await.unwrap();
        // Until its repair is confirmed it replays from the start, and loses the dispute at once.
        confirmed(&shared(&first)).await;
        cluster.stop(1).await;
        eventually("a command", async || first.execute(()).await.ok()).await;
        until("the dispute", || first.health().to_string().contains("keep-state")).await;

        let second = cluster.restart(1, New::default()).await.unwrap();
        assert!((101..200).contains(&total(&[first, second]).await));
    });
}

#[test]
#[ignore = "slow"]
fn node_that_missed_the_commands_does_not_spread_their_new_effect() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let nodes = cluster.start(Old::default).await.unwrap();
        cluster.stop(2).await;
        sell_hundred(&nodes[..2]).await;

        for _ in 0..2 {
            let nodes = open_new(&cluster, 3).await;
            refuses(&nodes[0], "changed `total`").await;
            refuses(&nodes[2], "of another member").await;
        }

        // One node of the previous release repairs the others.
        let nodes = open_new(&cluster, 3).await;
        let old = cluster.restart(0, Old::default()).await.unwrap();
        assert_eq!(total(&nodes[1..]).await, 100);
        confirmed(&shared(&old)).await;
    });
}

#[test]
#[ignore = "slow"]
fn two_replays_neither_replace_nor_stop_the_only_confirmed_state() {
    simulate(async {
        for has_digest in [false, true] {
            let mut cluster = TestCluster::new(3).unwrap();
            cluster.settings_mut().node.digest_slots = 4;
            let old = cluster.start(|| Old { total: 0, has_digest }).await.unwrap();
            cluster.stop(2).await;
            sell_hundred(&old[..2]).await;
            confirmed(&shared(&old[0])).await;
            cluster.stop(1).await;
            fs::remove_dir_all(cluster.dir(1)).unwrap();

            let open = async |index| cluster.open(index, New { total: 0, has_digest }).await;
            let new = [open(2).await.unwrap(), open(1).await.unwrap()];
            sleep(Duration::from_secs(20)).await;
            assert!(new.iter().all(|node| node.health().to_string().contains("keep-state")));

            keep_state(&old[0]).await;
            assert_eq!(read(&old[0], |till| till.total).await, 100);
            if !has_digest {
                assert_eq!(total(&new).await, 100);
            }
        }
    });
}

#[test]
fn changed_initial_state_fails_ready_until_it_is_accepted() {
    simulate(async {
        let mut cluster = sold(1).await;
        let changed = || Old { total: 5, ..Old::default() };
        let error = cluster.start(changed).await.unwrap_err();
        assert!(matches!(error, ServiceError::ChangedReplay(why) if why.contains("`total`")));

        for value in ["true", "false"] {
            let settings = cluster.settings_mut();
            *settings =
                settings.clone().with_vars([("PAXOS_ACCEPT_CHANGED_REPLAY", value)]).unwrap();
            assert_eq!(total(&cluster.start(changed).await.unwrap()).await, 105);
        }
    });
}

/// Sells a hundred twice, with a snapshot on these nodes in between, and stops all nodes for a recomputation.
async fn sold_twice(has_snapshot: [bool; 3]) -> TestCluster {
    let mut cluster = TestCluster::new(3).unwrap();
    let nodes = cluster.start(Old::default).await.unwrap();
    sell_hundred(&nodes).await;
    for (node, _) in nodes.iter().zip(has_snapshot).filter(|(_, has_snapshot)| *has_snapshot) {
        node.node().unwrap().snapshot().await.unwrap();
    }
    nodes[0].execute_all(vec![(); 100]).await.unwrap();
    assert_eq!(total(&nodes).await, 200);

    stop_all(&cluster, 3).await;
    cluster.settings_mut().accept_changed_replay = true;
    cluster
}

async fn wait_for_the_other_voter(nodes: &[AppNode<New>]) {
    sleep(Duration::from_secs(30)).await;
    for node in nodes {
        assert!(node.health().to_string().contains("were recomputed here"), "{}", node.health());
        assert_eq!(node.read(|_| ()).await, Err(ClientError::Rejected(Rejection::Diverged)));
    }
}

/// **H29** Of apps whose states an operator has recomputed, and that differ, the one that began at the earliest
/// slot wins, whatever their numbers. One that has changed, and began at a snapshot, serves only once all voters
/// have reported, it agrees with a state that serves or began at the first slot, or an operator has chosen it.
#[test]
fn h29_earliest_recomputation_wins_however_late_it_starts() {
    simulate(async {
        let mut cluster = sold_twice([true, true, false]).await;
        let mut nodes = open_new(&cluster, 2).await;
        wait_for_the_other_voter(&nodes).await;

        nodes.push(cluster.open(2, New::default()).await.unwrap());
        for node in &nodes {
            node.ready().await.unwrap();
        }
        assert_eq!(total(&nodes).await, 400);

        cluster.settings_mut().accept_changed_replay = false;
        assert_eq!(total(&cluster.start(New::default).await.unwrap()).await, 400);
    });
}

#[test]
fn recomputation_without_a_voter_serves_if_it_is_whole_or_chosen() {
    simulate(async {
        let cluster = sold_twice([false, true, true]).await;
        let nodes = open_new(&cluster, 2).await;
        nodes[1].ready().await.unwrap();
        assert_eq!(total(&nodes).await, 400);

        let cluster = sold_twice([true, true, false]).await;
        let mut nodes = open_new(&cluster, 2).await;
        wait_for_the_other_voter(&nodes).await;
        keep_state(&nodes[0]).await;
        assert_eq!(total(&nodes).await, 300);

        nodes.push(cluster.open(2, New::default()).await.unwrap());
        until("the repair", || alarm(&shared(&nodes[2])).is_some()).await;
        assert_eq!(total(&nodes).await, 300);
    });
}

#[test]
fn setting_that_stays_on_lets_no_later_restart_outvote_the_cluster() {
    simulate(async {
        let cluster = sold_twice([true, true, false]).await;
        let mut nodes = cluster.start(Old::default).await.unwrap();
        sleep(Duration::from_secs(5)).await;

        nodes[2] = cluster.open(2, Old { total: 7, ..Old::default() }).await.unwrap();
        until("the repair", || alarm(&shared(&nodes[2])).is_some()).await;
        assert_eq!(total(&nodes).await, 200);
    });
}

#[test]
fn own_digest_may_change_and_hides_no_change() {
    simulate(async {
        let cluster = TestCluster::new(1).unwrap();
        sell_hundred(&cluster.start(|| Old { total: 0, has_digest: true }).await.unwrap()).await;

        // The first has the old digest of another total, and the second another digest of the old total.
        let free = |total| Till::<0> { total, has_digest: true };
        refuses(&cluster.open(0, free(101)).await.unwrap(), "changed `total`").await;
        assert_eq!(total(&cluster.start(|| free(100)).await.unwrap()).await, 100);
    });
}

#[test]
fn damaged_record_is_a_warning() {
    simulate(async {
        let cluster = sold(1).await;
        cluster.stop(0).await;
        let mut record = fs::read(record_path(&cluster, 0)).unwrap();
        record[20] ^= 1;
        fs::write(record_path(&cluster, 0), record).unwrap();

        let nodes = cluster.start(Old::default).await.unwrap();
        assert_eq!(total(&nodes).await, 100);
        assert!(nodes[0].prometheus().contains("replay_not_checked"));
    });
}

#[test]
fn created_group_refuses_a_changed_replay_and_its_record_goes_with_it() {
    simulate(async {
        let site = Site::new().await;
        let start = async |initial| {
            let kinds = Kinds::new().app("sum", move |_| Counter(initial));
            Opener::new(site.listing(0, &[0])).kinds(kinds).host().await.unwrap()
        };
        let host = start(0).await;
        create(&host, [1], "sum").await;
        add(&host, 1, 100).await;
        host.shutdown().await.unwrap();

        let host = start(5).await;
        until("the refusal", || host.health().to_string().contains("changed `self`")).await;
        sum_of(&host, 1).await.read(|sum| sum.0).await.unwrap_err();

        settled(async || host.retire(group(1)).await).await.unwrap();
        until("the deletion", || !fs::is_present(site.dir(0).join("audit/1"))).await;
    });
}
