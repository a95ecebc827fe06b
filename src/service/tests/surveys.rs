//! What surveys say while nodes join a recovered cluster, replace themselves or restart.

use futures::future::{join, join_all};

use super::*;
use crate::operations::admin::{ClusterReport, ClusterState, SurveyedMember};
use crate::operations::backup;

/// More slots than any of these tests uses.
const SLOTS_MAX: u64 = 1_000_000;

/// Surveys without a pause until the cluster is healthy with three members, and returns all reports.
async fn surveys_until_healthy(node: &AppNode<Words>) -> Vec<ClusterReport> {
    let surveyor = &node.parts.surveyor;
    let is_done =
        |last: &ClusterReport| last.state == ClusterState::Healthy && last.members.len() == 3;
    let mut reports = Vec::new();
    let surveying = async {
        while !reports.last().is_some_and(is_done) {
            reports.push(surveyor.survey().await);
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, surveying).await.unwrap();
    reports
}

fn members(reports: &[ClusterReport]) -> impl Iterator<Item = &SurveyedMember> {
    reports.iter().flat_map(|report| &report.members)
}

/// Fills the state, so that a copy of it takes a while.
async fn found_with_slow_copies(site: &Site) -> [AppNode<Words>; 3] {
    let nodes = site.founded().await;
    say(&nodes[0], &"x".repeat(200_000)).await;
    nodes
}

async fn open_slowly(site: &Site, node: usize) -> AppNode<Words> {
    let mut settings = site.settings(node);
    settings.node.snapshot_send_bytes_per_second = 100_000;
    start(settings).await
}

/// Returns the only member of a recovered cluster.
async fn recovered(site: &Site) -> AppNode<Words> {
    let nodes = found_with_slow_copies(site).await;
    nodes[0].shutdown().await.unwrap();
    join(site.wipe(1, &nodes[1]), site.wipe(2, &nodes[2])).await;
    let survey = backup::survey(site.dir(0).join("replica/data")).unwrap();
    survey.recover(site.settings(0).wal).unwrap();

    let survivor = open_slowly(site, 0).await;
    ready(&survivor).await;
    survivor
}

#[test]
fn joiners_of_a_recovered_cluster_copy_the_state_and_nothing_is_blamed() {
    simulate(async {
        let site = Site::new().await;
        let survivor = recovered(&site).await;
        let _joiners = join_all([1, 2].map(|node| open_slowly(&site, node))).await;
        let reports = surveys_until_healthy(&survivor).await;

        assert!(members(&reports).any(|member| member.awaits_copy));
        for member in members(&reports) {
            assert!(member.behind < Some(SLOTS_MAX), "{member:?}");
            let problems = member.report.iter().flat_map(|report| &report.health.problems);
            for problem in problems {
                let mut counts =
                    problem.cause.split(" slots").filter_map(|text| text.rsplit(' ').next());
                assert!(counts.all(|count| count.parse().unwrap_or(0) < SLOTS_MAX), "{problem}");
            }
        }
        assert!(reports.iter().any(|report| report.summary.contains("connecting:")));
        assert!(reports.iter().all(|report| !report.summary.contains("no link")));
    });
}

#[test]
fn member_that_replaces_itself_needs_no_remedy() {
    simulate(async {
        let site = Site::new().await;
        let survivor = recovered(&site).await;
        let joiners = join_all([1, 2].map(|node| open_slowly(&site, node))).await;
        surveys_until_healthy(&survivor).await;

        let old = joiners[1].id().unwrap();
        site.wipe(2, &joiners[1]).await;
        let new = open_slowly(&site, 2).await;
        let reports = surveys_until_healthy(&survivor).await;

        let replacing = format!("{} is replacing {old}", new.id().unwrap());
        let copying = |report: &&ClusterReport| {
            let has_link = |member: &SurveyedMember| member.awaits_copy && member.is_connected;
            report.members.iter().any(has_link)
        };
        let report = reports.iter().rfind(copying).unwrap();
        assert!(report.summary.starts_with(&replacing), "{}", report.summary);
        let problems = &report.members[0].report.as_ref().unwrap().health.problems;
        assert!(problems.iter().all(|problem| !problem.remedy.contains("start")), "{problems:?}");
    });
}
