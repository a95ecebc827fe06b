//! `DescribeLogDirs`: the sizes of this broker's replicas.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, stream};

use crate::broker::Broker;
use crate::kafka::{
    ByTopic, DescribeLogDirsRequest, DescribeLogDirsResponse, LogDir, LogDirPartition,
};
use crate::partition::local_bytes;

/// The most replicas that are read at once.
const CONCURRENT_MAX: usize = 256;

/// Leaves out the partitions that have no replica here. Returns `None` without a quorum.
pub(super) async fn handle(
    broker: &Broker,
    request: DescribeLogDirsRequest,
) -> Option<DescribeLogDirsResponse> {
    let topics = broker.current_topics().await?;
    let mut wanted = BTreeSet::new();
    for ByTopic { name, partitions } in request.topics.iter().flatten() {
        wanted.extend(partitions.iter().filter_map(|index| topics.group(name, *index)));
    }
    if request.topics.is_none() {
        wanted.extend(topics.groups());
    }

    let sizes = stream::iter(wanted)
        .map(|group| async move { (group, local_bytes(broker.host(), group).await) });
    let sizes: BTreeMap<_, _> = sizes.buffer_unordered(CONCURRENT_MAX).collect().await;

    let described = topics.iter().map(|(name, topic)| {
        let partitions = (0..).zip(&topic.partitions).filter_map(|(index, group)| {
            let bytes = sizes.get(group).copied()??.cast_signed();
            Some(LogDirPartition { index, bytes, ..Default::default() })
        });
        ByTopic { name: name.to_owned(), partitions: partitions.collect() }
    });
    let dir = LogDir {
        path: broker.dir().display().to_string(),
        topics: described.filter(|topic| !topic.partitions.is_empty()).collect(),
        ..Default::default()
    };
    Some(DescribeLogDirsResponse { results: vec![dir], ..Default::default() })
}
