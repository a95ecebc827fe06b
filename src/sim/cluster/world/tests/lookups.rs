//! Clusters whose host names resolve slowly, or not at all.

use core::time::Duration;

use futures::future::join_all;

use super::SECOND;
use super::fixtures::{Cluster, Member, Texts, logging_world};
use super::nodes::settings;
use crate::Settings;
use crate::sim::cluster::world::{Lookups, Machine, World};

const SLOW: Lookups = Lookups { delay: Duration::from_secs(5), fails: false };

fn named_settings(machine: &Machine) -> Settings {
    let mut settings = settings();
    settings.peers = ["a:7000", "b:7000", "c:7000"].map(String::from).to_vec();
    settings.advertise = Some(format!("{}:7000", machine.name()));
    settings.expected_peers = 0;
    settings
}

fn start_ready(cluster: &Cluster, machine: &Machine) -> Member {
    cluster.run(async {
        let member = Member::start(machine, named_settings(machine)).await;
        member.ready().await;
        member
    })
}

/// Founds a cluster on the first three of four machines.
fn found(lookups: Lookups) -> Cluster {
    let world = logging_world();
    let machines = ["a", "b", "c", "d"].map(|name| world.add_machine(name)).to_vec();
    for machine in &machines {
        world.set_name(machine.name(), &[machine.address()]);
        machine.set_lookups(lookups);
    }

    let mut cluster = Cluster { world, machines, members: Vec::new() };
    let founders = cluster.machines[..3].iter();
    let starts = founders.map(|machine| Member::start(machine, named_settings(machine)));
    cluster.members = cluster.run(join_all(starts));
    cluster.run(join_all(cluster.members.iter().map(Member::ready)));
    cluster
}

#[test]
#[ignore = "slow"]
fn nodes_found_restart_and_join_while_lookups_take_five_seconds() {
    let cluster = found(SLOW);
    cluster.members[2].process.kill();
    let restarted = start_ready(&cluster, &cluster.machines[2]);
    let joined = start_ready(&cluster, &cluster.machines[3]);

    cluster.run(joined.add(1)).unwrap();
    let warning = restarted.problem("slow_lookups").expect("health names the lookups");
    assert!(warning.cause.contains(":7000"), "{warning}");
}

#[test]
#[ignore = "slow"]
fn last_good_answer_reaches_a_member_that_restarts_while_lookups_fail() {
    let cluster = found(Lookups::default());
    let failing = Lookups { fails: true, ..SLOW };
    cluster.machines.iter().for_each(|machine| machine.set_lookups(failing));
    cluster.members[2].process.kill();

    let machine = &cluster.machines[2];
    let restarted = cluster.run(Member::start(machine, named_settings(machine)));
    cluster.world.run_for(20 * SECOND).unwrap();
    cluster.run(restarted.add(1)).unwrap();
}

#[test]
#[ignore = "slow"]
fn member_is_found_at_once_under_a_changed_address() {
    let cluster = found(Lookups::default());
    let machine = &cluster.machines[2];
    cluster.members[2].process.kill();
    cluster.world.run_for(60 * SECOND).unwrap();
    assert!(cluster.world.most_unanswered_dials() <= 205);

    machine.set_address(cluster.world.new_address());
    cluster.world.set_name("c", &[machine.address()]);
    let began = cluster.world.now();
    start_ready(&cluster, machine);
    assert!(cluster.world.now().saturating_sub(began) < 3 * SECOND);
}

#[test]
#[ignore = "slow"]
fn empty_node_that_lists_only_itself_is_reached_under_a_changed_address() {
    for outage_millis in [10_000, 10_700, 11_400] {
        let cluster = found(Lookups::default());
        cluster.members[2].process.kill();
        cluster.machines[2].cut_power();
        cluster.world.run_for(Duration::from_millis(outage_millis)).unwrap();
        cluster.run(cluster.members[0].add(1)).unwrap();

        let machine = &cluster.machines[3];
        cluster.world.set_name("c", &[machine.address()]);
        let mut settings = named_settings(&cluster.machines[2]);
        settings.peers = vec!["c:7000".to_owned()];
        let empty = cluster.run(Member::start(machine, settings));
        cluster.run(empty.ready());
        assert_eq!(cluster.run(empty.count()), Ok(1), "it has founded a cluster");
    }
}

