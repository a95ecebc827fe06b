//! Clients and nodes that reach the members only under some addresses, or under other ones.

use core::sync::atomic::{AtomicUsize, Ordering};
use core::time::Duration;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::join_all;

use super::SECOND;
use super::fixtures::{Cluster, FAST, Member, Texts};
use super::nodes::settings;
use crate::operations::admin::{Answer, Request};
use crate::service::RemoteAdmin;
use crate::sim::cluster::world::{Detour, Machine, Process};
use crate::{AppClient, Settings};

/// An address that no machine has.
const BALANCER: &str = "192.0.2.1:7000";

fn socket(machine: &Machine) -> SocketAddr {
    SocketAddr::new(machine.address(), 7000)
}

fn listing(peers: &[&str]) -> Settings {
    let peers = peers.iter().map(ToString::to_string).collect();
    Settings { peers, expected_peers: 0, ..settings() }
}

/// Passes each connection to [`BALANCER`] to the next of `nodes`, and counts them.
fn behind_balancer(
    settings: Settings,
    nodes: &[Machine],
    allows_others: bool,
) -> (Settings, Arc<AtomicUsize>) {
    let sockets: Vec<_> = nodes.iter().map(socket).collect();
    let passed = Arc::new(AtomicUsize::new(0));
    let turns = Arc::clone(&passed);
    let carrier = Detour(move |to: SocketAddr| {
        if to.to_string() == BALANCER {
            return Some(sockets[turns.fetch_add(1, Ordering::Relaxed) % sockets.len()]);
        }
        allows_others.then_some(to)
    });
    (settings.carrier(carrier), passed)
}

struct Client {
    process: Process,
    handle: AppClient<Texts>,
}

impl Client {
    fn connect(cluster: &Cluster, machine: &Machine, settings: Settings) -> Result<Self, String> {
        let process = machine.start("client");
        let connected = cluster.run(process.spawn(crate::connect::<Texts>(settings))).unwrap();
        Ok(Self { process, handle: connected.map_err(|error| error.to_string())? })
    }

    fn time_of_write(&self, cluster: &Cluster) -> Duration {
        let began = cluster.world.now();
        cluster.run(self.process.scope(self.handle.execute("text".to_owned()))).unwrap().unwrap();
        cluster.world.now().saturating_sub(began)
    }
}

fn restart(cluster: &mut Cluster, place: usize, settings: Settings) {
    cluster.members[place].process.kill();
    let member = cluster.run(Member::start(&cluster.machines[place], settings));
    cluster.run(member.ready());
    cluster.members[place] = member;
}

fn addresses(cluster: &Cluster) -> Vec<String> {
    cluster.world.run_for(SECOND).unwrap();
    let membership = cluster.members[0].node.membership().unwrap();
    membership.members().flat_map(|member| member.addresses.clone()).collect()
}

#[test]
fn client_uses_the_follower_that_it_reaches_until_it_reaches_the_leader() {
    let mut cluster = Cluster::ready(FAST);
    let first = cluster.members.iter().position(|member| member.ballot_as_leader().is_some());
    let [leader, near, third] = [0, 1, 2].map(|next| (first.unwrap() + next) % 3);
    let machine = cluster.world.add_machine("client");
    cluster.world.block(&machine, &cluster.machines[leader]);
    cluster.world.block(&machine, &cluster.machines[third]);

    let began = cluster.world.now();
    let one_peer = listing(&[&socket(&cluster.machines[near]).to_string()]);
    let client = Client::connect(&cluster, &machine, one_peer).unwrap();
    client.time_of_write(&cluster);
    assert!(cluster.world.now() < began + SECOND / 2, "the leader's address has delayed it");

    restart(&mut cluster, near, settings());
    client.time_of_write(&cluster);

    cluster.world.unblock(&machine, &cluster.machines[leader]);
    cluster.world.run_for(35 * SECOND).unwrap();
    cluster.world.block(&machine, &cluster.machines[near]);
    assert!(client.time_of_write(&cluster) < SECOND / 4, "it is still at the follower");

    cluster.world.unblock(&machine, &cluster.machines[near]);
    cluster.world.block(&machine, &cluster.machines[leader]);
    client.time_of_write(&cluster);
    assert!(client.time_of_write(&cluster) < SECOND / 4);
}

