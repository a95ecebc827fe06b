//! The table of gRPC methods, with the paths under which the gateway offers them.

use Kind::{BidiStream, ServerStream, Unary};

#[allow(clippy::wildcard_imports, reason = "the table names nearly every schema")]
use crate::api::schema::*;

pub(crate) struct Method {
    /// The gRPC path: `/package.Service/Method`.
    pub(crate) grpc: &'static str,
    pub(crate) kind: Kind,
    /// The gateway's paths, without the version prefix.
    pub(crate) paths: &'static [&'static str],
    pub(crate) request: &'static Schema,
    pub(crate) response: &'static Schema,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Kind {
    Unary,
    ServerStream,
    BidiStream,
}

const fn method(
    grpc: &'static str,
    kind: Kind,
    paths: &'static [&'static str],
    request: &'static Schema,
    response: &'static Schema,
) -> Method {
    Method { grpc, kind, paths, request, response }
}

/// All methods of etcd 3.6. Those that always fail or have no path need no schemas.
pub(crate) static METHODS: &[Method] = &[
    method("/etcdserverpb.KV/Range", Unary, &["kv/range"], &RANGE_REQUEST, &RANGE_RESPONSE),
    method("/etcdserverpb.KV/Put", Unary, &["kv/put"], &PUT_REQUEST, &PUT_RESPONSE),
    method(
        "/etcdserverpb.KV/DeleteRange",
        Unary,
        &["kv/deleterange"],
        &DELETE_RANGE_REQUEST,
        &DELETE_RANGE_RESPONSE,
    ),
    method("/etcdserverpb.KV/Txn", Unary, &["kv/txn"], &TXN_REQUEST, &TXN_RESPONSE),
    method(
        "/etcdserverpb.KV/Compact",
        Unary,
        &["kv/compaction"],
        &COMPACTION_REQUEST,
        &HEADER_ONLY,
    ),
    method("/etcdserverpb.Watch/Watch", BidiStream, &["watch"], &WATCH_REQUEST, &WATCH_RESPONSE),
    method(
        "/etcdserverpb.Lease/LeaseGrant",
        Unary,
        &["lease/grant"],
        &LEASE_GRANT_REQUEST,
        &LEASE_GRANT_RESPONSE,
    ),
    method(
        "/etcdserverpb.Lease/LeaseRevoke",
        Unary,
        &["lease/revoke", "kv/lease/revoke"],
        &LEASE_REVOKE_REQUEST,
        &HEADER_ONLY,
    ),
    method(
        "/etcdserverpb.Lease/LeaseKeepAlive",
        BidiStream,
        &["lease/keepalive"],
        &LEASE_KEEP_ALIVE_REQUEST,
        &LEASE_KEEP_ALIVE_RESPONSE,
    ),
    method(
        "/etcdserverpb.Lease/LeaseTimeToLive",
        Unary,
        &["lease/timetolive", "kv/lease/timetolive"],
        &LEASE_TIME_TO_LIVE_REQUEST,
        &LEASE_TIME_TO_LIVE_RESPONSE,
    ),
    method(
        "/etcdserverpb.Lease/LeaseLeases",
        Unary,
        &["lease/leases", "kv/lease/leases"],
        &EMPTY,
        &LEASE_LEASES_RESPONSE,
    ),
    method(
        "/etcdserverpb.Cluster/MemberAdd",
        Unary,
        &["cluster/member/add"],
        &MEMBER_ADD_REQUEST,
        &MEMBER_ADD_RESPONSE,
    ),
    method(
        "/etcdserverpb.Cluster/MemberRemove",
        Unary,
        &["cluster/member/remove"],
        &MEMBER_REMOVE_REQUEST,
        &MEMBER_REMOVE_RESPONSE,
    ),
    method(
        "/etcdserverpb.Cluster/MemberUpdate",
        Unary,
        &["cluster/member/update"],
        &MEMBER_UPDATE_REQUEST,
        &MEMBER_LIST_RESPONSE,
    ),
    method(
        "/etcdserverpb.Cluster/MemberList",
        Unary,
        &["cluster/member/list"],
        &MEMBER_LIST_REQUEST,
        &MEMBER_LIST_RESPONSE,
    ),
    method(
        "/etcdserverpb.Cluster/MemberPromote",
        Unary,
        &["cluster/member/promote"],
        &MEMBER_PROMOTE_REQUEST,
        &MEMBER_PROMOTE_RESPONSE,
    ),
    method(
        "/etcdserverpb.Maintenance/Alarm",
        Unary,
        &["maintenance/alarm"],
        &ALARM_REQUEST,
        &ALARM_RESPONSE,
    ),
    method(
        "/etcdserverpb.Maintenance/Status",
        Unary,
        &["maintenance/status"],
        &EMPTY,
        &STATUS_RESPONSE,
    ),
    method(
        "/etcdserverpb.Maintenance/Defragment",
        Unary,
        &["maintenance/defragment"],
        &EMPTY,
        &HEADER_ONLY,
    ),
    method(
        "/etcdserverpb.Maintenance/Hash",
        Unary,
        &["maintenance/hash"],
        &EMPTY,
        &HASH_KV_RESPONSE,
    ),
    method(
        "/etcdserverpb.Maintenance/HashKV",
        Unary,
        &["maintenance/hashkv"],
        &HASH_KV_REQUEST,
        &HASH_KV_RESPONSE,
    ),
    method(
        "/etcdserverpb.Maintenance/Snapshot",
        ServerStream,
        &["maintenance/snapshot"],
        &EMPTY,
        &SNAPSHOT_RESPONSE,
    ),
    method(
        "/etcdserverpb.Maintenance/MoveLeader",
        Unary,
        &["maintenance/transfer-leadership"],
        &MOVE_LEADER_REQUEST,
        &HEADER_ONLY,
    ),
    method(
        "/etcdserverpb.Maintenance/Downgrade",
        Unary,
        &["maintenance/downgrade"],
        &EMPTY,
        &EMPTY,
    ),
    method("/etcdserverpb.Auth/AuthEnable", Unary, &["auth/enable"], &EMPTY, &EMPTY),
    method("/etcdserverpb.Auth/AuthDisable", Unary, &["auth/disable"], &EMPTY, &HEADER_ONLY),
    method("/etcdserverpb.Auth/AuthStatus", Unary, &["auth/status"], &EMPTY, &AUTH_STATUS_RESPONSE),
    method("/etcdserverpb.Auth/Authenticate", Unary, &["auth/authenticate"], &EMPTY, &EMPTY),
    method("/etcdserverpb.Auth/UserAdd", Unary, &["auth/user/add"], &EMPTY, &EMPTY),
    method("/etcdserverpb.Auth/UserGet", Unary, &["auth/user/get"], &EMPTY, &EMPTY),
    method("/etcdserverpb.Auth/UserList", Unary, &["auth/user/list"], &EMPTY, &HEADER_ONLY),
    method("/etcdserverpb.Auth/UserDelete", Unary, &["auth/user/delete"], &EMPTY, &EMPTY),
    method("/etcdserverpb.Auth/UserChangePassword", Unary, &["auth/user/changepw"], &EMPTY, &EMPTY),
    method("/etcdserverpb.Auth/UserGrantRole", Unary, &["auth/user/grant"], &EMPTY, &EMPTY),
    method("/etcdserverpb.Auth/UserRevokeRole", Unary, &["auth/user/revoke"], &EMPTY, &EMPTY),
    method("/etcdserverpb.Auth/RoleAdd", Unary, &["auth/role/add"], &EMPTY, &EMPTY),
    method("/etcdserverpb.Auth/RoleGet", Unary, &["auth/role/get"], &EMPTY, &EMPTY),
    method("/etcdserverpb.Auth/RoleList", Unary, &["auth/role/list"], &EMPTY, &HEADER_ONLY),
    method("/etcdserverpb.Auth/RoleDelete", Unary, &["auth/role/delete"], &EMPTY, &EMPTY),
    method("/etcdserverpb.Auth/RoleGrantPermission", Unary, &["auth/role/grant"], &EMPTY, &EMPTY),
    method("/etcdserverpb.Auth/RoleRevokePermission", Unary, &["auth/role/revoke"], &EMPTY, &EMPTY),
    method("/v3lockpb.Lock/Lock", Unary, &["lock/lock"], &LOCK_REQUEST, &LOCK_RESPONSE),
    method("/v3lockpb.Lock/Unlock", Unary, &["lock/unlock"], &UNLOCK_REQUEST, &HEADER_ONLY),
    method(
        "/v3electionpb.Election/Campaign",
        Unary,
        &["election/campaign"],
        &CAMPAIGN_REQUEST,
        &CAMPAIGN_RESPONSE,
    ),
    method(
        "/v3electionpb.Election/Proclaim",
        Unary,
        &["election/proclaim"],
        &PROCLAIM_REQUEST,
        &HEADER_ONLY,
    ),
    method(
        "/v3electionpb.Election/Leader",
        Unary,
        &["election/leader"],
        &LEADER_REQUEST,
        &LEADER_RESPONSE,
    ),
    method(
        "/v3electionpb.Election/Observe",
        ServerStream,
        &["election/observe"],
        &LEADER_REQUEST,
        &LEADER_RESPONSE,
    ),
    method(
        "/v3electionpb.Election/Resign",
        Unary,
        &["election/resign"],
        &RESIGN_REQUEST,
        &HEADER_ONLY,
    ),
    method("/grpc.health.v1.Health/Check", Unary, &[], &EMPTY, &EMPTY),
    method("/grpc.health.v1.Health/Watch", ServerStream, &[], &EMPTY, &EMPTY),
];
