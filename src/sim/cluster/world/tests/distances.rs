//! Clusters in which one node or link is slow. `--nocapture` shows the measured times, and `LOG=info`
//! the logs.

#![expect(clippy::print_stdout, reason = "the tests report their measurements")]

use core::time::Duration;

use futures::future::join_all;
use paxos_core::ballot::Ballot;
use paxos_core::ids::Priority;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::SECOND;
use super::fixtures::{Cluster, FAST, Member, Texts, logging_world, slow_disk, start_hosts};
use super::nodes::{add_machines, settings};
use crate::sim::Rng;
use crate::sim::cluster::world::{Machine, Process, Speeds, World};
use crate::{App, Context, GroupId, HostService};

const MILLI: Duration = Duration::from_millis(1);
/// The longest median commit among near nodes. It is below the round trip of every far node here.
const NEAR_COMMIT: Duration = Duration::from_millis(55);
/// Round trips settle within 100 heartbeats. The rest is for a handover.
const SETTLE_TIME: Duration = Duration::from_secs(15);
const GROUPS: u64 = 6;

fn set_round_trip(machine: &Machine, millis: u64) {
    machine.set_speeds(Speeds { distance_millis: millis / 2, ..FAST });
}

fn assert_within(what: &str, took: Duration, limit: Duration) {
    println!("{what}: {took:?}");
    assert!(took <= limit, "{what}: {took:?}, of {limit:?} allowed");
}

/// Runs for a second in which each link's delay keeps changing, by up to 40 ms each way. In one such
/// second of ten, one machine's round trips are 100 ms longer still.
fn run_with_jitter(world: &World, machines: &[Machine], rng: &mut Rng) {
    let delayed = rng.pick(machines);
    set_round_trip(delayed, if rng.chance(100) { 100 } else { 0 });

    for _ in 0..10 {
        for from in machines {
            for to in machines.iter().filter(|to| to.name() != from.name()) {
                world.set_link_delay(from, to, rng.duration(Duration::ZERO, 40 * MILLI));
            }
        }
        world.run_for(SECOND / 10).unwrap();
    }
    set_round_trip(delayed, 0);
}

impl Member {
    fn machine(&self) -> &Machine {
        self.process.machine()
    }
}

impl Cluster {
    /// Starts near nodes, and waits until the preferred one leads.
    fn steady(count: usize) -> Self {
        let cluster = Self::start_each(FAST, vec![settings(); count]);
        cluster.run(join_all(cluster.members.iter().map(Member::ready)));
        cluster.use_for(4 * SECOND);
        cluster
    }

    fn ballot(&self) -> Option<Ballot> {
        self.leader().map(|(_, ballot)| ballot)
    }

    /// Returns the leader and two followers.
    fn roles(&self) -> [&Member; 3] {
        let mut followers = self.members.iter().filter(|one| one.ballot_as_leader().is_none());
        [self.leader().unwrap().0, followers.next().unwrap(), followers.next().unwrap()]
    }

    /// Keeps writing at the leader, because a quiescent group does not move. Writes may fail.
    fn use_for(&self, duration: Duration) {
        let end = self.world.now() + duration;
        self.run(async {
            while self.world.now() < end {
                if let Some((leader, _)) = self.leader() {
                    let _outcome = leader.add(0).await;
                }
                sleep(SECOND / 4).await;
            }
        });
    }

    /// Returns the median time of five writes, which must all succeed.
    fn write_time(&self, member: &Member) -> Duration {
        let mut times: [Duration; 5] = core::array::from_fn(|_| {
            let began = self.world.now();
            self.run(member.add(10)).unwrap();
            self.world.now().saturating_sub(began)
        });
        times.sort_unstable();
        times[2]
    }

    fn commit_time(&self) -> Duration {
        self.write_time(self.leader().unwrap().0)
    }

    /// Makes a follower far, and returns the leader, a near follower and the far one.
    fn with_far_follower(&self) -> [&Member; 3] {
        let [leader, near, far] = self.roles();
        let ballot = self.ballot();
        set_round_trip(far.machine(), 1000);
        self.use_for(SETTLE_TIME);

        assert_eq!(self.ballot(), ballot, "a follower with a round trip of 1 s caused an election");
        [leader, near, far]
    }