#[test]
fn client_and_operator_reach_only_a_load_balancer() {
    let mut cluster = Cluster::ready(FAST);
    let machine = cluster.world.add_machine("client");
    let (outside, passed) = behind_balancer(listing(&[BALANCER]), &cluster.machines, false);

    let client = Client::connect(&cluster, &machine, outside.clone()).unwrap();
    assert!(client.time_of_write(&cluster) < SECOND / 4);
    for place in 0..3 {
        restart(&mut cluster, place, settings());
        client.time_of_write(&cluster);
    }

    let asking = machine.start("operator").spawn(async move {
        let admin = RemoteAdmin::new(outside).await.unwrap();
        admin.send(BALANCER, &Request::Status).await.unwrap().next().await.unwrap()
    });
    client.process.kill();
    passed.store(0, Ordering::Relaxed);
    assert!(matches!(cluster.run(asking), Some(Some(Answer::Status(_)))));
    assert_eq!(passed.load(Ordering::Relaxed), 1, "another node than the checked one was asked");
}

#[test]
fn full_node_names_its_limit_to_the_client_and_in_its_health() {
    let mut limited = settings();
    limited.remote.links_max = 1;
    let cluster = Cluster::start(FAST, &limited);
    cluster.run(join_all(cluster.members.iter().map(Member::ready)));
    let machine = cluster.world.add_machine("client");
    let (outside, _) = behind_balancer(listing(&[BALANCER]), &cluster.machines[..1], false);

    let _first = Client::connect(&cluster, &machine, outside.clone()).unwrap();
    let error = Client::connect(&cluster, &machine, outside).err().unwrap();
    let others = cluster.machines[1..].iter().map(|other| socket(other).to_string());
    for expected in others.chain(["`remote.links_max`".to_owned()]) {
        assert!(error.contains(&expected), "{error}");
    }

    assert!(cluster.members[0].problem("remote_links_full").is_some());
    cluster.world.run_for(61 * SECOND).unwrap();
    assert_eq!(cluster.members[0].problem("remote_links_full"), None);
}

#[test]
fn listed_names_replace_addresses_that_still_work() {
    let mut cluster = Cluster::ready(FAST);
    for machine in &cluster.machines {
        cluster.world.set_name(machine.name(), &[machine.address()]);
    }

    let names = ["a:7000", "b:7000", "c:7000"];
    for place in 0..3 {
        restart(&mut cluster, place, listing(&names));
    }
    assert_eq!(addresses(&cluster), names);

    cluster.world.set_name("seed", &[cluster.machines[0].address()]);
    restart(&mut cluster, 0, listing(&["seed:7000"]));
    assert_eq!(addresses(&cluster), ["seed:7000", "b:7000", "c:7000"]);
}

#[test]
fn load_balancer_becomes_no_members_address() {
    let mut cluster = Cluster::ready(FAST);
    let recorded = addresses(&cluster);
    let only_here = cluster.machines[..1].to_vec();
    let mostly_here = [0, 0, 0, 0, 0, 0, 1].map(|place| cluster.machines[place].clone()).to_vec();

    for (peers, nodes) in [(&[BALANCER][..], only_here), (&[BALANCER, &recorded[1]], mostly_here)] {
        // The members would confirm the address, because their connections all go to the first node.
        for place in [1, 2] {
            restart(&mut cluster, place, behind_balancer(settings(), &nodes[..1], true).0);
        }
        restart(&mut cluster, 0, behind_balancer(listing(peers), &nodes, true).0);
        assert_eq!(addresses(&cluster), recorded, "{peers:?}");
    }
}
