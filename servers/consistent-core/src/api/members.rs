//! The `Cluster` service: listing, adding, updating, promoting and removing members.
//!
//! A replica's key does not exist before its first start. `MemberAdd` therefore adds a placeholder
//! with a key that nobody has, and the node that starts at its address replaces it in the same role.
//! A placeholder never votes, so adding one cannot cost the cluster its quorum.

use std::time::Duration;

use etcd_api::messages::{
    Member as WireMember, MemberListRequest, MemberListResponse, ResponseHeader,
};
use paxos::service::OperationError;
use paxos::types::cluster::{Change, ReplicaId};
use prost::Message;
use ring::rand::{SystemRandom, generate};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use crate::api::fault;
use crate::config::url::Url;
use crate::member::peers::{self, Question};
use crate::member::roster::{self, Entry};
use crate::member::{Freshness, Member, NodeHandle};
use crate::store::entry::Revision;

/// How long a learner gets to apply what this member has, before its promotion is refused.
const SYNC_TIMEOUT: Duration = Duration::from_secs(1);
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

#[derive(Clone, Message, PartialEq)]
pub(crate) struct MemberUpdateRequest {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, repeated, tag = "2")]
    peer_urls: Vec<String>,
}

fn not_found() -> Status {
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

fn change_error(error: OperationError) -> Status {
    // etcd's clients know these errors by their texts, so the details go to the log.
    tracing::warn!(%error, "a change of the members failed");
    match error {
        OperationError::Refused(text) => Status::failed_precondition(format!("etcdserver: {text}")),
        OperationError::Unavailable(_) => Status::unavailable("etcdserver: unhealthy cluster"),
        _ => fault::timed_out(),
    }
}

/// Changes the membership, and waits until this member knows of that or has stopped.
async fn reconfigure(member: &Member, change: Change) -> Result<(), Status> {
    let changed = match &member.node {
        NodeHandle::Service(service) => service.reconfigure(change).await.map_err(change_error)?,
        NodeHandle::Node(node) => node
            .reconfigure(change)
            .await
            .map_err(|error| Status::failed_precondition(format!("etcdserver: {error}")))?,
    };

    let node = &member.node;
    settles(|| node.membership().epoch() >= changed.epoch || node.status().stopped.is_some()).await;
    Ok(())
}

/// Lists the members. Unless the request is linearizable, that needs no quorum.
pub(crate) async fn list(
    member: Member,
    request: MemberListRequest,
) -> Result<MemberListResponse, Status> {
    let read = |freshness| roster::list(&member, freshness);
    let entries = if request.linearizable {
        read(Freshness::Linearizable).await
    } else {
        member.freshest(read).await
    };
    Ok(response(&member, entries?))
}

/// Refuses an address that one of these members has, or is about to have.
fn check_unused(member: &Member, entries: &[Entry], address: &str) -> Result<(), Status> {
    let id = roster::id_at(address);
    let url = member.roster.peer_url(address);
    if entries.iter().any(|entry| entry.id == id || entry.peer_urls.contains(&url)) {
        return Err(Status::failed_precondition("etcdserver: Peer URLs already exists"));
    }
    Ok(())
}

/// Returns the address in a request's peer URLs.
fn peer_address(member: &Member, urls: &[String]) -> Result<String, Status> {
    if matches!(member.node, NodeHandle::Node(_)) {
        return Err(Status::failed_precondition(
            "a cluster made by `consistent-core init` cannot grow or move: restore a snapshot of \
             it, and start that with `consistent-core run`",
        ));
    }
    if urls.len() > 1 {
        return Err(Status::invalid_argument("a member must have exactly one peer URL"));
    }

    let scheme = member.roster.peer_scheme();
    let url = urls.first().and_then(|url| url.parse::<Url>().ok());
    let url = url.filter(|url| url.check_dialable().is_ok());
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
    let address = peer_address(&member, &request.peer_urls)?;
    let id = roster::id_at(&address);
    let entries = roster::list(&member, Freshness::Linearizable).await?;
    check_unused(&member, &entries, &address)?;

    let learners = entries.iter().filter(|entry| entry.is_learner).count();
    let learners_max =
        member.options.max_learners.or(member.options.strict_validation.then_some(1));
    if request.is_learner && learners_max.is_some_and(|max| learners >= max) {
        return Err(Status::failed_precondition("etcdserver: too many learner members in cluster"));
    }

    let membership = member.node.membership();
    let former = membership.former().iter().map(|former| former.id);
    let highest = membership.members().map(|one| one.id).chain(former).max();
    // The leader may be giving the next replica id to a joining node, so skip that one.
    let number = highest.map_or(0, ReplicaId::number).checked_add(2);
    let number = number.ok_or_else(|| Status::failed_precondition("no replica ids are left"))?;
    let key = generate(&SystemRandom::new()).map_err(|_| Status::internal("no random numbers"))?;
    let peer_urls = vec![member.roster.peer_url(&address)];
    let addresses = vec![address];
    let keys = vec![key.expose()];
    let placeholder = paxos::types::cluster::Member { id: ReplicaId::new(number), addresses, keys };
    let change = if request.is_learner { Change::AddObserver } else { Change::AddVoter };
    reconfigure(&member, change(placeholder)).await?;

    // A join first removes the placeholder, so a new leader may screen the node afterwards. Any
    // earlier, a node that is already asking could join as a voter instead of a learner.
    roster::set_added(&member, id).await?;

    // A node that was already waiting may have removed the placeholder, and not be a member yet.
    let MemberListResponse { header, mut members } = local_list(&member).await?;
    if members.iter().all(|one| one.id != id) {
        let is_learner = request.is_learner;
        members.push(WireMember { id, peer_urls, is_learner, ..WireMember::default() });
    }

    let added = members.iter().find(|one| one.id == id).cloned();
    Ok(MemberAddResponse { header, member: added, members })
}

/// Changes a member's peer URL. The others dial a started member at its old address until it
/// restarts at the new one, so a mistake cannot cost the cluster its quorum.
pub(crate) async fn update(
    member: Member,
    request: MemberUpdateRequest,
) -> Result<MemberListResponse, Status> {
    let mut entries = roster::list(&member, Freshness::Linearizable).await?;
    let index = entries.iter().position(|entry| entry.id == request.id).ok_or_else(not_found)?;
    let entry = entries.remove(index);
    let address = peer_address(&member, &request.peer_urls)?;
    check_unused(&member, &entries, &address)?;

    let id = roster::id_at(&address);
    if !entry.name.is_empty() || member.node.membership().voter_index(entry.replica.id).is_some() {
        roster::announce(&member, entry, address).await?;
    } else if id != entry.id {
        let placeholder =
            paxos::types::cluster::Member { addresses: vec![address], ..entry.replica };
        reconfigure(&member, Change::Addresses(placeholder)).await?;
        roster::set_added(&member, id).await?;
    }
    local_list(&member).await
}

/// Returns whether a learner runs, and soon has everything that this member has applied.
async fn is_in_sync(member: &Member, learner: ReplicaId) -> bool {
    let needed = member.summary.borrow().applied.number();
    let deadline = Instant::now() + SYNC_TIMEOUT;
    loop {
        match peers::ask(member, learner, Question::Applied).await {
            Some(applied) if applied >= needed => return true,
            _ if Instant::now() < deadline => sleep(5 * POLL_PAUSE).await,
            Some(_) => return false,
            None => return member.node.status().replica.connected_peers.contains(&learner),
        }
    }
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
    if entry.name.is_empty() || !is_in_sync(&member, entry.replica.id).await {
        return Err(Status::failed_precondition(
            "etcdserver: can only promote a learner member which is in sync with leader",
        ));
    }

    let replica = entry.replica.id;
    if member.node.membership().joining().iter().all(|joining| joining.id != replica) {
        reconfigure(&member, Change::AddVoter(entry.replica)).await?;
    }
    if !settles(|| member.node.membership().voter_index(replica).is_some()).await {
        // The learner has failed since the check. It becomes a voter if it comes back.
        return Err(fault::timed_out());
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

    if member.node.membership().voters().iter().all(|voter| member.roster.id_of(voter) == id) {
        return Err(Status::failed_precondition(
            "etcdserver: re-configuration failed due to not enough started members",
        ));
    }

    roster::set_removed(&member, id, true).await?;

    // While a wiped member is being replaced, two replicas have its id.
    let membership = member.node.membership();
    for replica in membership.observers().iter().chain(membership.voters()) {
        if member.roster.id_of(replica) == id
            && let Err(status) = reconfigure(&member, Change::Remove(replica.id)).await
        {
            // A member that certainly stays must be able to replace its disk later.
            if status.message() != fault::timed_out().message() {
                let _cleared = roster::set_removed(&member, id, false).await;
            }
            return Err(status);
        }
    }
    Ok(response(&member, others))
}
