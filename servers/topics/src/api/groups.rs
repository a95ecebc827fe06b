//! The calls by which consumers form groups, and by which tools inspect and delete those.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use futures::{StreamExt, stream};

use crate::broker::Broker;
use crate::coordinator::limits::{
    MEMBER_METADATA_BYTES_MAX, NAME_BYTES_MAX, PROTOCOLS_MAX, SESSION_TIMEOUTS_MS,
};
use crate::coordinator::{Active, Caller, GROUP, Join, Membership, Profile};
use crate::kafka::{
    DeleteGroupsRequest, DeleteGroupsResponse, DeletionResult, DescribeGroupsRequest,
    DescribeGroupsResponse, DescribedGroup, ErrorCode, FindCoordinatorRequest,
    FindCoordinatorResponse, HeartbeatRequest, HeartbeatResponse, JoinGroupRequest,
    JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, LeaveResult, LeavingMember,
    ListGroupsRequest, ListGroupsResponse, ListedGroup, MetadataBroker, RequestHeader,
    SyncGroupRequest, SyncGroupResponse,
};

/// From this version of `JoinGroup` on, a member learns its id before it joins, so that a retry
/// cannot add it twice (KIP-394).
const MEMBER_ID_REQUIRED_VERSION: i16 = 4;
/// From this version of `LeaveGroup` on, a request lists several members.
const MEMBER_LIST_VERSION: i16 = 3;
/// The part of a client's name that is kept.
const CLIENT_ID_CHARS_MAX: usize = 128;
/// The most groups of one request that are described or deleted at a time.
const CONCURRENT_GROUPS_MAX: usize = 256;

/// Checks a group's name, and that this broker coordinates it.
pub(super) fn coordinator_of(broker: &Broker, group: &str) -> Result<Arc<Active>, ErrorCode> {
    if group.len() > NAME_BYTES_MAX {
        return Err(ErrorCode::INVALID_GROUP_ID);
    }
    broker.coordinator().active()
}

pub(crate) fn find_coordinator(
    broker: &Broker,
    request: &FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let found = match request.key_type {
        0 => broker
            .leader(GROUP)
            .ok_or((ErrorCode::COORDINATOR_NOT_AVAILABLE, "no coordinator is elected; try again")),
        // Producers retry most other codes for ever.
        1 => Err((
            ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
            "transactions are not supported; remove transactional.id from the producer",
        )),
        _ => Err((ErrorCode::INVALID_REQUEST, "only consumer groups have a coordinator")),
    };

    match found {
        Ok(MetadataBroker { node_id, host, port, .. }) => {
            FindCoordinatorResponse { node_id, host, port, ..Default::default() }
        }
        Err((error_code, message)) => FindCoordinatorResponse {
            error_code,
            error_message: Some(message.to_owned()),
            ..Default::default()
        },
    }
}

pub(crate) async fn join_group(
    broker: &Broker,
    header: &RequestHeader,
    peer: IpAddr,
    request: JoinGroupRequest,
) -> JoinGroupResponse {
    let failure =
        |error_code, member_id| JoinGroupResponse { error_code, member_id, ..Default::default() };
    let active = match check_join(&request).and_then(|()| coordinator_of(broker, &request.group_id))
    {
        Ok(active) => active,
        Err(error_code) => return failure(error_code, request.member_id),
    };

    let session_timeout_ms = request.session_timeout_ms.unsigned_abs();
    let profile = Profile {
        instance_id: request.group_instance_id,
        client_id: header.client_id.chars().take(CLIENT_ID_CHARS_MAX).collect(),
        client_host: format!("/{peer}"),
        session_timeout_ms,
        rebalance_timeout_ms: request.rebalance_timeout_ms.try_into().unwrap_or(session_timeout_ms),
        protocols: request
            .protocols
            .into_iter()
            .map(|entry| (entry.name, entry.metadata))
            .collect(),
    };

    let is_new = request.member_id.is_empty();
    let member_id = if is_new {
        Active::new_member_id(profile.instance_id.as_ref().unwrap_or(&profile.client_id))
    } else {
        request.member_id.clone()
    };
    if is_new && profile.instance_id.is_none() && header.version >= MEMBER_ID_REQUIRED_VERSION {
        active.expect_member(member_id.clone());
        return failure(ErrorCode::MEMBER_ID_REQUIRED, member_id);
    }

    let join = Join { member_id, is_new, protocol_type: request.protocol_type, profile };
    let joined =
        async { active.join(&request.group_id, join, active.current_topics(broker).await?).await };
    joined.await.unwrap_or_else(|error_code| failure(error_code, request.member_id))
}

fn check_join(request: &JoinGroupRequest) -> Result<(), ErrorCode> {
    let protocols = &request.protocols;
    let metadata_bytes: usize = protocols.iter().map(|protocol| protocol.metadata.len()).sum();
    let protocol_names = protocols.iter().map(|protocol| &protocol.name);
    let mut names =
        protocol_names.chain([&request.protocol_type]).chain(&request.group_instance_id);

    if request.group_id.is_empty() {
        Err(ErrorCode::INVALID_GROUP_ID)
    } else if !SESSION_TIMEOUTS_MS.contains(&request.session_timeout_ms) {
        Err(ErrorCode::INVALID_SESSION_TIMEOUT)
    } else if request.protocol_type.is_empty() || protocols.is_empty() {
        Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL)
    } else if protocols.len() > PROTOCOLS_MAX || names.any(|name| name.len() > NAME_BYTES_MAX) {
        Err(ErrorCode::INVALID_REQUEST)
    } else if metadata_bytes > MEMBER_METADATA_BYTES_MAX {
        Err(ErrorCode::MESSAGE_TOO_LARGE)
    } else {
        Ok(())
    }
}

