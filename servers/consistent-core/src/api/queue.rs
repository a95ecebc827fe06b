//! The queue of keys behind locks and elections.
//!
//! A contender for `NAME` creates the key `NAME/LEASE`, with the lease id in hexadecimal. The key
//! with the lowest creation revision is first. etcd's client libraries use the same keys, so their
//! contenders and ours exclude each other.
//!
//! # Invariants
//!
//! - [`acquire`] succeeds only after a linearizable read or write has found its key first.
//! - An abandoned call removes its key only while it is not first. Otherwise a retry with the same
//!   lease, which shares the key, could lose a lock that it was just given.

use std::time::Duration;

use bytes::Bytes;
use etcd_api::messages::{
    Compare, DeleteRangeRequest, Event, KeyValue, LeaseGrantRequest, PutRequest, RangeRequest,
    Request, RequestOp, Response, ResponseHeader, TargetUnion, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchRequest, WatchRequestUnion, WatchResponse,
};
use futures::stream::{self, BoxStream, StreamExt};
use tokio::sync::oneshot;
use tonic::{Code, Status};

use crate::api::keys::{self, unexpected_reply};
use crate::api::watch::{self, Needs};
use crate::api::{fault, leases};
use crate::member::Member;

/// The TTL of the lease that a contender gets if it brings none, in seconds.
const DEFAULT_TTL: i64 = 60;
/// Attempts at a step that is safe to repeat, enough to outlast a leader change.
const ATTEMPTS: usize = 5;
const RETRY_DELAY: Duration = Duration::from_millis(500);

// Values of etcd's enums.
const EQUAL: i32 = 0;
const GREATER: i32 = 1;
const TARGET_CREATE: i32 = 1;
const ASCEND: i32 = 1;
const DESCEND: i32 = 2;
const SORT_BY_CREATE: i32 = 2;
pub(super) const DELETE: i32 = 1;

/// The keys of one lock or election.
#[derive(Clone, Debug)]
pub(super) struct Queue {
    pub(super) prefix: Bytes,
    pub(super) end: Bytes,
}

impl Queue {
    pub(super) fn named(name: &[u8]) -> Self {
        Self { prefix: [name, b"/"].concat().into(), end: [name, b"0"].concat().into() }
    }

    fn key(&self, lease: i64) -> Bytes {
        let id = format!("{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
        [&self.prefix, id.as_bytes()].concat().into()
    }

    /// Selects the first contender.
    pub(super) fn first(&self) -> RangeRequest {
        RangeRequest {
            key: self.prefix.clone(),
            range_end: self.end.clone(),
            limit: 1,
            sort_order: ASCEND,
            sort_target: SORT_BY_CREATE,
            ..RangeRequest::default()
        }
    }

    /// Reads the first contender, retrying across a leader change.
    pub(super) async fn read_first(
        &self,
        member: &Member,
    ) -> Result<(Option<ResponseHeader>, Option<KeyValue>), Status> {
        let success = ops([Request::RequestRange(self.first())]);
        let done = with_retries(member, TxnRequest { success, ..TxnRequest::default() }).await?;
        Ok((done.header, entry(&done, 0).cloned()))
    }

    /// Selects the contender directly ahead of `place`.
    fn ahead_of(&self, place: &Place) -> RangeRequest {
        let max_create_revision = place.created - 1;
        RangeRequest { sort_order: DESCEND, max_create_revision, keys_only: true, ..self.first() }
    }
}

/// A contender's key.
#[derive(Clone, Debug)]
pub(super) struct Place {
    pub(super) key: Bytes,
    pub(super) created: i64,
    pub(super) lease: i64,
}

impl Place {
    /// Returns a transaction that executes `request` if this key has not been deleted since.
    fn guarded(&self, request: Request) -> TxnRequest {
        let compare = vec![created(&self.key, EQUAL, self.created)];
        TxnRequest { compare, success: ops([request]), failure: Vec::new() }
    }

    /// Sets the value. A lease of zero keeps the key's lease, so that it still expires.
    pub(super) fn update(&self, value: Bytes) -> TxnRequest {
        let key = self.key.clone();
        let lease = self.lease;
        let ignore_lease = self.lease == 0;
        let put = PutRequest { key, value, lease, ignore_lease, ..PutRequest::default() };
        self.guarded(Request::RequestPut(put))
    }

