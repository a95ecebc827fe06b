//! The client workload and the history that it records.
//!
//! Clients never retry, so each value is written at most once. A failed operation may have been
//! applied, unless the member's error rules that out.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};

use etcd_api::client::{Client, revision};
use etcd_api::messages::{
    Compare, LeaseGrantRequest, LeaseGrantResponse, PutRequest, PutResponse, RangeResponse,
    RequestOp, TargetUnion, TxnRequest, TxnResponse, WatchCreateRequest,
};
use tonic::{Request, Status};

use crate::Rng;
use crate::judge::{Event, Operation, Outcome, What};

const KEYS: u64 = 5;
/// Longer than the longest pause, so that responses sent after a pause are checked too.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);
/// TTL in seconds of the leases, which are never renewed.
const TTL: i64 = 2;
const PAUSE: Duration = Duration::from_millis(20);

/// State shared by all clients and watches.
#[derive(Debug)]
pub(crate) struct Shared {
    endpoints: Vec<String>,
    operations: Mutex<Vec<Operation>>,
    ended: AtomicBool,
    /// Watches stop once they have received this revision.
    last: AtomicI64,
}

impl Shared {
    pub(crate) fn new(endpoints: Vec<String>) -> Self {
        let (operations, ended) = (Mutex::default(), AtomicBool::new(false));
        Self { endpoints, operations, ended, last: AtomicI64::new(i64::MAX) }
    }

    /// Returns the number of successful operations.
    pub(crate) fn done(&self) -> usize {
        let operations = self.operations.lock().unwrap();
        operations.iter().filter(|of| matches!(of.outcome, Outcome::Done(_))).count()
    }

    pub(crate) fn stop(&self) {
        self.ended.store(true, Ordering::Relaxed);
    }

    /// Waits for all leases to expire, makes a final write and returns its revision.
    pub(crate) async fn last_revision(&self) -> i64 {
        tokio::time::sleep(Duration::from_secs(2 * TTL as u64)).await;
        let begun = Instant::now();
        let client = Client::connect(&self.endpoints[0]).await.unwrap();
        let revision = client.put("end", "end").await.unwrap();
        let what = What::Put { key: "end".into(), value: "end".into() };
        self.note(Operation {
            begun,
            ended: Instant::now(),
            what,
            outcome: Outcome::Done(revision),
        });
        revision
    }

    pub(crate) fn watch_until(&self, last: i64) {
        self.last.store(last, Ordering::Relaxed);
    }

    pub(crate) fn take(&self) -> Vec<Operation> {
        std::mem::take(&mut *self.operations.lock().unwrap())
    }

    fn note(&self, operation: Operation) {
        self.operations.lock().unwrap().push(operation);
    }
}

