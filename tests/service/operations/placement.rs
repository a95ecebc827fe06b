//! Zones, dead hosts and decommissioning.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use paxos::{GroupId, HostService, Kinds, ReplicaId, Settings};
use testkit::{PATIENCE, eventually, eventually_within};

use crate::support::counters::Counter;
use crate::support::hosts::{settings, start};
use crate::support::operator::Operator;

const GROUPS: u64 = 6;

/// Unoptimized hosts in one process need slower timers, the more so as there are more of them.
fn slow_settings(dir: &Path, count: usize) -> Vec<Settings> {
    let mut all = settings(dir, count, 3);
    let interval = Duration::from_millis(400.max((count * count / 4) as u64));
    for settings in &mut all {
        settings.config.heartbeat_interval = interval;
        settings.config.election_timeout = interval * 8;
        settings.node.request_timeout = interval * 25;
        settings.network.handshake_timeout = interval * 8;
    }
    all
}

async fn start_in_turn(settings: &[Settings]) -> Vec<HostService> {
    let mut hosts = start(&settings[..3]).await;
    for joiner in settings[3..].chunks(1) {
        hosts.extend(start(joiner).await);
    }
    hosts
}

/// Creates each group unless it exists, and adds one to it. Its counter must then be `expected`.
async fn increment_all(host: &HostService, expected: u64) {
    let increment = async |group| {
        host.create(group, "counter").await.ok()?;
        let counter = host.group::<Counter>(group).await.ok()?;
        // An earlier attempt may have succeeded.
        match counter.execute(0).await.ok()? {
            found if found < expected => counter.execute(1).await.ok(),
            found => Some(found),
        }
    };

    let groups = (1..=GROUPS).map(GroupId::new);
    let writes = groups.map(|group| eventually("a write", async move || increment(group).await));
    let counts = join_all(writes).await;
    assert!(counts.iter().all(|count| *count >= expected), "{counts:?}");
}

/// Waits until every group rests on three hosts that satisfy `is_wanted`.
async fn placed(host: &HostService, is_wanted: impl Fn(&[ReplicaId]) -> bool) {
    let is_done = || {
        let placements = host.placements().into_iter();
        let resting = placements.filter(|group| !group.is_moving && group.voters.len() == 3);
        resting.filter(|group| is_wanted(&group.voters)).count() == GROUPS as usize
    };
    eventually("the moves", async || is_done().then_some(())).await;
}

async fn has_voters(host: &HostService, count: usize) {
    eventually("the voters", async || (host.hosts()?.voters().len() == count).then_some(())).await;
}

/// Stops a host like a crash, and returns its id.
async fn kill(service: HostService) -> ReplicaId {
    let host = service.host().unwrap().clone();
    drop(service);
    host.stopped().await;
    host.id()
}

fn reports(host: &HostService, problem: &str) -> bool {
    host.prometheus().contains(&format!("paxos_problem{{name=\"{problem}\""))
}