    pub(super) fn removal(&self) -> TxnRequest {
        let delete = DeleteRangeRequest { key: self.key.clone(), ..DeleteRangeRequest::default() };
        self.guarded(Request::RequestDeleteRange(delete))
    }
}

fn created(key: &Bytes, result: i32, revision: i64) -> Compare {
    let target_union = Some(TargetUnion::CreateRevision(revision));
    Compare { result, target: TARGET_CREATE, key: key.clone(), target_union, ..Compare::default() }
}

fn ops<const N: usize>(requests: [Request; N]) -> Vec<RequestOp> {
    requests.map(|request| RequestOp { request: Some(request) }).into()
}

/// Returns the first entry that the transaction's operation number `index` read.
fn entry(done: &TxnResponse, index: usize) -> Option<&KeyValue> {
    match &done.responses.get(index)?.response {
        Some(Response::ResponseRange(range)) => range.kvs.first(),
        _ => None,
    }
}

/// Executes a transaction that is safe to repeat, retrying while the cluster is unavailable.
async fn with_retries(member: &Member, txn: TxnRequest) -> Result<TxnResponse, Status> {
    for _ in 1..ATTEMPTS {
        match keys::txn(member.clone(), txn.clone()).await {
            Err(status) if status.code() == Code::Unavailable || fault::is_transient(&status) => {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            done => return done,
        }
    }
    keys::txn(member.clone(), txn).await
}

/// A request to become first in a queue.
#[derive(Debug)]
pub(super) struct Contender {
    pub(super) queue: Queue,
    /// Zero asks for a new lease.
    pub(super) lease: i64,
    pub(super) value: Bytes,
    pub(super) needs: Needs,
}

/// Joins the queue and waits to be first. Dropping the future leaves the queue.
pub(super) async fn acquire(
    member: Member,
    contender: Contender,
) -> Result<(Place, Option<ResponseHeader>), Status> {
    let (mut sender, receiver) = oneshot::channel();
    // A task outlives a cancelled call, so it can clean up.
    tokio::spawn(async move {
        let (place, joined) = match join(&member, &contender).await {
            Ok(joined) => joined,
            Err(status) => return drop(sender.send(Err(status))),
        };
        if entry(&joined, 1).is_some_and(|first| first.key == place.key) {
            return drop(sender.send(Ok((place, joined.header))));
        }

        let outcome = tokio::select! {
            outcome = wait(&member, &contender, &place) => outcome,
            () = sender.closed() => Err(Status::cancelled("the client has left")),
            () = member.stopping.begun() => Err(fault::stopped()),
        };
        let has_failed = outcome.is_err();
        let _sent = sender.send(outcome.map(|header| (place.clone(), header)));
        if has_failed {
            leave(&member, &contender.queue, &place).await;
        }
    });
    receiver.await.unwrap_or_else(|_| Err(fault::stopped()))
}

/// Creates the contender's key unless it exists. The response's second operation reads the first
/// key of the queue.
async fn join(member: &Member, contender: &Contender) -> Result<(Place, TxnResponse), Status> {
    let Contender { queue, value, .. } = contender;
    let lease = match contender.lease {
        0 => leases::grant(member.clone(), LeaseGrantRequest { ttl: DEFAULT_TTL, id: 0 }).await?.id,
        given => given,
    };

    let key = queue.key(lease);
    let put = PutRequest { key: key.clone(), value: value.clone(), lease, ..PutRequest::default() };
    let own = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    let first = Request::RequestRange(RangeRequest { keys_only: true, ..queue.first() });
    let txn = TxnRequest {
        compare: vec![created(&key, EQUAL, 0)],
        success: ops([Request::RequestPut(put), first.clone()]),
        failure: ops([Request::RequestRange(own), first]),
    };

    let done = keys::txn(member.clone(), txn).await?;
    let revision = done.header.ok_or_else(unexpected_reply)?.revision;
    let existing = entry(&done, 0);
    let place = Place { key, lease, created: existing.map_or(revision, |own| own.create_revision) };
    if existing.is_some_and(|own| own.value != value)
        && !keys::txn(member.clone(), place.update(value.clone())).await?.succeeded
    {
        return Err(expired());
    }

    Ok((place, done))
}

fn expired() -> Status {
    Status::unknown("mutex: session is expired")
}

/// Waits until no key is ahead of `place`. Fails if its own key is deleted.
async fn wait(
    member: &Member,
    contender: &Contender,
    place: &Place,
) -> Result<Option<ResponseHeader>, Status> {
    let look = place.guarded(Request::RequestRange(contender.queue.ahead_of(place)));
    loop {
        let seen = with_retries(member, look.clone()).await?;
        if !seen.succeeded {
            return Err(expired());
        }
        let Some(ahead) = entry(&seen, 0) else { return Ok(seen.header) };
        let spans = [&ahead.key, &place.key].map(|key| (key.clone(), Bytes::new()));
        let mut changes = Changes::after(member, seen.header, &spans, contender.needs)?;
        while let Some(events) = changes.next().await?
            && events.iter().all(|event| event.r#type != DELETE)
        {}
    }
}

/// Deletes the key of an abandoned call, unless it is first.
async fn leave(member: &Member, queue: &Queue, place: &Place) {
    let none_ahead = created(&queue.prefix, GREATER, place.created - 1);
    let txn = TxnRequest {
        compare: vec![Compare { range_end: queue.end.clone(), ..none_ahead }],
        success: Vec::new(),
        failure: ops([Request::RequestTxn(place.removal())]),
    };
    if let Err(status) = with_retries(member, txn).await {
        let key = &place.key;
        let error = status.message();
        tracing::warn!(?key, error, "cannot remove an abandoned contender; it ends with its lease");
    }
}

/// A watch that the server holds on a client's behalf.
pub(super) struct Changes(BoxStream<'static, Result<WatchResponse, Status>>);

impl Changes {
    /// Watches each `(key, range_end)` from the revision after that of `header`.
    pub(super) fn after(
        member: &Member,
        header: Option<ResponseHeader>,
        spans: &[(Bytes, Bytes)],
        needs: Needs,
    ) -> Result<Self, Status> {
        let start_revision = header.ok_or_else(unexpected_reply)?.revision + 1;
        let requests = spans.iter().cloned().map(|(key, range_end)| {
            let rest = WatchCreateRequest::default();
            let create = WatchCreateRequest { key, range_end, start_revision, ..rest };
            WatchRequest { request_union: Some(WatchRequestUnion::CreateRequest(create)) }
        });
        let requests = stream::iter(requests.collect::<Vec<_>>()).map(Ok);
        Ok(Self(watch::watch(member.clone(), requests, needs)))
    }

    /// Returns the next events, or `None` if they were compacted and the caller must read again.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<Event>>, Status> {
        match self.0.next().await.transpose()? {
            Some(response) if !response.canceled => Ok(Some(response.events)),
            Some(response) if response.compact_revision > 0 => Ok(None),
            Some(response) => Err(Status::unavailable(response.cancel_reason)),
            None => Err(Status::unavailable("etcdserver: server stopped")),
        }
    }
}
