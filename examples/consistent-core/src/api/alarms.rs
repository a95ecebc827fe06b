//! The `Alarm` method of the `Maintenance` service.

use etcd_api::messages::{AlarmMember, AlarmRequest, AlarmResponse};
use paxos::DiskSpace;
use tonic::Status;

use crate::member::{Freshness, Member};
use crate::quota;

const GET: i32 = 0;
const ACTIVATE: i32 = 1;
const DEACTIVATE: i32 = 2;

const NONE: i32 = 0;
const NO_SPACE: i32 = 1;

/// Lists, raises or clears `NOSPACE` alarms, and returns those concerned.
pub(crate) async fn alarm(member: Member, request: AlarmRequest) -> Result<AlarmResponse, Status> {
    let id = request.member_id;
    let ids = match (request.action, request.alarm) {
        (GET, NONE | NO_SPACE) => {
            // Operators need the list most when there is no quorum.
            let is_led = member.leader().is_some();
            let freshness = if is_led { Freshness::Linearizable } else { Freshness::Serializable };
            active(&member, freshness).await?
        }
        (ACTIVATE, NO_SPACE) => {
            member.execute(quota::alarm(id, true)).await?;
            vec![id]
        }
        (DEACTIVATE, NO_SPACE)
            if quota::alarms(&member, Freshness::Linearizable).await?.contains(&id) =>
        {
            member.execute(quota::alarm(id, false)).await?;
            vec![id]
        }
        (GET | DEACTIVATE, _) | (ACTIVATE, NONE) => Vec::new(),
        (ACTIVATE, _) => return Err(Status::unimplemented("only the NOSPACE alarm can be raised")),
        (other, _) => {
            return Err(Status::invalid_argument(format!("unknown alarm action {other}")));
        }
    };
    let alarms = ids.into_iter().map(|member_id| AlarmMember { member_id, alarm: NO_SPACE });
    Ok(AlarmResponse { header: Some(member.header_now()), alarms: alarms.collect() })
}

/// Returns the ids of the members with a `NOSPACE` alarm, including this one while its disk is full.
async fn active(member: &Member, freshness: Freshness) -> Result<Vec<u64>, Status> {
    let is_full = member.node.status().room == DiskSpace::Full;
    // A member with a full disk cannot catch up with the leader.
    let freshness = if is_full { Freshness::Serializable } else { freshness };
    let mut ids = quota::alarms(member, freshness).await?;
    ids.extend(is_full.then(|| member.header_now().member_id));
    ids.sort_unstable();
    ids.dedup();
    Ok(ids)
}

/// Describes the alarms as etcd does in `StatusResponse::errors`.
pub(crate) async fn descriptions(member: &Member) -> Result<Vec<String>, Status> {
    // The status must not wait for a busy state machine unless it has to.
    if !member.summary.borrow().no_space && member.node.status().room != DiskSpace::Full {
        return Ok(Vec::new());
    }
    let ids = active(member, Freshness::Serializable).await?;
    Ok(ids.iter().map(|id| format!("memberID:{id} alarm:NOSPACE ")).collect())
}
