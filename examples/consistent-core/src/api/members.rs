//! The `Cluster` service: listing, adding, promoting and removing members.
//!
//! A replica's key does not exist before its first start. `MemberAdd` therefore adds a placeholder
//! with a key that nobody has, and the node that starts at its address replaces it in the same role.
//! A placeholder never votes, so adding one cannot cost the cluster its quorum.

use std::time::Duration;

use etcd_api::messages::{
    Member as WireMember, MemberListRequest, MemberListResponse, ResponseHeader,
};
use paxos::service::OperationError;
use paxos::{Change, ReplicaId};
use prost::Message;
use ring::rand::{SystemRandom, generate};
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::api::fault;
use crate::member::{Freshness, Member, NodeHandle};
use crate::roster::{self, Entry};
use crate::store::entry::Revision;
use crate::url::Url;

/// How long `MemberList` waits for a quorum before it answers from the local state.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a change may take to show in the local membership.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_PAUSE: Duration = Duration::from_millis(10);

#[derive(Clone, Message, PartialEq)]
pub(crate) struct MemberAddRequest {
    #[prost(string, repeated, tag = "1")]
    pub(crate) peer_urls: Vec<String>,
    #[prost(bool, tag = "2")]
    pub(crate) is_learner: bool,
}

#[derive(Clone, Message, PartialEq)]
pub(crate) struct MemberAddResponse {
    #[prost(message, optional, tag = "1")]
    pub(crate) header: Option<ResponseHeader>,
    #[prost(message, optional, tag = "2")]
    pub(crate) member: Option<WireMember>,
    #[prost(message, repeated, tag = "3")]
    pub(crate) members: Vec<WireMember>,
}

/// etcd's `MemberRemoveRequest` and `MemberPromoteRequest`. Their responses have the fields of
/// `MemberListResponse`.
#[derive(Clone, Copy, Message, PartialEq)]
pub(crate) struct MemberIdRequest {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
}

pub(crate) fn not_found() -> Status {
    Status::not_found("etcdserver: member not found")
}

fn response(member: &Member, entries: Vec<Entry>) -> MemberListResponse {
    let members = entries.into_iter().map(|entry| {
        let Entry { id, name, peer_urls, client_urls, is_learner, .. } = entry;
        WireMember { id, name, peer_urls, client_urls, is_learner }
    });
    // The member list has no revision.
    let header = Some(member.header(Revision::default()));
    MemberListResponse { header, members: members.collect() }
}

async fn local_list(member: &Member) -> Result<MemberListResponse, Status> {
    Ok(response(member, roster::list(member, Freshness::Serializable).await?))
}

async fn find(member: &Member, id: u64) -> Result<Entry, Status> {
    let entries = roster::list(member, Freshness::Linearizable).await?;
    entries.into_iter().find(|entry| entry.id == id).ok_or_else(not_found)
}

/// Waits a bounded time for `holds`, and returns whether it came true.
async fn settles(holds: impl Fn() -> bool) -> bool {
    let poll = async {
        while !holds() {
            sleep(POLL_PAUSE).await;
        }
    };
    timeout(SETTLE_TIMEOUT, poll).await.is_ok()
}

/// Changes the membership, and waits until this member knows of that or has stopped.
async fn reconfigure(member: &Member, change: Change) -> Result<(), Status> {
    let changed = match &member.node {
        NodeHandle::Service(service) => service.reconfigure(change).await.map_err(|error| {
            let text = format!("etcdserver: {error}");
            let is_final = matches!(error, OperationError::Refused(_));
            if is_final { Status::failed_precondition(text) } else { Status::unavailable(text) }
        })?,
        NodeHandle::Node(node) => node
            .reconfigure(change)
            .await
            .map_err(|error| Status::failed_precondition(format!("etcdserver: {error}")))?,
    };

    let node = &member.node;
    settles(|| node.membership().epoch() >= changed.epoch || node.status().stopped.is_some()).await;
    Ok(())
}

/// Lists the members: linearizably if there is a quorum, and else as this member knows them.
pub(crate) async fn list(
    member: Member,
    _: MemberListRequest,
) -> Result<MemberListResponse, Status> {
    if member.leader().is_some()
        && let Ok(Ok(entries)) =
            timeout(LIST_TIMEOUT, roster::list(&member, Freshness::Linearizable)).await
    {
        return Ok(response(&member, entries));
    }
    local_list(&member).await
}

