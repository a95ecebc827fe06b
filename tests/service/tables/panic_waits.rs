//! A panic is still decided, and no answer is lost, while the log is trimmed, a state is replaced,
//! an observer joins or a group is moved.

use std::time::Duration;

use futures::future::join_all;
use paxos::operations::admin::{Answer, Request};
use paxos::sim::ask_node;
use paxos::sim::simulate;
use paxos::tables::{Tables, open_tables};
use paxos::{ClientError, GroupId, HostService, Kinds, Opener, Service, TestCluster};
use paxos_env::fs::{self, File};
use scratch_space::Scratch;
use testkit::{PATIENCE, eventually, until_within};
use tokio::time::{sleep, timeout};

use super::cluster::{assert_mentions, cause, state_dir};
use super::hotel::{
    Command, EMILE, FAULTY, FIRST, FIXED, Hotel, HotelNode, ROOMS, book, copies, found, restart,
    rows, warning,
};
use super::map::FILE;
use super::panic_rollouts::{SECOND, STUCK, open, trim};
use super::panics::{check_in, expect_panic};
use super::replays::{kill, kill_unsynced};

const TENANT: GroupId = GroupId::new(7);

/// Books the rooms from 1000 on, with 10 kB each.
async fn fill<const IS_FIXED: bool>(node: &HotelNode<IS_FIXED>, rooms: usize) {
    for first in (1000..1000 + rooms).step_by(20) {
        let booking = |room: usize| Command::Book(room.to_string(), "x".repeat(10_000));
        node.execute_all((first..first + 20).map(booking).collect()).await.unwrap();
    }
}

/// Overwrites all of a node's tables except their header.
fn damage_tables(cluster: &TestCluster, index: usize) {
    let path = state_dir(cluster, index).join(FILE);
    let garbage = vec![7; fs::read(&path).unwrap().len() - 4096];
    File::options().write(true).open(path).unwrap().write_all_at(&garbage, 4096).unwrap();
}

#[test]
#[ignore = "slow"]
fn replica_that_waits_trims_its_log_up_to_the_panic() {
    simulate(async {
        let (mut cluster, nodes) = found::<FIXED>(1, FIRST).await;
        fill(&nodes[0], 60).await;
        let filled = nodes[0].status().unwrap().replica.committed;
        assert_eq!(nodes[0].execute(check_in("2", EMILE)).await, Ok(Ok(())));
        book(&nodes[0], "3", "Bob").await;
        kill(&cluster, &[0]).await;

        // A host's journal then asks for a trim of all slots, as it does on a full disk.
        cluster.settings_mut().host.log_bytes = 1;
        let node = open_with_kind::<FAULTY>(&cluster, 0).await;
        let is_trimmed = || node.status().is_some_and(|status| status.replica.trimmed >= filled);
        until_within(PATIENCE, "the trim", is_trimmed).await;
        until_within(PATIENCE, "the wait", || node.prometheus().contains(STUCK)).await;

        let corrected = open::<FIXED>(&cluster, 0).await;
        assert!(rows(&corrected, ROOMS).await.contains(&format!("2={EMILE}")));
    });
}

#[test]
#[ignore = "slow"]
fn leader_that_finds_damage_at_the_panic_lets_a_follower_decide() {
    simulate(async {
        let (cluster, nodes) = found::<FAULTY>(3, FIRST).await;
        fill(&nodes[0], 100).await;

        // After a restart, the rows in the middle of the table are only in the file.
        let nodes = cluster.start_tables::<Hotel<FAULTY>>().await.unwrap();
        let leader = nodes.iter().position(|node| node.id() == node.leader()).unwrap();
        damage_tables(&cluster, leader);

        let follower = &nodes[(leader + 1) % 3];
        expect_panic(timeout(SECOND, follower.execute(check_in("1070", EMILE))).await.unwrap());
        assert_eq!(rows(&nodes[leader], ROOMS).await, rows(follower, ROOMS).await);
        assert_eq!(copies(&nodes[leader]), 1);
    });
}

#[test]
#[ignore = "slow"]
fn order_skips_a_panic_that_a_damaged_majority_cannot_reach() {
    simulate(async {
        for intact_leads in [true, false] {
            let (cluster, nodes) = found::<FAULTY>(3, FIRST).await;
            fill(&nodes[0], 100).await;

            let nodes = cluster.start_tables::<Hotel<FAULTY>>().await.unwrap();
            let leader = nodes.iter().position(|node| node.id() == node.leader()).unwrap();
            let intact = if intact_leads { leader } else { (leader + 1) % 3 };
            for index in (0..3).filter(|index| *index != intact) {
                damage_tables(&cluster, index);
            }

            let node = &nodes[intact];
            let outcome = timeout(10 * SECOND, node.execute(check_in("1070", EMILE))).await;
            assert!(!matches!(outcome, Ok(Ok(_) | Err(ClientError::Rejected(_)))), "{outcome:?}");
            warning(&nodes[intact..=intact], STUCK).await;
            assert_mentions(&node.health(), "`paxosctl keep-state` here");

            let answer = ask_node(node.probes(), &Request::KeepState).await;
            assert!(matches!(answer, Ok(Answer::StateKept(_))), "{answer:?}");
            let kept = rows(node, ROOMS).await;
            assert_eq!(kept.len(), 101);
            for other in &nodes {
                assert_eq!(rows(other, ROOMS).await, kept);
            }
        }
    });
}

