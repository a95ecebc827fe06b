//! Three nodes with default settings, on slow networks and slow disks. `LOG=info` prints their logs.

use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::SECOND;
use super::fixtures::{Cluster, FAST, Member, Texts, slow_disk, start_hosts};
use super::nodes::{add_machines, settings};
use crate::operations::admin::{Answer, ClusterState, Request};
use crate::service::RemoteAdmin;
use crate::sim::cluster::world::{FrozenClock, Speeds, World};
use crate::{ClientError, GroupId, Rejection};

/// A round trip of 400 ms.
const DISTANT: Speeds = Speeds { distance_millis: 100, ..FAST };
const NARROW: Speeds = Speeds { megabits_per_second: Some(10), ..FAST };

/// **E15** A node's *timeout factor* is `1 + (4 × round trip + 2 × write) / election_timeout`,
/// rounded down, and at most 8. It multiplies `election_timeout` and `election_jitter`, and a
/// host's timeout for its peers' heartbeats (Z1), which counts only the round trip. While it is
/// above 1, requests and quorum reads get at least four election timeouts. Retransmissions and
/// fetches wait for at least a round trip and a write. A timeout that the user has set is never
/// changed.
#[test]
#[ignore = "slow"]
fn distant_nodes_serve_and_name_the_round_trip() {
    let cluster = Cluster::ready(DISTANT);
    assert_eq!(cluster.use_all_nodes(), 0);

    for member in &cluster.members {
        let cause = member.problem("slow_network").unwrap().cause;
        let millis: u64 = cause.split_once("about ").unwrap().1[..3].parse().unwrap();
        assert!((350..=460).contains(&millis), "{cause}");
    }
}

#[test]
#[ignore = "slow"]
fn election_timeout_that_was_set_holds_and_health_names_it() {
    let mut settings = settings();
    settings.config.election_timeout = SECOND * 2 / 5;
    let cluster = Cluster::start(DISTANT, &settings);
    cluster.world.run_for(30 * SECOND).unwrap();

    let member = &cluster.members[0];
    let cause = member.problem("slow_network").unwrap().cause;
    assert!(cause.ends_with("but `election_timeout` is set to 400 ms"), "{cause}");

    let remedy = member.problem("no_leader").unwrap().remedy;
    assert!(!remedy.contains("recover"), "a majority answers: {remedy}");
}

/// **E16** For a leader, `disk_stall` is at least four times as long as it waits for the first vote
/// of another replica. For any other replica, it is at least four times as long as its own writes
/// take. It grows by a factor of 8 at most.
#[test]
#[ignore = "slow"]
fn leader_stays_when_all_disks_become_slow_and_health_names_them() {
    for write_millis in [1200, 2500] {
        let cluster = Cluster::ready(FAST);
        assert_eq!(cluster.use_all_nodes(), 0);
        let ballot = cluster.leader().unwrap().1;

        cluster.set_speeds(slow_disk(write_millis));
        cluster.use_all_nodes();
        assert_eq!(cluster.use_all_nodes(), 0);
        assert_eq!(cluster.leader().unwrap().1, ballot);

        let cause = cluster.members[0].problem("slow_disk").unwrap().cause;
        assert!(cause.contains(&format!("takes {}.", write_millis / 1000)), "{cause}");
    }
}

#[test]
fn leader_whose_disk_alone_stalls_steps_down() {
    let cluster = Cluster::ready(FAST);
    let (leader, ballot) = cluster.leader().unwrap();
    leader.process.machine().set_speeds(slow_disk(60_000));

    drop(cluster.run(async { timeout(SECOND, leader.add(10)).await }));
    cluster.world.run_for(3 * SECOND).unwrap();
    assert_ne!(cluster.leader().unwrap().1.leader(), ballot.leader());
}

#[test]
#[ignore = "slow"]
fn remote_client_is_served_by_slow_disks() {
    let cluster = Cluster::ready(slow_disk(1000));
    let acknowledged = cluster.run(async {
        let client = crate::connect::<Texts>(settings()).await.unwrap();
        let mut acknowledged = Vec::new();
        for _ in 0..8 {
            acknowledged.push(client.execute("x".to_owned()).await.is_ok());
        }
        acknowledged
    });
    assert_eq!(acknowledged[2..], [true; 6]);
}

#[test]
#[ignore = "slow"]
fn dead_leader_of_a_slow_cluster_is_replaced_in_the_stated_time() {
    let cluster = Cluster::ready(Speeds { write_millis: 1000, ..DISTANT });
    cluster.use_all_nodes();

    // Six seconds to notice, and then a campaign of a round trip and two pairs of writes.
    let took = cluster.fail_over();
    assert!(took < 11 * SECOND, "{took:?}");
}

#[test]
#[ignore = "slow"]
fn failover_is_fast_again_after_a_slow_spell() {
    let cluster = Cluster::ready(Speeds { write_millis: 1000, ..DISTANT });
    cluster.use_all_nodes();
    cluster.set_speeds(FAST);
    cluster.world.run_for(40 * SECOND).unwrap();

    assert_eq!(cluster.members[0].problem("slow_disk"), None);
    let took = cluster.fail_over();
    assert!(took < SECOND, "{took:?}");
}

