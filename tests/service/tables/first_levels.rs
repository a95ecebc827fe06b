//! The level of a group whose founder was down when it began. Rule U9.

use futures::future::join_all;
use paxos::service::HostService;
use paxos::sim::simulate;
use paxos::tables::{AnyTable, Table, TableApp, Tables, Transaction};
use paxos::{Context, GroupId, Kinds, Node, Opener, StateMachine, TestCluster};
use testkit::{PATIENCE, eventually};
use tokio::time::{sleep, timeout};

use super::cluster::wipe;
use super::hotel::AUDIT_TIME;
use crate::support::counters::Release;

const ON_TABLES: GroupId = GroupId::new(1);
const IN_MEMORY: GroupId = GroupId::new(2);
/// Two groups of these kinds that are created later.
const LATER: [GroupId; 2] = [GroupId::new(3), GroupId::new(4)];
const MARKS: Table<u8, ()> = Table::new("marks");

struct Marks<const LEVEL: u32>;

impl<const LEVEL: u32> TableApp for Marks<LEVEL> {
    type Command = u8;
    type Reply = ();
    type Error = ();
    const LEVEL: u32 = LEVEL;
    const TABLES: &[&dyn AnyTable] = &[&MARKS];

    fn apply(tx: &mut Transaction, _: &Context, mark: u8) -> Result<(), ()> {
        tx.insert(MARKS, &mark, &());
        Ok(())
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Log {
    Empty,
    Written,
    Trimmed,
}

async fn open<const LEVEL: u32>(cluster: &TestCluster, index: usize) -> HostService {
    let kinds = Kinds::new().tables::<Marks<LEVEL>>("tables").app("app", |_| Release::<LEVEL>(0));
    Opener::new(cluster.settings(index)).kinds(kinds).host().await.unwrap()
}

async fn start<const LEVEL: u32>(cluster: &TestCluster, index: usize) -> HostService {
    let host = open::<LEVEL>(cluster, index).await;
    timeout(PATIENCE, host.ready()).await.unwrap().unwrap();
    host
}

async fn found<const LEVEL: u32>() -> (TestCluster, Vec<HostService>) {
    let cluster = TestCluster::new(3).unwrap();
    let hosts = join_all((0..3).map(|index| start::<LEVEL>(&cluster, index))).await;
    (cluster, hosts)
}

async fn upgrade_two(cluster: &TestCluster, hosts: &mut [HostService]) {
    for (index, host) in hosts[..2].iter_mut().enumerate() {
        host.shutdown().await.unwrap();
        *host = start::<1>(cluster, index).await;
    }
}

async fn create(host: &HostService, groups: [GroupId; 2]) {
    for (group, kind) in groups.into_iter().zip(["tables", "app"]) {
        eventually("a group", async || host.create(group, kind).await.ok()).await;
    }
}

async fn write<const LEVEL: u32>(host: &HostService, [on_tables, in_memory]: [GroupId; 2]) {
    let write = async || {
        host.group::<Tables<Marks<LEVEL>>>(on_tables).await.ok()?.execute(1).await.ok()?.ok()?;
        host.app::<Release<LEVEL>>(in_memory).await.ok()?.execute(1).await.ok()
    };
    eventually("the writes", write).await;
}

async fn trim(node: &Node<impl StateMachine>) {
    node.snapshot().await.unwrap();
    node.trim(None).await.unwrap();
}

/// Returns the groups' levels, once every founder has had the time to raise them.
async fn levels(host: &HostService, [on_tables, in_memory]: [GroupId; 2]) -> [u32; 2] {
    sleep(AUDIT_TIME * 3).await;
    let tables = host.node::<Tables<Marks<1>>>(on_tables).await.unwrap();
    let app = host.app::<Release<1>>(in_memory).await.unwrap();
    [tables.status().level.machine, app.node().unwrap().status().level.machine]
}

/// Creates the first two groups at level 0 without the third host, and upgrades the others.
async fn upgrade_without_a_founder(log: Log) -> (TestCluster, Vec<HostService>) {
    let (cluster, mut hosts) = found::<0>().await;
    hosts[2].shutdown().await.unwrap();
    create(&hosts[0], [ON_TABLES, IN_MEMORY]).await;
    if log != Log::Empty {
        write::<0>(&hosts[0], [ON_TABLES, IN_MEMORY]).await;
    }

    sleep(AUDIT_TIME).await;
    for host in hosts[..2].iter().filter(|_| log == Log::Trimmed) {
        trim(&host.node::<Tables<Marks<0>>>(ON_TABLES).await.unwrap()).await;
        trim(&host.app::<Release<0>>(IN_MEMORY).await.unwrap().node().unwrap()).await;
    }
    upgrade_two(&cluster, &mut hosts).await;
    (cluster, hosts)
}

#[test]
#[ignore = "slow"]
fn host_that_has_missed_a_creation_returns_with_the_next_release_and_raises_nothing() {
    for log in [Log::Trimmed, Log::Written, Log::Empty] {
        simulate(async {
            let (cluster, _hosts) = upgrade_without_a_founder(log).await;
            let returned = start::<1>(&cluster, 2).await;
            assert_eq!(levels(&returned, [ON_TABLES, IN_MEMORY]).await, [0, 0], "{log:?}");
        });
    }
}

#[test]
#[ignore = "slow"]
fn wiped_founder_joins_with_the_next_release_and_raises_nothing() {
    simulate(async {
        let (cluster, _hosts) = upgrade_without_a_founder(Log::Trimmed).await;
        wipe(&cluster, 2).await;
        let joined = start::<1>(&cluster, 2).await;

        let has_replicas = async || {
            joined.node::<Tables<Marks<1>>>(ON_TABLES).await.ok()?;
            joined.app::<Release<1>>(IN_MEMORY).await.ok()
        };
        eventually("the replicas", has_replicas).await;
        assert_eq!(levels(&joined, [ON_TABLES, IN_MEMORY]).await, [0, 0]);
    });
}

#[test]
#[ignore = "slow"]
fn groups_that_begin_during_a_rollout_are_not_raised_when_its_last_host_returns() {
    simulate(async {
        let (cluster, mut hosts) = found::<0>().await;
        create(&hosts[0], [ON_TABLES, IN_MEMORY]).await;
        upgrade_two(&cluster, &mut hosts).await;
        hosts[2].shutdown().await.unwrap();
        create(&hosts[0], LATER).await;
        write::<1>(&hosts[0], LATER).await;

        let returned = start::<1>(&cluster, 2).await;
        assert_eq!(levels(&returned, LATER).await, [0, 0]);
    });
}

#[test]
#[ignore = "slow"]
fn groups_that_begin_without_a_founder_take_the_level_of_the_others() {
    simulate(async {
        let (_cluster, hosts) = found::<1>().await;
        create(&hosts[0], [ON_TABLES, IN_MEMORY]).await;
        assert_eq!(levels(&hosts[0], [ON_TABLES, IN_MEMORY]).await, [1, 1]);

        hosts[2].shutdown().await.unwrap();
        create(&hosts[0], LATER).await;
        write::<1>(&hosts[0], LATER).await;
        assert_eq!(levels(&hosts[0], LATER).await, [1, 1]);
    });
}

#[test]
#[ignore = "slow"]
fn first_group_of_an_app_gets_its_level_at_the_return_of_a_founder() {
    for log in [Log::Empty, Log::Written] {
        simulate(async {
            let (cluster, hosts) = found::<1>().await;
            hosts[2].shutdown().await.unwrap();
            create(&hosts[0], [ON_TABLES, IN_MEMORY]).await;
            if log == Log::Written {
                write::<1>(&hosts[0], [ON_TABLES, IN_MEMORY]).await;
            }
            assert_eq!(levels(&hosts[0], [ON_TABLES, IN_MEMORY]).await, [1, 0]);

            let returned = start::<1>(&cluster, 2).await;
            assert_eq!(levels(&returned, [ON_TABLES, IN_MEMORY]).await, [1, 1]);
        });
    }
}

#[test]
#[ignore = "slow"]
fn groups_that_restarted_hosts_create_before_they_are_ready_get_their_level() {
    simulate(async {
        let (cluster, old) = found::<0>().await;
        join_all(old.iter().map(HostService::shutdown)).await;
        let hosts = join_all((0..3).map(|index| open::<1>(&cluster, index))).await;

        create(&hosts[0], [ON_TABLES, IN_MEMORY]).await;
        assert_eq!(levels(&hosts[0], [ON_TABLES, IN_MEMORY]).await, [1, 1]);
    });
}
