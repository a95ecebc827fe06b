//! The JSON names and protobuf types of the fields in etcd 3.6's messages.

use Type::{Bool, Bytes, Enum, Int64, Nested, Text, Uint32, Uint64};

/// The fields of a message: at most 64, with at most one `oneof` group.
pub(crate) struct Schema(pub(crate) &'static [Field]);

pub(crate) struct Field {
    pub(crate) tag: u32,
    pub(crate) name: &'static str,
    pub(crate) kind: Type,
    pub(crate) label: Label,
}

#[derive(Clone, Copy)]
pub(crate) enum Type {
    Bool,
    Int64,
    Uint32,
    Uint64,
    /// The names of the values from zero on.
    Enum(&'static [&'static str]),
    Bytes,
    Text,
    Nested(&'static Schema),
}

#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Label {
    Single,
    Repeated,
    /// An alternative of the message's `oneof` group.
    Oneof,
}

const fn field(tag: u32, name: &'static str, kind: Type) -> Field {
    Field { tag, name, kind, label: Label::Single }
}

const fn repeated(tag: u32, name: &'static str, kind: Type) -> Field {
    Field { tag, name, kind, label: Label::Repeated }
}

const fn oneof(tag: u32, name: &'static str, kind: Type) -> Field {
    Field { tag, name, kind, label: Label::Oneof }
}

const SORT_ORDER: &[&str] = &["NONE", "ASCEND", "DESCEND"];
const SORT_TARGET: &[&str] = &["KEY", "VERSION", "CREATE", "MOD", "VALUE"];
const COMPARE_RESULT: &[&str] = &["EQUAL", "GREATER", "LESS", "NOT_EQUAL"];
const COMPARE_TARGET: &[&str] = &["VERSION", "CREATE", "MOD", "VALUE", "LEASE"];
const FILTER_TYPE: &[&str] = &["NOPUT", "NODELETE"];
const EVENT_TYPE: &[&str] = &["PUT", "DELETE"];
const ALARM_ACTION: &[&str] = &["GET", "ACTIVATE", "DEACTIVATE"];
const ALARM_TYPE: &[&str] = &["NONE", "NOSPACE", "CORRUPT"];

const HEADER: Field = field(1, "header", Nested(&RESPONSE_HEADER));

pub(crate) static EMPTY: Schema = Schema(&[]);
pub(crate) static HEADER_ONLY: Schema = Schema(&[HEADER]);
static RESPONSE_HEADER: Schema = Schema(&[
    field(1, "cluster_id", Uint64),
    field(2, "member_id", Uint64),
    field(3, "revision", Int64),
    field(4, "raft_term", Uint64),
]);
pub(crate) static RANGE_REQUEST: Schema = Schema(&[
    field(1, "key", Bytes),
    field(2, "range_end", Bytes),
    field(3, "limit", Int64),
    field(4, "revision", Int64),
    field(5, "sort_order", Enum(SORT_ORDER)),
    field(6, "sort_target", Enum(SORT_TARGET)),
    field(7, "serializable", Bool),
    field(8, "keys_only", Bool),
    field(9, "count_only", Bool),
    field(10, "min_mod_revision", Int64),
    field(11, "max_mod_revision", Int64),
    field(12, "min_create_revision", Int64),
    field(13, "max_create_revision", Int64),
]);
pub(crate) static RANGE_RESPONSE: Schema = Schema(&[
    HEADER,
    repeated(2, "kvs", Nested(&KEY_VALUE)),
    field(3, "more", Bool),
    field(4, "count", Int64),
]);
static KEY_VALUE: Schema = Schema(&[
    field(1, "key", Bytes),
    field(2, "create_revision", Int64),
    field(3, "mod_revision", Int64),
    field(4, "version", Int64),
    field(5, "value", Bytes),
    field(6, "lease", Int64),
]);
pub(crate) static PUT_REQUEST: Schema = Schema(&[
    field(1, "key", Bytes),
    field(2, "value", Bytes),
    field(3, "lease", Int64),
    field(4, "prev_kv", Bool),
    field(5, "ignore_value", Bool),
    field(6, "ignore_lease", Bool),
]);
pub(crate) static PUT_RESPONSE: Schema = Schema(&[HEADER, field(2, "prev_kv", Nested(&KEY_VALUE))]);
pub(crate) static DELETE_RANGE_REQUEST: Schema =
    Schema(&[field(1, "key", Bytes), field(2, "range_end", Bytes), field(3, "prev_kv", Bool)]);
pub(crate) static DELETE_RANGE_RESPONSE: Schema =
    Schema(&[HEADER, field(2, "deleted", Int64), repeated(3, "prev_kvs", Nested(&KEY_VALUE))]);
