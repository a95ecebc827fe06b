//! The supported methods of the `Cluster` and `Maintenance` services: member list, status, state
//! hash and leadership transfer.

use paxos::{Ballot, ReplicaId};
use tonic::Status;

use crate::api::messages::{
    DowngradeInfo, HashKvRequest, HashKvResponse, Member as WireMember, MemberListRequest,
    MemberListResponse, MoveLeaderRequest, MoveLeaderResponse, StatusRequest, StatusResponse,
};
use crate::api::{alarms, fault};
use crate::member::Member;
use crate::store::entry::Revision;

/// The etcd API version that is reported to clients, which check it for compatibility.
pub(crate) const ETCD_VERSION: &str = "3.6.0";

pub(crate) async fn members(
    member: Member,
    MemberListRequest {}: MemberListRequest,
) -> Result<MemberListResponse, Status> {
    let membership = member.node.membership();
    let described = membership.members().map(|one| {
        let clients = member.layout.clients_of(one.id);
        WireMember {
            id: one.id.number().into(),
            name: one.id.to_string().replace(' ', "-"),
            peer_urls: one.addresses.iter().map(|address| format!("quic://{address}")).collect(),
            client_urls: clients.map(|address| format!("http://{address}")).into_iter().collect(),
            is_learner: membership.voter_index(one.id).is_none(),
        }
    });
    let members = described.collect();
    // The member list has no revision.
    Ok(MemberListResponse { header: Some(member.header(Revision::default())), members })
}

/// Returns this member's status. Slots serve as etcd's Raft indexes.
pub(crate) async fn status(
    member: Member,
    StatusRequest {}: StatusRequest,
) -> Result<StatusResponse, Status> {
    let (summary, status) = (*member.summary.borrow(), member.node.status());
    let leader = member.leader();
    let bytes = i64::try_from(summary.db_bytes).unwrap_or(i64::MAX);
    let no_leader = leader.is_none().then(|| fault::no_leader().message().to_owned());
    let errors = no_leader.into_iter().chain(alarms::descriptions(&member).await?).collect();
    let header = member.header(summary.revision);
    let membership = member.node.membership();
    Ok(StatusResponse {
        header: Some(header),
        version: ETCD_VERSION.to_owned(),
        db_size: bytes,
        leader: leader.map_or(0, |ballot| ballot.leader().number().into()),
        raft_index: status.replica.committed.number().max(summary.applied.number()),
        raft_term: header.raft_term,
        raft_applied_index: summary.applied.number(),
        errors,
        db_size_in_use: bytes,
        is_learner: membership.voter_index(member.layout.replica).is_none(),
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
    if member.leader().map(Ballot::leader) != Some(member.layout.replica) {
        return Err(Status::failed_precondition("etcdserver: not leader"));
    }
    let target = u16::try_from(request.target_id).map(ReplicaId::new);
    let target = target.map_err(|_| Status::not_found("etcdserver: member not found"))?;
    member.node.transfer(target).await.map_err(fault::transfer_error)?;
    Ok(MoveLeaderResponse { header: Some(member.header_now()) })
}
