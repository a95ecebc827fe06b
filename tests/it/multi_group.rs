//! Many groups on shared hosts: quiescence, failover, balancing, isolation and retirement.

mod load;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures::future::try_join_all;
use paxos::low_level::host::{Host, HostError};
use paxos::storage::MemoryStorage;
use paxos::{Config, GroupId, Leadership, Membership, MemoryNetwork, Node, ReplicaId, StopReason};
use tokio::time::sleep;

use crate::support::{
    Marks, Op, PATIENCE, config, id, mark, marked, simulate, soon, storage, until,
};

/// Hosts that all run the groups from 0 up.
struct Fleet {
    network: MemoryNetwork,
    storages: Vec<MemoryStorage>,
    groups: u64,
    config: Config,
    hosts: BTreeMap<usize, Host>,
    nodes: BTreeMap<(usize, u64), Node<Marks>>,
}

impl Fleet {
    async fn start(count: usize, groups: u64) -> Self {
        Self::with_config(count, groups, config()).await
    }

    async fn with_config(count: usize, groups: u64, config: Config) -> Self {
        let storages = (0..count).map(|place| storage(place, count)).collect();
        let (network, hosts, nodes) = (MemoryNetwork::new(), BTreeMap::new(), BTreeMap::new());
        let mut all = Self { network, storages, groups, config, hosts, nodes };
        for place in 0..count {
            all.start_host(place).await;
        }
        all
    }

    fn members(&self) -> Membership {
        Membership::voters_only((0..self.storages.len()).map(id)).unwrap()
    }

    async fn start_host(&mut self, place: usize) {
        let builder =
            Host::builder().config(self.config.clone()).storage(self.storages[place].clone());
        let host = builder.transport(self.network.transport(id(place))).open().await.unwrap();
        let start = async |group| {
            host.create(GroupId::new(group), self.members()).await?;
            let node = host.group(GroupId::new(group)).start(Marks::default()).await?;
            Ok::<_, HostError>(((place, group), node))
        };
        let nodes = try_join_all((0..self.groups).map(start)).await.unwrap();
        self.nodes.extend(nodes);
        self.hosts.insert(place, host);
    }

    /// Stops a host without a word to its peers, whose links stay up until it is dropped.
    async fn kill(&mut self, place: usize) {
        self.network.isolate(id(place));
        self.hosts.remove(&place);
        for (_, node) in self.nodes.iter().filter(|((host, _), _)| *host == place) {
            node.stopped().await;
        }
        self.nodes.retain(|(host, _), _| *host != place);
        self.storages[place].crash();
    }

    /// Returns the number of groups that each running host leads.
    fn leads(&self) -> Vec<usize> {
        let leading = self.nodes.iter().filter(|(_, node)| leads(node));
        let leading: Vec<_> = leading.map(|((host, _), _)| *host).collect();
        self.hosts.keys().map(|host| leading.iter().filter(|at| *at == host).count()).collect()
    }

    /// Waits until all running groups are quiescent, and each host leads this many.
    async fn settle(&self, leads: &[usize]) {
        let is_quiescent = |host: &Host| {
            let running = host
                .status()
                .into_iter()
                .filter(|group| group.node.as_ref().is_some_and(|node| node.stopped.is_none()));
            running.into_iter().all(|group| group.is_quiescent)
        };
        let what = format!("quiescence with {leads:?} leaders");
        until(&what, || self.leads() == leads && self.hosts.values().all(is_quiescent)).await;
    }

    /// Writes to every group through one host, and checks that it is each one's nth write.
    async fn write(&self, place: usize, nth: u64) {
        for ((_, group), node) in self.nodes.iter().filter(|((host, _), _)| *host == place) {
            assert_eq!(mark(&node.client(), *group).await.unwrap(), nth, "group {group}");
        }
    }

    /// Returns the number of driver wake-ups and of frames sent, over all groups.
    fn activity(&self) -> (u64, u64) {
        let metrics = self.nodes.values().map(Node::metrics);
        metrics.fold((0, 0), |sum, of| (sum.0 + of.wakes, sum.1 + of.transport.frames_sent))
    }