    /// Checks that two nodes that are 1 s apart begin to serve, and go on serving.
    fn assert_far_pair_serves(&self, fault: &str, near: &Member, far: &Member) {
        let began = self.world.now();
        self.run(async {
            while near.add(10).await.is_err() {
                sleep(SECOND / 10).await;
            }
        });
        // Two election timers of up to 6 s, and six round trips.
        let took = self.world.now().saturating_sub(began);
        assert_within(&format!("first write over 1 s, {fault}"), took, 18 * SECOND);

        // A follower forwards its writes, which takes a second round trip.
        for member in [near, far] {
            let took = self.write_time(member);
            assert_within(&format!("later writes over 1 s, {fault}"), took, 2500 * MILLI);
        }
    }
}

#[test]
#[ignore = "slow"]
fn leader_that_becomes_far_is_replaced() {
    for stages in [1, 20] {
        let cluster = Cluster::steady(3);
        let [far, ..] = cluster.roles();
        for stage in 1..=stages {
            set_round_trip(far.machine(), 2000 * stage / stages);
            cluster.use_for(SECOND);
        }
        cluster.use_for(SETTLE_TIME);

        let what = format!("commit after the leader's round trip grew to 2 s in {stages} stages");
        assert_within(&what, cluster.commit_time(), NEAR_COMMIT);

        let ballot = cluster.ballot();
        cluster.use_for(SETTLE_TIME);
        assert_eq!(cluster.ballot(), ballot);
    }
}

#[test]
#[ignore = "slow"]
fn far_voter_of_five_does_not_delay_a_failover() {
    let cluster = Cluster::steady(5);
    cluster.with_far_follower();

    assert_within("failover beside a voter 1 s away", cluster.fail_over(), 1500 * MILLI);

    // The new leader has sent no command yet, so it asks the members about this one (U6).
    let began = cluster.world.now();
    cluster.run(cluster.leader().unwrap().0.add(10)).unwrap();
    let took = cluster.world.now().saturating_sub(began);
    assert_within("first write beside a voter 1 s away", took, 2 * NEAR_COMMIT);
    assert_within("commit beside a voter 1 s away", cluster.commit_time(), NEAR_COMMIT);
}

/// [`Texts`] in another executable of the same release. In a simulation, the name of the command's
/// type identifies the executable.
#[derive(Default, Deserialize, Serialize)]
#[serde(transparent)]
struct Rebuilt(Texts);

#[derive(Deserialize, Serialize)]
#[serde(transparent)]
struct Text(String);

impl App for Rebuilt {
    type Command = Text;
    type Reply = ();

    fn apply(&mut self, context: &Context, text: Text) {
        self.0.apply(context, text.0);
    }
}

#[test]
#[ignore = "slow"]
fn new_leader_awaits_a_far_voter_that_runs_another_executable() {
    let mut cluster = Cluster::steady(5);
    let [.., follower] = cluster.roles();
    let index = cluster.members.iter().position(|one| core::ptr::eq(one, follower)).unwrap();
    cluster.members.remove(index).process.kill();
    cluster.use_for(2 * SECOND);

    let far = cluster.machines[index].start("node");
    let starting = far.spawn(async {
        let mut settings = settings();
        settings.expected_peers = 5;
        let node = crate::open(settings, Rebuilt::default()).await.unwrap();
        node.ready().await.unwrap();
        node
    });
    let _node = cluster.run(starting).unwrap();
    set_round_trip(far.machine(), 1000);
    cluster.use_for(SETTLE_TIME);
    cluster.fail_over();

    let began = cluster.world.now();
    cluster.run(cluster.leader().unwrap().0.add(10)).unwrap();
    let took = cluster.world.now().saturating_sub(began);
    assert!(took >= SECOND, "a write passed in {took:?}, before a voter 1 s away could approve it");

    // The release is the same, so its approval covers later commands of this shape (U6).
    assert_within("commit after a far voter's approval", cluster.commit_time(), NEAR_COMMIT);
}

#[test]
#[ignore = "slow"]
fn slow_disk_of_one_voter_does_not_delay_a_failover() {
    let cluster = Cluster::steady(5);
    cluster.roles()[1].machine().set_speeds(slow_disk(1500));
    cluster.use_for(8 * SECOND);
    assert_within("failover beside a slow disk", cluster.fail_over(), 1500 * MILLI);
}