#[test]
#[ignore = "slow"]
fn narrow_links_carry_their_rate_and_the_excess_is_refused() {
    const BYTES: usize = 100_000;
    let cluster = Cluster::ready(NARROW);
    // A burst right after the first election may move the leader, which this test is not about.
    cluster.world.run_for(2 * SECOND).unwrap();
    let leader = cluster.leader().unwrap().0;
    let counted_from = cluster.world.now() + 15 * SECOND;

    let write = async |_| {
        let mut outcomes = Vec::new();
        while cluster.world.now() < counted_from + 10 * SECOND {
            let outcome = leader.add(BYTES).await;
            if outcome.is_err() {
                sleep(SECOND).await;
            }
            outcomes.extend((cluster.world.now() >= counted_from).then_some(outcome));
        }
        outcomes
    };
    let outcomes = cluster.run(join_all((0..128).map(write))).concat();

    // The leader sends each command to two followers.
    let capacity = 10 * 1_250_000 / 2 / BYTES;
    let acknowledged = outcomes.iter().filter(|outcome| outcome.is_ok()).count();
    assert!(acknowledged >= capacity * 8 / 10, "{acknowledged} of {capacity}: {outcomes:?}");
    for error in outcomes.into_iter().filter_map(Result::err) {
        assert_eq!(error, ClientError::Rejected(Rejection::Busy));
    }
    assert!(leader.problem("overloaded").unwrap().cause.starts_with("the links"));
}

#[test]
#[ignore = "slow"]
fn many_groups_share_a_narrow_link() {
    const BYTES: usize = 100_000;
    const GROUPS: u64 = 16;
    let world = World::new(1);
    let machines = add_machines(&world);
    let hosts = start_hosts(&world, &machines, GROUPS);
    world.run_for(3 * SECOND).unwrap();
    for machine in &machines {
        machine.set_speeds(NARROW);
    }

    let counted_from = world.now() + 15 * SECOND;
    let write = async |client: u64| {
        let (host, process) = &hosts[client as usize % 3];
        let group = process.scope(host.group::<Texts>(GroupId::new(1 + client % GROUPS)));
        let group = group.await.unwrap().unwrap();
        let mut outcomes = Vec::new();
        while world.now() < counted_from + 10 * SECOND {
            let is_ok = process.scope(group.execute("x".repeat(BYTES))).await.unwrap().is_ok();
            if !is_ok {
                sleep(SECOND).await;
            }
            outcomes.extend((world.now() >= counted_from).then_some(is_ok));
        }
        outcomes
    };
    let outcomes = world.block_on(join_all((0..144).map(write))).unwrap().concat();

    // A command goes to two followers, and two of three are forwarded first.
    let capacity = 10 * 3 * 1_250_000 * 3 / 8 / BYTES;
    let acknowledged = outcomes.iter().filter(|is_ok| **is_ok).count();
    assert!(acknowledged >= capacity * 7 / 10, "{acknowledged} of {}", outcomes.len());
}

#[test]
#[ignore = "slow"]
fn operator_on_another_machine_gets_a_survey_in_two_seconds_beside_frozen_members() {
    let cluster = Cluster::ready(FAST);
    let address = format!("{}:7000", cluster.machines[0].address());
    let survey = || {
        let began = cluster.world.now();
        let answer = cluster.run(async {
            let admin = RemoteAdmin::new(settings()).await.unwrap();
            admin.send(&address, &Request::Survey).await.unwrap().next().await.unwrap()
        });
        assert!(cluster.world.now() < began + 2 * SECOND);

        let Some(Answer::Cluster(report)) = answer else { panic!("{answer:?}") };
        (report.state, report.tolerates, report.members.len())
    };
    cluster.world.run_for(SECOND).unwrap();
    assert_eq!(survey(), (ClusterState::Healthy, Some(1), 3));

    cluster.members[2].process.freeze(FrozenClock::Running);
    cluster.world.run_for(3 * SECOND).unwrap();
    assert_eq!(survey(), (ClusterState::Degraded, Some(0), 3));

    cluster.members[1].process.freeze(FrozenClock::Running);
    cluster.world.run_for(3 * SECOND).unwrap();
    assert_eq!(survey(), (ClusterState::Unavailable, None, 3));
}

#[test]
#[ignore = "slow"]
fn refused_credentials_show_in_health() {
    let cluster = Cluster::ready(FAST);
    let machine = &cluster.machines[2];
    cluster.members[2].process.kill();

    let mut settings = settings();
    let secret: crate::Secret = "another secret, which the cluster has never had".parse().unwrap();
    settings.credentials = Some(secret.into());
    settings.dir = Some("/empty".into());
    let restarted = cluster.run(Member::start(machine, settings));
    // For a while, the others take it for a replacement that is about to join.
    cluster.world.run_for(70 * SECOND).unwrap();

    assert!(restarted.problem("waiting").unwrap().cause.contains("wrong secret"));
    let refusal = cluster.members[0].problem("link_refused").unwrap();
    assert!(refusal.cause.starts_with("the link with replica 3 was refused"), "{refusal}");
}

#[test]
#[ignore = "slow"]
fn snapshot_of_deleted_data_is_replaced() {
    let mut settings = settings();
    settings.peers = vec!["127.0.0.1:7000".to_owned()];
    settings.expected_peers = 0;
    settings.wal.segment_bytes = 4 << 20;
    let world = World::new(1);
    let machine = world.add_machine("a");

    let snapshot_bytes = world.block_on(async {
        let member = Member::start(&machine, settings).await;
        member.ready().await;
        for _ in 0..20 {
            member.add(1_000_000).await.unwrap();
        }
        let node = member.node.node().unwrap();
        let full = member.process.scope(node.snapshot()).await.unwrap().unwrap();

        member.add(0).await.unwrap();
        sleep(15 * SECOND).await;
        [full.bytes, node.status().snapshots.last.unwrap().bytes]
    });

    let [full, emptied] = snapshot_bytes.unwrap();
    assert!(full > 20_000_000 && emptied < 10_000, "{full} and then {emptied} bytes");
}
