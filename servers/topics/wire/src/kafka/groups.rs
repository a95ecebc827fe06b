//! The messages of consumer groups.

use bytes::Bytes;

use super::wire::messages;
use super::{ByTopic, DeletionResult, ErrorCode};

messages! {
    /// Asks which broker coordinates a consumer group.
    struct FindCoordinatorRequest {
        key: String,
        /// 0 for a consumer group, and 1 for a transaction.
        key_type: i8 [1..],
    }
    struct FindCoordinatorResponse {
        throttle_time_ms: i32 [1..],
        error_code: ErrorCode,
        error_message: Option<String> [1..],
        node_id: i32 = -1,
        host: String,
        port: i32 = -1,
    }

    /// Joins a group's next generation, and waits until that begins.
    struct JoinGroupRequest {
        group_id: String,
        session_timeout_ms: i32,
        rebalance_timeout_ms: i32 [1..] = -1,
        member_id: String,
        group_instance_id: Option<String> [5..],
        protocol_type: String,
        /// The member's assignors, in order of preference.
        protocols: Vec<JoinGroupProtocol>,
    }
    struct JoinGroupProtocol {
        name: String,
        metadata: Bytes,
    }
    struct JoinGroupResponse {
        throttle_time_ms: i32 [2..],
        error_code: ErrorCode,
        generation_id: i32 = -1,
        protocol_type: Option<String> [7..],
        protocol_name: String,
        leader: String,
        member_id: String,
        /// Empty unless the receiver is the leader.
        members: Vec<JoinGroupMember>,
    }
    struct JoinGroupMember {
        member_id: String,
        group_instance_id: Option<String> [5..],
        metadata: Bytes,
    }

    /// Waits for a member's assignment. The leader's request carries all assignments.
    struct SyncGroupRequest {
        group_id: String,
        generation_id: i32,
        member_id: String,
        group_instance_id: Option<String> [3..],
        protocol_type: Option<String> [5..],
        protocol_name: Option<String> [5..],
        assignments: Vec<SyncGroupAssignment>,
    }
    struct SyncGroupAssignment {
        member_id: String,
        assignment: Bytes,
    }
    struct SyncGroupResponse {
        throttle_time_ms: i32 [1..],
        error_code: ErrorCode,
        protocol_type: Option<String> [5..],
        protocol_name: Option<String> [5..],
        assignment: Bytes,
    }

    /// Extends a member's session.
    struct HeartbeatRequest {
        group_id: String,
        generation_id: i32,
        member_id: String,
        group_instance_id: Option<String> [3..],
    }
    struct HeartbeatResponse {
        throttle_time_ms: i32 [1..],
        error_code: ErrorCode,
    }

    /// Removes members from their group.
    struct LeaveGroupRequest {
        group_id: String,
        member_id: String [..3],
        members: Vec<LeavingMember> [3..],
    }
    struct LeavingMember {
        /// Empty if an operator names a static member.
        member_id: String,
        group_instance_id: Option<String>,
    }
    struct LeaveGroupResponse {
        throttle_time_ms: i32 [1..],
        error_code: ErrorCode,
        members: Vec<LeaveResult> [3..],
    }
    struct LeaveResult {
        member_id: String,
        group_instance_id: Option<String>,
        error_code: ErrorCode,
    }

    /// Stores a group's positions.
    struct OffsetCommitRequest {
        group_id: String,
        /// Negative if the client is not a member.
        generation_id: i32 = -1,
        member_id: String,
        group_instance_id: Option<String> [7..],
        retention_time_ms: i64 [2..=4] = -1,
        topics: Vec<ByTopic<OffsetCommitPartition>>,
    }
    struct OffsetCommitPartition {
        index: i32,
        offset: i64,
        leader_epoch: i32 [6..] = -1,
        commit_timestamp: i64 [1..=1] = -1,
        metadata: Option<String>,
    }
    struct OffsetCommitResponse {
        throttle_time_ms: i32 [3..],
        topics: Vec<ByTopic<OffsetCommitResult>>,
    }
    struct OffsetCommitResult {
        index: i32,
        error_code: ErrorCode,
    }

    /// Asks for a group's stored positions.
    struct OffsetFetchRequest {
        group_id: String,
        /// `None` asks for all of them.
        topics: Option<Vec<ByTopic<i32>>>,
        require_stable: bool [7..],
    }
    struct OffsetFetchResponse {
        throttle_time_ms: i32 [3..],
        topics: Vec<ByTopic<OffsetFetchResult>>,
        error_code: ErrorCode [2..],
    }
    struct OffsetFetchResult {
        index: i32,
        offset: i64 = -1,
        leader_epoch: i32 [5..] = -1,
        metadata: String,
        error_code: ErrorCode,
    }

    /// Deletes a group's positions in topics that it does not read.
    struct OffsetDeleteRequest {
        group_id: String,
        topics: Vec<ByTopic<i32>>,
    }
    struct OffsetDeleteResponse {
        error_code: ErrorCode,
        throttle_time_ms: i32,
        topics: Vec<ByTopic<OffsetCommitResult>>,
    }

    /// Asks for the state and the members of groups.
    struct DescribeGroupsRequest {
        groups: Vec<String>,
        include_authorized_operations: bool [3..],
    }
    struct DescribeGroupsResponse {
        throttle_time_ms: i32 [1..],
        groups: Vec<DescribedGroup>,
    }
    struct DescribedGroup {
        error_code: ErrorCode,
        group_id: String,
        state: String,
        protocol_type: String,
        protocol_name: String,
        members: Vec<DescribedMember>,
        authorized_operations: i32 [3..] = i32::MIN,
    }
    struct DescribedMember {
        member_id: String,
        group_instance_id: Option<String> [4..],
        client_id: String,
        client_host: String,
        metadata: Bytes,
        assignment: Bytes,
    }

    /// Asks for the groups that a broker coordinates.
    struct ListGroupsRequest {
        /// Empty for all states.
        states: Vec<String> [4..],
    }
    struct ListGroupsResponse {
        throttle_time_ms: i32 [1..],
        error_code: ErrorCode,
        groups: Vec<ListedGroup>,
    }
    struct ListedGroup {
        group_id: String,
        protocol_type: String,
        state: String [4..],
    }

    /// Deletes groups that have no members, with their offsets.
    struct DeleteGroupsRequest {
        groups: Vec<String>,
    }
    struct DeleteGroupsResponse {
        throttle_time_ms: i32,
        results: Vec<DeletionResult>,
    }
}
