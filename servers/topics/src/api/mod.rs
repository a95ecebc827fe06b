//! The handlers of Kafka's calls.

mod configs;
mod delete_records;
mod epochs;
mod fetch;
mod groups;
mod init_producer_id;
mod leaders;
mod list_offsets;
mod log_dirs;
mod metadata;
mod offsets;
pub(crate) mod produce;
mod topic_admin;

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::time::timeout;

use crate::broker::Broker;
use crate::kafka::{ApiVersionsResponse, Frame, Request, RequestHeader, encode_response};

/// How long a new connection waits for a broker that has no metadata yet.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// Answers any request but `Produce`. `None` means that the client should use another broker.
pub(crate) async fn handle(
    broker: &Broker,
    peer: Option<SocketAddr>,
    header: &RequestHeader,
    request: Request,
) -> Option<Frame> {
    // Boxed, so that a heartbeat does not allocate the state of the largest handler.
    macro_rules! respond {
        ($handler:expr) => {
            encode_response(header, &Box::pin($handler).await)
        };
    }

    Some(match request {
        Request::ApiVersions(_) => {
            // Health checks send only this request.
            timeout(START_TIMEOUT, broker.host().restored()).await.ok()?;
            encode_response(header, &ApiVersionsResponse::new(header.version))
        }
        Request::Metadata(request) => {
            encode_response(header, &metadata::handle(broker, request).await?)
        }
        Request::DescribeCluster(_) => {
            encode_response(header, &Box::pin(metadata::describe_cluster(broker)).await?)
        }
        Request::DescribeLogDirs(request) => {
            encode_response(header, &Box::pin(log_dirs::handle(broker, request)).await?)
        }
        Request::CreateTopics(request) => respond!(topic_admin::create_topics(broker, request)),
        Request::CreatePartitions(request) => {
            respond!(topic_admin::create_partitions(broker, request))
        }
        Request::DeleteTopics(request) => respond!(topic_admin::delete_topics(broker, request)),
        Request::DescribeConfigs(request) => respond!(configs::describe(broker, request)),
        Request::AlterConfigs(request) => respond!(configs::replace(broker, request)),
        Request::IncrementalAlterConfigs(request) => respond!(configs::alter(broker, request)),

        Request::InitProducerId(request) => respond!(init_producer_id::handle(broker, request)),
        Request::Produce(_) => unreachable!("the connection pipelines these itself"),
        Request::Fetch(request) => respond!(fetch::handle(broker, request)),
        Request::ListOffsets(request) => respond!(list_offsets::handle(broker, request)),
        Request::OffsetForLeaderEpoch(request) => respond!(epochs::handle(broker, request)),
        Request::DeleteRecords(request) => respond!(delete_records::handle(broker, request)),

        Request::FindCoordinator(request) => {
            encode_response(header, &groups::find_coordinator(broker, &request))
        }
        Request::JoinGroup(request) => {
            let peer = peer.map_or(Ipv4Addr::UNSPECIFIED.into(), |peer| peer.ip());
            respond!(groups::join_group(broker, header, peer, request))
        }
        Request::SyncGroup(request) => respond!(groups::sync_group(broker, request)),
        Request::Heartbeat(request) => respond!(groups::heartbeat(broker, request)),
        Request::LeaveGroup(request) => respond!(groups::leave_group(broker, header, request)),
        Request::DescribeGroups(request) => respond!(groups::describe_groups(broker, request)),
        Request::ListGroups(request) => respond!(groups::list_groups(broker, request)),
        Request::DeleteGroups(request) => respond!(groups::delete_groups(broker, request)),
        Request::OffsetCommit(request) => respond!(offsets::offset_commit(broker, request)),
        Request::OffsetDelete(request) => respond!(offsets::offset_delete(broker, request)),
        Request::OffsetFetch(request) => respond!(offsets::offset_fetch(broker, request)),
    })
}