/// Issues operations one at a time, to any member that responds.
pub(crate) async fn ask(shared: std::sync::Arc<Shared>, id: usize, mut rng: Rng) {
    let mut client = None;
    for number in 0.. {
        if shared.ended.load(Ordering::Relaxed) {
            break;
        }
        let Some(connected) = &client else {
            let at = rng.below(shared.endpoints.len() as u64) as usize;
            client = Client::connect(&shared.endpoints[at]).await.ok();
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        let key = format!("k{}", rng.below(KEYS));
        let value = format!("{id}.{number}");
        let begun = Instant::now();
        let asked = carry_out(connected, rng.below(10), key, value);
        let (what, answer) = asked.await;
        let outcome = match answer {
            Ok(revision) => Outcome::Done(revision),
            Err(status) => {
                client = None;
                outcome_of(&status)
            }
        };
        shared.note(Operation { begun, ended: Instant::now(), what, outcome });
        tokio::time::sleep(PAUSE * rng.below(3) as u32).await;
    }
}

/// Classifies an error as a definite refusal or an unknown outcome.
fn outcome_of(status: &Status) -> Outcome {
    let words = ["etcdserver: no leader", "etcdserver: too many requests"];
    if words.contains(&status.message()) { Outcome::Refused } else { Outcome::Unknown }
}

async fn within<T>(answer: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let late = |_| Status::deadline_exceeded("no answer");
    tokio::time::timeout(ANSWER_WITHIN, answer).await.map_err(late)?
}

async fn carry_out(
    client: &Client,
    kind: u64,
    key: String,
    value: String,
) -> (What, Result<i64, Status>) {
    match kind {
        0..4 => {
            let answer = within(client.put(key.clone(), value.clone())).await;
            (What::Put { key, value }, answer)
        }
        4..8 => {
            let answer = within(client.get(key.clone())).await;
            let revision = answer.as_ref().map(|answer| revision(answer.header));
            let read = answer.as_ref().ok().and_then(newest);
            (What::Get { key, read }, revision.map_err(Clone::clone))
        }
        8 => swap(client, key, value).await,
        _ => lease(client, value).await,
    }
}

/// Returns the key's value and mod revision, if it exists.
fn newest(answer: &RangeResponse) -> Option<(String, i64)> {
    let kv = answer.kvs.first()?;
    Some((String::from_utf8(kv.value.to_vec()).unwrap(), kv.mod_revision))
}

/// Reads a key, then writes it if it has not changed.
async fn swap(client: &Client, key: String, value: String) -> (What, Result<i64, Status>) {
    let read = within(client.get(key.clone())).await;
    let expected = read.as_ref().ok().and_then(newest).map_or(0, |(_, revision)| revision);
    let what = |swapped| What::Swap { key: key.clone(), value: value.clone(), expected, swapped };
    if let Err(status) = read {
        return (what(false), Err(status));
    }
    let put = PutRequest {
        key: key.clone().into(),
        value: value.clone().into(),
        ..PutRequest::default()
    };
    let request = TxnRequest {
        compare: vec![Compare {
            target: 2,
            key: key.clone().into(),
            target_union: Some(TargetUnion::ModRevision(expected)),
            ..Compare::default()
        }],
        success: vec![RequestOp { request: Some(etcd_api::messages::Request::RequestPut(put)) }],
        failure: Vec::new(),
    };
    let answer = client.call::<_, TxnResponse>("/etcdserverpb.KV/Txn", Request::new(request));
    match within(answer).await {
        Ok(answer) => (what(answer.succeeded), Ok(revision(answer.header))),
        Err(status) => (what(false), Err(status)),
    }
}

/// Puts a key with a lease that is never renewed.
async fn lease(client: &Client, value: String) -> (What, Result<i64, Status>) {
    let granted = Instant::now();
    let grant = Request::new(LeaseGrantRequest { ttl: TTL, id: 0 });
    let grant = client.call::<_, LeaseGrantResponse>("/etcdserverpb.Lease/LeaseGrant", grant);
    let key = format!("leased/{value}");
    let until = granted + Duration::from_secs(TTL as u64);
    let what = What::Lease { key: key.clone(), value: value.clone(), until };
    let lease = match within(grant).await {
        Ok(answer) => answer.id,
        Err(status) => return (what, Err(status)),
    };
    let put = PutRequest { key: key.into(), value: value.into(), lease, ..PutRequest::default() };
    let answer = client.call::<_, PutResponse>("/etcdserverpb.KV/Put", Request::new(put));
    (what, within(answer).await.map(|answer| revision(answer.header)))
}

/// Records all of a member's events from the first revision on, reconnecting as needed.
pub(crate) async fn watch(shared: std::sync::Arc<Shared>, endpoint: String) -> Vec<Event> {
    let mut told: Vec<Event> = Vec::new();
    loop {
        if let Err(_interrupted) = follow(&shared, &endpoint, &mut told).await {
            tokio::time::sleep(PAUSE).await;
            continue;
        }
        return told;
    }
}

async fn follow(shared: &Shared, endpoint: &str, told: &mut Vec<Event>) -> Result<(), Status> {
    let client = Client::connect(endpoint).await?;
    let mut watching = client.watch().await?;
    let from = told.last().map_or(1, |event| event.revision + 1);
    let everything = WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        start_revision: from,
        ..WatchCreateRequest::default()
    };
    watching.create(everything);
    loop {
        let last = shared.last.load(Ordering::Relaxed);
        if told.last().is_some_and(|event| event.revision >= last) {
            return Ok(());
        }
        // Time out regularly to check whether the last revision has been reached.
        let next = tokio::time::timeout(PAUSE * 10, watching.next());
        let Ok(answer) = next.await else { continue };
        let heard = Instant::now();
        for event in answer?.events {
            let kv = event.kv.expect("each event has a key");
            let text = |bytes: bytes::Bytes| String::from_utf8(bytes.to_vec()).unwrap();
            told.push(Event {
                revision: kv.mod_revision,
                key: text(kv.key),
                value: (event.r#type == 0).then(|| text(kv.value)),
                heard,
            });
        }
    }
}
