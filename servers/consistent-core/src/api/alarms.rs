//! The `Alarm` method of the `Maintenance` service.

use etcd_api::messages::{AlarmMember, AlarmRequest, AlarmResponse};
use paxos::operations::status::DiskSpace;
use tonic::Status;

use crate::member::{Freshness, Member, quota};
use crate::store::attributes;

const GET: i32 = 0;
const ACTIVATE: i32 = 1;
const DEACTIVATE: i32 = 2;

const NONE: i32 = 0;
const NO_SPACE: i32 = 1;
const CORRUPT: i32 = 2;

/// Each type of alarm, with the prefix of its attributes.
const TYPES: [(i32, &str); 2] = [(NO_SPACE, attributes::NO_SPACE), (CORRUPT, attributes::CORRUPT)];

/// Lists, raises or clears alarms, and returns those concerned.
pub(crate) async fn alarm(member: Member, request: AlarmRequest) -> Result<AlarmResponse, Status> {
    let AlarmRequest { action, member_id, alarm } = request;
    let prefix = TYPES.iter().find(|(known, _)| *known == alarm).map(|(_, prefix)| *prefix);

    let alarms = match (action, prefix) {
        (GET, _) => {
            // Operators need the list most when there is no quorum.
            let mut alarms = member.freshest(|freshness| active(&member, freshness)).await?;
            alarms.retain(|found| alarm == NONE || alarm == found.alarm);
            alarms
        }
        (ACTIVATE, Some(prefix)) => {
            member.execute(quota::alarm(prefix, member_id, true)).await?;
            vec![AlarmMember { member_id, alarm }]
        }
        (DEACTIVATE, Some(prefix))
            if quota::alarms(&member, prefix, Freshness::Linearizable)
                .await?
                .contains(&member_id) =>
        {
            member.execute(quota::alarm(prefix, member_id, false)).await?;
            vec![AlarmMember { member_id, alarm }]
        }
        (ACTIVATE, None) if alarm != NONE => {
            return Err(Status::invalid_argument(format!("unknown alarm type {alarm}")));
        }
        (ACTIVATE | DEACTIVATE, _) => Vec::new(),
        _ => return Err(Status::invalid_argument(format!("unknown alarm action {action}"))),
    };
    Ok(AlarmResponse { header: Some(member.header_now()), alarms })
}

fn lacks_space(member: &Member) -> bool {
    member.node.shortage().is_some() || member.node.status().room == DiskSpace::Full
}

/// Returns the alarms, including `NOSPACE` for this member while it lacks memory or disk space.
async fn active(member: &Member, freshness: Freshness) -> Result<Vec<AlarmMember>, Status> {
    let is_full = member.node.status().room == DiskSpace::Full;
    // A member with a full disk cannot catch up with the leader.
    let freshness = if is_full { Freshness::Serializable } else { freshness };

    let mut alarms = Vec::new();
    for (alarm, prefix) in TYPES {
        let mut ids = quota::alarms(member, prefix, freshness).await?;
        ids.extend((alarm == NO_SPACE && lacks_space(member)).then_some(member.roster.id));
        ids.sort_unstable();
        ids.dedup();
        alarms.extend(ids.into_iter().map(|member_id| AlarmMember { member_id, alarm }));
    }
    Ok(alarms)
}

/// Describes the alarms as etcd does in `StatusResponse::errors`.
pub(crate) async fn descriptions(member: &Member) -> Result<Vec<String>, Status> {
    // The status must not wait for a busy state machine unless it has to.
    let summary = *member.summary.borrow();
    if !summary.no_space && !summary.is_corrupt && !lacks_space(member) {
        return Ok(Vec::new());
    }

    let describe = |AlarmMember { member_id, alarm }| {
        let name = if alarm == NO_SPACE { "NOSPACE" } else { "CORRUPT" };
        format!("memberID:{member_id} alarm:{name} ")
    };
    Ok(active(member, Freshness::Serializable).await?.into_iter().map(describe).collect())
}