/// Found by seed 105500918 at depth `cluster`, on disk.
#[test]
#[ignore = "slow"]
fn second_cluster_is_noticed_soon_after_a_name_stops_leading_to_a_member() {
    let cluster = found(Lookups::default());
    let [a, _, _, d] = &cluster.machines[..] else { panic!("there are four machines") };
    let mut alone = named_settings(d);
    alone.peers = vec!["d:7000".to_owned()];
    let other = cluster.run(Member::start(d, alone));
    cluster.run(other.ready());

    // The name of a member that is down leads to a running one, and then to the other cluster.
    cluster.world.set_name("c", &[a.address()]);
    cluster.members[2].process.kill();
    cluster.world.run_for(10 * SECOND).unwrap();
    cluster.world.set_name("c", &[d.address()]);
    cluster.world.run_for(7 * SECOND).unwrap();

    for member in &cluster.members[..2] {
        assert!(member.problem("other_cluster").is_some());
    }
}

/// Found by seed 116100986 at depth `cluster`.
#[test]
#[ignore = "slow"]
fn second_cluster_is_noticed_soon_after_a_listed_name_stops_leading_to_the_node_itself() {
    let world = logging_world();
    let machines = ["a", "b"].map(|name| world.add_machine(name)).to_vec();
    let cluster = Cluster { world, machines, members: Vec::new() };
    let [a, b] = &cluster.machines[..] else { panic!("there are two machines") };
    let found_alone = |machine: &Machine, listed: &str| {
        cluster.world.set_name(machine.name(), &[machine.address()]);
        cluster.world.set_name(listed, &[machine.address()]);
        let mut settings = named_settings(machine);
        settings.peers = vec![format!("{listed}:7000")];

        let member = cluster.run(Member::start(machine, settings));
        cluster.run(member.ready());
        member
    };
    let _other = found_alone(b, "b");
    let member = found_alone(a, "seed");
    cluster.world.run_for(5 * SECOND).unwrap();
    assert!(member.problem("other_cluster").is_none());

    cluster.world.set_name("seed", &[b.address()]);
    cluster.world.run_for(7 * SECOND).unwrap();
    assert!(member.problem("other_cluster").is_some());
}

/// Restarts a member without `advertise`, and waits until it is ready.
fn restart_listing(cluster: &mut Cluster, index: usize, peers: &[&str]) {
    let machine = &cluster.machines[index];
    let peers = peers.iter().map(|name| format!("{name}:7000")).collect();
    let settings = Settings { peers, advertise: None, ..named_settings(machine) };

    cluster.members[index].process.kill();
    let member = cluster.run(Member::start(machine, settings));
    cluster.run(member.ready());
    cluster.members[index] = member;
}

#[test]
#[ignore = "slow"]
fn node_that_took_an_alias_returns_to_its_name_when_that_is_moved() {
    for restarts in [true, false] {
        let mut cluster = found(Lookups::default());
        let address = |cluster: &Cluster| {
            let Member { process, node } = &cluster.members[0];
            let membership = process.enter(|| node.membership()).unwrap();
            let own = membership.members().find(|member| Some(member.id) == node.id());
            own.unwrap().addresses.join(",")
        };
        cluster.world.set_name("seed", &[cluster.machines[0].address()]);
        restart_listing(&mut cluster, 0, &["seed", "b"]);
        assert_eq!(address(&cluster), "seed:7000");

        cluster.world.set_name("seed", &[cluster.machines[2].address()]);
        if restarts {
            restart_listing(&mut cluster, 0, &["seed", "b"]);
        }
        cluster.world.run_for(15 * SECOND).unwrap();
        assert_eq!(address(&cluster), "a:7000", "restarts: {restarts}");
    }
}