#[test]
#[ignore = "slow"]
fn drained_leader_passes_over_a_far_voter() {
    let cluster = Cluster::steady(5);
    let [leader, ..] = cluster.roles();
    // Among equal voters, the highest id is chosen.
    let id =
        |member: &&Member| member.process.enter(|| member.node.status()).unwrap().replica.replica;
    let followers = cluster.members.iter().filter(|one| one.ballot_as_leader().is_none());
    set_round_trip(followers.max_by_key(id).unwrap().machine(), 300);
    cluster.world.run_for(SETTLE_TIME).unwrap();

    let service = leader.node.host();
    assert!(cluster.run(leader.process.scope(service.host().unwrap().drain())).unwrap().is_empty());
    cluster.world.run_for(SECOND / 2).unwrap();
    assert_within("commit after a drain", cluster.commit_time(), NEAR_COMMIT);
}

#[test]
#[ignore = "slow"]
fn requests_may_wait_for_the_farthest_voter() {
    let cluster = Cluster::steady(3);
    let [leader, near, far] = cluster.with_far_follower();
    near.machine().set_speeds(slow_disk(600_000));
    far.machine().set_speeds(Speeds { distance_millis: 500, ..slow_disk(5000) });
    assert_eq!(cluster.run(leader.add(10)), Ok(()));
}

#[test]
#[ignore = "long: a variation of the other tests of a far voter"]
fn one_slow_link_of_the_leader_does_not_delay_a_failover() {
    let cluster = Cluster::steady(5);
    let [leader, follower, _] = cluster.roles();
    cluster.world.set_link_delay(leader.machine(), follower.machine(), SECOND / 2);
    cluster.world.set_link_delay(follower.machine(), leader.machine(), SECOND / 2);
    cluster.use_for(SETTLE_TIME);
    assert!(leader.ballot_as_leader().is_some());

    assert_within("failover beside a link of 1 s", cluster.fail_over(), 1900 * MILLI);
}

#[test]
#[ignore = "slow"]
fn node_in_another_region_does_not_stay_leader() {
    let cluster = Cluster::steady(3);
    let [far, ..] = cluster.roles();
    set_round_trip(far.machine(), 60);
    println!("commit at a leader 60 ms away: {:?}", cluster.commit_time());

    cluster.use_for(SETTLE_TIME);
    assert_within("commit beside a node 60 ms away", cluster.commit_time(), NEAR_COMMIT);

    let ballot = cluster.ballot();
    cluster.use_for(SETTLE_TIME);
    assert_eq!(cluster.ballot(), ballot);
}

#[test]
#[ignore = "slow"]
fn far_node_with_a_higher_priority_takes_and_keeps_the_lead() {
    let mut preferred = settings();
    // Connecting over TCP takes two round trips.
    preferred.network.handshake_timeout = 5 * SECOND;
    let mut cluster = Cluster::start(FAST, &preferred);
    cluster.run(join_all(cluster.members.iter().map(Member::ready)));
    preferred.config.priority = Priority::new(preferred.config.priority.number() + 1);

    cluster.members.remove(2).process.kill();
    cluster.use_for(2 * SECOND);
    set_round_trip(&cluster.machines[2], 1000);
    let restarted = cluster.run(Member::start(&cluster.machines[2], preferred));
    cluster.members.push(restarted);
    cluster.use_for(3 * SETTLE_TIME);

    let far = &cluster.members[2];
    let ballot = far.ballot_as_leader().expect("the preferred node leads from 1 s away");
    cluster.use_for(2 * SETTLE_TIME);
    assert_eq!(far.ballot_as_leader(), Some(ballot));
    assert_within("commit at a preferred leader 1 s away", cluster.commit_time(), 1150 * MILLI);
}

#[test]
#[ignore = "slow"]
fn far_voter_stands_in_for_a_dead_leader() {
    let cluster = Cluster::steady(3);
    let [leader, near, far] = cluster.with_far_follower();
    leader.machine().cut_power();
    cluster.assert_far_pair_serves("dead leader", near, far);
}

