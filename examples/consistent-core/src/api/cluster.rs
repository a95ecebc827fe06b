//! The status, state hash and leadership transfer of the `Maintenance` service.

use etcd_api::messages::{
    DowngradeInfo, HashKvRequest, HashKvResponse, MoveLeaderRequest, MoveLeaderResponse,
    StatusRequest, StatusResponse,
};
use paxos::Ballot;
use tonic::Status;

use crate::api::{alarms, fault, members};
use crate::member::Member;

/// The etcd API version that is reported to clients, which check it for compatibility.
pub(crate) const ETCD_VERSION: &str = "3.6.0";

/// Returns this member's status. Slots serve as etcd's Raft indexes.
pub(crate) async fn status(
    member: Member,
    StatusRequest {}: StatusRequest,
) -> Result<StatusResponse, Status> {
    let summary = *member.summary.borrow();
    let status = member.node.status();
    let leader = member.leader();
    let bytes = i64::try_from(summary.db_bytes).unwrap_or(i64::MAX);
    let no_leader = leader.is_none().then(|| fault::no_leader().message().to_owned());
    let errors = no_leader.into_iter().chain(alarms::descriptions(&member).await?).collect();
    let header = member.header(summary.revision);
    let membership = member.node.membership();
    let leading = membership.members().find(|one| Some(one.id) == leader.map(Ballot::leader));

    Ok(StatusResponse {
        header: Some(header),
        version: ETCD_VERSION.to_owned(),
        db_size: bytes,
        leader: leading.map_or(0, |leading| member.roster.id_of(leading)),
        raft_index: status.replica.committed.number().max(summary.applied.number()),
        raft_term: header.raft_term,
        raft_applied_index: summary.applied.number(),
        errors,
        db_size_in_use: bytes,
        is_learner: member.is_learner(),
        storage_version: ETCD_VERSION.to_owned(),
        // Alerts divide by the quota, so its absence is the largest number and not zero.
        db_size_quota: member.options.quota().map_or(i64::MAX, u64::cast_signed),
        downgrade_info: Some(DowngradeInfo::default()),
    })
}

/// Returns the state digest folded to 32 bits. Only the latest revision has one.
pub(crate) async fn hash(member: Member, request: HashKvRequest) -> Result<HashKvResponse, Status> {
    let summary = *member.summary.borrow();
    if request.revision != 0 && request.revision != summary.revision.0 {
        return Err(Status::unimplemented("only the latest revision can be hashed"));
    }
    let hash = (0..4).fold(0, |hash, part| hash ^ (summary.digest >> (32 * part)) as u32);
    let header = Some(member.header(summary.revision));
    Ok(HashKvResponse { header, hash, compact_revision: summary.trimmed.0 })
}

pub(crate) async fn move_leader(
    member: Member,
    request: MoveLeaderRequest,
) -> Result<MoveLeaderResponse, Status> {
    if member.leader().map(Ballot::leader) != Some(member.roster.replica) {
        return Err(Status::failed_precondition("etcdserver: not leader"));
    }

    let membership = member.node.membership();
    let target = membership.members().find(|one| member.roster.id_of(one) == request.target_id);
    let target = target.ok_or_else(members::not_found)?.id;
    member.node.transfer(target).await.map_err(fault::transfer_error)?;
    Ok(MoveLeaderResponse { header: Some(member.header_now()) })
}