/// Returns a cluster whose first member is down, together with the name servers of its name.
fn found_and_silence_one() -> Cluster {
    let cluster = found(Lookups::default());
    cluster.members[0].process.kill();
    cluster.world.silence_name("a");
    cluster.world.run_for(5 * SECOND).unwrap();
    cluster
}

#[test]
#[ignore = "slow"]
fn silent_names_hold_up_a_restart_or_a_reboot_for_six_seconds() {
    let cluster = found_and_silence_one();
    cluster.world.silence_name("former");
    let machine = &cluster.machines[1];
    let mut settings = named_settings(machine);
    settings.peers.push("former:7000".to_owned());

    cluster.members[1].process.kill();
    for _ in 0..2 {
        let began = cluster.world.now();
        let member = cluster.run(Member::start(machine, settings.clone()));
        cluster.run(member.ready());
        cluster.run(member.add(1)).unwrap();
        let took = cluster.world.now().saturating_sub(began);
        // A slow name may lead to a survivor that has replaced this cluster, so it gets its time.
        assert!((6 * SECOND..11 * SECOND).contains(&took), "{took:?}");
        machine.cut_power();
    }
}

#[test]
#[ignore = "slow"]
fn node_whose_name_servers_are_all_silent_serves_once_the_others_dial_it() {
    let cluster = found(Lookups::default());
    let machine = &cluster.machines[2];
    cluster.members[2].process.kill();
    machine.set_lookups(Lookups { delay: 40 * SECOND, fails: true });

    let began = cluster.world.now();
    let member = cluster.run(Member::start(machine, named_settings(machine)));
    cluster.run(member.add(1)).unwrap();
    assert!(cluster.world.now().saturating_sub(began) < 10 * SECOND);
}

#[test]
#[ignore = "slow"]
fn silent_name_does_not_hold_up_a_join() {
    let cluster = found_and_silence_one();
    let began = cluster.world.now();
    let joined = start_ready(&cluster, &cluster.machines[3]);
    cluster.run(joined.add(1)).unwrap();

    let took = cluster.world.now().saturating_sub(began);
    assert!(took < 15 * SECOND, "{took:?}");
}

/// Returns how long a new client on the fourth machine takes for its first write.
fn first_write_of_a_client(cluster: &Cluster) -> Duration {
    let began = cluster.world.now();
    let settings = named_settings(&cluster.machines[3]);
    let writing = cluster.machines[3].start("client").spawn(async {
        let client = crate::connect::<Texts>(settings).await.unwrap();
        client.execute("text".to_owned()).await.unwrap();
    });
    cluster.run(writing).unwrap();
    cluster.world.now().saturating_sub(began)
}

#[test]
#[ignore = "slow"]
fn client_passes_over_a_silent_name_but_waits_if_all_are_slow() {
    let cluster = found_and_silence_one();
    assert!(first_write_of_a_client(&cluster) < 3 * SECOND);

    cluster.machines[3].set_lookups(Lookups { delay: 20 * SECOND, fails: false });
    assert!(first_write_of_a_client(&cluster) < 25 * SECOND);
}

#[test]
#[ignore = "slow"]
fn client_fails_over_while_all_names_are_denied() {
    let cluster = found(Lookups::default());
    let settings = named_settings(&cluster.machines[3]);
    let writing = cluster.machines[3].start("client").spawn(async {
        let client = crate::connect::<Texts>(settings).await.unwrap();
        for _ in 0..20 {
            client.execute("text".to_owned()).await.unwrap();
            tokio::time::sleep(SECOND).await;
        }
    });

    cluster.world.run_for(5 * SECOND).unwrap();
    cluster.machines.iter().for_each(|machine| cluster.world.set_name(machine.name(), &[]));
    cluster.leader().unwrap().0.process.kill();
    cluster.run(writing).unwrap();
}

