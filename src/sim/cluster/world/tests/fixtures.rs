//! Nodes and hosts with default settings, for the tests of slow networks and disks.

use core::time::Duration;

use futures::future::join_all;
use paxos_core::ballot::Ballot;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::SECOND;
use super::nodes::settings;
use crate::sim::cluster::world::{Machine, Process, Speeds, World, WorldOptions};
use crate::{
    App, AppNode, ClientError, Context, GroupId, HostService, Kinds, Leadership, Problem, Settings,
};

pub(super) const FAST: Speeds =
    Speeds { distance_millis: 0, megabits_per_second: None, write_millis: 0 };

pub(super) const fn slow_disk(write_millis: u64) -> Speeds {
    Speeds { write_millis, ..FAST }
}

/// Begins a text such as `slow 4 a`, which takes four seconds to apply on every machine but `a`.
pub(super) const SLOW: &str = "slow ";

/// The texts that were added since the last empty one.
#[derive(Default, Deserialize, Serialize)]
pub(super) struct Texts(Vec<String>);

impl App for Texts {
    type Command = String;
    type Reply = ();

    fn apply(&mut self, _: &Context, text: String) {
        if let Some((seconds, fast)) = text.strip_prefix(SLOW).and_then(|rest| rest.split_once(' '))
            && Process::current().is_some_and(|process| process.machine().name() != fast)
        {
            crate::sim::spend(Duration::from_secs(seconds.parse().unwrap()));
        }
        if text.is_empty() { self.0 = Vec::new() } else { self.0.push(text) }
    }
}

pub(super) struct Member {
    pub(super) process: Process,
    pub(super) node: AppNode<Texts>,
}

impl Member {
    pub(super) async fn start(machine: &Machine, settings: Settings) -> Self {
        let process = machine.start("node");
        let node = process.spawn(async {
            let node = crate::open(settings, Texts::default()).await.unwrap();
            node.serve_clients();
            node
        });
        Self { node: node.await.unwrap(), process }
    }

    pub(super) async fn ready(&self) {
        self.process.scope(self.node.ready()).await.unwrap().unwrap();
    }

    pub(super) async fn add(&self, bytes: usize) -> Result<(), ClientError> {
        self.process.scope(self.node.execute("x".repeat(bytes))).await.unwrap()
    }

    pub(super) async fn count(&self) -> Result<usize, ClientError> {
        self.process.scope(self.node.read(|texts| texts.0.len())).await.unwrap()
    }

    pub(super) fn problem(&self, name: &str) -> Option<Problem> {
        let report = self.process.enter(|| self.node.probes().report());
        report.problems.into_iter().find(|problem| problem.name == name)
    }

    pub(super) fn ballot_as_leader(&self) -> Option<Ballot> {
        let leadership = *self.node.node()?.leadership().borrow();
        if let Leadership::Leads(ballot) = leadership { Some(ballot) } else { None }
    }
}

pub(super) struct Cluster {
    pub(super) world: World,
    pub(super) machines: Vec<Machine>,
    pub(super) members: Vec<Member>,
}

impl Cluster {
    /// Starts three nodes, and does not wait for them.
    pub(super) fn start(speeds: Speeds, settings: &Settings) -> Self {
        Self::start_each(speeds, vec![settings.clone(); 3])
    }

    /// Starts one node with each of the settings, and does not wait for them.
    pub(super) fn start_each(speeds: Speeds, settings: Vec<Settings>) -> Self {
        Self::start_in(logging_world(), speeds, settings)
    }

    pub(super) fn start_in(world: World, speeds: Speeds, settings: Vec<Settings>) -> Self {
        let names = ('a'..='z').take(settings.len());
        let machines: Vec<_> = names.map(|name| world.add_machine(name)).collect();
        let addresses: Vec<_> = machines.iter().map(Machine::address).collect();
        world.set_name("nodes", &addresses);

        let mut cluster = Self { world, machines, members: Vec::new() };
        cluster.set_speeds(speeds);

        let starts = cluster.machines.iter().zip(settings).map(|(machine, mut settings)| {
            settings.expected_peers = addresses.len();
            Member::start(machine, settings)
        });
        let members = cluster.run(join_all(starts));
        cluster.members = members;
        cluster
    }

    pub(super) fn ready(speeds: Speeds) -> Self {
        let cluster = Self::start(speeds, &settings());
        cluster.run(join_all(cluster.members.iter().map(Member::ready)));
        cluster
    }

    pub(super) fn set_speeds(&self, speeds: Speeds) {
        self.machines.iter().for_each(|machine| machine.set_speeds(speeds));
    }

    pub(super) fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.world.block_on(async { timeout(120 * SECOND, future).await }).unwrap().unwrap()
    }

    pub(super) fn leader(&self) -> Option<(&Member, Ballot)> {
        let mut running = self.members.iter().filter(|member| member.process.is_running());
        running.find_map(|member| Some((member, member.ballot_as_leader()?)))
    }

    /// Writes and reads at all nodes at once, five times. Returns the number of failures.
    pub(super) fn use_all_nodes(&self) -> usize {
        let use_node = async |member: &Member| {
            let mut failures = 0;
            for _ in 0..5 {
                failures += usize::from(member.add(10).await.is_err());
                failures += usize::from(member.count().await.is_err());
            }
            failures
        };
        self.run(join_all(self.members.iter().map(use_node))).into_iter().sum()
    }

    /// Cuts the leader's power, and returns the time until there is another.
    pub(super) fn fail_over(&self) -> Duration {
        self.leader().unwrap().0.process.machine().cut_power();
        let began = self.world.now();
        self.run(async {
            while self.leader().is_none() {
                sleep(SECOND / 100).await;
            }
        });
        self.world.now().saturating_sub(began)
    }
}

/// Returns a world that prints the logs from the level in `LOG`.
pub(super) fn logging_world() -> World {
    seeded_world(1)
}

pub(super) fn seeded_world(seed: u64) -> World {
    let log = std::env::var("LOG").ok().map(|level| level.parse().unwrap());
    World::with_options(seed, WorldOptions { log, ..WorldOptions::default() })
}

/// Starts a host on each machine, and creates the groups from 1 to `groups`.
pub(super) fn start_hosts(
    world: &World,
    machines: &[Machine],
    groups: u64,
) -> Vec<(HostService, Process)> {
    let start = async |machine: &Machine| {
        let process = machine.start("host");
        let host = process.spawn(async {
            let kinds = Kinds::new().app("texts", |_| Texts::default());
            let host = crate::Opener::new(settings()).kinds(kinds).host().await.unwrap();
            host.ready().await.unwrap();
            host
        });
        (host.await.unwrap(), process)
    };
    let hosts = world.block_on(join_all(machines.iter().map(start))).unwrap();

    let (first, process) = &hosts[0];
    let created = join_all((1..=groups).map(|id| first.create(GroupId::new(id), "texts")));
    assert!(world.block_on(process.scope(created)).unwrap().unwrap().iter().all(Result::is_ok));
    hosts
}
