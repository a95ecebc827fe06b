//! Conversions between etcd's messages and the store's types.
//!
//! As in etcd, the header of a response inside a transaction carries only the revision.

use tonic::Status;

use crate::api::fault;
use crate::api::messages::{self as wire, Request, Response, ResponseHeader, TargetUnion};
use crate::store::entry::{Change, KeyValue, LeaseId, Revision};
use crate::store::range::{By, Direction, Range, Sort, Wanted, Within};
use crate::store::span::Span;
use crate::store::txn::{
    Condition, Delete, Op, Operand, Outcome, Previous, Put, Relation, Txn, TxnResult,
};

pub(crate) fn previous(wanted: bool) -> Previous {
    if wanted { Previous::Wanted } else { Previous::Unwanted }
}

pub(crate) fn range(request: wire::RangeRequest) -> Range {
    let by = match request.sort_target {
        1 => By::Version,
        2 => By::Created,
        3 => By::Modified,
        4 => By::Value,
        _ => By::Key,
    };
    let direction = match request.sort_order {
        1 => Some(Direction::Rising),
        2 => Some(Direction::Falling),
        // Entries are already in key order.
        _ => (by != By::Key).then_some(Direction::Rising),
    };
    let within = |min, max| Within { min: Revision(min), max: Revision(max) };
    Range {
        span: Span::new(request.key, request.range_end),
        at: (request.revision > 0).then_some(Revision(request.revision)),
        limit: usize::try_from(request.limit).ok().filter(|limit| *limit > 0),
        sort: direction.map(|direction| Sort { by, direction }),
        wanted: match (request.count_only, request.keys_only) {
            (true, _) => Wanted::Count,
            (false, true) => Wanted::Keys,
            (false, false) => Wanted::Entries,
        },
        created: within(request.min_create_revision, request.max_create_revision),
        modified: within(request.min_mod_revision, request.max_mod_revision),
    }
}

pub(crate) fn put(request: wire::PutRequest) -> Result<Put, Status> {
    if request.ignore_value && !request.value.is_empty() {
        return Err(fault::value_provided());
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(fault::lease_provided());
    }
    Ok(Put {
        key: request.key,
        value: (!request.ignore_value).then_some(request.value),
        lease: (!request.ignore_lease).then_some(LeaseId(request.lease)),
        previous: previous(request.prev_kv),
    })
}

pub(crate) fn delete(request: wire::DeleteRangeRequest) -> Delete {
    Delete { span: Span::new(request.key, request.range_end), previous: previous(request.prev_kv) }
}

pub(crate) fn txn(request: wire::TxnRequest) -> Result<Txn, Status> {
    let ops = |ops: Vec<wire::RequestOp>| ops.into_iter().map(op).collect::<Result<_, _>>();
    Ok(Txn {
        conditions: request.compare.into_iter().map(condition).collect::<Result<_, _>>()?,
        then: ops(request.success)?,
        otherwise: ops(request.failure)?,
    })
}

fn op(op: wire::RequestOp) -> Result<Op, Status> {
    Ok(match op.request {
        Some(Request::RequestRange(request)) => Op::Range(range(request)),
        Some(Request::RequestPut(request)) => Op::Put(put(request)?),
        Some(Request::RequestDeleteRange(request)) => Op::Delete(delete(request)),
        Some(Request::RequestTxn(request)) => Op::Txn(txn(request)?),
        None => return Err(Status::invalid_argument("etcdserver: key not found")),
    })
}

fn condition(compare: wire::Compare) -> Result<Condition, Status> {
    let relation = match compare.result {
        0 => Relation::Equal,
        1 => Relation::Greater,
        2 => Relation::Less,
        3 => Relation::NotEqual,
        other => {
            let text = format!("etcdserver: unknown comparison result {other}");
            return Err(Status::invalid_argument(text));
        }
    };
    // A client may omit an operand that is zero.
    let operand = match (compare.target_union, compare.target) {
        (Some(TargetUnion::Version(version)), _) => Operand::Version(version),
        (Some(TargetUnion::CreateRevision(at)), _) => Operand::Created(Revision(at)),
        (Some(TargetUnion::ModRevision(at)), _) => Operand::Modified(Revision(at)),
        (Some(TargetUnion::Value(value)), _) => Operand::Value(value),
        (Some(TargetUnion::Lease(lease)), _) => Operand::Lease(LeaseId(lease)),
        (None, 1) => Operand::Created(Revision::default()),
        (None, 2) => Operand::Modified(Revision::default()),
        (None, 3) => Operand::Value(bytes::Bytes::new()),
        (None, 4) => Operand::Lease(LeaseId::NONE),
        (None, _) => Operand::Version(0),
    };
    Ok(Condition { span: Span::new(compare.key, compare.range_end), relation, operand })
}

impl From<KeyValue> for wire::KeyValue {
    fn from(entry: KeyValue) -> Self {
        Self {
            key: entry.key,
            create_revision: entry.created.0,
            mod_revision: entry.modified.0,
            version: entry.version,
            value: entry.value,
            lease: entry.lease.0,
        }
    }
}

impl From<crate::machine::Event> for wire::Event {
    fn from(event: crate::machine::Event) -> Self {
        let (r#type, kv) = match event.change {
            Change::Put(entry) => (0, entry.into()),
            Change::Delete { key, at } => {
                (1, wire::KeyValue { key, mod_revision: at.0, ..wire::KeyValue::default() })
            }
        };
        Self { r#type, kv: Some(kv), prev_kv: event.previous.map(Into::into) }
    }
}

/// Returns the header of a response inside a transaction.
fn inner(revision: Revision) -> ResponseHeader {
    ResponseHeader { revision: revision.0, ..ResponseHeader::default() }
}

impl From<Outcome> for Response {
    fn from(outcome: Outcome) -> Self {
        let entries = |entries: Vec<KeyValue>| entries.into_iter().map(Into::into).collect();
        match outcome {
            Outcome::Range(ranged) => Self::ResponseRange(wire::RangeResponse {
                header: Some(inner(ranged.revision)),
                kvs: entries(ranged.entries),
                more: ranged.more,
                count: ranged.count,
            }),
            Outcome::Put { revision, previous } => Self::ResponsePut(wire::PutResponse {
                header: Some(inner(revision)),
                prev_kv: previous.map(Into::into),
            }),
            Outcome::Delete { revision, deleted, previous } => {
                Self::ResponseDeleteRange(wire::DeleteRangeResponse {
                    header: Some(inner(revision)),
                    deleted,
                    prev_kvs: entries(previous),
                })
            }
            Outcome::Txn(done) => {
                // A nested transaction has an empty header.
                let header = Some(ResponseHeader::default());
                Self::ResponseTxn(wire::TxnResponse { header, ..done.into() })
            }
        }
    }
}

impl From<TxnResult> for wire::TxnResponse {
    fn from(done: TxnResult) -> Self {
        let responses = done.outcomes.into_iter();
        let responses =
            responses.map(|outcome| wire::ResponseOp { response: Some(outcome.into()) });
        Self {
            header: Some(inner(done.revision)),
            succeeded: done.held,
            responses: responses.collect(),
        }
    }
}
