//! Transactions: their conditions, branches, outcomes and validation.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::store::entry::{KeyValue, LeaseId, Revision};
use crate::store::history::VERSION_OVERHEAD;
use crate::store::range::{Range, RangeResult};
use crate::store::span::Span;

/// A transaction. All its writes share one revision.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Txn {
    pub(crate) conditions: Vec<Condition>,
    /// Operations to execute if all conditions hold.
    pub(crate) then: Vec<Op>,
    /// Operations to execute otherwise.
    pub(crate) otherwise: Vec<Op>,
}

/// A comparison that must hold for every key in the span. A missing key's numbers are all zero.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Condition {
    pub(crate) span: Span,
    pub(crate) relation: Relation,
    pub(crate) operand: Operand,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Relation {
    Equal,
    NotEqual,
    Greater,
    Less,
}

/// The field to compare, and the value to compare it with.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Operand {
    Version(i64),
    Created(Revision),
    Modified(Revision),
    Lease(LeaseId),
    /// Always false for a missing key.
    Value(Bytes),
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Op {
    Range(Range),
    Put(Put),
    Delete(Delete),
    Txn(Txn),
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Put {
    pub(crate) key: Bytes,
    /// `None` keeps the current value.
    pub(crate) value: Option<Bytes>,
    /// `None` keeps the current lease.
    pub(crate) lease: Option<LeaseId>,
    pub(crate) previous: Previous,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Delete {
    pub(crate) span: Span,
    pub(crate) previous: Previous,
}

/// Whether to return the previous entries.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Previous {
    Wanted,
    Unwanted,
}

/// The result of a transaction.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct TxnResult {
    /// The latest revision after the transaction.
    pub(crate) revision: Revision,
    /// Whether the conditions held.
    pub(crate) held: bool,
    /// One outcome per executed operation.
    pub(crate) outcomes: Vec<Outcome>,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Outcome {
    Range(RangeResult),
    Put { revision: Revision, previous: Option<KeyValue> },
    Delete { revision: Revision, deleted: i64, previous: Vec<KeyValue> },
    Txn(TxnResult),
}

impl TxnResult {
    /// Returns the approximate memory that this result keeps from being freed. A list of entries
    /// counts four times, because it must fit in one piece.
    pub(crate) fn reply_bytes(&self) -> usize {
        let bytes = |outcome: &Outcome| match outcome {
            Outcome::Txn(inner) => inner.reply_bytes(),
            other => other.len() + 4 * other.overhead(),
        };
        self.outcomes.iter().map(bytes).sum()
    }
}

impl Outcome {
    /// Returns the size of the keys and values, excluding nested transactions, which count their
    /// own.
    pub(crate) fn len(&self) -> usize {
        let len = |entry: &KeyValue| entry.key.len() + entry.value.len();
        match self {
            Self::Range(ranged) => ranged.entries.iter().map(len).sum(),
            Self::Put { previous, .. } => previous.as_ref().map_or(0, len),
            Self::Delete { previous, .. } => previous.iter().map(len).sum(),
            Self::Txn(_) => 0,
        }
    }

    /// Returns the memory that the entries of a range need besides their keys and values.
    pub(crate) fn overhead(&self) -> usize {
        if let Self::Range(ranged) = self { size_of_val(&ranged.entries[..]) } else { 0 }
    }
}

/// Two writes to one key could both execute, and at least one is a put.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct DuplicateKey;

impl From<Op> for Txn {
    fn from(op: Op) -> Self {
        Self { then: vec![op], ..Self::default() }
    }
}

impl Txn {
    /// Returns whether neither branch writes.
    pub(crate) fn only_reads(&self) -> bool {
        self.then.iter().chain(&self.otherwise).all(|op| match op {
            Op::Range(_) => true,
            Op::Put(_) | Op::Delete(_) => false,
            Op::Txn(inner) => inner.only_reads(),
        })
    }

    /// Returns the most that the transaction can add to the size of the store, not counting
    /// deletes. It is zero exactly if there is no put.
    pub(crate) fn cost(&self) -> u64 {
        let cost = |op: &Op| match op {
            Op::Range(_) | Op::Delete(_) => 0,
            Op::Put(Put { key, value, .. }) => {
                (key.len() + value.as_ref().map_or(0, Bytes::len)) as u64 + VERSION_OVERHEAD
            }
            Op::Txn(inner) => inner.cost(),
        };
        u64::max(self.then.iter().map(cost).sum(), self.otherwise.iter().map(cost).sum())
    }

    /// Checks that no key can change twice.
    pub(crate) fn check(&self) -> Result<(), DuplicateKey> {
        self.writes().map(|_| ())
    }

    /// Returns the possible writes. The branches may overlap, because only one executes.
    fn writes(&self) -> Result<Writes<'_>, DuplicateKey> {
        let mut writes = writes_of(&self.then)?;
        let otherwise = writes_of(&self.otherwise)?;
        writes.puts.extend(otherwise.puts);
        writes.deletes.extend(otherwise.deletes);
        Ok(writes)
    }
}

#[derive(Debug, Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Vec<&'a Span>,
}

/// Returns the possible writes of one branch, or an error if they conflict.
fn writes_of(ops: &[Op]) -> Result<Writes<'_>, DuplicateKey> {
    let mut all = Writes::default();
    for op in ops {
        let more = match op {
            Op::Range(_) => continue,
            Op::Put(put) => Writes { puts: BTreeSet::from([&put.key[..]]), deletes: Vec::new() },
            Op::Delete(delete) => Writes { puts: BTreeSet::new(), deletes: vec![&delete.span] },
            Op::Txn(txn) => txn.writes()?,
        };

        let hit = |puts: &BTreeSet<&[u8]>, deletes: &[&Span]| {
            deletes.iter().any(|span| puts.range::<[u8], _>(span.bounds()).next().is_some())
        };
        let twice = !all.puts.is_disjoint(&more.puts);
        if twice || hit(&all.puts, &more.deletes) || hit(&more.puts, &all.deletes) {
            return Err(DuplicateKey);
        }

        all.puts.extend(more.puts);
        all.deletes.extend(more.deletes);
    }
    Ok(all)
}

impl Condition {
    /// Evaluates the condition on one entry, or on a missing key for `None`.
    pub(crate) fn holds_of(&self, entry: Option<&KeyValue>) -> bool {
        let nothing = KeyValue::default();
        let had = entry.is_some();
        let entry = entry.unwrap_or(&nothing);
        let order = match &self.operand {
            Operand::Version(version) => entry.version.cmp(version),
            Operand::Created(revision) => entry.created.cmp(revision),
            Operand::Modified(revision) => entry.modified.cmp(revision),
            Operand::Lease(lease) => entry.lease.cmp(lease),
            Operand::Value(_) if !had => return false,
            Operand::Value(value) => entry.value.cmp(value),
        };

        match self.relation {
            Relation::Equal => order.is_eq(),
            Relation::NotEqual => order.is_ne(),
            Relation::Greater => order.is_gt(),
            Relation::Less => order.is_lt(),
        }
    }
}
