//! Elections while large values fill the only link of a quorum. `LOG=info` prints the nodes' logs.

use core::cell::Cell;
use core::time::Duration;
use std::collections::BTreeSet;

use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::SECOND;
use super::fixtures::{Cluster, FAST, Member, Texts, seeded_world, slow_disk, start_hosts};
use super::nodes::{add_machines, settings};
use crate::sim::cluster::world::{FrozenClock, Process, Speeds, World};
use crate::{GroupId, Role};

const IMPORT: Duration = Duration::from_secs(12);

fn narrow(megabits: u64) -> Speeds {
    Speeds { megabits_per_second: Some(megabits), ..FAST }
}

fn ready_cluster(seed: u64) -> Cluster {
    let cluster = Cluster::start_in(seeded_world(seed), FAST, vec![settings(); 3]);
    cluster.run(join_all(cluster.members.iter().map(Member::ready)));
    cluster
}

/// Runs forty writers, and then pauses `process` for longer than an election timeout.
fn import_and_pause(world: &World, process: &Process, write: impl AsyncFn(u64) -> bool) {
    let is_importing = Cell::new(true);
    let import = join_all((0..40).map(async |writer| {
        while is_importing.get() {
            if !write(writer).await {
                sleep(SECOND / 5).await;
            }
        }
    }));
    let pause = async {
        sleep(IMPORT).await;
        is_importing.set(false);
        process.freeze(FrozenClock::Running);
        sleep(SECOND * 5 / 2).await;
        process.thaw();
    };

    let both = futures::future::select(Box::pin(import), Box::pin(pause));
    world.block_on(both).unwrap();
}

/// Stops a follower, fills the other link and pauses the leader. Returns the two that still run.
fn interrupt_import(cluster: &Cluster) -> [&Member; 2] {
    let leader = cluster.leader().unwrap().0;
    let mut followers = cluster.members.iter().filter(|member| member.ballot_as_leader().is_none());
    followers.next().unwrap().process.kill();
    let follower = followers.next().unwrap();

    cluster.set_speeds(narrow(10));
    import_and_pause(&cluster.world, &leader.process, async |_| leader.add(100_000).await.is_ok());
    [leader, follower]
}

/// Returns the position of the first member that campaigns.
fn first_candidate(cluster: &Cluster, members: [&Member; 2]) -> usize {
    let campaigns = |member: &&Member| {
        let status = member.process.enter(|| member.node.node().unwrap().status());
        status.replica.role == Role::Candidate
    };
    cluster.run(async {
        loop {
            if let Some(position) = members.iter().position(campaigns) {
                return position;
            }
            sleep(SECOND / 100).await;
        }
    })
}

fn time_until_write(cluster: &Cluster, member: &Member) -> Duration {
    let began = cluster.world.now();
    cluster.run(async {
        while member.add(1).await.is_err() {
            sleep(SECOND / 10).await;
        }
    });
    cluster.world.now().saturating_sub(began)
}

#[test]
#[ignore = "slow"]
fn election_ends_on_a_full_link_whoever_wins() {
    let mut is_reelected = BTreeSet::new();
    for seed in 1..=3 {
        let cluster = ready_cluster(seed);
        let [leader, follower] = interrupt_import(&cluster);

        let took = time_until_write(&cluster, follower);
        assert!(took < 10 * SECOND, "seed {seed}: {took:?}");
        is_reelected.insert(leader.ballot_as_leader().is_some());
    }
    assert_eq!(is_reelected.len(), 2, "each of the two nodes wins with some seed");
}

/// **E22** Once a promise page of 16 KiB or more has arrived after its campaign had ended, a node's
/// `disk_stall` is eight times its setting, until it knows a leader.
#[test]
#[ignore = "slow"]
fn election_ends_although_one_page_takes_longer_than_a_campaign() {
    for seed in 1..=4 {
        let cluster = ready_cluster(seed);
        let leader = cluster.leader().unwrap().0;
        cluster.run(leader.add(1)).unwrap();

        // Both followers are writing their votes for a value that then takes 7.2 s between them.
        cluster.set_speeds(slow_disk(200));
        assert!(cluster.run(async { timeout(SECOND / 10, leader.add(900_000)).await }).is_err());
        cluster.set_speeds(narrow(1));

        let took = cluster.fail_over();
        assert!((7 * SECOND..40 * SECOND).contains(&took), "seed {seed}: {took:?}");
    }
}

#[test]
#[ignore = "slow"]
fn election_on_a_full_link_ends_although_its_candidate_dies() {
    for seed in 1..=2 {
        let cluster = ready_cluster(seed);
        let members = interrupt_import(&cluster);
        let position = first_candidate(&cluster, members);
        cluster.world.run_for(SECOND / 2).unwrap();
        members[position].process.kill();

        let mut all = cluster.members.iter();
        let absent = all.find(|one| !members.iter().any(|other| core::ptr::eq(*one, *other)));
        let _returned = cluster.run(Member::start(absent.unwrap().process.machine(), settings()));

        // The third node also has to fetch the whole import.
        let took = time_until_write(&cluster, members[1 - position]);
        assert!(took < IMPORT + 15 * SECOND, "seed {seed}: {took:?}");
    }
}

#[test]
#[ignore = "slow"]
fn elections_of_many_groups_end_on_a_full_link() {
    const GROUPS: u64 = 8;
    for seed in 1..=2 {
        let world = seeded_world(seed);
        let machines = add_machines(&world);
        let hosts = start_hosts(&world, &machines, GROUPS);
        hosts[2].1.kill();
        world.run_for(5 * SECOND).unwrap();
        for machine in &machines {
            machine.set_speeds(narrow(10));
        }

        let write = async |host: usize, writer: u64, bytes: usize| {
            let (host, process) = &hosts[host];
            let written = process.scope(async {
                let group = host.group::<Texts>(GroupId::new(1 + writer % GROUPS)).await.ok()?;
                group.execute("x".repeat(bytes)).await.ok()
            });
            written.await.flatten().is_some()
        };
        import_and_pause(&world, &hosts[0].1, async |writer| write(0, writer, 400_000).await);

        let began = world.now();
        let writes = join_all((0..GROUPS).map(async |writer| {
            while !write(1, writer, 1).await {
                assert!(world.now() < began + 20 * SECOND, "seed {seed}, group {}", 1 + writer);
                sleep(SECOND / 10).await;
            }
        }));
        world.block_on(writes).unwrap();
    }
}
