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
//!
//! A transaction with a script is a job instead: see [`crate::server::workspace`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::vec::IntoIter;

use bytes::Bytes;
use resp_server::expiry::Requirement;
use resp_server::jobs::{Job, Runner, Step};
use resp_server::multi::Queue;
use resp_server::resp::Reply;
use resp_server::script::ScriptCommand;

use crate::limits::{REPLY_BYTES_SOFT, TRANSACTION_SCANS_MAX};
use crate::server::backend::{Backend, Failure};
use crate::server::command::Deferred;
use crate::server::gateway::Gateway;
use crate::server::group::Group;
use crate::server::workspace::{self, Scratch};
use crate::store::op::Watched;
use crate::store::{Op, Outcome, Read, Refusal, Store, Turn, Write};

/// A command in a transaction.
#[derive(Debug)]
pub(crate) enum Queued {
    Command(Option<Op>, Deferred),
    Script(Box<ScriptCommand>),
}

/// The commands queued since `MULTI`.
pub(crate) type Transaction = Queue<Queued>;

/// The replies of an applied transaction, or `None` if a watched key has changed.
type Applied = Option<(Vec<Deferred>, Outcomes)>;

pub(crate) async fn execute<B: Backend>(
    queued: Vec<Queued>,
    watched: Watched,
    gateway: &Gateway<B>,
    runner: &Arc<Runner<Scratch<B>>>,
) -> Result<Applied, Failure> {
    if queued.iter().any(|command| matches!(command, Queued::Script(_))) {
        return execute_as_job(queued, watched, runner).await;
    }

    let mut ops = Vec::new();
    let mut replies = Vec::new();
    for command in queued {
        if let Queued::Command(op, reply) = command {
            ops.extend(op);
            replies.push(reply);
        }
    }
    if ops.iter().filter(|op| matches!(op, Op::Read(Read::Scan { .. }))).count()
        > TRANSACTION_SCANS_MAX
    {
        return Err(Failure::TooLarge(format!(
            "a transaction has at most {TRANSACTION_SCANS_MAX} scans"
        )));
    }
    Ok(execute_ops(ops, &watched, gateway).await?.map(|outcomes| (replies, outcomes)))
}

async fn execute_ops<B: Backend>(
    ops: Vec<Op>,
    watched: &Watched,
    gateway: &Gateway<B>,
) -> Result<Option<Outcomes>, Failure> {
    // Replaying a write of level 1 takes the time and the deadlines.
    let is_new = |op: &Op| matches!(op, Op::Write(_)) && op.at_level_zero().is_none();
    let is_guarded = !watched.is_empty() || ops.iter().any(is_new);
    let keys: BTreeSet<_> = ops.iter().flat_map(returned_keys).cloned().collect();
    let prefetch = keys.iter().cloned().map(if is_guarded { Read::Load } else { Read::Get });
    let reads = is_guarded.then_some(Read::Moment).into_iter().chain(prefetch);
    let rearranged: Vec<_> =
        reads.map(Op::Read).chain(ops.iter().filter_map(without_values)).collect();

    let expected = rearranged.len();
    let applied = if is_guarded {
        gateway.execute_guarded(rearranged, watched, Turn::None).await?.outcomes
    } else {
        let mut group = Group::default();
        for op in rearranged {
            group.push(op);
        }
        if group.is_empty() { Vec::new() } else { group.execute(gateway).await?.0 }
    };
    if applied == [Outcome::Refused(Refusal::Changed)] {
        return Ok(None);
    }
    if applied.len() < expected {
        return Err(Failure::TooLarge(format!(
            "the values that a transaction reads must total less than {REPLY_BYTES_SOFT} bytes: \
             split it, or pipeline without MULTI"
        )));
    }

    let bytes = applied.iter().map(Outcome::bytes).sum();
    let mut applied = applied.into_iter();
    let first = if is_guarded { applied.next() } else { None };
    let scratch = (!keys.is_empty()).then(|| {
        let mut store =
            if let Some(Outcome::Moment(now)) = first { Store::at(now) } else { Store::default() };
        keys.iter().zip(&mut applied).for_each(|(key, outcome)| store.preload(key, outcome));
        store
    });
    Ok(Some(Outcomes { ops: ops.into_iter(), applied, scratch, bytes }))
}

async fn execute_as_job<B: Backend>(
    queued: Vec<Queued>,
    watched: Watched,
    runner: &Arc<Runner<Scratch<B>>>,
) -> Result<Applied, Failure> {
    let watch = (!watched.is_empty()).then_some(watched);
    let mut job = Job { steps: Vec::new(), keys: Vec::new(), database: 0, watch };
    // `None` stands for the reply to the next step.
    let mut replies = Vec::new();
    for command in queued {
        replies.push(match command {
            Queued::Script(script) => {
                job.keys.extend_from_slice(script.keys());
                job.steps.push(Step::Script(*script));
                None
            }
            Queued::Command(Some(op), Deferred::Outcome(shape)) => {
                if !workspace::supports(&op, &shape) {
                    let why = "a transaction with a script cannot count, scan or flush the keys";
                    return Err(Failure::Fault(why.into()));
                }
                job.keys.extend(op.keys().cloned());
                job.steps.push(Step::Command((op, shape)));
                None
            }
            Queued::Command(_, reply) => Some(reply),
        });
    }

    let Some(results) = runner.run(job).await? else { return Ok(None) };
    let outcomes =
        Outcomes { bytes: results.iter().map(Reply::bytes).sum(), ..Outcomes::default() };
    let mut results = results.into_iter().map(Deferred::Ready);
    let replies = replies.into_iter().filter_map(|reply| reply.or_else(|| results.next()));
    Ok(Some((replies.collect(), outcomes)))
}

/// The outcome of each operation of an applied transaction. They are computed one at a time, so
/// that many versions of a large value are never in memory together.
#[derive(Debug, Default)]
pub(crate) struct Outcomes {
    ops: IntoIter<Op>,
    /// The outcomes from the log, after those of the prefetch.
    applied: IntoIter<Outcome>,
    /// `None` if the transaction returns no values.
    scratch: Option<Store>,
    /// The size of the values that are held for the replies.
    pub(crate) bytes: usize,
}

impl Iterator for Outcomes {
    type Item = Outcome;

    fn next(&mut self) -> Option<Outcome> {
        let op = self.ops.next()?;
        let returns_values = !returned_keys(&op).is_empty();
        let applied = without_values(&op).and_then(|_| self.applied.next());
        let replayed = self.scratch.as_mut().map(|store| store.run(op));
        if returns_values { replayed } else { applied }
    }
}

/// Returns the keys whose values are in the operation's outcome.
fn returned_keys(op: &Op) -> &[Bytes] {
    match op {
        Op::Read(Read::Get(key))
        | Op::Write(
            Write::GetDel(key)
            | Write::GetExpire(key, _)
            | Write::Set { key, old: true, .. }
            | Write::SetExpiring { key, old: true, .. },
        ) => std::slice::from_ref(key),
        Op::Read(Read::MGet(keys)) => keys,
        Op::Read(_) | Op::Write(_) => &[],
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
        Op::Write(Write::SetExpiring { key, value, condition, expiry, .. }) => {
            Some(Op::Write(Write::SetExpiring { key, value, condition, old: false, expiry }))
        }
        Op::Write(Write::GetExpire(key, expiry)) => {
            Some(Op::Write(Write::Expire(key, expiry, Requirement::default())))
        }
        op @ (Op::Read(_) | Op::Write(_)) => Some(op),
    }
}
