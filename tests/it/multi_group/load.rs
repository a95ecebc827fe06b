//! Hosts under load: slowed heartbeats, and state machines and drivers that block their threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::future::join_all;
use paxos::core::ids::Time;
use paxos::core::message::Body;
use paxos::core::trace::{Event, Packet};
use paxos::low_level::host::Host;
use paxos::storage::{Wal, WalOptions};
use paxos::{
    ClientError, ClusterId, Config, Format, GroupId, Membership, MemoryNetwork, Node, NodeOptions,
    Rejection, ReplicaId, TraceSink,
};
use tokio::time::sleep;

use super::{Fleet, leads};
use crate::support::{Marks, Op, PATIENCE, config, id, mark, simulate, soon, until};

/// Counts a driver's heartbeats, and blocks the driver on demand.
#[derive(Debug, Default)]
struct Probe {
    heartbeats: AtomicU64,
    blocks: AtomicBool,
}

impl TraceSink for Probe {
    fn event(&self, _: Time, _: ReplicaId, event: &Event) {
        if let Event::Sent { packet: Packet::Shared(message), .. } = event
            && matches!(message.body, Body::Heartbeat(_))
        {
            self.heartbeats.fetch_add(1, Ordering::Relaxed);
        }

        let begin = Instant::now();
        while self.blocks.load(Ordering::Relaxed) {
            // A test that has failed never releases the driver.
            if begin.elapsed() > PATIENCE * 2 {
                self.blocks.store(false, Ordering::Relaxed);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

/// Starts one more group, whose preferred leader is on the first host and has the probe.
async fn start_probed(fleet: &Fleet) -> (Arc<Probe>, Vec<Node<Marks>>) {
    let group = GroupId::new(3000);
    let probe = Arc::new(Probe::default());
    let mut nodes = Vec::new();
    for (index, host) in &fleet.hosts {
        let trace = (*index == 0).then(|| Arc::clone(&probe) as _);
        let options = NodeOptions { trace, ..NodeOptions::default() };
        host.create(group, fleet.members()).await.unwrap();
        nodes.push(host.group(group).options(options).start(Marks::default()).await.unwrap());
    }
    (probe, nodes)
}

/// Blocks the leader's driver at its next write, and waits until the others serve without it.
async fn replace_blocked_leader(probe: &Probe, nodes: &[Node<Marks>]) {
    until("the preferred leader", || leads(&nodes[0])).await;
    probe.blocks.store(true, Ordering::Relaxed);
    let client = nodes[0].client();
    tokio::spawn(async move { client.execute(Op::Mark(1)).await });

    until("another leader", || nodes[1..].iter().any(leads)).await;
    assert_eq!(mark(&nodes[1].client(), 2).await, Ok(1));
    probe.blocks.store(false, Ordering::Relaxed);
}

/// **Z6** A host's *stretch* is a factor from 1 to 64. It rises with the number of busy groups and
/// with the time for which their drivers are queued, and falls slowly. A stretch above 1 is
/// announced with each of the host's heartbeats.
///
/// **Z7** While either host's stretch is above 1, a replica's newest heartbeat counts as received
/// again with each heartbeat of its host. That ends *stretch* election timeouts after the replica
/// last stood (Z4) or, while connected, echoed a new heartbeat. It does not apply without an epoch,
/// or to a group that has stopped (Z5).
///
/// **Z8** A *steady* replica may delay its timers for up to *stretch* heartbeat intervals after a
/// heartbeat. It is steady if it knows a leader, has no leases, is changing neither leader nor
/// members, and each peer either is connected and implements Z7, or is an unreachable or absent
/// follower. A change of leader, link or epoch ends the delay at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
#[ignore = "long: needs an idle machine"]
async fn busy_groups_send_few_heartbeats_and_replace_only_failed_leaders() {
    // With the usual intervals, so many unoptimised groups would saturate two slow cores.
    let interval = config().heartbeat_interval * 3;
    let slow_config = Config {
        heartbeat_interval: interval,
        election_timeout: interval * 10,
        election_jitter: interval * 5,
        retransmit_interval: interval,
        fetch_timeout: interval * 2,
        ..config()
    };
    let mut fleet = Fleet::with_config(3, 129, slow_config).await;
    let (probe, nodes) = start_probed(&fleet).await;
    fleet.settle(&[43, 43, 43]).await;
    for node in fleet.nodes.values().chain(&nodes).filter(|node| leads(node)) {
        let client = node.client();
        tokio::spawn(async move {
            for _ in 0..1000 {
                // Some of these leaders are about to fail.
                let _ = client.execute(Op::Mark(0)).await;
                sleep(interval * 4).await;
            }
        });
    }

    // With fewer slots the probed group would rest (Z15), and send few heartbeats on any host.
    let client = nodes[0].client();
    tokio::spawn(async move {
        for _ in 0..4000 {
            for _ in 0..17 {
                // This leader is about to fail.
                let _ = client.execute(Op::Mark(0)).await;
            }
            sleep(interval).await;
        }
    });

    // On time, the leader would send 100 heartbeats to its two peers.
    let campaigns = || fleet.nodes.values().map(|node| node.metrics().core.campaigns).sum::<u64>();
    soon("50 intervals with few heartbeats and no election", async {
        loop {
            let before = campaigns();
            probe.heartbeats.store(0, Ordering::Relaxed);
            sleep(interval * 50).await;
            if campaigns() == before && probe.heartbeats.load(Ordering::Relaxed) < 34 {
                break;
            }
        }
    })
    .await;

    replace_blocked_leader(&probe, &nodes).await;

    fleet.nodes.remove(&(1, 1));
    until("a successor", || [0, 2].iter().any(|host| leads(&fleet.nodes[&(*host, 1)]))).await;

    fleet.kill(1).await;
    until("a leader for each group", || fleet.leads().iter().sum::<usize>() == 129).await;
}

/// **Z9** A host ends its epochs when one step of a driver has taken two election timeouts.
#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn leader_that_gets_stuck_as_it_wakes_is_replaced() {
    let fleet = Fleet::start(3, 3).await;
    let (probe, nodes) = start_probed(&fleet).await;
    fleet.settle(&[1, 1, 1]).await;

    replace_blocked_leader(&probe, &nodes).await;
}

/// More state machines block than the runtime has workers, each in its first call.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_slow_calls_of_state_machines_leave_the_host_running() {
    let fleet = Fleet::start(1, 1).await;
    let host = &fleet.hosts[&0];
    let kept = Marks::default().kept;
    let mut slow = Vec::new();
    for group in (1..=3).map(GroupId::new) {
        host.create(group, fleet.members()).await.unwrap();
        let marks = Marks { kept: Arc::clone(&kept), ..Marks::default() };
        slow.push(host.group(group).start(marks).await.unwrap());
    }
    fleet.settle(&[1]).await;

    let hold = async |node: &Node<Marks>| {
        node.client().with_timeout(PATIENCE).execute(Op::Hold).await.unwrap();
    };
    let writes = async {
        until("three blocked threads", || kept.held.load(Ordering::SeqCst) == 3).await;
        for nth in 1..=5 {
            fleet.write(0, nth).await;
        }
        kept.releases.store(true, Ordering::SeqCst);
    };
    tokio::join!(join_all(slow.iter().map(hold)), writes);
}

#[tokio::test]
#[ignore = "long: needs an idle machine"]
async fn commands_of_256_groups_take_at_most_20_fsyncs() {
    let dir = tempfile::tempdir().unwrap();
    let format = Format {
        cluster: ClusterId::new(7),
        group: GroupId::default(),
        replica: id(0),
        membership: Membership::voters_only([id(0)]).unwrap(),
    };
    let wal = Wal::open_or_format(dir.path(), &format, WalOptions::default()).unwrap();
    let network = MemoryNetwork::new();
    let host =
        Host::builder().storage(wal).transport(network.transport(id(0))).open().await.unwrap();
    let start = async |group| {
        host.create(group, format.membership.clone()).await.unwrap();
        host.group(group).start(Marks::default()).await.unwrap()
    };
    let nodes = join_all((0..256).map(GroupId::new).map(start)).await;

    // A round ends early when the thread is preempted, so a loaded machine needs several tries.
    soon("a burst with few fsyncs", async {
        loop {
            let before = nodes[0].metrics().sync.count;
            join_all(nodes.iter().map(async |node| mark(&node.client(), 0).await.unwrap())).await;
            if nodes[0].metrics().sync.count - before <= 20 {
                break;
            }
        }
    })
    .await;
    host.shutdown().await;
}

#[test]
fn full_node_refuses_a_command_before_encoding_it() {
    simulate(async {
        let fleet = Fleet::start(1, 1).await;
        let host = &fleet.hosts[&0];
        let group = GroupId::new(1);
        host.create(group, fleet.members()).await.unwrap();
        let options = NodeOptions { requests_max: 1, ..NodeOptions::default() };
        let node = host.group(group).options(options).start(Marks::default()).await.unwrap();
        let client = node.client();

        // Encoding would show that the second command is too large.
        let commands = [Op::Mark(0), Op::Weight(vec![0; 2 << 20])];
        let outcomes = join_all(commands.map(|command| client.execute(command))).await;

        assert_eq!(outcomes, [Ok(1), Err(ClientError::Rejected(Rejection::Busy))]);
    });
}
