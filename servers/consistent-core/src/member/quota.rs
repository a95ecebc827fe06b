//! The storage quota and its `NOSPACE` alarm.
//!
//! The member that receives a write checks it against its own setting, and raises the alarm through
//! the log. From that slot on, the store refuses puts and lease grants on every member until the
//! alarm is cleared.

use std::sync::Once;
use std::time::Duration;

use bytes::Bytes;
use paxos::operations::status::Problem;
use tokio::time::sleep;
use tonic::Status;

use crate::api::fault;
use crate::member::{Freshness, Member, upkeep};
use crate::store::attributes::NO_SPACE;
use crate::store::{Command, Refusal};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const PROBLEM: &str = "quota";

/// Returns the command that raises or clears the alarm of a member.
pub(crate) fn alarm(prefix: &str, member_id: u64, is_active: bool) -> Command {
    let name = format!("{prefix}{member_id}");
    Command::SetAttribute { name, value: is_active.then(Bytes::new) }
}

/// Returns the ids of the members whose alarm is active.
pub(crate) async fn alarms(
    member: &Member,
    prefix: &'static str,
    freshness: Freshness,
) -> Result<Vec<u64>, Status> {
    let alarms = member.attributes(freshness, prefix).await?;
    Ok(alarms.iter().filter_map(|(id, _)| id.parse().ok()).collect())
}

/// Returns whether a command fits in the quota, as far as this member knows.
pub(crate) fn fits(member: &Member, command: &Command) -> bool {
    let cost = command.cost();
    cost == 0 || free_bytes(member).is_none_or(|free| cost < free)
}

/// Returns how much the store may grow, if there is a quota.
fn free_bytes(member: &Member) -> Option<u64> {
    let quota = member.options.quota()?;
    let memory_quota = member.options.memory_quota().unwrap_or(u64::MAX);
    let summary = member.summary.borrow();
    Some(
        quota
            .saturating_sub(summary.db_bytes)
            .min(memory_quota.saturating_sub(summary.memory_bytes())),
    )
}

/// Handles a command that does not seem to [fit](fits). Unless it fits after all, this raises the
/// alarm and returns etcd's error.
pub(crate) async fn enforce(member: &Member, command: &Command) -> Result<(), Status> {
    // The client may just have compacted, through any member.
    let active = alarms(member, NO_SPACE, Freshness::Linearizable).await?;
    upkeep::free_compacted(member).await?;

    if fits(member, command) {
        return Ok(());
    }

    if active.is_empty() {
        raise(member).await;
    }
    Err(fault::refused(Refusal::NoSpace))
}

/// Warns when the data nears the quota. Raises the alarm if writes through other members, which may
/// have more memory, outgrow this member's. Runs until aborted.
pub(crate) async fn monitor(member: Member) {
    let Some(quota) = member.options.quota() else { return };
    let memory_quota = member.options.memory_quota().unwrap_or(u64::MAX);
    if quota.cast_signed() < member.options.quota_backend_bytes {
        tracing::warn!(quota, "--quota-backend-bytes is lowered to fit the memory limit");
    } else if quota == memory_quota {
        tracing::info!(quota, "derived the quota from the memory limit");
    }

    let mut before = *member.summary.borrow();
    loop {
        sleep(CHECK_INTERVAL).await;
        let summary = *member.summary.borrow();
        if free_bytes(&member) < Some(quota / 5) {
            let cause = format!("keys and history take over 80% of the quota of {quota} bytes");
            let remedy = "compact, delete keys, or raise the quota and the memory limit";
            member.node.problems().report(Problem::warning(PROBLEM, cause, remedy));
        } else {
            member.node.problems().clear(PROBLEM);
        }

        // A member that is behind may be replaying writes that have since been compacted.
        if summary.memory_bytes() > memory_quota.max(before.memory_bytes())
            && alarms(&member, NO_SPACE, Freshness::Linearizable)
                .await
                .is_ok_and(|ids| ids.is_empty())
            && upkeep::free_compacted(&member).await.is_ok()
            && member.summary.borrow().memory_bytes() > memory_quota
        {
            raise(&member).await;
        }
        before = summary;
    }
}

async fn raise(member: &Member) {
    static FAILED: Once = Once::new();
    let size = member.summary.borrow().db_bytes;
    let quota = member.options.quota();
    match member.propose(alarm(NO_SPACE, member.roster.id, true)).await {
        Ok(_) => tracing::warn!(
            size,
            quota,
            "raised the NOSPACE alarm: delete keys, compact, then run `etcdctl alarm disarm`"
        ),
        // Every refused write tries again.
        Err(status) => FAILED.call_once(|| {
            let error = status.message();
            tracing::warn!(
                size,
                quota,
                error,
                "over the quota, but cannot raise the NOSPACE alarm"
            );
        }),
    }
}
