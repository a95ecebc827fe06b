//! Sends requests over one gRPC connection, with concurrent calls multiplexed by HTTP/2.

use bench_keys::Keys;
use bytes::Bytes;
use etcd_api::client::Client;
use etcd_api::messages::{
    self, PutRequest, RequestOp, StatusRequest, StatusResponse, TxnRequest, TxnResponse,
};
use futures::future::try_join_all;
use paxos::bench::{Answer, Caller};
use tonic::{Request, Status};

use super::{Options, READ_KEYS, found};

/// The number of distinct keys without `--entries`.
const KEYS: u64 = 10_000;
/// etcd's default limit on the operations of a transaction.
const FILL_STEP: u64 = 128;
/// The transactions in flight during [`fill`].
const FILL_WRITERS: u64 = 16;
/// As long as the initial text of `bench --app record`.
const FILL_VALUE: &[u8] = &[b'v'; 40];

/// Returns whether the server reports itself as leader.
pub(super) async fn leads(endpoint: &str) -> Result<bool, Status> {
    let (client, request) = (Client::connect(endpoint).await?, Request::new(StatusRequest {}));
    let status: StatusResponse = client.call("/etcdserverpb.Maintenance/Status", request).await?;
    Ok(status.header.is_some_and(|header| header.member_id == status.leader))
}

/// Stores a value at each of the first `entries` keys.
pub(super) async fn fill(endpoint: &str, entries: u64) -> Result<(), Status> {
    let client = &Client::connect(endpoint).await?;
    let writers = (0..FILL_WRITERS).map(|writer| async move {
        for first in (writer * FILL_STEP..entries).step_by((FILL_WRITERS * FILL_STEP) as usize) {
            let success = (first..entries.min(first + FILL_STEP)).map(initial_put).collect();
            let request = Request::new(TxnRequest { success, ..TxnRequest::default() });
            let _: TxnResponse = client.call("/etcdserverpb.KV/Txn", request).await?;
        }
        Ok::<(), Status>(())
    });
    try_join_all(writers).await.map(drop)
}

fn initial_put(index: u64) -> RequestOp {
    let value = Bytes::from_static(FILL_VALUE);
    let put = PutRequest { key: key_at(index), value, ..PutRequest::default() };
    RequestOp { request: Some(messages::Request::RequestPut(put)) }
}

fn key_at(index: u64) -> Bytes {
    format!("key{index}").into()
}

pub(super) async fn caller(
    endpoint: &str,
    value: Bytes,
    options: &Options,
) -> Result<Caller, String> {
    let reads = options.reads;
    let (keys, entries) = match options.entries {
        Some(entries) => (Keys::Uniform, entries.get()),
        None => (Keys::Sequential, if reads { READ_KEYS } else { KEYS }),
    };

    let client = Client::connect(endpoint).await.map_err(|error| format!("{endpoint}: {error}"))?;
    Ok(Caller::new((client, value), move |handle, number| async move {
        let (client, value) = &*handle;
        let key = key_at(keys.key(number, 0, entries));
        if reads {
            let range = client.get(key).await.map_err(|error| error.to_string())?;
            return found(!range.kvs.is_empty());
        }

        client.put(key, value.clone()).await.map_err(|error| error.to_string())?;
        Ok(Answer::Writes(1))
    }))
}