/// **G6** The leader removes a decommissioned host only once no group lists it as a member or a
/// target.
///
/// `HOSTS` sets the size, from 6 to 64.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: repeats decommissioning with seven hosts"]
async fn g6_many_hosts_have_five_voters_and_shrink_to_three_without_reusing_an_id() {
    let count: usize = std::env::var("HOSTS").map_or(7, |count| count.parse().unwrap());
    let dir = tempfile::tempdir().unwrap();
    let operator = Operator(dir.path());
    let settings = slow_settings(dir.path(), count + 1);
    let mut hosts = start_in_turn(&settings[..count]).await;
    has_voters(&hosts[0], 5).await;
    assert_eq!(hosts[count - 1].hosts().unwrap().members().count(), count);
    increment_all(&hosts[0], 1).await;

    // The highest id goes first, at its own request. The leader is among the rest.
    let last = hosts.pop().unwrap();
    let limit = PATIENCE * count as u32 / 3;
    let leave = async || last.decommission(&[last.id()?]).await.ok();
    eventually_within(limit, "the first removal", leave).await;
    has_voters(&hosts[0], 5).await;

    let voter = hosts[0].hosts().unwrap().voters()[4].id.number();
    operator.prints(&format!("transfer-leader --to {voter} 1"), "leads").await;
    let leaving: Vec<_> = (4..count).map(|id| id.to_string()).collect();
    let line = format!("decommission --replica {} 1", leaving.join(","));
    let mut outputs = Vec::new();
    let shrink = async || {
        let (code, output) = operator.run(&line).await;
        outputs.push(output);
        (code == 0).then_some(())
    };
    eventually_within(limit, "the other removals", shrink).await;
    assert!(outputs.concat().contains("replica 4 was removed"), "{outputs:?}");
    // A second attempt may come too late to see any progress.
    assert!(outputs[0].contains("left to move") || outputs.len() > 1, "{outputs:?}");
    for group in hosts[0].placements() {
        assert_eq!(group.voters, [1, 2, 3].map(ReplicaId::new));
    }
    increment_all(&hosts[1], 2).await;

    // Restarted hosts know the used ids only from the membership.
    hosts.truncate(3);
    try_join_all(hosts.iter().map(HostService::shutdown)).await.unwrap();
    let hosts = start(&settings[..3]).await;
    let joiner = start(&settings[count..]).await;
    assert_eq!(joiner[0].id(), Some(ReplicaId::new(count as u16 + 1)));
    has_voters(&hosts[0], 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn losing_one_of_three_zones_stops_no_group_beside_a_main_one() {
    let dir = tempfile::tempdir().unwrap();
    let operator = Operator(dir.path());
    let mut settings = slow_settings(dir.path(), 6);
    for (settings, zone) in settings.iter_mut().zip("aabbcc".chars()) {
        settings.zone = Some(zone.to_string());
        settings.dead_after = Some(Duration::from_secs(3));
    }
    let open = async |settings: &Settings| {
        let kinds = || Kinds::new().app("counter", |_| Counter(0));
        let attempt =
            async || paxos::Opener::new(settings.clone()).kinds(kinds()).app(Counter(0)).await.ok();
        let node = eventually("the directory", attempt).await;
        eventually("the host", async || node.health().is_ready().then_some(())).await;
        node.host()
    };
    let mut hosts = join_all(settings[..3].iter().map(&open)).await;
    for joiner in &settings[3..] {
        hosts.push(open(joiner).await);
    }
    let listing = operator.prints("groups 1", "\n1 group, 1 active").await;
    assert!(listing.contains(" main "), "{listing}");

    let ids: Vec<_> = hosts.iter().map(|host| host.id().unwrap()).collect();
    let zone = |host: &ReplicaId| ids.iter().position(|id| id == host).unwrap() / 2;
    let is_spread =
        |voters: &[ReplicaId]| voters.iter().map(zone).collect::<BTreeSet<_>>().len() == 3;
    increment_all(&hosts[5], 1).await;
    has_voters(&hosts[5], 5).await;
    placed(&hosts[5], is_spread).await;
    operator.prints("groups 6", "zone b: ").await;

    join_all(hosts.drain(..2).map(kill)).await;
    increment_all(&hosts[0], 2).await;
    placed(&hosts[0], |voters| voters.iter().all(|voter| zone(voter) != 0)).await;
    let is_warned = || reports(&hosts[0], "groups_zone_dependent");
    eventually("the warning", async || is_warned().then_some(())).await;

    let returned = open(&settings[0]).await;
    placed(&hosts[0], is_spread).await;
    eventually("the warning to end", async || (!is_warned()).then_some(())).await;
    increment_all(&returned, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn replicas_of_a_killed_host_are_rebuilt_unless_over_a_third_are_down() {
    let dir = tempfile::tempdir().unwrap();
    let operator = Operator(dir.path());
    let mut settings = slow_settings(dir.path(), 5);
    for settings in &mut settings {
        settings.dead_after = Some(Duration::from_secs(5));
    }
    let mut hosts = start_in_turn(&settings).await;
    increment_all(&hosts[0], 1).await;
    let is_used = |host: &HostService| {
        host.placements().iter().any(|group| group.voters.contains(&host.id().unwrap()))
    };
    let rebalance = async || {
        hosts[0].rebalance().await.ok()?;
        hosts.iter().all(is_used).then_some(())
    };
    eventually("replicas on every host", rebalance).await;
    has_voters(&hosts[0], 5).await;

    let dead = join_all(hosts.drain(3..).map(kill)).await[1];
    let is_paused = async || hosts.iter().any(|host| reports(host, "repair_paused")).then_some(());
    eventually("the pause", is_paused).await;
    assert!(hosts[0].placements().iter().any(|group| group.target.contains(&dead)));

    hosts.extend(start(&settings[3..4]).await);
    placed(&hosts[0], |voters| !voters.contains(&dead)).await;
    has_voters(&hosts[0], 3).await;
    operator.prints("groups 1", &format!("! {dead} is dead, and has 0 groups")).await;
    eventually("the warning", async || reports(&hosts[1], "hosts_dead").then_some(())).await;

    operator.refuses("decommission --replica 6 1", "replica 6 is not a member").await;
    let refusal = async || {
        let (code, text) = operator.run("decommission --replica 1,2,3 1").await;
        (code == 1 && text.contains("too few live hosts")).then_some(())
    };
    eventually("the refusal", refusal).await;
    operator.prints("decommission --cancel --replica 1 1", "replica 1 stays").await;
    let line = format!("decommission --replica {} 1", dead.number());
    operator.prints(&line, "you can delete its directory").await;
    let (_, repeated) = operator.run(&line).await;
    assert!(repeated.contains("no longer a member") && !repeated.contains("delete"), "{repeated}");

    // Every group survives a further failure.
    kill(hosts.remove(0)).await;
    increment_all(&hosts[0], 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_only_a_main_group_is_decommissioned_through_its_own_socket() {
    let dir = tempfile::tempdir().unwrap();
    let operator = Operator(dir.path());
    let opening = slow_settings(dir.path(), 3).into_iter().map(|own| paxos::open(own, Counter(0)));
    let nodes = try_join_all(opening).await.unwrap();
    let are_ready = async || nodes.iter().all(|node| node.health().is_ready()).then_some(());
    eventually("the nodes", are_ready).await;

    let id = nodes[2].id().unwrap().number();
    operator.prints(&format!("decommission --replica {id} 3"), "was removed").await;
    assert!(nodes[2].stopped().await.to_string().contains("removed"));
}
