//! Sends requests over one gRPC connection, with concurrent calls multiplexed by HTTP/2.

use bytes::Bytes;
use paxos::bench::{Answer, Caller};
use tonic::{Request, Status};

use super::{READ_KEYS, found};
use crate::client::Client;
use crate::messages::{StatusRequest, StatusResponse};

/// The number of distinct keys.
const KEYS: u64 = 10_000;

/// Returns whether the server reports itself as leader.
pub(super) async fn leads(endpoint: &str) -> Result<bool, Status> {
    let (client, request) = (Client::connect(endpoint).await?, Request::new(StatusRequest {}));
    let status: StatusResponse = client.call("/etcdserverpb.Maintenance/Status", request).await?;
    Ok(status.header.is_some_and(|header| header.member_id == status.leader))
}

pub(super) async fn caller(endpoint: &str, value: Bytes, reads: bool) -> Result<Caller, String> {
    let client = Client::connect(endpoint).await.map_err(|error| format!("{endpoint}: {error}"))?;
    Ok(Caller::new((client, value), move |handle, number| async move {
        let (client, value) = &*handle;
        let key = format!("key{}", number % if reads { READ_KEYS } else { KEYS });
        if reads {
            let range = client.get(key).await.map_err(|error| error.to_string())?;
            return found(!range.kvs.is_empty());
        }

        client.put(key, value.clone()).await.map_err(|error| error.to_string())?;
        Ok(Answer::Writes(1))
    }))
}
