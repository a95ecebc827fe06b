//! Backup, restore and forced recovery of clusters with many groups, through `paxosctl`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use paxos::operations::backup_store::{Download, Upload};
use paxos::service::{Dump, DumpError};
use paxos::storage::Wal;
use paxos::{GroupError, GroupId, HostService, Kinds, Settings, async_trait};
use testkit::eventually;
use tokio::sync::Semaphore;

use crate::support::counters::Counter;
use crate::support::hosts::{create, start};
use crate::support::operator::Operator;

const YES: &str = "--yes-lose-what-only-others-have";

/// More clusters in one process keep each other from electing leaders on a slow machine.
static RUNNING: Semaphore = Semaphore::const_new(2);

fn settings(dir: &Path, count: usize, founders: usize) -> Vec<Settings> {
    let mut all = crate::support::hosts::settings(dir, count, founders);
    for settings in &mut all {
        settings.config.election_timeout = Duration::from_millis(1500);
    }
    all
}

fn kinds() -> Kinds {
    Kinds::new().app("counter", |_| Counter(0))
}

async fn ready(host: &HostService) {
    eventually("readiness", async || host.health().is_ready().then_some(())).await;
}

async fn start_with_main(settings: &[Settings]) -> Vec<HostService> {
    let mut hosts = Vec::new();
    for settings in settings {
        hosts.push(
            paxos::Opener::new(settings.clone())
                .kinds(kinds())
                .app(Counter(0))
                .await
                .unwrap()
                .host(),
        );
    }
    join_all(hosts.iter().map(ready)).await;
    hosts
}

/// Adds to a counter, and returns its new value.
async fn add(host: &HostService, group: u64, amount: u64) -> u64 {
    let group = GroupId::new(group);
    let write = async || host.group::<Counter>(group).await.ok()?.execute(amount).await.ok();
    eventually("a write", write).await
}

async fn values(host: &HostService, groups: &[u64]) -> Vec<u64> {
    join_all(groups.iter().map(|group| add(host, *group, 0))).await
}

async fn stop(hosts: &[HostService]) {
    join_all(hosts.iter().map(HostService::shutdown)).await.into_iter().for_each(Result::unwrap);
}

fn wipe(settings: &[Settings]) {
    for settings in settings {
        fs::remove_dir_all(settings.dir.as_ref().unwrap()).unwrap();
    }
}

/// Requires a version of the first host's record that release 0.1.2 refuses.
fn assert_marked_as_restoring(dir: &Path) {
    let record = fs::read_to_string(dir.join("1/replica/node.json")).unwrap();
    assert!(record.contains("\"version\": 2"), "{record}");
}

fn restore_line(settings: &[Settings], host: usize) -> String {
    format!("restore saved {host} --address {}", settings[host - 1].listen.as_ref().unwrap())
}

/// Takes hosts out of a group, and waits until they have deleted their replicas.
async fn shrink(operator: &Operator<'_>, hosts: &[HostService], group: u64, leaving: &[usize]) {
    for host in leaving {
        operator.prints(&format!("remove --group {group} --replica {host} 1"), "voters").await;
        let has_left = || !hosts[host - 1].host().unwrap().groups().contains(&GroupId::new(group));
        eventually("the move", async || has_left().then_some(())).await;
    }
}

fn flip_a_byte(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    bytes[100] ^= 1;
    fs::write(file, bytes).unwrap();
}

