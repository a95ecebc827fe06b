//! Groups, remote clients, probes and settings.

use std::time::Duration;

use paxos::service::Machine;
use paxos::{Problem, Settings, TestCluster, connect_host};

use crate::journal::{CREATED, Journal, groups, open};
use crate::waiting::{PATIENCE, retry, wait_until};

#[tokio::test]
async fn a_group_is_reached_from_every_host_and_from_a_remote_client() {
    let mut cluster = TestCluster::new(3).unwrap();
    cluster.settings_mut().group_replicas = 1;
    cluster.settings_mut().application = Some("journal".into());
    let services = cluster.start_with(open).await.unwrap();
    retry(async || services[0].host().create(CREATED, "journal").await).await;

    for (service, expected) in services.iter().zip(["a", "aa", "aaa"]) {
        service.host().serve_clients();
        for group in groups(service).await {
            assert_eq!(group.execute("a".into()).await.unwrap(), expected);
        }
    }

    let client = retry(async || connect_host(cluster.settings(0)).await).await;
    let group = retry(async || client.group::<Machine<Journal>>(CREATED).await).await;
    let group = group.with_timeout(PATIENCE);
    assert_eq!(group.execute("b".into()).await.unwrap(), "aaab");
    assert_eq!(retry(async || group.query(()).await).await, "aaab");
}

#[tokio::test]
async fn probes_show_the_applications_problems_and_metrics() {
    let cluster = TestCluster::new(1).unwrap();
    let service = cluster.start_with(open).await.unwrap().remove(0);
    let probes = service.probes();

    service.problems().report(Problem::unready("cold_cache", "the cache is empty", "wait"));
    assert_eq!(probes.get("/readyz").status, 503);
    assert_eq!(probes.get("/livez").status, 200);
    assert!(probes.report().problems.iter().any(|problem| problem.name == "cold_cache"));

    service.problems().clear("cold_cache");
    wait_until("readiness", || probes.get("/readyz").status == 200).await;

    service.host().publish_metrics("journal_entries 3\n".into());
    assert!(probes.get("/metrics").body.contains("\njournal_entries 3\n"));
}

#[test]
fn the_added_settings_are_read() {
    let settings = Settings::from_toml(include_str!("settings.toml")).unwrap();
    let settings = settings.with_vars([("PAXOS_BACKUP_KEEP", "5")]).unwrap();

    assert_eq!(settings.cluster_name.as_deref(), Some("production"));
    assert_eq!(settings.zone.as_deref(), Some("west"));
    assert_eq!(settings.backup.interval, Some(Duration::from_secs(900)));
    assert_eq!(settings.backup.keep, 5);
}
