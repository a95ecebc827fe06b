//! The storage quota and its `NOSPACE` alarm.
//!
//! The member that receives a write checks it against its own setting, and raises the alarm through
//! the log. From that slot on, the store refuses puts and lease grants on every member until the
//! alarm is cleared.

use std::sync::Once;

use bytes::Bytes;
use tonic::Status;

use crate::api::fault;
use crate::member::{Freshness, Member};
use crate::store::attributes::NO_SPACE;
use crate::store::{Command, Refusal};
use crate::upkeep;

/// Returns the command that raises or clears the alarm of a member.
pub(crate) fn alarm(member_id: u64, is_active: bool) -> Command {
    let name = format!("{NO_SPACE}{member_id}");
    Command::SetAttribute { name, value: is_active.then(Bytes::new) }
}

/// Returns the ids of the members whose alarm is active.
pub(crate) async fn alarms(member: &Member, freshness: Freshness) -> Result<Vec<u64>, Status> {
    let alarms = member.attributes(freshness, NO_SPACE).await?;
    Ok(alarms.iter().filter_map(|(id, _)| id.parse().ok()).collect())
}

/// Returns whether a command fits in the quota, as far as this member knows.
pub(crate) fn fits(member: &Member, command: &Command) -> bool {
    member.options.quota().is_none_or(|quota| match command.cost() {
        0 => true,
        cost => member.summary.borrow().db_bytes + cost < quota,
    })
}

/// Handles a command that does not seem to [fit](fits). Unless it fits after all, this raises the
/// alarm and returns etcd's error.
pub(crate) async fn enforce(member: &Member, command: &Command) -> Result<(), Status> {
    // The client may just have compacted, through any member.
    let active = alarms(member, Freshness::Linearizable).await?;
    upkeep::free_compacted(member).await?;

    if fits(member, command) {
        return Ok(());
    }

    if active.is_empty() {
        raise(member).await;
    }
    Err(fault::refused(Refusal::NoSpace))
}

async fn raise(member: &Member) {
    static FAILED: Once = Once::new();
    let size = member.summary.borrow().db_bytes;
    let quota = member.options.quota();
    match member.propose(alarm(member.header_now().member_id, true)).await {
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
