//! `paxosctl` and the metrics, against running hosts.

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};

use futures::future::{join, join_all};
use paxos::{AppNode, GroupId};
use serde_json::{Value, json};
use testkit::{PATIENCE, eventually};
use tokio::sync::Semaphore;

use crate::support::counters::Counter;
use crate::support::hosts::{create, settings, start};
use crate::support::operator::Operator;

impl Operator<'_> {
    /// Returns the ids of the groups that pass these filters.
    async fn listed(&self, filters: &str) -> Vec<u64> {
        let all = self.json(&format!("groups {filters} .")).await;
        let rows = all["groups"].as_array().unwrap();
        let mut ids: Vec<_> = rows.iter().map(|row| row["group"].as_u64().unwrap()).collect();
        ids.sort_unstable();
        ids
    }

    async fn lists(&self, filters: &str, expected: &[u64]) {
        eventually(filters, async || (self.listed(filters).await == expected).then_some(())).await;
    }
}

fn samples(text: &str) -> BTreeMap<&str, f64> {
    let samples = text.lines().filter(|line| !line.starts_with('#'));
    samples
        .map(|line| {
            line.rsplit_once(' ').map(|(name, value)| (name, value.parse().unwrap())).unwrap()
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn operator_lists_drains_and_moves_groups_and_removes_a_host() {
    let dir = tempfile::tempdir().unwrap();
    let (settings, operator) = (settings(dir.path(), 4, 3), Operator(dir.path()));
    let mut hosts = start(&settings[..3]).await;
    create(&hosts[0], 1..=5, "counter").await;
    create(&hosts[0], 6..=6, "spare").await;
    operator.prints("groups --limit 2 .", "6 groups, 6 quiescent").await;
    operator.prints("groups --limit 2 .", "4 more").await;
    operator.lists("--leader 2", &[1, 4]).await;
    assert_eq!(operator.listed("--kind spare").await, [6]);
    assert_eq!(operator.listed("--group 3").await, [3]);
    assert_eq!(operator.json("groups .").await["summary"]["total"], 6);

    operator.prints("drain 2", "replica 2 leads no group").await;
    assert_eq!(operator.json("groups 2").await["hosts"][0]["draining"], true);
    operator.lists("--leader 2", &[]).await;
    operator.prints("undrain 2", "takes its share").await;
    operator.prints("clear-alarm 2", "has no divergence alarm").await;
    operator.refuses("keep-state 2", "not waiting for a choice").await;
    operator.lists("--leader 2", &[1, 4]).await;

    // A verb acts on the group that it names, and on no other.
    assert_eq!(operator.json("status --group 5 .").await["nodes"][2]["status"]["group"], 5);
    assert_eq!(operator.json("status .").await["nodes"][2]["status"]["group"], 0);
    operator.prints("snapshot --group 5 1", "snapshot of").await;
    let has_snapshot = |of: &paxos::low_level::host::GroupStatus| {
        of.node.as_ref().unwrap().snapshots.last.is_some()
    };
    let groups = hosts[0].host().unwrap().status().into_iter().filter(has_snapshot);
    assert_eq!(groups.map(|of| of.group.number()).collect::<Vec<_>>(), [5]);
    operator.prints("watch --changes 1 --group 4 1", "replica 2 leads").await;
    operator.prints("transfer-leader --group 4 --to 3 .", "replica 3 leads").await;
    operator.prints("metrics --group 4 1", "group=\"4\"").await;
    operator.refuses("status --group 99 .", "group 99 does not exist").await;
    operator.refuses("export 1 all.backup", "name one with --group").await;
    operator
        .refuses("quorums --group 1 --quorums majority .", "only add, remove and replace")
        .await;
    operator.refuses("add --group 0 --replica 9 .", "replica 9").await;

    hosts.extend(start(&settings[3..]).await);
    operator.refuses("snapshot --group 1 4", "use one of the hosts 1, 2, 3").await;
    operator.prints("replace --group 1 --old 3 --replica 4 4", "moving to the voters 1,2,4").await;
    operator.lists("--replica 4", &[1]).await;
    operator.lists("--state moving", &[]).await;
    assert_eq!(operator.json("status --group 1 .").await["nodes"].as_array().unwrap().len(), 3);
    operator.prints("add --group 1 --replica 3 .", "moving to the voters 1,2,3,4").await;
    operator.lists("--replica 3", &[1, 2, 3, 4, 5, 6]).await;
    operator.prints("remove --group 1 --replica 3 .", "moving to the voters 1,2,4").await;
    operator.lists("--replica 3", &[2, 3, 4, 5, 6]).await;
    operator.prints("remove --replica 3 1", "replica 3 was removed").await;
    assert!(hosts.remove(2).stopped().await.to_string().contains("removed"));
    operator.lists("--replica 4", &[1, 2, 3, 4, 5, 6]).await;
    assert_eq!(operator.json("groups --group 6 .").await["groups"][0]["voters"], json!([1, 2, 4]));
    operator.prints("groups --kind none .", "no group matches").await;
    operator.prints("remove --replica 2 1", "applies to group 0 only").await;
    operator.prints("groups 1 4", "6 groups, 6 degraded").await;
    operator.prints("metrics 1", "paxos_catalog_groups_degraded{replica=\"1\"} 6").await;
    operator.refuses("retire --group 6 1", "nothing was changed").await;
    operator.refuses("retire --group 99 --yes 1", "group 99 does not exist").await;
    operator.refuses("retire --group 0 --yes 1", "holds the catalog").await;
    operator.prints("retire --group 5 --yes 1", "group 5 is retired").await;
    let is_gone = |of: &Value| of["summary"]["total"] == 5 && of["groups"][4]["group"] == 6;
    eventually("the retirement", async || {
        is_gone(&operator.json("groups 1 4").await).then_some(())
    })
    .await;
    hosts.pop().unwrap().shutdown().await.unwrap();
    operator.prints("groups 1", "! replica 4 is unreachable").await;
    operator.refuses("recover 3", "nothing was changed").await;
    operator.refuses("export 3 stopped.backup", "with --group").await;
    operator.prints("export --as-is --group 1 4 stopped.backup", "backup of cluster").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn metrics_do_not_grow_with_groups_and_a_groups_backup_restores_as_a_node() {
    let dir = tempfile::tempdir().unwrap();
    let (settings, operator) = (settings(dir.path(), 2, 1), Operator(dir.path()));
    let host = start(&settings[..1]).await.remove(0);
    let empty = host.prometheus();
    create(&host, 1..=20, "counter").await;
    let panicking = host.app::<Counter>(GroupId::new(20)).await.unwrap();
    assert!(panicking.execute(u64::MAX).await.is_err());
    operator.prints("groups --state stopped 1", "! group 20 has stopped on replica 1").await;
    operator.prints("metrics 1", "paxos_groups_quiescent{replica=\"1\"} 20\n").await;
    operator.prints("health 1", "stopped (warning): group 20: ").await;
    let before = host.prometheus();
    for group in 2..=20 {
        host.retire(GroupId::new(group)).await.unwrap();
    }
    eventually("the retirements", async || (host.host()?.groups().len() == 2).then_some(())).await;
    operator.prints("metrics 1", "paxos_groups_running{replica=\"1\"} 2\n").await;
    let after = host.prometheus();
    let [empty, before, after] = [&empty, &before, &after].map(|text| samples(text));
    let added: Vec<_> = before.keys().filter(|name| !empty.contains_key(*name)).copied().collect();
    let problems = ["groups_unavailable", "groups_under_replicated", "stopped"];
    assert_eq!(
        added,
        problems.map(|name| format!(r#"paxos_problem{{name="{name}",severity="warning"}}"#))
    );
    assert_eq!(before.len(), empty.len() + added.len());
    assert!(before["paxos_elections_won_total{replica=\"1\"}"] >= 21.0);
    assert!(before["paxos_commands_applied_total{replica=\"1\"}"] >= 40.0);
    for (name, value) in before.iter().filter(|(name, _)| name.contains("_total")) {
        assert!(after[name] >= *value, "{name} fell from {value} to {}", after[name]);
    }
    operator.refuses("drain 1", "still leads group 0 and 1 other groups").await;

    operator.prints("export --group 1 1 one.backup", "backup of cluster").await;
    let mut alone = settings[1].clone();
    let address = alone.listen.clone().unwrap();
    operator.prints(&format!("restore one.backup 2 --address {address}"), "cluster").await;
    alone.peers = vec![address];
    let node = paxos::open(alone, Counter(0)).await.unwrap();
    assert!(eventually("a read", async || node.read(|counter| counter.0).await.ok()).await >= 1);
    operator.refuses("snapshot --group 1 2", "group 1 does not exist").await;
    operator.refuses("drain 2", "still leads group 0").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn can_stop_waits_for_another_voter_to_apply_even_while_all_are_ready() {
    let dir = tempfile::tempdir().unwrap();
    let operator = Operator(dir.path());
    let open = async |mut settings: paxos::Settings| {
        settings.node.request_timeout = PATIENCE;
        let node = paxos::open(settings, Counter(0)).await.unwrap();
        node.ready().await.unwrap();
        node
    };
    let nodes = join_all(settings(dir.path(), 3, 3).into_iter().map(open)).await;
    operator.prints("health --can-stop 1", "can be stopped now: yes").await;

    let status = operator.json("status 1").await;
    let build = status["nodes"][0]["status"]["build"].as_str().unwrap();
    assert_eq!(operator.prints("status 1", build).await.matches(build).count(), 3);

    let held = Arc::new(Semaphore::new(0));
    let block = |node: &AppNode<Counter>| {
        let node = node.clone();
        let held = Arc::clone(&held);
        let (release, released) = mpsc::channel::<()>();
        let query = move |_: &Counter| {
            held.add_permits(1);
            tokio::task::block_in_place(|| released.recv().is_ok())
        };
        (release, async move { node.read(query).await })
    };
    let (releases, queries): (Vec<_>, Vec<_>) = nodes[1..].iter().map(block).unzip();

    let check = async {
        drop(held.acquire_many(2).await);
        nodes[0].execute(1).await.unwrap();
        operator.refuses("health --can-stop --timeout 2 1", "none has applied slot").await;
        operator.prints("health --can-stop 2", "can be stopped now: yes").await;
        drop(releases);
    };
    join(join_all(queries), check).await;
    operator.prints("health --can-stop 1", "can be stopped now: yes").await;
}

#[tokio::test]
async fn paxosctl_says_that_the_log_is_in_a_storage_adapter() {
    let scratch = tempfile::tempdir().unwrap();
    let settings = settings(scratch.path(), 1, 1).remove(0);
    let options = settings.wal.clone();
    let settings = settings.storage_adapter(move |dir, format| {
        paxos::storage::Wal::open_or_format(dir.join("log"), format, options.clone())
    });
    let node = paxos::open(settings, Counter(0)).await.unwrap();
    node.ready().await.unwrap();
    node.shutdown().await.unwrap();

    let operator = Operator(scratch.path());
    for line in
        ["recover 1", "recover 1/replica/storage", "log inspect 1", "export 1 file", "dump 1"]
    {
        operator.refuses(line, "keeps its log in a storage adapter").await;
    }
    operator.refuses("recover .", "never formatted").await;
}
