//! The `Lease` service.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use etcd_api::messages::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use futures::stream::{BoxStream, StreamExt};
use tonic::{Code, Status, Streaming};

use crate::api::keys::unexpected_reply;
use crate::api::watch::{self, Needs};
use crate::member::machine::{Answer, Query};
use crate::member::peers::{self, Question};
use crate::member::{Freshness, Member};
use crate::store::entry::LeaseId;
use crate::store::{Command, Reply};

/// Maximum number of renewals in flight per stream.
const RENEWALS_IN_FLIGHT: usize = 64;

/// Generates a lease id from the member id, the Unix time in milliseconds and a counter.
fn new_id(member: &Member) -> LeaseId {
    static COUNTER: AtomicU64 = AtomicU64::new(0);
    let count = COUNTER.fetch_add(1, Ordering::Relaxed) & 0xff;
    let millis = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    let millis = millis as u64 & 0xff_ffff_ffff;
    let name = u64::from(member.roster.replica.number()) << 48 | millis << 8 | count;
    LeaseId((name & i64::MAX as u64) as i64)
}

pub(crate) async fn grant(
    member: Member,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Status> {
    // As in etcd, a lease outlasts an election.
    let ttl_min = (member.options.election_timeout.as_millis() * 3).div_ceil(2000);
    let ttl = request.ttl.max(ttl_min as i64);

    loop {
        let id = if request.id == 0 { new_id(&member) } else { LeaseId(request.id) };
        let reply = match member.execute(Command::Grant { id, ttl }).await {
            // The generated id is taken, for example by a client that chose it. Try another.
            Err(status) if status.code() == Code::FailedPrecondition && request.id == 0 => continue,
            reply => reply?,
        };
        let Reply::Leased { revision, ttl } = reply else { return Err(unexpected_reply()) };
        let header = Some(member.header(revision));
        return Ok(LeaseGrantResponse { header, id: id.0, ttl, error: String::new() });
    }
}

pub(crate) async fn revoke(
    member: Member,
    request: LeaseRevokeRequest,
) -> Result<LeaseRevokeResponse, Status> {
    match member.execute(Command::Revoke(LeaseId(request.id))).await? {
        Reply::Plain(revision) => Ok(LeaseRevokeResponse { header: Some(member.header(revision)) }),
        _ => Err(unexpected_reply()),
    }
}

/// Renews each lease named on the stream. A missing lease gets a TTL of zero, not an error.
#[allow(clippy::unused_async, reason = "all handlers have the same signature")]
pub(crate) async fn keep_alive(
    member: Member,
    requests: Streaming<LeaseKeepAliveRequest>,
    needs: Needs,
) -> Result<BoxStream<'static, Result<LeaseKeepAliveResponse, Status>>, Status> {
    let leaderless = watch::leaderless(member.clone(), needs);
    let renew = move |request: Result<LeaseKeepAliveRequest, Status>| {
        let member = member.clone();
        async move {
            let id = request?.id;
            let (revision, ttl) = match member.execute(Command::Renew(LeaseId(id))).await {
                Err(status) if status.code() == Code::NotFound => {
                    (member.summary.borrow().revision, 0)
                }
                reply => match reply? {
                    Reply::Leased { revision, ttl } => (revision, ttl),
                    _ => return Err(unexpected_reply()),
                },
            };
            Ok(LeaseKeepAliveResponse { header: Some(member.header(revision)), id, ttl })
        }
    };

    // The first error ends the stream, and the client opens a new one.
    let answers = requests.map(renew).buffered(RENEWALS_IN_FLIGHT);
    let until_wrong = answers.scan(false, |over, answer| {
        let next = (!*over).then_some(answer);
        *over = matches!(next, Some(Err(_)));
        futures::future::ready(next)
    });
    Ok(super::fail_on(until_wrong.boxed(), leaderless))
}

pub(crate) async fn time_to_live(
    member: Member,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    let id = LeaseId(request.id);
    let answer = member.ask(Freshness::Linearizable, Query::Lease(id)).await?;
    let Answer::Lease(lease) = answer else { return Err(unexpected_reply()) };
    let header = Some(member.header_now());
    let Some(lease) = lease else {
        let nothing = LeaseTimeToLiveResponse::default();
        return Ok(LeaseTimeToLiveResponse { header, id: id.0, ttl: -1, ..nothing });
    };

    let remaining = remaining_seconds(&member, id).await;
    let keys = if request.keys { lease.keys.iter().cloned().collect() } else { Vec::new() };
    let ttl = i64::try_from(remaining).unwrap_or(i64::MAX);
    Ok(LeaseTimeToLiveResponse { header, id: id.0, ttl, granted_ttl: lease.ttl, keys })
}

/// Asks the leader, whose timer decides. This member's timer may have begun at its restart.
async fn remaining_seconds(member: &Member, id: LeaseId) -> u64 {
    if let Some(ballot) = member.leader().filter(|ballot| ballot.leader() != member.roster.replica)
        && let Some(seconds) = peers::ask(member, ballot.leader(), Question::Remaining(id)).await
    {
        return seconds;
    }
    member.clocks.remaining(id).unwrap_or_default().as_secs()
}

pub(crate) async fn list(
    member: Member,
    LeaseLeasesRequest {}: LeaseLeasesRequest,
) -> Result<LeaseLeasesResponse, Status> {
    match member.freshest(|freshness| member.ask(freshness, Query::Leases)).await? {
        Answer::Leases(mut ids) => {
            // As in etcd, the lease that expires first comes first.
            let now = Instant::now();
            ids.sort_by_cached_key(|id| Some(member.clocks.remaining(*id)? + now.elapsed()));
            let leases = ids.into_iter().map(|id| LeaseStatus { id: id.0 }).collect();
            Ok(LeaseLeasesResponse { header: Some(member.header_now()), leases })
        }
        _ => Err(unexpected_reply()),
    }
}
