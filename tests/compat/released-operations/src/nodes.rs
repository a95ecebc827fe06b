//! Probes and settings.

use std::time::Duration;

use paxos::{Problem, Settings, TestCluster};

use crate::journal::open;
use crate::waiting::wait_until;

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
