//! The clients of `--etcd`, for running servers of etcd's protocol.

use std::error::Error;
use std::ops::Range;

use bench_keys::Keys;
use bytes::Bytes;
use etcd_api::client::Client;
use etcd_api::messages::{
    self, Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, TargetUnion, TxnRequest,
    TxnResponse, WatchCreateRequest,
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use paxos::bench::{Answer, Caller};
use tokio::sync::Mutex;
use tonic::{Request, Status};

use crate::client::Mix;
use crate::consumers::Consumers;

/// etcd's default limit on the operations of a transaction.
const FILL_STEP: u64 = 128;
/// The transactions in flight while the keys are stored.
const FILL_WRITERS: usize = 16;
/// The value of `Compare::result` for "greater".
const GREATER: i32 = 1;

/// Running servers, and the keys that the load uses.
#[derive(Clone, Debug)]
pub(crate) struct Etcd {
    pub(crate) addresses: Vec<String>,
    pub(crate) entries: u64,
    pub(crate) keys: Keys,
}

impl Etcd {
    /// Stores `value` at every key, unless an earlier run has stored them all.
    pub(crate) async fn fill(&self, value: &Bytes) -> Result<(), Box<dyn Error>> {
        let client = &self.connect(1).await?[0];
        let count = range(client, 0..self.entries, true).await?.count;
        if u64::try_from(count) == Ok(self.entries) {
            return Ok(());
        }

        let firsts = stream::iter((0..self.entries).step_by(FILL_STEP as usize));
        let steps = firsts.map(|first| {
            transact(client, Vec::new(), first..self.entries.min(first + FILL_STEP), value)
        });
        Ok(steps.buffer_unordered(FILL_WRITERS).try_collect().await?)
    }

    /// Opens `links` connections, spread over the servers.
    async fn connect(&self, links: usize) -> Result<Vec<Client>, String> {
        let mut clients = Vec::new();
        for address in self.addresses.iter().cycle().take(links) {
            let client = Client::connect(address).await;
            clients.push(client.map_err(|error| format!("cannot connect to {address}: {error}"))?);
        }
        Ok(clients)
    }

    pub(crate) async fn callers(&self, links: usize, mix: &Mix) -> Result<Vec<Caller>, String> {
        let caller = |client| {
            Caller::new((self.clone(), client, mix.clone()), |handle, number| async move {
                let (etcd, client, mix) = &*handle;
                etcd.call(client, mix, number).await
            })
        };
        Ok(self.connect(links).await?.into_iter().map(caller).collect())
    }

    /// Reads or writes `mix.together` consecutive keys.
    async fn call(&self, client: &Client, mix: &Mix, number: u64) -> Result<Answer, Status> {
        let count = self.entries.min(mix.together as u64);
        let first = self.keys.key(number, 0, self.entries - count + 1);
        let keys = first..first + count;
        if mix.is_read(number) {
            let found = match count {
                1 => client.get(key(first)).await?,
                _ => range(client, keys, false).await?,
            };
            // A miss costs less, so it must not count.
            let is_whole = found.kvs.len() as u64 == count;
            let answer = is_whole.then_some(Answer::Reads(count as u32));
            return answer.ok_or_else(|| Status::not_found("a key has no value"));
        }

        if count == 1 {
            client.put(key(first), mix.payload.clone()).await?;
        } else {
            let exists = Compare {
                result: GREATER,
                key: key(first),
                target_union: Some(TargetUnion::Version(0)),
                ..Compare::default()
            };
            transact(client, vec![exists], keys, &mix.payload).await?;
        }
        Ok(Answer::Writes(count as u32))
    }

    /// Returns callers that each wait for the next events of their own watch.
    pub(crate) async fn watchers(
        &self,
        consumers: Consumers,
        links: usize,
    ) -> Result<Vec<Caller>, Box<dyn Error>> {
        let mut callers = Vec::new();
        let clients = self.connect(links).await?;
        for (keys, client) in consumers.keys(self.entries).zip(clients.iter().cycle()) {
            let request = WatchCreateRequest {
                key: key(keys.start),
                range_end: key(keys.end),
                ..WatchCreateRequest::default()
            };
            let watching = client.watch_of(request).await?;
            callers.push(Caller::new(Mutex::new(watching), |watching, _| async move {
                let response = watching.lock().await.next().await?;
                if response.canceled {
                    return Err(Status::cancelled(response.cancel_reason));
                }
                Ok(Answer::Reads(response.events.len() as u32))
            }));
        }
        Ok(callers)
    }
}

fn key(index: u64) -> Bytes {
    format!("bench:{index:09}").into()
}

async fn range(
    client: &Client,
    keys: Range<u64>,
    count_only: bool,
) -> Result<RangeResponse, Status> {
    let request = RangeRequest {
        key: key(keys.start),
        range_end: key(keys.end),
        count_only,
        ..RangeRequest::default()
    };
    client.call("/etcdserverpb.KV/Range", Request::new(request)).await
}

/// Puts `value` at the keys, in one transaction. Fails if a comparison does.
async fn transact(
    client: &Client,
    compare: Vec<Compare>,
    keys: Range<u64>,
    value: &Bytes,
) -> Result<(), Status> {
    let put = |index| {
        let put = PutRequest { key: key(index), value: value.clone(), ..PutRequest::default() };
        RequestOp { request: Some(messages::Request::RequestPut(put)) }
    };
    let request = TxnRequest { compare, success: keys.map(put).collect(), failure: Vec::new() };
    let response: TxnResponse = client.call("/etcdserverpb.KV/Txn", Request::new(request)).await?;
    response.succeeded.then_some(()).ok_or_else(|| Status::not_found("a key has no value"))
}