#[test]
#[ignore = "slow"]
fn leader_that_is_damaged_while_it_waits_lets_a_follower_decide_the_next_panic() {
    simulate(async {
        let (mut cluster, _nodes) = found::<FAULTY>(3, FIRST).await;
        let third = restart::<FIXED>(&cluster, 2, FIRST).await;
        third.execute(check_in("2", EMILE)).await.unwrap().unwrap();
        third.execute(check_in("3", EMILE)).await.unwrap().unwrap();
        kill(&cluster, &[0, 1, 2]).await;

        cluster.settings_mut().scrub_interval = Some(2 * SECOND);
        let nodes = join_all([0, 1].map(|index| open::<FAULTY>(&cluster, index))).await;
        warning(&nodes, STUCK).await;
        let leader = nodes.iter().position(|node| node.id() == node.leader()).unwrap();
        damage_tables(&cluster, leader);
        let is_found = || nodes[leader].health().to_string().contains("are damaged");
        until_within(PATIENCE, "the scrub", is_found).await;

        let follower = &nodes[1 - leader];
        for _ in ["2", "3"] {
            until_within(PATIENCE, "the wait", || cause(follower, STUCK).is_some()).await;
            let answer = ask_node(follower.probes(), &Request::KeepState).await;
            assert!(matches!(answer, Ok(Answer::StateKept(_))), "{answer:?}");
        }
        assert_eq!(rows(&nodes[leader], ROOMS).await, ["1=Ada"]);
    });
}

#[test]
#[ignore = "slow"]
fn panic_does_not_wait_for_an_observer_that_joins() {
    simulate(async {
        let (cluster, nodes) = found::<FAULTY>(3, FIRST).await;
        trim(&nodes).await;

        let scratch = Scratch::new();
        let mut settings = cluster.settings(0).listen("127.0.0.1:9000");
        settings.dir = Some(scratch.path().join("observer"));
        settings.observer = true;
        settings.node.snapshot_receive_bytes_per_second = 1024;
        let observer = open_tables::<Hotel<FIXED>>(settings).await.unwrap();
        let is_copying = || observer.health().to_string().contains("whole copy");
        until_within(PATIENCE, "the copy", is_copying).await;

        expect_panic(timeout(SECOND / 2, nodes[0].execute(check_in("2", EMILE))).await.unwrap());
        assert!(is_copying());
        assert_eq!(rows(&observer, ROOMS).await, rows(&nodes[0], ROOMS).await);
    });
}

async fn open_with_kind<const IS_FIXED: bool>(
    cluster: &TestCluster,
    index: usize,
) -> Service<Tables<Hotel<IS_FIXED>>> {
    let open = async |settings| {
        let kinds = Kinds::new().tables::<Hotel<IS_FIXED>>("hotel");
        let node = Opener::new(settings).kinds(kinds).tables::<Hotel<IS_FIXED>>().await?;
        Ok(Service::clone(&node))
    };
    cluster.open_with(index, open).await.unwrap()
}

async fn open_host<const IS_FIXED: bool>(cluster: &TestCluster, index: usize) -> HostService {
    open_with_kind::<IS_FIXED>(cluster, index).await.host()
}

/// Returns the guest of the tenant's room 2.
async fn guest(host: &HostService) -> Option<Option<String>> {
    let group = host.group::<Tables<Hotel<FAULTY>>>(TENANT).await.ok()?;
    group.read(|view| view.get(ROOMS, "2")).await.ok()
}

/// With a spare host the replica would be replaced, and without one it would be removed.
#[test]
#[ignore = "slow"]
fn automatic_repair_of_a_group_keeps_the_only_replica_that_has_answered() {
    simulate(async {
        for size in [4, 3] {
            let mut cluster = TestCluster::new(size).unwrap();
            cluster.settings_mut().dead_after = Some(Duration::from_secs(4));
            drop(cluster.start_tables::<Hotel<FAULTY>>().await.unwrap());
            let all: Vec<_> = (0..size).collect();
            let hosts =
                join_all(all.iter().map(|index| open_host::<FAULTY>(&cluster, *index))).await;
            eventually("a group", async || hosts[0].create(TENANT, "hotel").await.ok()).await;

            let voters = hosts[0].placement(TENANT).unwrap().voters;
            let [first, _, third] = [0, 1, 2].map(|at| usize::from(voters[at].number()) - 1);
            let corrected = open_host::<FIXED>(&cluster, third).await;
            corrected.ready().await.unwrap();
            let group = corrected.group::<Tables<Hotel<FIXED>>>(TENANT).await.unwrap();
            let write = async { assert_eq!(group.execute(check_in("2", EMILE)).await, Ok(Ok(()))) };
            Box::pin(kill_unsynced(&cluster, &all, third, write)).await;

            let others = all.iter().filter(|index| **index != third);
            let hosts = join_all(others.map(|index| open_host::<FAULTY>(&cluster, *index))).await;
            let is_named = || hosts.iter().any(|host| host.prometheus().contains(STUCK));
            until_within(PATIENCE, "the wait", is_named).await;
            if size == 3 {
                hosts[0].remove_host(voters[2]).await.unwrap();
            }
            let placement = || hosts[0].placement(TENANT).unwrap();
            until_within(PATIENCE, "the repair", || !placement().target.contains(&voters[2])).await;
            sleep(4 * SECOND).await;
            assert_eq!(placement().voters, voters);

            // It returns with the faulty build, so it still cannot send what it has answered.
            if size == 4 {
                open_host::<FAULTY>(&cluster, third).await;
                sleep(2 * SECOND).await;
                assert_eq!(placement().voters, voters);
            }

            let _corrected = open_host::<FIXED>(&cluster, first).await;
            let faulty = hosts.iter().find(|host| host.id() == Some(voters[1])).unwrap();
            let guest = eventually("a read", async || guest(faulty).await).await;
            assert_mentions(&guest.unwrap(), EMILE);
        }
    });
}