pub(crate) static TXN_REQUEST: Schema = Schema(&[
    repeated(1, "compare", Nested(&COMPARE)),
    repeated(2, "success", Nested(&REQUEST_OP)),
    repeated(3, "failure", Nested(&REQUEST_OP)),
]);
static COMPARE: Schema = Schema(&[
    field(1, "result", Enum(COMPARE_RESULT)),
    field(2, "target", Enum(COMPARE_TARGET)),
    field(3, "key", Bytes),
    oneof(4, "version", Int64),
    oneof(5, "create_revision", Int64),
    oneof(6, "mod_revision", Int64),
    oneof(7, "value", Bytes),
    oneof(8, "lease", Int64),
    field(64, "range_end", Bytes),
]);
static REQUEST_OP: Schema = Schema(&[
    oneof(1, "request_range", Nested(&RANGE_REQUEST)),
    oneof(2, "request_put", Nested(&PUT_REQUEST)),
    oneof(3, "request_delete_range", Nested(&DELETE_RANGE_REQUEST)),
    oneof(4, "request_txn", Nested(&TXN_REQUEST)),
]);
pub(crate) static TXN_RESPONSE: Schema =
    Schema(&[HEADER, field(2, "succeeded", Bool), repeated(3, "responses", Nested(&RESPONSE_OP))]);
static RESPONSE_OP: Schema = Schema(&[
    oneof(1, "response_range", Nested(&RANGE_RESPONSE)),
    oneof(2, "response_put", Nested(&PUT_RESPONSE)),
    oneof(3, "response_delete_range", Nested(&DELETE_RANGE_RESPONSE)),
    oneof(4, "response_txn", Nested(&TXN_RESPONSE)),
]);
pub(crate) static COMPACTION_REQUEST: Schema =
    Schema(&[field(1, "revision", Int64), field(2, "physical", Bool)]);
pub(crate) static WATCH_REQUEST: Schema = Schema(&[
    oneof(1, "create_request", Nested(&WATCH_CREATE_REQUEST)),
    oneof(2, "cancel_request", Nested(&WATCH_CANCEL_REQUEST)),
    oneof(3, "progress_request", Nested(&EMPTY)),
]);
static WATCH_CREATE_REQUEST: Schema = Schema(&[
    field(1, "key", Bytes),
    field(2, "range_end", Bytes),
    field(3, "start_revision", Int64),
    field(4, "progress_notify", Bool),
    repeated(5, "filters", Enum(FILTER_TYPE)),
    field(6, "prev_kv", Bool),
    field(7, "watch_id", Int64),
    field(8, "fragment", Bool),
]);
static WATCH_CANCEL_REQUEST: Schema = Schema(&[field(1, "watch_id", Int64)]);
pub(crate) static WATCH_RESPONSE: Schema = Schema(&[
    HEADER,
    field(2, "watch_id", Int64),
    field(3, "created", Bool),
    field(4, "canceled", Bool),
    field(5, "compact_revision", Int64),
    field(6, "cancel_reason", Text),
    field(7, "fragment", Bool),
    repeated(11, "events", Nested(&EVENT)),
]);
static EVENT: Schema = Schema(&[
    field(1, "type", Enum(EVENT_TYPE)),
    field(2, "kv", Nested(&KEY_VALUE)),
    field(3, "prev_kv", Nested(&KEY_VALUE)),
]);
pub(crate) static LEASE_GRANT_REQUEST: Schema =
    Schema(&[field(1, "TTL", Int64), field(2, "ID", Int64)]);
pub(crate) static LEASE_GRANT_RESPONSE: Schema =
    Schema(&[HEADER, field(2, "ID", Int64), field(3, "TTL", Int64), field(4, "error", Text)]);
pub(crate) static LEASE_REVOKE_REQUEST: Schema = Schema(&[field(1, "ID", Int64)]);
pub(crate) static LEASE_KEEP_ALIVE_REQUEST: Schema = Schema(&[field(1, "ID", Int64)]);
pub(crate) static LEASE_KEEP_ALIVE_RESPONSE: Schema =
    Schema(&[HEADER, field(2, "ID", Int64), field(3, "TTL", Int64)]);
pub(crate) static LEASE_TIME_TO_LIVE_REQUEST: Schema =
    Schema(&[field(1, "ID", Int64), field(2, "keys", Bool)]);
pub(crate) static LEASE_TIME_TO_LIVE_RESPONSE: Schema = Schema(&[
    HEADER,
    field(2, "ID", Int64),
    field(3, "TTL", Int64),
    field(4, "grantedTTL", Int64),
    repeated(5, "keys", Bytes),
]);
pub(crate) static LEASE_LEASES_RESPONSE: Schema =
    Schema(&[HEADER, repeated(2, "leases", Nested(&LEASE_STATUS))]);
static LEASE_STATUS: Schema = Schema(&[field(1, "ID", Int64)]);
pub(crate) static MEMBER_ADD_REQUEST: Schema =
    Schema(&[repeated(1, "peerURLs", Text), field(2, "isLearner", Bool)]);
pub(crate) static MEMBER_ADD_RESPONSE: Schema =
    Schema(&[HEADER, field(2, "member", Nested(&MEMBER)), repeated(3, "members", Nested(&MEMBER))]);
