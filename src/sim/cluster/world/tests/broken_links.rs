//! The health of three whole nodes, with broken and slow links.

use futures::future::join_all;
use tokio::time::timeout;

use super::SECOND;
use super::nodes::{add_machines, settings};
use crate::AppNode;
use crate::operations::admin::{Answer, ClusterReport, ClusterState, Request};
use crate::service::RemoteAdmin;
use crate::service::tests::Counter;
use crate::sim::cluster::world::{Machine, Process, World};

const PAIRS: [(usize, usize); 3] = [(0, 1), (0, 2), (1, 2)];

struct Cluster {
    world: World,
    machines: [Machine; 3],
    nodes: Vec<(Process, AppNode<Counter>)>,
}

impl Cluster {
    fn ready() -> Self {
        let world = World::new(1);
        let machines = add_machines(&world);
        let start = async |machine: &Machine| {
            let process = machine.start("node");
            let node = process.spawn(async {
                let mut settings = settings();
                settings.cluster_name = Some("shop".to_owned());
                let node = crate::open(settings, Counter::default()).await.unwrap();
                node.ready().await.unwrap();
                node
            });
            let node = node.await.unwrap();
            (process, node)
        };

        let mut cluster = Self { world, machines, nodes: Vec::new() };
        cluster.nodes = cluster.run(join_all(cluster.machines.iter().map(start)));
        cluster.world.run_for(2 * SECOND).unwrap();
        cluster
    }

    fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.world.block_on(async { timeout(60 * SECOND, future).await }).unwrap().unwrap()
    }

    fn ask(&self, node: usize, request: &Request) -> Answer {
        let address = format!("{}:7000", self.machines[node].address());
        self.run(async {
            let mut settings = settings();
            settings.cluster_name = Some("shop".to_owned());
            let admin = RemoteAdmin::new(settings).await.unwrap();
            admin.send(&address, request).await.unwrap().next().await.unwrap().unwrap()
        })
    }

    fn survey(&self, node: usize) -> ClusterReport {
        let answer = self.ask(node, &Request::Survey);
        let Answer::Cluster(report) = answer else { panic!("{answer:?}") };
        *report
    }

    /// Leaves only these links working, and lets the nodes settle.
    fn keep_links(&self, working: &[(usize, usize)]) {
        for (one, other) in PAIRS {
            let set = if working.contains(&(one, other)) { World::unblock } else { World::block };
            set(&self.world, &self.machines[one], &self.machines[other]);
            set(&self.world, &self.machines[other], &self.machines[one]);
        }
        self.world.run_for(5 * SECOND).unwrap();
    }

    fn takes_writes(&self) -> bool {
        self.nodes.iter().any(|(process, node)| {
            let writing = async { timeout(SECOND, node.execute(1)).await };
            matches!(self.run(process.scope(writing)), Some(Ok(Ok(_))))
        })
    }

    fn leader(&self) -> usize {
        let leads = |report: ClusterReport| report.leader == report.replica;
        (0..3).find(|node| leads(self.survey(*node))).unwrap()
    }
}

#[test]
#[ignore = "slow"]
fn every_node_tells_what_happens_under_every_pattern_of_broken_links() {
    for bits in 0..8_u8 {
        let working = (0..3_usize).filter(|index| bits >> index & 1 == 1).map(|index| PAIRS[index]);
        let working: Vec<_> = working.collect();
        let cluster = Cluster::ready();
        cluster.keep_links(&working);

        for (index, (process, node)) in cluster.nodes.iter().enumerate() {
            let own =
                working.iter().filter(|(one, other)| *one == index || *other == index).count();
            let report = cluster.survey(index);
            let expected = match working.len() {
                _ if own == 0 => (ClusterState::Unavailable, None, true),
                3 => (ClusterState::Healthy, Some(1), false),
                _ => (ClusterState::Degraded, Some(0), false),
            };
            assert_eq!(
                (report.state, report.tolerates, report.is_uncertain),
                expected,
                "{report:?}"
            );

            let mut links = report.members.iter().flat_map(|member| &member.links);
            assert!(links.all(|link| !link.is_pending), "{report:?}");

            // The other two serve if they have a link, as the patterns with one link show.
            let health = process.enter(|| node.probes().report());
            let cannot_tell = health.needed_because.iter().any(|why| why.contains("cannot tell"));
            let is_right = health.can_stop == (working.len() > own);
            assert!(is_right || cannot_tell && !health.ready, "{working:?}: {health:?}");
        }
        assert_eq!(cluster.takes_writes(), !working.is_empty(), "{working:?}");
    }
}

#[test]
#[ignore = "slow"]
fn members_answer_a_survey_over_round_trips_of_two_seconds() {
    let cluster = Cluster::ready();
    for (one, other) in PAIRS {
        cluster.world.set_link_delay(&cluster.machines[one], &cluster.machines[other], SECOND);
        cluster.world.set_link_delay(&cluster.machines[other], &cluster.machines[one], SECOND);
    }
    cluster.world.run_for(60 * SECOND).unwrap();

    let report = cluster.survey(0);
    assert_eq!((report.state, report.tolerates), (ClusterState::Healthy, Some(1)), "{report:?}");
}

#[test]
fn survey_says_why_the_leader_changed_and_since_when_a_member_is_down() {
    let cluster = Cluster::ready();
    let drained = cluster.leader();
    cluster.ask(drained, &Request::Drain);
    cluster.world.run_for(5 * SECOND).unwrap();
    cluster.machines[cluster.leader()].cut_power();
    cluster.world.run_for(10 * SECOND).unwrap();

    let report = cluster.survey(drained);
    assert_eq!(report.name.as_deref(), Some("shop"));
    let nodes = report.members.iter().filter_map(|member| member.report.as_ref());
    assert_eq!(nodes.filter(|node| node.is_drained).count(), 1);
    for expected in ["it is drained", "stopped or was unreachable"] {
        let mut causes = report.events.iter().filter_map(|event| event.cause.as_ref());
        assert!(causes.any(|cause| cause.ends_with(expected)), "{:?}", report.events);
    }

    let absence = report.members.iter().find_map(|member| member.absence).unwrap();
    assert!(
        (7..=10).contains(&absence.duration.as_secs()) && !absence.is_lower_bound,
        "{absence:?}"
    );
}
