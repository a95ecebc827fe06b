//! Readiness of nodes and hosts.

use paxos_env::fs;

use super::support::groups::{add, create, kinds, sum_of, total};
use super::*;
use crate::base::problem::{Problem, Severity};
use crate::operations::admin::{HealthReport, Probes};
use crate::service::HostService;

/// Waits for a report that has this problem, and is ready unless the problem forbids that.
async fn reports(probes: Probes, name: &str, severity: Severity) -> HealthReport {
    let is_wanted = |problem: &Problem| problem.name == name && problem.severity == severity;
    let look = async || {
        let report = probes.report();
        let has_verdict = report.ready == (severity == Severity::Warning);
        (has_verdict && report.problems.iter().any(is_wanted)).then_some(report)
    };
    eventually(&format!("{name} ({severity})"), look).await
}

async fn has_gauge(host: &HostService, name: &str, value: usize) {
    let line = format!("\n{name}{{replica=\"{}\"}} {value}\n", host.id().unwrap().number());
    eventually(&line, async || host.prometheus().contains(&line).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reported_problems_and_a_stuck_query_show_in_health_and_metrics() {
    let site = Site::new().await;
    let mut settings = site.settings(0);
    settings.peers.truncate(1);
    settings.node.request_timeout = Duration::from_secs(2);
    let node = open(settings, Words::default()).await.unwrap();
    node.problems().report(Problem::warning("a\"b", "it expires", "renew it"));
    ready(&node).await;
    assert!(node.prometheus().contains(r#"paxos_problem{name="a\"b",severity="warning"} 1"#));

    let problem = Problem::unready("archive", "it is missing", "mount it");
    for problems in [node.problems(), node.node().unwrap().problems()] {
        problems.report(problem.clone());
        assert_eq!(node.health(), Health::Unready(problem.clone()));
        assert_eq!(node.probes().get("/readyz").body, "not ready: it is missing; mount it\n");
        assert_eq!(node.probes().get("/livez").status, 200);
        assert!(node.prometheus().contains("\npaxos_ready 0\n"));
        problems.clear("archive");
        ready(&node).await;
    }

    let damage = Problem::unready("state_damaged", "the key \"Ada\"", "wait");
    node.problems().report(damage.quoting_data());
    let page = node.probes().get("/readyz").body;
    assert!(page.contains("state_damaged") && !page.contains("Ada"), "{page}");
    node.problems().clear("state_damaged");

    let (release, released) = std::sync::mpsc::channel::<()>();
    let query = node.read(move |_| tokio::task::block_in_place(|| released.recv().is_ok()));
    let observe = async {
        reports(node.probes(), "apply_stuck", Severity::Unready).await;
        drop(release);
    };
    drop(futures::join!(query, observe));
    ready(&node).await;

    node.shutdown().await.unwrap();
    assert_eq!(node.probes().get("/livez").status, 503);
}

#[test]
#[ignore = "slow"]
fn rolling_wipe_that_waits_only_for_readiness_loses_no_group() {
    simulate(async {
        let site = Site::new().await;
        let mut hosts = site.ready_hosts([0, 1, 2]).await;
        create(&hosts[0], 1..=4, "sum").await;
        for number in 1..=4 {
            add(&hosts[0], number, 10).await;
        }

        for (index, host) in hosts.iter_mut().enumerate() {
            host.shutdown().await.unwrap();
            fs::remove_dir_all(site.dir(index)).unwrap();
            [*host] = site.ready_hosts([index]).await;

            let placements = host.placements();
            let held = placements.iter().filter(|group| group.voters.contains(&host.id().unwrap()));
            assert_eq!(held.count(), 4, "{placements:?}");
        }
        for number in 1..=4 {
            assert_eq!(total(&hosts[0], number).await, number + 10);
        }
    });
}

#[test]
#[ignore = "slow"]
fn stopped_replica_makes_its_host_unready_but_a_lost_group_spares_the_others() {
    simulate(async {
        let site = Site::new().await;
        let [a, b, c] = site.ready_hosts([0, 1, 2]).await;
        create(&a, 1..=2, "sum").await;
        add(&a, 1, 1).await;
        add(&a, 2, 1).await;
        eventually("spare voters", async || a.probes().report().can_stop.then_some(())).await;
        has_gauge(&a, "paxos_catalog_groups_under_replicated", 0).await;

        sum_of(&c, 1).await.node().unwrap().begin_shutdown();
        reports(c.probes(), "stopped", Severity::Unready).await;
        has_gauge(&a, "paxos_catalog_groups_under_replicated", 1).await;
        assert!(!a.probes().report().can_stop);
        eventually("a host to restart", async || c.probes().report().can_stop.then_some(())).await;

        sum_of(&b, 1).await.node().unwrap().begin_shutdown();
        reports(a.probes(), "group_no_leader", Severity::Warning).await;
        reports(b.probes(), "stopped", Severity::Unready).await;
        has_gauge(&a, "paxos_catalog_groups_unavailable", 1).await;

        sum_of(&a, 1).await.node().unwrap().begin_shutdown();
        for host in [&a, &b, &c] {
            reports(host.probes(), "stopped", Severity::Warning).await;
        }

        // A restart does not wait for the group that has no quorum.
        a.shutdown().await.unwrap();
        has_gauge(&b, "paxos_catalog_groups_under_replicated", 2).await;
        site.ready_hosts([0]).await;
    });
}

#[test]
fn host_whose_groups_have_all_panicked_is_not_ready() {
    simulate(async {
        let site = Site::new().await;
        let mut settings = site.settings(0);
        settings.peers.truncate(1);
        let host = crate::service::Opener::new(settings).kinds(kinds()).host().await.unwrap();
        create(&host, 1..=2, "sum").await;

        for (number, severity) in [(1, Severity::Warning), (2, Severity::Unready)] {
            add(&host, number, 1).await;
            sum_of(&host, number).await.execute(u64::MAX).await.unwrap_err();
            reports(host.probes(), "stopped", severity).await;
        }
        assert!(host.health().to_string().contains("the counter overflows"), "{}", host.health());
    });
}
