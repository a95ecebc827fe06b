//! The `Election` service. The leader is the first key of a queue, and announces its value.

use bytes::Bytes;
use etcd_api::messages::{KeyValue, ResponseHeader};
use futures::stream::{self, BoxStream, StreamExt};
use prost::Message;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use crate::api::keys;
use crate::api::queue::{self, Changes, Contender, DELETE, Place, Queue};
use crate::api::services::{HeaderOnly, only_request};
use crate::api::watch::Needs;
use crate::member::Member;
use crate::store::entry::Revision;

#[derive(Clone, Message, PartialEq)]
pub(super) struct CampaignRequest {
    #[prost(bytes = "bytes", tag = "1")]
    name: Bytes,
    #[prost(int64, tag = "2")]
    lease: i64,
    #[prost(bytes = "bytes", tag = "3")]
    value: Bytes,
}

#[derive(Clone, Message, PartialEq)]
pub(super) struct CampaignResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(message, optional, tag = "2")]
    leader: Option<LeaderKey>,
}

#[derive(Clone, Message, PartialEq)]
struct LeaderKey {
    #[prost(bytes = "bytes", tag = "1")]
    name: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    #[prost(int64, tag = "3")]
    rev: i64,
    #[prost(int64, tag = "4")]
    lease: i64,
}

#[derive(Clone, Message, PartialEq)]
pub(super) struct ProclaimRequest {
    #[prost(message, optional, tag = "1")]
    leader: Option<LeaderKey>,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

#[derive(Clone, Message, PartialEq)]
pub(super) struct ResignRequest {
    #[prost(message, optional, tag = "1")]
    leader: Option<LeaderKey>,
}

#[derive(Clone, Message, PartialEq)]
pub(super) struct LeaderRequest {
    #[prost(bytes = "bytes", tag = "1")]
    name: Bytes,
}

#[derive(Clone, Message, PartialEq)]
pub(super) struct LeaderResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(message, optional, tag = "2")]
    kv: Option<KeyValue>,
}

fn place(leader: Option<LeaderKey>) -> Result<Place, Status> {
    let leader = leader.ok_or_else(|| Status::unknown(r#""leader" field must be provided"#))?;
    Ok(Place { key: leader.key, created: leader.rev, lease: leader.lease })
}

/// Waits until the caller is elected.
pub(super) async fn campaign(
    member: Member,
    CampaignRequest { name, lease, value }: CampaignRequest,
    needs: Needs,
) -> Result<CampaignResponse, Status> {
    let contender = Contender { queue: Queue::named(&name), lease, value, needs };
    let (Place { key, created, lease }, header) = queue::acquire(member, contender).await?;
    Ok(CampaignResponse { header, leader: Some(LeaderKey { name, key, rev: created, lease }) })
}

/// Changes the leader's value.
pub(super) async fn proclaim(
    member: Member,
    request: ProclaimRequest,
) -> Result<HeaderOnly, Status> {
    let not_leader = || Status::unknown("election: not leader");
    let place = place(request.leader)?;
    // Revision zero would match a missing key, and create it.
    if place.created <= 0 {
        return Err(not_leader());
    }

    let done = keys::txn(member, place.update(request.value)).await?;
    if done.succeeded { Ok(HeaderOnly { header: done.header }) } else { Err(not_leader()) }
}

/// Gives up leadership. It also succeeds if the caller no longer leads.
pub(super) async fn resign(member: Member, request: ResignRequest) -> Result<HeaderOnly, Status> {
    let done = keys::txn(member, place(request.leader)?.removal()).await?;
    Ok(HeaderOnly { header: done.header })
}

pub(super) async fn leader(
    member: Member,
    request: LeaderRequest,
) -> Result<LeaderResponse, Status> {
    let mut found = keys::range(member, Queue::named(&request.name).first()).await?;
    let kv = found.kvs.pop().ok_or_else(|| Status::unknown("election: no leader"))?;
    Ok(LeaderResponse { header: found.header, kv: Some(kv) })
}

/// Streams the current leader, then each new leader and each value that a leader proclaims.
pub(super) async fn observe(
    member: Member,
    requests: Streaming<LeaderRequest>,
    needs: Needs,
) -> Result<BoxStream<'static, Result<LeaderResponse, Status>>, Status> {
    let queue = Queue::named(&only_request(requests).await?.name);
    let (sender, mut receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        tokio::select! {
            Err(status) = follow(&member, &queue, needs, &sender) => {
                let _sent = sender.send(Err(status)).await;
            }
            () = sender.closed() => {}
        }
    });
    Ok(stream::poll_fn(move |context| receiver.poll_recv(context)).boxed())
}

async fn follow(
    member: &Member,
    queue: &Queue,
    needs: Needs,
    sender: &mpsc::Sender<Result<LeaderResponse, Status>>,
) -> Result<!, Status> {
    let spans = [(queue.prefix.clone(), queue.end.clone())];
    let mut announced = None;
    let mut announce = async |header, kv: KeyValue| {
        // After a compaction, the same entry is read again.
        if announced.replace(kv.clone()).as_ref() != Some(&kv) {
            let _sent = sender.send(Ok(LeaderResponse { header, kv: Some(kv) })).await;
        }
    };

    'read: loop {
        let (header, first) = queue.read_first(member).await?;
        let mut leader = first.as_ref().map(|kv| kv.key.clone());
        if let Some(kv) = first {
            announce(header, kv).await;
        }

        let mut changes = Changes::after(member, header, &spans, needs)?;
        while let Some(events) = changes.next().await? {
            for event in events {
                let Some(kv) = event.kv else { continue };
                // In an empty queue, the first key to appear leads.
                if *leader.get_or_insert_with(|| kv.key.clone()) != kv.key {
                    continue;
                }
                if event.r#type == DELETE {
                    continue 'read;
                }
                announce(Some(member.header(Revision(kv.mod_revision))), kv).await;
            }
        }
    }
}