pub(crate) async fn sync_group(broker: &Broker, request: SyncGroupRequest) -> SyncGroupResponse {
    let group = &request.group_id;
    let caller = Caller {
        member_id: request.member_id,
        instance_id: request.group_instance_id,
        generation: request.generation_id,
    };
    let entries = request.assignments.into_iter();
    let assignments = entries.map(|entry| (entry.member_id, entry.assignment)).collect();

    let synced = async {
        let active = coordinator_of(broker, group)?;
        active.current_topics(broker).await?;
        active.sync(group, caller, assignments).await
    };
    match synced.await {
        // The caller has both from its generation's join.
        Ok(assignment) => SyncGroupResponse {
            protocol_type: request.protocol_type,
            protocol_name: request.protocol_name,
            assignment,
            ..Default::default()
        },
        Err(error_code) => SyncGroupResponse { error_code, ..Default::default() },
    }
}

pub(crate) async fn heartbeat(broker: &Broker, request: HeartbeatRequest) -> HeartbeatResponse {
    let group = &request.group_id;
    let caller = Caller {
        member_id: request.member_id,
        instance_id: request.group_instance_id,
        generation: request.generation_id,
    };

    let outcome = async { coordinator_of(broker, group)?.heartbeat(group, &caller).await }.await;
    HeartbeatResponse { error_code: outcome.err().unwrap_or_default(), ..Default::default() }
}

pub(crate) async fn leave_group(
    broker: &Broker,
    header: &RequestHeader,
    request: LeaveGroupRequest,
) -> LeaveGroupResponse {
    let group = &request.group_id;
    let leave = |member_id, instance_id| async move {
        let caller = Caller { member_id, instance_id, generation: -1 };
        coordinator_of(broker, group)?.leave(group, &caller).await
    };
    if header.version < MEMBER_LIST_VERSION {
        let error_code = leave(request.member_id, None).await.err().unwrap_or_default();
        return LeaveGroupResponse { error_code, ..Default::default() };
    }

    let mut members = Vec::new();
    for LeavingMember { member_id, group_instance_id } in request.members {
        let error_code = match leave(member_id.clone(), group_instance_id.clone()).await {
            Ok(()) => ErrorCode::NONE,
            Err(code @ (ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::FENCED_INSTANCE_ID)) => code,
            // Clients look for another coordinator only after an error of the whole request.
            Err(error_code) => return LeaveGroupResponse { error_code, ..Default::default() },
        };
        members.push(LeaveResult { member_id, group_instance_id, error_code });
    }
    LeaveGroupResponse { members, ..Default::default() }
}

pub(crate) async fn describe_groups(
    broker: &Broker,
    mut request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    // Repeating a name must not multiply the response.
    let mut seen = BTreeSet::new();
    request.groups.retain(|group| seen.insert(group.clone()));

    let groups = stream::iter(request.groups).map(|group_id| async move {
        match describe(broker, group_id.clone()).await {
            Ok(Some(group)) => DescribedGroup { group_id, ..group },
            Ok(None) => DescribedGroup { group_id, state: "Dead".to_owned(), ..Default::default() },
            Err(error_code) => DescribedGroup { error_code, group_id, ..Default::default() },
        }
    });
    let groups = groups.buffered(CONCURRENT_GROUPS_MAX).collect().await;
    DescribeGroupsResponse { groups, ..Default::default() }
}

async fn describe(broker: &Broker, group: String) -> Result<Option<DescribedGroup>, ErrorCode> {
    let active = coordinator_of(broker, &group)?;
    active.read(move |state| state.membership(&group).map(Membership::describe)).await
}

/// Clients ask every broker and join the lists, so only the coordinator's has entries.
pub(crate) async fn list_groups(broker: &Broker, request: ListGroupsRequest) -> ListGroupsResponse {
    let entry = |(name, membership): (&String, &Membership)| ListedGroup {
        group_id: name.clone(),
        protocol_type: membership.protocol_type().to_owned(),
        state: membership.state(),
    };
    let states: BTreeSet<_> = request.states.iter().map(|state| state.to_lowercase()).collect();
    let is_wanted = move |group: &ListedGroup| {
        states.is_empty() || states.contains(&group.state.to_lowercase())
    };

    let coordinator = broker.coordinator();
    let listed = async {
        coordinator
            .active()?
            .read(move |state| state.memberships().map(entry).filter(is_wanted).collect())
            .await
    };

    match listed.await {
        Ok(groups) => ListGroupsResponse { groups, ..Default::default() },
        Err(_) if coordinator.is_elsewhere() => ListGroupsResponse::default(),
        Err(_) => ListGroupsResponse {
            error_code: ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
            ..Default::default()
        },
    }
}

pub(crate) async fn delete_groups(
    broker: &Broker,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    let results = stream::iter(request.groups).map(|name| async move {
        let outcome = async { coordinator_of(broker, &name)?.delete(&name).await }.await;
        DeletionResult { name, error_code: outcome.err().unwrap_or_default() }
    });
    let results = results.buffered(CONCURRENT_GROUPS_MAX).collect().await;
    DeleteGroupsResponse { results, ..Default::default() }
}
