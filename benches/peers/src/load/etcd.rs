//! Generates load over one gRPC connection, with concurrent calls multiplexed by HTTP/2.

use std::time::Instant;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use tonic::{Request, Status};

use super::{Share, Tally};
use crate::client::Client;
use crate::messages::{StatusRequest, StatusResponse};

type Answer = (Instant, Result<bool, Status>);

/// Sends a request. Resolves to the send time and whether the request succeeded.
fn ask(client: &Client, share: &Share, value: &Bytes, number: usize) -> BoxFuture<'static, Answer> {
    let (client, key) = (client.clone(), share.key(number));
    let value = (!share.reads).then(|| value.clone());
    Box::pin(async move {
        let asked = Instant::now();
        let answer = match value {
            Some(value) => client.put(key, value).await.map(|_revision| true),
            None => client.get(key).await.map(|range| !range.kvs.is_empty()),
        };
        (asked, answer)
    })
}

/// Returns whether the server reports itself as leader.
pub(super) async fn leads(endpoint: &str) -> Result<bool, Status> {
    let (client, request) = (Client::connect(endpoint).await?, Request::new(StatusRequest {}));
    let status: StatusResponse = client.call("/etcdserverpb.Maintenance/Status", request).await?;
    Ok(status.header.is_some_and(|header| header.member_id == status.leader))
}

pub(super) async fn keep_asking(share: &Share) -> Result<Tally, Status> {
    let client = Client::connect(&share.endpoint).await?;
    let value = Bytes::from(vec![b'v'; share.bytes]);
    let ask = |number| ask(&client, share, &value, number);
    let mut tally = Tally::default();
    let mut number = share.outstanding;
    let mut outstanding: FuturesUnordered<_> = (0..number).map(ask).collect();
    while let Some((asked, answer)) = outstanding.next().await {
        let answered = Instant::now();
        tally.count(share, asked, answered, answer.unwrap_or(false));
        if answered < share.end {
            outstanding.push(ask(number));
            number += 1;
        }
    }
    Ok(tally)
}