static MEMBER: Schema = Schema(&[
    field(1, "ID", Uint64),
    field(2, "name", Text),
    repeated(3, "peerURLs", Text),
    repeated(4, "clientURLs", Text),
    field(5, "isLearner", Bool),
]);
pub(crate) static MEMBER_REMOVE_REQUEST: Schema = Schema(&[field(1, "ID", Uint64)]);
pub(crate) static MEMBER_REMOVE_RESPONSE: Schema =
    Schema(&[HEADER, repeated(2, "members", Nested(&MEMBER))]);
pub(crate) static MEMBER_UPDATE_REQUEST: Schema =
    Schema(&[field(1, "ID", Uint64), repeated(2, "peerURLs", Text)]);
pub(crate) static MEMBER_LIST_REQUEST: Schema = Schema(&[field(1, "linearizable", Bool)]);
pub(crate) static MEMBER_LIST_RESPONSE: Schema =
    Schema(&[HEADER, repeated(2, "members", Nested(&MEMBER))]);
pub(crate) static MEMBER_PROMOTE_REQUEST: Schema = Schema(&[field(1, "ID", Uint64)]);
pub(crate) static MEMBER_PROMOTE_RESPONSE: Schema =
    Schema(&[HEADER, repeated(2, "members", Nested(&MEMBER))]);
pub(crate) static ALARM_REQUEST: Schema = Schema(&[
    field(1, "action", Enum(ALARM_ACTION)),
    field(2, "memberID", Uint64),
    field(3, "alarm", Enum(ALARM_TYPE)),
]);
pub(crate) static ALARM_RESPONSE: Schema =
    Schema(&[HEADER, repeated(2, "alarms", Nested(&ALARM_MEMBER))]);
static ALARM_MEMBER: Schema =
    Schema(&[field(1, "memberID", Uint64), field(2, "alarm", Enum(ALARM_TYPE))]);
pub(crate) static STATUS_RESPONSE: Schema = Schema(&[
    HEADER,
    field(2, "version", Text),
    field(3, "dbSize", Int64),
    field(4, "leader", Uint64),
    field(5, "raftIndex", Uint64),
    field(6, "raftTerm", Uint64),
    field(7, "raftAppliedIndex", Uint64),
    repeated(8, "errors", Text),
    field(9, "dbSizeInUse", Int64),
    field(10, "isLearner", Bool),
    field(11, "storageVersion", Text),
    field(12, "dbSizeQuota", Int64),
    field(13, "downgradeInfo", Nested(&DOWNGRADE_INFO)),
]);
static DOWNGRADE_INFO: Schema =
    Schema(&[field(1, "enabled", Bool), field(2, "targetVersion", Text)]);
pub(crate) static HASH_KV_REQUEST: Schema = Schema(&[field(1, "revision", Int64)]);
pub(crate) static HASH_KV_RESPONSE: Schema = Schema(&[
    HEADER,
    field(2, "hash", Uint32),
    field(3, "compact_revision", Int64),
    field(4, "hash_revision", Int64),
]);
pub(crate) static SNAPSHOT_RESPONSE: Schema = Schema(&[
    HEADER,
    field(2, "remaining_bytes", Uint64),
    field(3, "blob", Bytes),
    field(4, "version", Text),
]);
pub(crate) static MOVE_LEADER_REQUEST: Schema = Schema(&[field(1, "targetID", Uint64)]);
pub(crate) static AUTH_STATUS_RESPONSE: Schema =
    Schema(&[HEADER, field(2, "enabled", Bool), field(3, "authRevision", Uint64)]);
pub(crate) static LOCK_REQUEST: Schema =
    Schema(&[field(1, "name", Bytes), field(2, "lease", Int64)]);
pub(crate) static LOCK_RESPONSE: Schema = Schema(&[HEADER, field(2, "key", Bytes)]);
pub(crate) static UNLOCK_REQUEST: Schema = Schema(&[field(1, "key", Bytes)]);
pub(crate) static CAMPAIGN_REQUEST: Schema =
    Schema(&[field(1, "name", Bytes), field(2, "lease", Int64), field(3, "value", Bytes)]);
pub(crate) static CAMPAIGN_RESPONSE: Schema =
    Schema(&[HEADER, field(2, "leader", Nested(&LEADER_KEY))]);
static LEADER_KEY: Schema = Schema(&[
    field(1, "name", Bytes),
    field(2, "key", Bytes),
    field(3, "rev", Int64),
    field(4, "lease", Int64),
]);
pub(crate) static PROCLAIM_REQUEST: Schema =
    Schema(&[field(1, "leader", Nested(&LEADER_KEY)), field(2, "value", Bytes)]);
pub(crate) static LEADER_REQUEST: Schema = Schema(&[field(1, "name", Bytes)]);
pub(crate) static LEADER_RESPONSE: Schema = Schema(&[HEADER, field(2, "kv", Nested(&KEY_VALUE))]);
pub(crate) static RESIGN_REQUEST: Schema = Schema(&[field(1, "leader", Nested(&LEADER_KEY))]);