/// **B7** A backup takes each group's snapshot on a replica that has passed a read barrier since the
/// backup began.
///
/// **B8** A restored catalog records the restore before any other command, and creates no group until
/// it lists all groups and retired ids of the backup.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn wiped_hosts_get_back_every_group_and_create_none_empty() {
    let _turn = RUNNING.acquire().await;
    let dir = tempfile::tempdir().unwrap();
    let operator = Operator(dir.path());
    let mut settings = settings(dir.path(), 3, 3);
    for settings in &mut settings {
        settings.application = Some("tally".to_owned());
    }
    let hosts = start(&settings).await;
    create(&hosts[0], 1..=4, "counter").await;
    operator.prints("retire --group 4 --yes 1", "retired").await;
    shrink(&operator, &hosts, 3, &[1]).await;
    let saved = join_all([1, 2, 3].map(|group| add(&hosts[2], group, group * 10))).await;

    operator.refuses("backup 1", "name a destination").await;
    let report = operator.json("backup 1 saved").await;
    add(&hosts[0], 1, 1000).await;
    stop(&hosts).await;
    operator.refuses(&restore_line(&settings, 1), "it holds a replica").await;
    wipe(&settings);

    let file = Path::new(&report["url"].as_str().unwrap()["file://".len()..]).join("2.backup");
    flip_a_byte(&file);
    operator.refuses(&restore_line(&settings, 1), "2.backup").await;
    flip_a_byte(&file);
    operator.prints(&restore_line(&settings, 1), "new cluster").await;
    assert_marked_as_restoring(dir.path());

    let mut other = settings[0].clone();
    other.application = Some("other".to_owned());
    let error = paxos::Opener::new(other).kinds(kinds()).host().await.unwrap_err().to_string();
    assert!(error.contains("a backup of the application \"tally\""), "{error}");

    // Alone, it waits for the others. The application creates its groups at each start.
    let first = paxos::Opener::new(settings[0].clone()).kinds(kinds()).host().await.unwrap();
    let printed = async || {
        let health = first.health().to_string();
        Some(health.split_once("`paxosctl ")?.1.split_once('`')?.0.to_owned())
    };
    operator.prints(&eventually("the command", printed).await, "replaces").await;
    let progress = async || first.health().to_string().find("1 of 3 hosts have joined");
    eventually("the progress", progress).await;
    assert!(first.create(GroupId::new(1), "counter").await.unwrap_err().is_retryable());
    stop(&[first]).await;

    operator.prints(&restore_line(&settings, 2), "new cluster").await;
    let hosts = start(&settings).await;
    let voters = || hosts[2].placements().into_iter().map(|placement| placement.voters.len());
    eventually("the voters", async || voters().eq([3, 3, 2]).then_some(())).await;
    assert_eq!(values(&hosts[2], &[1, 2, 3]).await, saved);
    let retired = hosts[1].group::<Counter>(GroupId::new(4)).await;
    assert!(matches!(retired, Err(GroupError::Retired(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_host_names_a_missing_kind_and_then_starts_with_it() {
    let _turn = RUNNING.acquire().await;
    let dir = tempfile::tempdir().unwrap();
    let operator = Operator(dir.path());
    let settings = settings(dir.path(), 1, 1);
    let hosts = start(&settings).await;
    create(&hosts[0], 1..=1, "counter").await;
    let saved = add(&hosts[0], 1, 7).await;

    operator.prints("backup 1 saved", "file://").await;
    stop(&hosts).await;
    wipe(&settings);
    operator.prints(&restore_line(&settings, 1), "new cluster").await;

    let other_kinds = Kinds::new().app("other", |_| Counter(0));
    let error = match paxos::Opener::new(settings[0].clone()).kinds(other_kinds).host().await {
        // On a slow machine, the replica starts only after `host` has returned.
        Ok(host) => host.ready().await.unwrap_err(),
        Err(error) => error,
    };
    assert!(error.to_string().contains("\"counter\" is not registered"), "{error}");

    let hosts = start(&settings).await;
    assert_eq!(values(&hosts[0], &[1]).await, [saved]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn main_group_is_restored_and_recovered_with_the_groups_beside_it() {
    let _turn = RUNNING.acquire().await;
    let dir = tempfile::tempdir().unwrap();
    let operator = Operator(dir.path());
    let settings = settings(dir.path(), 2, 2);
    let hosts = start_with_main(&settings).await;
    create(&hosts[0], 1..=1, "counter").await;
    let mut saved = vec![add(&hosts[0], 0, 5).await, add(&hosts[0], 1, 7).await];

    operator.prints("backup 2 saved", "file://").await;
    stop(&hosts).await;
    wipe(&settings);
    operator.prints(&restore_line(&settings, 1), "new cluster").await;
    let hosts = start_with_main(&settings).await;
    assert_eq!(values(&hosts[1], &[0, 1]).await, saved);

    // One group is listed in the main group's snapshot, and one in its log.
    operator.prints("snapshot 2", "snapshot").await;
    create(&hosts[1], 2..=2, "counter").await;
    saved.push(add(&hosts[1], 2, 9).await);
    stop(&hosts).await;
    wipe(&settings[..1]);

    operator.prints(&format!("recover 2 {YES}"), "new cluster").await;
    let hosts = start_with_main(&settings).await;
    assert_eq!(values(&hosts[0], &[0, 1, 2]).await, saved);
}

/// **B11** A recovery from several survivors applies B6 to each group, with the longest committed
/// prefix among them and, above it, the vote with the highest ballot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn survivors_are_combined_and_a_group_without_one_needs_consent() {
    let _turn = RUNNING.acquire().await;
    let dir = tempfile::tempdir().unwrap();
    let operator = Operator(dir.path());
    let settings = settings(dir.path(), 3, 3);
    let hosts = start(&settings).await;
    create(&hosts[0], 1..=3, "counter").await;
    shrink(&operator, &hosts, 2, &[1]).await;
    shrink(&operator, &hosts, 3, &[1, 2]).await;
    operator.refuses("recover 1", "another node is running").await;

    // Host 1 misses a write and a whole group.
    stop(&hosts[..1]).await;
    create(&hosts[1], 4..=4, "counter").await;
    let kept = join_all([1, 2, 4].map(|group| add(&hosts[1], group, group * 10))).await;
    stop(&hosts[1..]).await;

    operator.refuses("recover 1 --with 2", "group 3, of hosts 3: no survivor").await;
    operator.refuses(&format!("recover 1 --with 2 {YES}"), "--allow-empty").await;
    operator.prints(&format!("recover 1 --with 2 --allow-empty {YES}"), "new cluster").await;
    assert_marked_as_restoring(dir.path());
    operator.refuses(&format!("recover 1 {YES}"), "recovered already").await;
    wipe(&settings[1..]);

    let hosts = start(&settings).await;
    assert_eq!(values(&hosts[2], &[1, 2, 4]).await, kept);
    assert_eq!(values(&hosts[2], &[3]).await, [0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn recovery_that_loses_its_quorum_before_it_ends_is_recovered_again() {
    let _turn = RUNNING.acquire().await;
    let dir = tempfile::tempdir().unwrap();
    let operator = Operator(dir.path());
    let settings = settings(dir.path(), 3, 3);
    let hosts = start(&settings).await;
    create(&hosts[0], 1..=2, "counter").await;
    let kept = join_all([1, 2].map(|group| add(&hosts[0], group, group * 10))).await;
    stop(&hosts).await;
    operator.prints(&format!("recover 1 --with 2 --with 3 {YES}"), "new cluster").await;
    wipe(&settings[1..]);

    // The first host lists no group while it waits for the third.
    let open = |settings: &Settings| paxos::Opener::new(settings.clone()).kinds(kinds()).host();
    let hosts = try_join_all(settings[..2].iter().map(open)).await.unwrap();
    let has_two_voters =
        |host: &HostService| host.hosts().is_some_and(|all| all.voters().len() == 2);
    eventually("a second voter", async || hosts.iter().all(has_two_voters).then_some(())).await;
    stop(&hosts).await;

    operator.refuses(&format!("recover 2 {YES}"), "only its first host").await;
    operator.prints(&format!("recover 2 --with 1 {YES}"), "new cluster").await;
    wipe(&settings[1..2]);
    let log = dir.path().join("1/replica/data");
    let cluster = Wal::format_of(&log).unwrap().cluster;
    operator.prints(&format!("recover 1 {YES}"), "new cluster").await;

    // As if the command had been interrupted before it replaced the log.
    fs::remove_dir_all(&log).unwrap();
    fs::rename(log.with_extension(format!("of-cluster-{cluster}")), log).unwrap();
    operator.prints(&format!("recover 1 {YES}"), "new cluster").await;

    let hosts = start(&settings).await;
    assert_eq!(values(&hosts[2], &[1, 2]).await, kept);
}

/// **B10** A group is replaced only on an operator's request, and only if its reachable voters are no
/// majority and know no leader, or no intact state can catch up, both before and after its data is copied.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn lost_groups_are_replaced_while_the_others_serve() {
    let _turn = RUNNING.acquire().await;
    let dir = tempfile::tempdir().unwrap();
    let operator = Operator(dir.path());
    let mut settings = settings(dir.path(), 3, 3);
    settings[2].commit_delay = Duration::from_millis(50);
    let mut hosts = start(&settings).await;
    create(&hosts[0], 1..=4, "counter").await;
    shrink(&operator, &hosts, 1, &[2]).await;
    shrink(&operator, &hosts, 2, &[1, 2]).await;
    shrink(&operator, &hosts, 3, &[1, 2]).await;
    let exported = add(&hosts[2], 2, 20).await;
    operator.prints("export --group 2 3 two.backup", "backup of cluster").await;
    operator.prints("recover-groups 2", "no group").await;

    // Host 3 crashes before it tells the survivor that the last write is committed.
    let handle = hosts[0].group::<Counter>(GroupId::new(1)).await.unwrap();
    operator.prints("transfer-leader --group 1 --to 3 .", "replica 3").await;
    let acknowledged = add(&hosts[2], 1, 10).await;
    let (tokens_tx, mut tokens) = tokio::sync::watch::channel(0);
    let report_token = move |leading: paxos::service::Leading| {
        tokens_tx.send_replace(leading.token());
        async {}
    };
    handle.while_leading(report_token).unwrap();
    drop(hosts.pop());

    let reports = async |line: &str, expected: &str| {
        eventually(expected, async || operator.run(line).await.1.find(expected)).await;
    };
    reports("recover-groups 2", "group 1 (\"counter\") lost hosts 3: host 1 has it").await;
    reports(&format!("recover-groups 2 {YES}"), "groups not recovered: 2").await;
    assert_eq!(eventually("a write", async || handle.execute(0).await.ok()).await, acknowledged);
    // Rule B12: the lost group had far fewer than a thousand leaders.
    let raised = tokens.wait_for(|token| *token > 1000 << 16);
    assert!(tokio::time::timeout(testkit::PATIENCE, raised).await.unwrap().is_ok());

    reports(&format!("recover-groups 1 --group 3 --from two.backup {YES}"), "holds group 2").await;
    operator.prints(&format!("recover-groups 1 --group 2 --from two.backup {YES}"), "group").await;
    operator.prints(&format!("recover-groups 1 --allow-empty {YES}"), "group").await;
    let voters = || hosts[1].placement(GroupId::new(1)).unwrap().voters.len();
    eventually("a second voter", async || (voters() == 2).then_some(())).await;

    // The lost host returns, and its replicas no longer count.
    stop(&hosts).await;
    let hosts = start(&settings).await;
    assert_eq!(values(&hosts[2], &[1, 2, 3]).await, [acknowledged, exported, 0]);
    assert_eq!(hosts[2].current_id(GroupId::new(4)), GroupId::new(4));
}

/// Saves the value of group 1.
struct ValueDump(HostService);

#[async_trait]
impl Dump for ValueDump {
    async fn dump(&self, out: &mut Upload) -> Result<(), DumpError> {
        let counter = self.0.group::<Counter>(GroupId::new(1)).await?;
        Ok(out.write(counter.execute(0).await?.to_string().as_bytes()).await?)
    }

    async fn load(&self, mut input: Download) -> Result<(), DumpError> {
        let value: u64 = str::from_utf8(&input.next().await?.unwrap())?.parse()?;
        self.0.create(GroupId::new(1), "counter").await?;

        let counter = self.0.group::<Counter>(GroupId::new(1)).await?;
        counter.execute(value - counter.execute(0).await?).await?;
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn no_host_is_ready_until_the_applications_dump_is_loaded() {
    let _turn = RUNNING.acquire().await;
    let dir = tempfile::tempdir().unwrap();
    let operator = Operator(dir.path());
    let settings = settings(dir.path(), 2, 1);
    let open = async || {
        paxos::Opener::new(settings[0].clone()).kinds(kinds().dumped()).host().await.unwrap()
    };
    let host = open().await;
    create(&host, 1..=2, "counter").await;
    let saved = add(&host, 1, 41).await;

    operator.refuses("backup 1 saved", "serve_dumps").await;
    host.serve_dumps(ValueDump(host.clone()));
    operator.prints("backup 1 saved", "file://").await;
    stop(&[host]).await;
    wipe(&settings[..1]);
    operator.prints(&restore_line(&settings, 1), "new cluster").await;

    let host = open().await;
    eventually("the reason", async || host.health().to_string().find("serve_dumps")).await;
    let joiner =
        paxos::Opener::new(settings[1].clone()).kinds(kinds().dumped()).host().await.unwrap();
    eventually("the join", async || joiner.health().to_string().find("being restored")).await;
    assert!(!host.is_restored() && !joiner.is_restored());
    operator.refuses("backup 1 saved", "being restored").await;
    stop(&[host]).await;

    let host = open().await;
    host.serve_dumps(ValueDump(host.clone()));
    ready(&joiner).await;
    assert!(joiner.is_restored());
    assert_eq!(values(&host, &[1]).await, [saved]);
    assert_eq!(host.placements().len(), 1);
    stop(&[host, joiner]).await;
}
