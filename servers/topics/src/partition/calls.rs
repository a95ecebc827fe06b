//! Reads a partition's timelines from any broker. The library does not route requests to a group
//! that has its own codec.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use paxos::HostService;
use paxos::types::cluster::GroupId;

use super::machine::Partition;
use crate::timeline::{Timeline, Timelines};

const VERSION: u8 = 1;
const TIMEOUT: Duration = Duration::from_secs(2);

/// Answers [`Timelines::end_of`] after a read barrier, or `None` if the partition is unavailable.
pub async fn timeline_end(
    host: &HostService,
    group: GroupId,
    old: Timeline,
    current: Timeline,
) -> Option<i64> {
    let placement = host.placement(group)?;
    let request = Bytes::from(postcard::to_vec(&(VERSION, placement.group.number())).ok()?);

    for voter in placement.voters {
        if let Ok(reply) = host.call(voter, request.clone(), TIMEOUT).await
            && let Ok((timelines, end_offset)) = postcard::from_bytes::<(Timelines, i64)>(&reply)
        {
            return Some(timelines.end_of(old, current, end_offset));
        }
    }
    None
}

/// Answers other brokers until the host is shut down.
pub(super) fn serve(host: HostService) {
    host.clone().serve_calls(move |_, request| {
        answer(host.clone(), request).map(Option::unwrap_or_default).boxed()
    });
}

async fn answer(host: HostService, request: Bytes) -> Option<Bytes> {
    let Ok((VERSION, group)) = postcard::from_bytes(&request) else { return None };
    let client = host.node::<Partition>(GroupId::new(group)).await.ok()?.client();
    let view = client.query(()).await.ok()?;

    let view = view.borrow();
    postcard::to_vec(&(&view.timelines, view.log.bounds.end_offset)).ok().map(Bytes::from)
}
