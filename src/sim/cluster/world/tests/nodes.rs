//! Real nodes, hosts and clients in a world.

use tokio::time::{sleep, timeout};

use super::SECOND;
use crate::service::tests::Counter;
use crate::sim::cluster::world::{Machine, SimCarrier, Task, World, WorldOptions};
use crate::{GroupId, Kinds, Settings};

/// Adds three machines that share the name `nodes`.
pub(super) fn add_machines(world: &World) -> [Machine; 3] {
    let machines = ["a", "b", "c"].map(|name| world.add_machine(name));
    world.set_name("nodes", &machines.each_ref().map(Machine::address));
    machines
}

pub(super) fn settings() -> Settings {
    let secret: crate::Secret = "the secret of a cluster that is only simulated".parse().unwrap();
    let mut settings = Settings::new("/data", ["nodes:7000"], secret);
    settings.expected_peers = 3;
    settings.wal.segment_bytes = 256 << 10;
    settings.listen("0.0.0.0:7000").carrier(SimCarrier)
}

/// Leaves a value to the current process, until that ends.
fn keep(value: impl Send + 'static) {
    tokio::spawn(async move {
        let _value = value;
        core::future::pending::<()>().await;
    });
}

fn finish<T>(world: &World, future: impl Future<Output = T>) -> T {
    world.block_on(async { timeout(60 * SECOND, future).await }).unwrap().unwrap()
}

fn start_node(machine: &Machine) -> Task<()> {
    machine.start("node").spawn(async {
        let node = crate::open(settings(), Counter::default()).await.unwrap();
        node.serve_clients();
        node.ready().await.unwrap();
        keep(node);
    })
}

/// Starts a node on each machine, and increments the counter from another.
fn start_and_increment(world: &World, machines: &[Machine]) -> u64 {
    finish(world, async {
        futures::future::join_all(machines.iter().map(start_node)).await;
        crate::connect::<Counter>(settings()).await.unwrap().execute(1).await.unwrap()
    })
}

fn events_of_power_loss(seed: u64) -> Vec<String> {
    let options = WorldOptions { keeps_events: true, ..WorldOptions::default() };
    let world = World::with_options(seed, options);
    let machines = add_machines(&world);
    assert_eq!(start_and_increment(&world, &machines), 1);

    machines.iter().for_each(Machine::cut_power);
    assert_eq!(start_and_increment(&world, &machines), 2);
    world.events()
}

#[test]
#[ignore = "slow"]
fn cluster_survives_power_loss_with_a_trace_that_depends_only_on_the_seed() {
    let on_other_thread = std::thread::spawn(|| events_of_power_loss(1));
    let of_other_seed = events_of_power_loss(2);
    let events = events_of_power_loss(1);
    let repeated = on_other_thread.join().unwrap();

    assert_ne!(events, of_other_seed);
    if World::IS_REPEATABLE {
        assert_eq!(events.iter().zip(&repeated).find(|(event, other)| event != other), None);
        assert_eq!(events.len(), repeated.len());
    }
}

#[test]
fn hosts_create_a_group_and_serve_it() {
    let world = World::new(1);
    let group = GroupId::new(1);
    let hosts = add_machines(&world).map(|machine| {
        machine.start("host").spawn(async move {
            let kinds = Kinds::new().app("counter", |_| Counter::default());
            let host = crate::Opener::new(settings()).kinds(kinds).host().await.unwrap();
            host.serve_clients();
            host.ready().await.unwrap();
            host.create(group, "counter").await.unwrap();
            keep(host);
        })
    });

    let total = finish(&world, async {
        futures::future::join_all(hosts).await;
        let client = crate::connect_host(settings()).await.unwrap();
        client.group::<Counter>(group).await.unwrap().execute(5).await.unwrap()
    });
    assert_eq!(total, 5);
}

/// Runs the nodes `a`, `b` and `c` for two minutes. The first two names lead to each other's machine
/// during the `stale` seconds, but on the machine `early` only for the first eight. Returns the
/// addresses that the membership has had for each node.
fn addresses_with_exchanged_names(
    stale: core::ops::Range<u32>,
    early: Option<&str>,
) -> Vec<String> {
    let world = World::new(1);
    let machines = add_machines(&world);
    let tasks = machines.each_ref().map(|machine| {
        machine.start("node").spawn(async {
            let peers = ["a:7000", "b:7000", "c:7000"].map(String::from).into();
            let node = crate::open(Settings { peers, ..settings() }, Counter::default());
            let node = node.await.unwrap();
            node.ready().await.unwrap();

            let mut addresses = Vec::new();
            for _ in 0..120 {
                let membership = node.membership().unwrap();
                let own = membership.members().find(|member| Some(member.id) == node.id());
                addresses.extend_from_slice(&own.unwrap().addresses);
                sleep(SECOND).await;
            }
            keep(node);
            addresses.dedup();
            addresses.join(" ")
        })
    });

    for second in 0..=stale.end {
        let names = if stale.contains(&second) { ["b", "a", "c"] } else { ["a", "b", "c"] };
        for (name, machine) in names.into_iter().zip(&machines) {
            world.set_name(name, &[machine.address()]);
            if let Some(early) = early.filter(|_| second == 8) {
                world.set_name(&format!("{early}/{}", machine.name()), &[machine.address()]);
            }
        }
        world.run_for(SECOND).unwrap();
    }
    world.run_for(60 * SECOND).unwrap();
    finish(&world, futures::future::join_all(tasks)).into_iter().flatten().collect()
}

#[test]
#[ignore = "slow"]
fn nodes_that_were_founded_under_each_others_names_correct_them() {
    assert_eq!(
        addresses_with_exchanged_names(0..8, None),
        ["b:7000 a:7000", "a:7000 b:7000", "c:7000"]
    );
}

#[test]
#[ignore = "slow"]
fn name_that_a_member_confirmed_from_its_outdated_records_is_corrected() {
    for early in ["a", "b"] {
        let addresses = addresses_with_exchanged_names(0..20, Some(early));
        assert_eq!(addresses, ["b:7000 a:7000", "a:7000 b:7000", "c:7000"], "{early}");
    }
}

#[test]
#[ignore = "slow"]
fn names_that_are_exchanged_for_a_short_time_are_not_recorded() {
    assert_eq!(addresses_with_exchanged_names(8..28, None), ["a:7000", "b:7000", "c:7000"]);
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow"]
fn running_nodes_hold_no_thread_and_no_descriptor() {
    // Other tests start threads and open files.
    if !testkit::in_child_process(&[]) {
        return;
    }

    let count =
        || ["/proc/self/task", "/proc/self/fd"].map(|dir| std::fs::read_dir(dir).unwrap().count());
    let before = count();

    let world = World::new(1);
    assert_eq!(start_and_increment(&world, &add_machines(&world)), 1);
    world.run_for(5 * SECOND).unwrap();
    assert_eq!(count(), before);
}