#[test]
#[ignore = "slow"]
fn far_voter_stands_in_for_a_stalled_disk() {
    for (role, index) in [("leader", 0), ("follower", 1)] {
        let cluster = Cluster::steady(3);
        let [near @ .., far] = cluster.with_far_follower();
        near[index].machine().set_speeds(slow_disk(600_000));
        cluster.assert_far_pair_serves(&format!("stalled {role}"), near[1 - index], far);
    }
}

#[test]
#[ignore = "long: a variation of the other tests of a far voter"]
fn far_voter_stands_in_for_a_full_disk() {
    for (role, index) in [("leader", 0), ("follower", 1)] {
        let cluster = Cluster::steady(3);
        let [near @ .., far] = cluster.with_far_follower();
        let full = near[index];
        let intact = near[1 - index];

        let disk = full.machine().disk();
        disk.set_capacity(Some(disk.used()));
        // The log first uses up the segments that it has.
        cluster.run(async {
            while full.problem("disk_full").is_none() {
                let _outcome = intact.add(50_000).await;
                sleep(SECOND / 4).await;
            }
        });
        cluster.assert_far_pair_serves(&format!("full {role}"), intact, far);
    }
}

#[test]
#[ignore = "long: a variation of the other tests of a far voter"]
fn far_voter_stays_connected_in_status() {
    let cluster = Cluster::steady(3);
    cluster.with_far_follower();

    // The group is in use at first, and then idle.
    for round in 0..60 {
        if round < 30 {
            cluster.use_for(SECOND / 4);
        } else {
            cluster.world.run_for(SECOND / 4).unwrap();
        }
        for member in &cluster.members {
            let status = member.process.enter(|| member.node.status()).unwrap().replica;
            assert_eq!(
                status.connected_peers.len(),
                2,
                "round trip 1 s, round {round}: {status:?}"
            );
        }
    }
}

#[test]
#[ignore = "slow"]
fn nearer_node_is_not_chosen_while_it_drains() {
    let cluster = Cluster::steady(3);
    let [far, drained, returning] = cluster.roles();
    let ballot = cluster.ballot();
    for member in [drained, returning] {
        let service = member.node.host();
        let still_led = cluster.run(member.process.scope(service.host().unwrap().drain()));
        assert!(still_led.unwrap().is_empty());
    }

    set_round_trip(far.machine(), 120);
    cluster.use_for(SETTLE_TIME);
    assert_eq!(cluster.ballot(), ballot, "the leader, 120 ms away, gave way to a draining node");

    returning.process.enter(|| returning.node.host().host().unwrap().undrain());
    cluster.use_for(SETTLE_TIME);
    assert_within("commit beside a node 120 ms away", cluster.commit_time(), NEAR_COMMIT);
    assert!(returning.ballot_as_leader().is_some());
}

/// Returns whether the leader stays, if its round trips take 300 ms in `slow` tenths of each period.
fn leader_stays(slow: u32, period: Duration) -> bool {
    let cluster = Cluster::steady(3);
    let (leader, ballot) = cluster.leader().unwrap();
    let end = cluster.world.now() + 40 * SECOND;
    while cluster.world.now() < end && cluster.ballot() == Some(ballot) {
        for (millis, tenths) in [(300, slow), (0, 10 - slow)] {
            set_round_trip(leader.machine(), millis);
            cluster.use_for(period / 10 * tenths);
        }
    }

    cluster.use_for(SECOND);
    leader.ballot_as_leader().is_some()
}

#[test]
#[ignore = "slow"]
fn leader_gives_way_only_if_its_link_is_slow_most_of_the_time() {
    assert!(!leader_stays(8, 5 * SECOND));
    assert!(!leader_stays(7, 3 * SECOND));
    assert!(leader_stays(3, 5 * SECOND));
}

fn assert_jitter_moves_no_leader(duration: Duration) {
    let cluster = Cluster::steady(3);
    let (leader, ballot) = cluster.leader().unwrap();
    let mut rng = Rng::new(1);

    let end = cluster.world.now() + duration;
    while cluster.world.now() < end {
        run_with_jitter(&cluster.world, &cluster.machines, &mut rng);
        cluster.run(leader.add(0)).unwrap();
        assert_eq!(leader.ballot_as_leader(), Some(ballot), "at {:?}", cluster.world.now());
    }
}

#[test]
#[ignore = "slow"]
fn jitter_moves_no_leader_in_half_a_minute() {
    assert_jitter_moves_no_leader(30 * SECOND);
}

