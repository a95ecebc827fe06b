//! `Metadata` and `DescribeCluster`: the brokers, and the leaders of partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use paxos::types::cluster::{GroupId, ReplicaId};
use tokio::time::Instant;

use crate::broker::{Broker, Lagging};
use crate::kafka::{
    DescribeClusterResponse, DescribedBroker, ErrorCode, MetadataBroker, MetadataPartition,
    MetadataRequest, MetadataResponse, MetadataTopic,
};
use crate::metadata::config::Overrides;
use crate::metadata::{Change, Topics, check_name};
use crate::timeline::Timeline;

/// The most topics that one request creates. The client asks again for the rest.
const CREATIONS_MAX: usize = 32;
/// How long the response waits for the leaders of new topics, which saves the client a retry.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// Answers with current topics. Returns `None` without a quorum: the response has no field for that
/// error, and a client that believed an isolated broker would forget all the others.
pub(super) async fn handle(broker: &Broker, request: MetadataRequest) -> Option<MetadataResponse> {
    let mut topics = broker.current_topics().await?;
    let all = || topics.iter().map(|(name, _)| name.to_owned()).collect();
    let names: BTreeSet<_> = request
        .topics
        .map_or_else(all, |wanted| wanted.into_iter().map(|topic| topic.name).collect());

    let creates = request.allow_auto_topic_creation && broker.options().auto_create_topics;
    let is_missing =
        |name: &&String| creates && topics.get(name).is_none() && check_name(name).is_ok();
    let missing = names.iter().filter(is_missing).take(CREATIONS_MAX);
    let creations: Vec<_> = missing.map(|name| create(broker, name.clone())).collect();
    let errors = BTreeMap::from_iter(join_all(creations).await);
    if !errors.is_empty() {
        topics = broker.topics();
    }

    let brokers = broker.brokers();
    let live: Vec<_> = brokers.iter().map(|broker| broker.node_id).collect();
    let lagging = broker.lagging();
    let describe = |name: String| {
        let groups = topics.get(&name).map_or(&[][..], |topic| &topic.partitions);
        let partitions = (0..)
            .zip(groups)
            .map(|(index, group)| partition(broker, &topics, &live, &lagging, index, *group));
        let error_code = match check_name(&name) {
            Err(refusal) => refusal.code,
            Ok(()) if !groups.is_empty() => ErrorCode::NONE,
            Ok(()) if creates => *errors.get(&name).unwrap_or(&ErrorCode::LEADER_NOT_AVAILABLE),
            Ok(()) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        };
        let topic_id = topics.get(&name).map_or(0, |topic| topic.id(broker.cluster_bits()));
        MetadataTopic {
            error_code,
            name,
            topic_id,
            partitions: partitions.collect(),
            ..Default::default()
        }
    };

    // Any broker serves the controller's calls.
    let controller = broker.host().leader_of(GroupId::default()).map(node_id);
    let controller = controller.filter(|id| live.contains(id)).or(live.first().copied());
    Some(MetadataResponse {
        cluster_id: broker.cluster_id(),
        controller_id: controller?,
        topics: names.into_iter().map(describe).collect(),
        brokers,
        ..Default::default()
    })
}

/// Answers like [`handle`], without topics.
pub(super) async fn describe_cluster(broker: &Broker) -> Option<DescribeClusterResponse> {
    let request = MetadataRequest { topics: Some(Vec::new()), ..Default::default() };
    let metadata = handle(broker, request).await?;

    let describe = |MetadataBroker { node_id, host, port, rack }| DescribedBroker {
        node_id,
        host,
        port,
        rack,
    };
    Some(DescribeClusterResponse {
        cluster_id: metadata.cluster_id?,
        controller_id: metadata.controller_id,
        brokers: metadata.brokers.into_iter().map(describe).collect(),
        ..Default::default()
    })
}

/// Creates a topic with the defaults. Returns the error to report if it is still missing.
async fn create(broker: &Broker, name: String) -> (String, ErrorCode) {
    let change = Change::Create {
        partitions: broker.options().default_partitions,
        partitions_max: broker.options().partitions_max,
        overrides: Overrides::new(),
    };

    match broker.change(&name, change, false).await {
        Err(refusal) if refusal.code == ErrorCode::POLICY_VIOLATION => (name, refusal.code),
        _ => {
            broker.wait_for_leaders(&name, Instant::now() + LEADER_TIMEOUT).await;
            (name, ErrorCode::LEADER_NOT_AVAILABLE)
        }
    }
}

fn node_id(host: ReplicaId) -> i32 {
    host.number().into()
}

fn partition(
    broker: &Broker,
    topics: &Topics,
    live: &[i32],
    lagging: &BTreeMap<i32, Lagging>,
    index: i32,
    group: GroupId,
) -> MetadataPartition {
    let leader = broker.host().leader_of(group).map(node_id).filter(|id| live.contains(id));
    // A restored epoch may be older than the one that a client knows.
    let epoch = topics.epochs().last(group);
    let leader = leader.filter(|_| {
        epoch.is_none_or(|epoch| Some(epoch.timeline) == Timeline::current(broker.host(), group))
    });

    let voters = broker.host().placement(group).into_iter().flat_map(|placement| placement.voters);
    // The catalog learns of a new voter from its group, so the leader may not be listed yet.
    let replicas: BTreeSet<_> = voters.map(node_id).chain(leader).collect();
    let (mut isr_nodes, offline_replicas): (Vec<i32>, _) =
        replicas.iter().partition(|id| live.contains(id));
    isr_nodes
        .retain(|id| Some(*id) == leader || !lagging.get(id).is_some_and(|of| of.contains(group)));

    MetadataPartition {
        error_code: leader.map_or(ErrorCode::LEADER_NOT_AVAILABLE, |_| ErrorCode::NONE),
        index,
        leader_id: leader.unwrap_or(-1),
        leader_epoch: epoch.map_or(-1, |epoch| epoch.number),
        replica_nodes: replicas.into_iter().collect(),
        isr_nodes,
        offline_replicas,
    }
}