/// Returns the address in a request's peer URLs.
fn peer_address(urls: &[String], scheme: &str) -> Result<String, Status> {
    let [url] = urls else {
        return Err(Status::invalid_argument("a member must have exactly one peer URL"));
    };

    let url = url.parse::<Url>().ok().filter(|url| url.check_dialable().is_ok());
    let url =
        url.ok_or_else(|| Status::invalid_argument("etcdserver: given member URLs are invalid"))?;
    if url.is_https != (scheme == "https") {
        return Err(Status::invalid_argument(format!("this cluster's peer URLs use {scheme}")));
    }
    Ok(url.address)
}

pub(crate) async fn add(
    member: Member,
    request: MemberAddRequest,
) -> Result<MemberAddResponse, Status> {
    if matches!(member.node, NodeHandle::Node(_)) {
        return Err(Status::failed_precondition(
            "a cluster made by `consistent-core init` cannot grow: restore a snapshot of it, and \
             start that with `consistent-core run`",
        ));
    }

    let address = peer_address(&request.peer_urls, member.roster.peer_scheme())?;
    let id = roster::id_at(&address);
    if roster::list(&member, Freshness::Linearizable).await?.iter().any(|entry| entry.id == id) {
        return Err(Status::failed_precondition("etcdserver: Peer URLs already exists"));
    }

    let membership = member.node.membership();
    let former = membership.former().iter().map(|former| former.id);
    let highest = membership.members().map(|one| one.id).chain(former).max();
    // The leader may be giving the next replica id to a joining node, so skip that one.
    let number = highest.map_or(0, ReplicaId::number).checked_add(2);
    let number = number.ok_or_else(|| Status::failed_precondition("no replica ids are left"))?;
    let key = generate(&SystemRandom::new()).map_err(|_| Status::internal("no random numbers"))?;
    let addresses = vec![address];
    let keys = vec![key.expose()];
    let placeholder = paxos::Member { id: ReplicaId::new(number), addresses, keys };
    let change = if request.is_learner { Change::AddObserver } else { Change::AddVoter };
    reconfigure(&member, change(placeholder)).await?;

    // A join first removes the placeholder, so a new leader may screen the node afterwards. Any
    // earlier, a node that is already asking could join as a voter instead of a learner.
    roster::set_removed(&member, id, false).await?;

    let MemberListResponse { header, members } = local_list(&member).await?;
    let added = members.iter().find(|one| one.id == id).cloned().ok_or_else(fault::timed_out)?;
    Ok(MemberAddResponse { header, member: Some(added), members })
}

pub(crate) async fn promote(
    member: Member,
    MemberIdRequest { id }: MemberIdRequest,
) -> Result<MemberListResponse, Status> {
    let entry = find(&member, id).await?;
    if !entry.is_learner {
        return Err(Status::failed_precondition("etcdserver: can only promote a learner member"));
    }

    // A learner publishes its name once it has caught up.
    if entry.name.is_empty() {
        return Err(Status::failed_precondition(
            "etcdserver: can only promote a learner member which is in sync with leader",
        ));
    }

    let replica = entry.replica.id;
    reconfigure(&member, Change::AddVoter(entry.replica)).await?;
    if !settles(|| member.node.membership().voter_index(replica).is_some()).await {
        return Err(Status::unavailable(
            "the learner is down or behind; it becomes a voter when it has caught up",
        ));
    }
    local_list(&member).await
}

pub(crate) async fn remove(
    member: Member,
    MemberIdRequest { id }: MemberIdRequest,
) -> Result<MemberListResponse, Status> {
    // Read first: a member that removes itself answers no query afterwards.
    let entries = roster::list(&member, Freshness::Linearizable).await?;
    let (removed, others): (Vec<_>, _) = entries.into_iter().partition(|entry| entry.id == id);
    if removed.is_empty() {
        return Err(not_found());
    }

    roster::set_removed(&member, id, true).await?;

    // While a wiped member is being replaced, two replicas have its id.
    let membership = member.node.membership();
    for replica in membership.observers().iter().chain(membership.voters()) {
        if member.roster.id_of(replica) == id {
            reconfigure(&member, Change::Remove(replica.id)).await?;
        }
    }
    Ok(response(&member, others))
}