#[test]
#[ignore = "load: three nodes run for a simulated day"]
fn jitter_moves_no_leader_of_whole_nodes_in_a_day() {
    assert_jitter_moves_no_leader(86_400 * SECOND);
}

/// Three hosts with some groups.
struct Hosts {
    world: World,
    machines: [Machine; 3],
    services: Vec<(HostService, Process)>,
}

impl Hosts {
    /// Starts near hosts, and waits until their groups are spread and idle.
    fn steady() -> Self {
        let world = logging_world();
        let machines = add_machines(&world);
        let services = start_hosts(&world, &machines, GROUPS);
        world.run_for(SETTLE_TIME).unwrap();

        let hosts = Self { world, machines, services };
        assert!(hosts.led_by(0) > 0);
        hosts
    }

    fn led_by(&self, index: usize) -> usize {
        let (service, process) = &self.services[index];
        process.enter(|| (1..=GROUPS).filter(|id| service.leads(GroupId::new(*id))).count())
    }

    /// Returns the ballot that each replica of a created group follows, and whether it is quiescent.
    fn replicas(&self) -> Vec<(Option<Ballot>, bool)> {
        let statuses = self
            .services
            .iter()
            .flat_map(|(service, process)| process.enter(|| service.host().unwrap().status()));
        statuses
            .filter(|status| (1..=GROUPS).contains(&status.group.number()))
            .map(|status| (status.node.unwrap().replica.leader, status.is_quiescent))
            .collect()
    }

    fn ballots(&self) -> Vec<Option<Ballot>> {
        self.replicas().into_iter().map(|(ballot, _)| ballot).collect()
    }

    #[track_caller]
    fn assert_quiescent(&self) {
        let replicas = self.replicas();
        let count = replicas.iter().filter(|(_, is_quiescent)| *is_quiescent).count();
        assert_eq!(count as u64, 3 * GROUPS, "at {:?}: {replicas:?}", self.world.now());
    }

    /// Keeps writing to every group through the second host. Returns the slowest of the last writes.
    fn use_for(&self, duration: Duration) -> Duration {
        let (service, process) = &self.services[1];
        let end = self.world.now() + duration;
        let write = async |id: u64| {
            let group = process.scope(service.group::<Texts>(GroupId::new(id)));
            let group = group.await.unwrap().unwrap();
            loop {
                let began = self.world.now();
                process.scope(group.execute(String::new())).await.unwrap().unwrap();
                if began >= end {
                    return self.world.now().saturating_sub(began);
                }
                sleep(SECOND / 2).await;
            }
        };
        self.world.block_on(join_all((1..=GROUPS).map(write))).unwrap().into_iter().max().unwrap()
    }
}

#[test]
#[ignore = "slow"]
fn groups_leave_a_far_host_when_used_and_do_not_circle() {
    let hosts = Hosts::steady();
    set_round_trip(&hosts.machines[0], 150);
    let took = hosts.use_for(SETTLE_TIME);
    assert_eq!(hosts.led_by(0), 0, "a host 150 ms away still leads");
    assert_within("write beside a host 150 ms away", took, 145 * MILLI);

    // The balancing of leaders may still move a group between the near hosts.
    hosts.use_for(5 * SECOND);
    let ballots = hosts.ballots();
    hosts.use_for(SETTLE_TIME);
    hosts.world.run_for(SETTLE_TIME).unwrap();
    hosts.assert_quiescent();

    hosts.use_for(5 * SECOND);
    assert_eq!(hosts.ballots(), ballots);
    assert_eq!(hosts.led_by(0), 0);
}

#[test]
#[ignore = "slow"]
fn idle_groups_stay_quiescent_while_round_trips_change() {
    let hosts = Hosts::steady();
    let ballots = hosts.ballots();

    for millis in [150, 0] {
        set_round_trip(&hosts.machines[0], millis);
        for _ in 0..150 {
            hosts.world.run_for(SETTLE_TIME / 150).unwrap();
            hosts.assert_quiescent();
        }
    }

    let mut rng = Rng::new(1);
    for _ in 0..20 {
        run_with_jitter(&hosts.world, &hosts.machines, &mut rng);
        hosts.assert_quiescent();
    }
    assert_eq!(hosts.ballots(), ballots);
}
