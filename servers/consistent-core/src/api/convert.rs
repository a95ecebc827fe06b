//! Conversions between etcd's messages and the store's types.
//!
//! Requests are validated in the order in which etcd does it, so that one with several faults gets
//! the same error. As in etcd, the header of a response inside a transaction carries only the
//! revision.

use bytes::Bytes;
use etcd_api::messages::{self as wire, Request, Response, ResponseHeader, TargetUnion};
use tonic::Status;

use crate::api::fault;
use crate::config::options::Options;
use crate::hub::Event;
use crate::store::Refusal;
use crate::store::entry::{Change, KeyValue, LeaseId, Revision};
use crate::store::range::{By, Direction, Range, Sort, Wanted, Within};
use crate::store::span::Span;
use crate::store::txn::{
    Condition, Delete, Op, Operand, Outcome, Previous, Put, Relation, Txn, TxnResult,
};

fn previous(wanted: bool) -> Previous {
    if wanted { Previous::Wanted } else { Previous::Unwanted }
}

fn key(key: Bytes) -> Result<Bytes, Status> {
    if key.is_empty() { Err(fault::no_key()) } else { Ok(key) }
}

pub(crate) fn range(request: wire::RangeRequest) -> Result<Range, Status> {
    let span = Span::new(key(request.key)?, request.range_end);
    let is_defined =
        (0..=2).contains(&request.sort_order) && (0..=4).contains(&request.sort_target);
    if !is_defined {
        return Err(fault::invalid_sort());
    }

    let by = match request.sort_target {
        1 => By::Version,
        2 => By::Created,
        3 => By::Modified,
        4 => By::Value,
        _ => By::Key,
    };

    let direction = match request.sort_order {
        2 => Some(Direction::Falling),
        // Entries are already in key order.
        _ => (by != By::Key).then_some(Direction::Rising),
    };

    let within = |min, max| Within { min: Revision(min), max: Revision(max) };
    Ok(Range {
        span,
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
    })
}

pub(crate) fn put(request: wire::PutRequest) -> Result<Put, Status> {
    let key = key(request.key)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(fault::value_provided());
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(fault::lease_provided());
    }

    Ok(Put {
        key,
        value: (!request.ignore_value).then_some(request.value),
        lease: (!request.ignore_lease).then_some(LeaseId(request.lease)),
        previous: previous(request.prev_kv),
    })
}

pub(crate) fn delete(request: wire::DeleteRangeRequest) -> Result<Delete, Status> {
    let span = Span::new(key(request.key)?, request.range_end);
    Ok(Delete { span, previous: previous(request.prev_kv) })
}

pub(crate) fn txn(request: wire::TxnRequest, options: &Options) -> Result<Txn, Status> {
    let txn = nested(request, options.max_txn_ops)?;
    txn.check().map_err(|_| fault::duplicate_key())?;
    Ok(txn)
}

/// Converts a transaction with at most `width_max` comparisons, or operations in one branch. Nested
/// transactions get the width that it leaves.
fn nested(request: wire::TxnRequest, width_max: usize) -> Result<Txn, Status> {
    let width = request.compare.len().max(request.success.len()).max(request.failure.len());
    let left = width_max.checked_sub(width).ok_or_else(fault::too_many_ops)?;
    let op = |op: wire::RequestOp| match op.request {
        Some(Request::RequestRange(request)) => range(request).map(Op::Range),
        Some(Request::RequestPut(request)) => put(request).map(Op::Put),
        Some(Request::RequestDeleteRange(request)) => delete(request).map(Op::Delete),
        Some(Request::RequestTxn(request)) => nested(request, left).map(Op::Txn),
        None => Err(fault::refused(Refusal::NoSuchKey)),
    };

    Ok(Txn {
        conditions: request.compare.into_iter().map(condition).collect::<Result<_, _>>()?,
        then: request.success.into_iter().map(op).collect::<Result<_, _>>()?,
        otherwise: request.failure.into_iter().map(op).collect::<Result<_, _>>()?,
    })
}

/// Converts a comparison. As in etcd, `target` selects the field, and an operand that is missing or
/// is for another field counts as zero.
fn condition(compare: wire::Compare) -> Result<Condition, Status> {
    let span = Span::new(key(compare.key)?, compare.range_end);
    let operand = match (compare.target, compare.target_union) {
        (0, Some(TargetUnion::Version(version))) => Some(Operand::Version(version)),
        (0, _) => Some(Operand::Version(0)),
        (1, Some(TargetUnion::CreateRevision(at))) => Some(Operand::Created(Revision(at))),
        (1, _) => Some(Operand::Created(Revision::default())),
        (2, Some(TargetUnion::ModRevision(at))) => Some(Operand::Modified(Revision(at))),
        (2, _) => Some(Operand::Modified(Revision::default())),
        (3, Some(TargetUnion::Value(value))) => Some(Operand::Value(value)),
        (3, _) => Some(Operand::Value(Bytes::new())),
        (4, Some(TargetUnion::Lease(lease))) => Some(Operand::Lease(LeaseId(lease))),
        (4, _) => Some(Operand::Lease(LeaseId::NONE)),
        _ => None,
    };

    let relation = match compare.result {
        0 => Some(Relation::Equal),
        1 => Some(Relation::Greater),
        2 => Some(Relation::Less),
        3 => Some(Relation::NotEqual),
        _ => None,
    };

    let (relation, operand) = match (relation, operand) {
        (Some(relation), Some(operand)) => (relation, operand),
        // In etcd an undefined target compares as equal, and an undefined relation holds, except
        // for the value of a missing key. Versions express this: they are positive, or else zero
        // for a missing key.
        (None, Some(Operand::Value(_))) => (Relation::Greater, Operand::Version(0)),
        (None | Some(Relation::Equal), _) => (Relation::Greater, Operand::Version(-1)),
        (Some(_), None) => (Relation::Less, Operand::Version(0)),
    };
    Ok(Condition { span, relation, operand })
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

impl From<&Event> for wire::Event {
    fn from(event: &Event) -> Self {
        let (r#type, kv) = match Change::clone(&event.change) {
            Change::Put(entry) => (0, entry.into()),
            Change::Delete { key, at } => {
                (1, wire::KeyValue { key, mod_revision: at.0, ..wire::KeyValue::default() })
            }
        };
        let previous = event.previous.as_deref().and_then(Change::entry);
        Self { r#type, kv: Some(kv), prev_kv: previous.cloned().map(Into::into) }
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
