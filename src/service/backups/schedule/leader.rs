//! Notices a leader without a schedule, which would take no backup and report no failure.

use core::time::Duration;

use paxos_core::ids::ReplicaId;
use tokio::time::{sleep, timeout};

use super::{Schedule, Work};
use crate::service::control::exchange;
use crate::service::protocol::message::{Request, Response};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Warns from when the leader says that it has no schedule, until a leader has one.
pub(super) async fn watch(schedule: &Schedule<'_>) {
    let mut backoff = schedule.backoff();
    loop {
        match timeout(ANSWER_TIMEOUT, ask_leader(schedule)).await {
            Ok(Some(Finding::HasSchedule)) => {
                schedule.report(Work::Leading, None);
                backoff.reset();
                sleep(schedule.longest_pause()).await;
                continue;
            }
            Ok(Some(Finding::LacksSchedule(leader))) => {
                let cause = format!(
                    "only the leader takes them, and {leader} leads without a schedule; give it \
                     the same `backup.url` and `backup.interval`"
                );
                schedule.report(Work::Leading, Some(cause));
            }
            Ok(None) | Err(_) => {}
        }
        sleep(backoff.next_pause()).await;
    }
}

enum Finding {
    HasSchedule,
    LacksSchedule(ReplicaId),
}

/// Returns `None` if no leader answers.
async fn ask_leader(schedule: &Schedule<'_>) -> Option<Finding> {
    if schedule.is_leader() {
        return Some(Finding::HasSchedule);
    }

    let leader = schedule.node.access().leader_host()?;
    let membership = schedule.node.membership();
    let address = membership.members().find(|member| member.id == leader)?.addresses.first()?;

    let endpoint = &schedule.backups.state.endpoint;
    let called = exchange::call(endpoint, address, &Request::Report, ANSWER_TIMEOUT).await;
    let (mut response, mut link) = called.ok()?;
    if matches!(response, Response::Accepted) {
        response = exchange::read(&mut *link).await.ok()?;
    }

    let Response::Report(report) = response else { return None };
    let status = &report.node.status;
    let is_leader =
        (status.cluster, status.replica, status.leader) == (schedule.cluster, leader, Some(leader));
    is_leader
        .then(|| report.backups.map_or(Finding::LacksSchedule(leader), |_| Finding::HasSchedule))
}
