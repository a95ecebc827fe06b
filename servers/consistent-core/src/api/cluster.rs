//! The status, state hash and leadership transfer of the `Maintenance` service.

use etcd_api::messages::{
    DowngradeInfo, HashKvRequest, HashKvResponse, MoveLeaderRequest, MoveLeaderResponse,
    StatusRequest, StatusResponse,
};
use paxos::types::cluster::Ballot;
use tonic::Status;

use crate::api::{alarms, fault, keys};
use crate::member::machine::{Answer, Query};
use crate::member::{Freshness, Member};
use crate::store::entry::Revision;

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

fn folded(digest: u128) -> u32 {
    (0..4).fold(0, |hash, part| hash ^ (digest >> (32 * part)) as u32)
}

/// Hashes the whole local state. etcd's `HashResponse` has the first two fields of this response.
pub(crate) async fn hash(member: Member, (): ()) -> Result<HashKvResponse, Status> {
    let summary = *member.summary.borrow();
    let header = Some(member.header(summary.revision));
    Ok(HashKvResponse { header, hash: folded(summary.digest), ..HashKvResponse::default() })
}

/// Hashes the local entries at a revision. Leases and alarms are left out, as they change within one.
pub(crate) async fn hash_kv(
    member: Member,
    request: HashKvRequest,
) -> Result<HashKvResponse, Status> {
    let Answer::Store(store) = member.ask(Freshness::Serializable, Query::Store).await? else {
        return Err(keys::unexpected_reply());
    };
    let header = Some(member.header(store.revision()));
    let hash_revision = if request.revision == 0 { store.revision().0 } else { request.revision };
    let compact_revision = if store.trimmed().0 == 0 { -1 } else { store.trimmed().0 };

    let digest = tokio::task::spawn_blocking(move || store.digest_at(Revision(hash_revision)));
    let digest = digest.await.map_err(|_| fault::stopped())?.map_err(fault::refused)?;
    // A field that is zero would be missing from the JSON.
    Ok(HashKvResponse { header, hash: !folded(digest), compact_revision, hash_revision })
}

pub(crate) async fn move_leader(
    member: Member,
    request: MoveLeaderRequest,
) -> Result<MoveLeaderResponse, Status> {
    if member.leader().map(Ballot::leader) != Some(member.roster.replica) {
        return Err(Status::failed_precondition("etcdserver: not leader"));
    }

    let membership = member.node.membership();
    let target =
        membership.voters().iter().find(|one| member.roster.id_of(one) == request.target_id);
    let target =
        target.ok_or_else(|| Status::failed_precondition("etcdserver: bad leader transferee"))?;
    if target.id != member.roster.replica {
        member.node.transfer(target.id).await.map_err(fault::transfer_error)?;
    }
    Ok(MoveLeaderResponse { header: Some(member.header_now()) })
}