#[test]
#[ignore = "slow"]
fn address_of_a_deleted_name_is_free_for_another_cluster() {
    let cluster = found(Lookups::default());
    let machine = &cluster.machines[2];
    cluster.members[2].process.kill();
    cluster.world.set_name("c", &[]);
    cluster.world.run_for(20 * SECOND).unwrap();

    cluster.world.set_name("other", &[machine.address()]);
    let mut settings = named_settings(machine);
    settings.dir = Some("/other".into());
    settings.peers = vec!["other:7000".to_owned()];
    settings.advertise = None;
    let other = cluster.run(Member::start(machine, settings));
    cluster.run(other.ready());
    assert_eq!(other.node.membership().unwrap().members().count(), 1);

    cluster.world.run_for(10 * SECOND).unwrap();
    for member in cluster.members[..2].iter().chain([&other]) {
        assert_eq!(member.problem("other_cluster"), None);
    }
}

#[test]
#[ignore = "slow"]
fn wiped_member_that_lists_only_itself_founds_nothing_while_its_name_fails() {
    let deny: fn(&World, &str) = |world, name| world.set_name(name, &[]);
    let silence: fn(&World, &str) = |world, name| world.silence_name(name);
    for (listed, fail, names) in [
        ("c:7000", deny, &["c"][..]),
        ("alias:7000", deny, &["a", "b", "c"]),
        ("alias:7000", silence, &["c"]),
    ] {
        let cluster = found(Lookups::default());
        let machine = &cluster.machines[2];
        cluster.members[2].process.kill();
        cluster.world.set_name("alias", &[machine.address()]);
        for name in names {
            fail(&cluster.world, name);
        }
        cluster.world.run_for(50 * SECOND).unwrap();

        let mut settings = named_settings(machine);
        settings.dir = Some("/wiped".into());
        settings.peers = vec![listed.to_owned()];
        settings.advertise = Some(listed.to_owned());
        let wiped = cluster.run(Member::start(machine, settings));
        cluster.world.run_for(50 * SECOND).unwrap();
        let members = wiped.node.membership().map(|membership| membership.members().count());
        assert_ne!(members, Some(1), "{listed} while {names:?} fail");
    }
}

#[test]
#[ignore = "slow"]
fn members_meet_again_after_a_cut_while_their_names_are_denied() {
    let cluster = found(Lookups::default());
    let machines = &cluster.machines;
    let pairs = || machines.iter().flat_map(|from| machines.iter().map(move |to| (from, to)));
    for machine in machines {
        cluster.world.set_name(machine.name(), &[]);
    }
    for (from, to) in pairs().filter(|(from, to)| from.name() != to.name()) {
        cluster.world.block(from, to);
    }
    cluster.world.run_for(60 * SECOND).unwrap();
    assert!(cluster.run(cluster.members[0].add(1)).is_err());

    pairs().for_each(|(from, to)| cluster.world.unblock(from, to));
    cluster.world.run_for(5 * SECOND).unwrap();
    assert_eq!(cluster.use_all_nodes(), 0);
}

#[test]
#[ignore = "slow"]
fn linked_members_still_call_each_other_while_their_names_are_denied() {
    let cluster = found(Lookups::default());
    let (_, ballot) = cluster.leader().unwrap();
    cluster.machines.iter().for_each(|machine| cluster.world.set_name(machine.name(), &[]));
    cluster.world.run_for(20 * SECOND).unwrap();
    assert_eq!(cluster.use_all_nodes(), 0);
    assert_eq!(cluster.leader().unwrap().1, ballot);

    // A follower dials the leader for this request.
    let follower = cluster.members.iter().find(|member| member.ballot_as_leader().is_none());
    let follower = follower.unwrap();
    cluster.run(follower.process.scope(follower.node.transfer(None))).unwrap().unwrap();
}
