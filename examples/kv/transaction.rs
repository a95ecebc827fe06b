//! `MULTI` and `EXEC`: queues a connection's commands and applies all of them or none.
//!
//! A transaction is one ordinary log command, which replicas of every release execute without
//! interleaving. However, the store stops in the middle of a command once the outcomes hold
//! [`REPLY_BYTES_SOFT`] of values. So that it cannot stop between two writes, the command is
//! rearranged:
//!
//! 1. A prefetch: one `GET` for each key whose value the transaction returns.
//! 2. The operations, in forms that return no values.
//!
//! The store can now stop only in the prefetch, before any write, and the transaction is refused.
//! Otherwise the returned values are computed by replaying the transaction on a scratch store that
//! holds the prefetched keys. That is exact, because no write depends on another key.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::vec::IntoIter;

use bytes::Bytes;
use resp_server::budget::{Budget, Reservation};
use resp_server::multi::Queue;
use resp_server::resp::Reply;

use crate::backend::{Backend, Failure};
use crate::command::Deferred;
use crate::group::Group;
use crate::limits::REPLY_BYTES_SOFT;
use crate::store::{Op, Outcome, Read, Store, Write};

/// The commands queued since `MULTI`.
#[derive(Debug)]
pub(crate) struct Transaction(Queue<(Option<Op>, Deferred)>);

impl Transaction {
    pub(crate) fn new(budget: Arc<Budget>) -> Self {
        Self(Queue::new(budget))
    }

    /// See [`Queue::retain`].
    pub(crate) fn retain(&mut self, arguments: &mut [Bytes]) {
        self.0.retain(arguments);
    }

    /// Queues the command that was last retained, and returns the immediate reply.
    pub(crate) fn queue(&mut self, op: Option<Op>, reply: Deferred) -> Reply {
        if let Deferred::Ready(error @ Reply::Error(_)) = reply {
            self.0.abort();
            return error;
        }
        self.0.push((op, reply))
    }

    /// Applies the transaction. The error is the reply to `EXEC`.
    pub(crate) async fn execute<B: Backend>(
        self,
        backend: &B,
    ) -> Result<(Vec<Deferred>, Outcomes), String> {
        let (queued, reservation) = self.0.finish()?;
        let (ops, replies): (Vec<_>, Vec<_>) = queued.into_iter().unzip();
        let ops: Vec<Op> = ops.into_iter().flatten().collect();
        let keys: BTreeSet<_> = ops.iter().flat_map(returned_keys).cloned().collect();
        let mut group = Group::default();
        for key in &keys {
            group.push(Op::Read(Read::Get(key.clone())));
        }

        ops.iter().filter_map(without_values).for_each(|op| group.push(op));
        let mut applied = Vec::new().into_iter();
        if !group.is_empty() {
            let (outcomes, rest) = group.execute(backend).await.map_err(|why| why.to_string())?;
            if !rest.is_empty() {
                let why = format!(
                    "the values that a transaction reads must total less than {REPLY_BYTES_SOFT} \
                     bytes: split it, or pipeline without MULTI"
                );
                return Err(Failure::TooLarge(why).to_string());
            }
            applied = outcomes.into_iter();
        }

        let mut scratch = (!keys.is_empty()).then(Store::default);
        let mut prefetched_bytes = 0;
        for (key, outcome) in keys.iter().zip(&mut applied) {
            prefetched_bytes += outcome.bytes();
            if let (Some(scratch), Outcome::Value(Some(value))) = (&mut scratch, outcome) {
                scratch.restore_entry(key, value);
            }
        }

        let ops = ops.into_iter();
        Ok((replies, Outcomes { ops, applied, scratch, prefetched_bytes, _lease: reservation }))
    }
}

/// The outcome of each operation of an applied transaction. They are computed one at a time, so
/// that many versions of a large value are never in memory together.
#[derive(Debug)]
pub(crate) struct Outcomes {
    ops: IntoIter<Op>,
    /// The outcomes from the log, after those of the prefetch.
    applied: IntoIter<Outcome>,
    /// `None` if the transaction returns no values.
    scratch: Option<Store>,
    pub(crate) prefetched_bytes: usize,
    _lease: Reservation,
}

impl Iterator for Outcomes {
    type Item = Outcome;

    fn next(&mut self) -> Option<Outcome> {
        let op = self.ops.next()?;
        let returns_values = !returned_keys(&op).is_empty();
        let applied = without_values(&op).and_then(|_| self.applied.next());
        let replayed =
            self.scratch.as_mut().and_then(|store| store.execute(vec![op]).outcomes.pop());
        if returns_values { replayed } else { applied }
    }
}

/// Returns the keys whose values are in the operation's outcome.
fn returned_keys(op: &Op) -> &[Bytes] {
    match op {
        Op::Read(Read::Get(key))
        | Op::Write(Write::GetDel(key) | Write::Set { key, old: true, .. }) => {
            std::slice::from_ref(key)
        }
        Op::Read(Read::MGet(keys)) => keys,
        Op::Read(Read::Exists(_) | Read::StrLen(_) | Read::DbSize)
        | Op::Write(
            Write::Set { old: false, .. }
            | Write::Del(_)
            | Write::Add { .. }
            | Write::Append { .. }
            | Write::MSet(_),
        ) => &[],
    }
}

/// Returns an operation with the same effect and no values in its outcome; `None` if it only reads
/// values.
fn without_values(op: &Op) -> Option<Op> {
    match op.clone() {
        Op::Read(Read::Get(_) | Read::MGet(_)) => None,
        Op::Write(Write::GetDel(key)) => Some(Op::Write(Write::Del(vec![key]))),
        Op::Write(Write::Set { key, value, condition, .. }) => {
            Some(Op::Write(Write::Set { key, value, condition, old: false }))
        }
        op @ (Op::Read(_) | Op::Write(_)) => Some(op),
    }
}