    /// Waits for two election timeouts in which no group wakes up or sends anything. On a busy
    /// machine that can take several tries, since a stall of the hosts wakes their groups.
    async fn assert_silent(&self) {
        for _ in 0..20 {
            let before = self.activity();
            sleep(config().election_timeout * 2).await;
            if self.activity() == before {
                return;
            }
        }
        panic!("the groups keep waking up");
    }
}

fn leads(node: &Node<Marks>) -> bool {
    matches!(*node.leadership().borrow(), Leadership::Leads(_))
}

/// **Z3** An idle replica whose heartbeat has been the same three times offers it, naming the
/// epoch. The heartbeat *stands* at a connected peer that accepts the offer. A replica stops
/// sending heartbeats to that peer once it knows that each one's stands at the other.
#[test]
fn idle_groups_are_silent_and_serve_writes_and_reads_at_any_host() {
    simulate(async {
        let hosts = Fleet::start(3, 12).await;
        for nth in 1..=3 {
            hosts.settle(&[4, 4, 4]).await;
            hosts.write(nth as usize - 1, nth).await;
        }
        hosts.settle(&[4, 4, 4]).await;
        hosts.assert_silent().await;
        for ((_, group), node) in &hosts.nodes {
            assert_eq!(marked(&node.client(), *group).await, 3);
        }
    });
}

/// **Z1** Each heartbeat interval, a host sends every peer host one heartbeat, with an echo and a
/// nonce. The two nonces form the pair's *liveness epoch*. A host replaces its nonce when the link
/// ends, and when it has had no echo of a heartbeat sent within an election timeout.
///
/// **Z4** A heartbeat that stands counts as received again with each heartbeat of its host. It
/// stops standing when a different one arrives or the epoch ends. A replica whose heartbeat or
/// epoch changes sends ordinary heartbeats until Z3 is complete again.
#[test]
#[ignore = "slow"]
fn quiescent_groups_fail_over_without_requests_and_return_to_a_restarted_host() {
    simulate(async {
        let mut hosts = Fleet::start(3, 12).await;
        hosts.write(0, 1).await;
        hosts.settle(&[4, 4, 4]).await;
        hosts.kill(2).await;
        hosts.settle(&[6, 6]).await;
        hosts.assert_silent().await;
        hosts.write(1, 2).await;
        hosts.network.heal();
        hosts.start_host(2).await;
        hosts.settle(&[4, 4, 4]).await;
        hosts.write(2, 3).await;
    });
}

/// **Z2** A replica is *idle* if it has no leases, no work in progress, and no reason to campaign,
/// step down or transfer leadership. It stops its timers only if it is idle, and each peer either
/// has completed Z3 with it, or is unreachable or absent and has timed out.
#[test]
fn groups_are_quiescent_during_partial_and_full_partitions() {
    simulate(async {
        let hosts = Fleet::start(3, 6).await;
        hosts.settle(&[2, 2, 2]).await;
        hosts.network.cut(id(0), id(2));
        hosts.write(1, 1).await;
        hosts.assert_silent().await;
        hosts.network.isolate(id(0));
        hosts.settle(&[0, 3, 3]).await;
        hosts.assert_silent().await;
        hosts.network.heal();
        hosts.settle(&[2, 2, 2]).await;
        hosts.write(0, 2).await;
    });
}

/// **Z5** A host's heartbeat names the groups that have stopped there, until it is echoed. Their
/// heartbeats no longer stand. A host answers an offer for a group that it does not run with
/// `Absent`.
#[test]
fn group_whose_quiescent_leader_stops_elects_another() {
    simulate(async {
        let mut hosts = Fleet::start(3, 3).await;
        hosts.settle(&[1, 1, 1]).await;
        assert!(leads(&hosts.nodes.remove(&(1, 1)).unwrap()));
        hosts.settle(&[2, 0, 1]).await;
        hosts.assert_silent().await;
        let again = hosts.hosts[&1].group(GroupId::new(1)).start(Marks::default()).await;
        assert!(matches!(again, Err(HostError::AlreadyStarted(_))), "{again:?}");
    });
}

#[test]
fn drain_moves_every_leader_until_it_ends() {
    simulate(async {
        let hosts = Fleet::start(3, 12).await;
        hosts.settle(&[4, 4, 4]).await;
        assert_eq!(soon("the drain", hosts.hosts[&0].drain()).await, []);
        hosts.settle(&[0, 6, 6]).await;
        hosts.write(0, 1).await;
        hosts.hosts[&0].undrain();
        hosts.settle(&[4, 4, 4]).await;
        assert!(matches!(hosts.hosts[&1].shutdown().await, StopReason::Shutdown));

        let alone = Fleet::start(1, 2).await;
        alone.settle(&[2]).await;
        assert_eq!(soon("the drain", alone.hosts[&0].drain()).await, [0, 1].map(GroupId::new));
    });
}

#[test]
fn retired_id_is_refused_also_after_a_restart() {
    simulate(async {
        let mut hosts = Fleet::start(1, 3).await;
        hosts.write(0, 1).await;
        let (last, members) = (GroupId::new(2), hosts.members());
        for _ in 0..2 {
            hosts.hosts[&0].retire(last).await.unwrap();
        }
        soon("the node to stop", hosts.nodes[&(0, 2)].stopped()).await;
        hosts.kill(0).await;
        hosts.groups = 2;
        hosts.start_host(0).await;
        let host = &hosts.hosts[&0];
        assert_eq!(host.groups(), [0, 1].map(GroupId::new));
        assert!(matches!(host.create(last, members).await, Err(HostError::Retired(_))));
        let strangers = Membership::voters_only([ReplicaId::new(8)]).unwrap();
        assert!(matches!(
            host.create(GroupId::new(9), strangers).await,
            Err(HostError::NotAMember(_))
        ));
        let unknown = host.group(GroupId::new(9)).start(Marks::default()).await;
        assert!(matches!(unknown, Err(HostError::UnknownGroup(_))), "{unknown:?}");
        hosts.write(0, 2).await;
    });
}

#[test]
fn host_and_plain_nodes_form_one_group_that_stays_awake() {
    simulate(async {
        let network = MemoryNetwork::new();
        let builder = Host::builder().config(config()).storage(storage(0, 3));
        let host = builder.transport(network.transport(id(0))).open().await.unwrap();
        let mut nodes = vec![host.group(GroupId::default()).start(Marks::default()).await.unwrap()];
        for place in 1..3 {
            let builder = Node::builder().config(config()).storage(storage(place, 3));
            let builder = builder.transport(network.transport(id(place)));
            nodes.push(builder.start(Marks::default()).await.unwrap());
        }
        for (node, nth) in nodes.iter().zip(1..) {
            assert_eq!(mark(&node.client(), 0).await.unwrap(), nth);
            sleep(config().election_timeout).await;
            assert!(!host.status()[0].is_quiescent);
            assert_eq!(node.metrics().dropped_undecodable, 0);
        }
    });
}

/// On one thread, so that a blocked thread would stall everything.
#[tokio::test]
async fn blocking_and_panicking_state_machines_do_not_stall_other_groups() {
    let hosts = Fleet::start(1, 2).await;
    let (host, slow) = (&hosts.hosts[&0], GroupId::new(5));
    host.create(slow, hosts.members()).await.unwrap();
    let marks = Marks::default();
    let kept = Arc::clone(&marks.kept);
    let slow = host.group(slow).start(marks).await.unwrap();
    for _ in 0..8 {
        slow.client().execute(Op::Block(Duration::from_millis(30))).await.unwrap();
    }
    assert!(hosts.nodes[&(0, 1)].client().execute(Op::Trap).await.is_err());
    assert!(matches!(hosts.nodes[&(0, 1)].stopped().await, StopReason::Apply { .. }));

    let client = slow.client().with_timeout(PATIENCE);
    let blocked = tokio::spawn(async move { client.execute(Op::Hold).await });
    until("a blocked thread", || kept.held.load(SeqCst) == 1).await;
    for nth in 1..=5 {
        assert_eq!(mark(&hosts.nodes[&(0, 0)].client(), 0).await.unwrap(), nth);
    }
    kept.releases.store(true, SeqCst);
    blocked.await.unwrap().unwrap();
}
