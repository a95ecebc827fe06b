//! The replicated state: versioned keys and leases, with no I/O and no clock.
//!
//! # Invariants
//!
//! - The reply and the next state depend only on the current state and the command.
//! - A refused command changes nothing that a later command could see.
//! - A command that changes keys creates exactly one revision.

pub(crate) mod attributes;
mod changelog;
pub(crate) mod entry;
mod history;
pub(crate) mod image;
mod import;
mod index;
pub(crate) mod leases;
pub(crate) mod range;
pub(crate) mod span;
#[cfg(test)]
mod tests;
pub(crate) mod txn;

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use server_kit::digest;

use crate::store::attributes::{Attributes, NO_SPACE};
use crate::store::entry::{Change, KeyValue, LeaseId, Revision};
use crate::store::history::History;
use crate::store::leases::{Generation, Lease, Leases};
use crate::store::range::{Range, number};
use crate::store::span::Span;
use crate::store::txn::{Delete, Op, Outcome, Previous, Put, Txn, TxnResult};

/// Number of compacted changes freed before each command. It is more than most commands add.
const SWEEP_PER_COMMAND: usize = 256;
/// Number of compacted changes that [`Store::sweep`] frees.
const SWEEP_CHANGES_MAX: usize = 2048;
/// Approximate memory that a lease needs.
const LEASE_BYTES: u64 = 256;

/// The highest [`Command::level`].
pub(crate) const LEVEL: u32 = 1;

/// Maximum size of the keys and values in a command's reply. Every replica keeps the reply in case
/// the client retries. How this is counted decides whether a logged command has an effect, so it
/// cannot change without a new level.
const WRITE_BYTES_MAX: usize = 16 << 20;
/// Maximum memory that the entries in a query's answer need.
const READ_BYTES_MAX: usize = 1 << 30;

/// A command in the replicated log. New variants go at the end.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Command {
    Txn(Txn),
    /// Compacts the history before a revision.
    Trim(Revision),
    Grant {
        id: LeaseId,
        ttl: i64,
    },
    Renew(LeaseId),
    /// Ends a lease at a client's request.
    Revoke(LeaseId),
    /// Ends a timed-out lease, unless it has been renewed since this generation.
    Expire(LeaseId, Generation),
    /// Sets an attribute, or removes it for `None`.
    SetAttribute {
        name: String,
        value: Option<Bytes>,
    },
}

impl Command {
    /// Returns the level that the log must have been raised to, so that every member knows this
    /// command.
    pub(crate) fn level(&self) -> u32 {
        match self {
            Self::Txn(_)
            | Self::Trim(_)
            | Self::Grant { .. }
            | Self::Renew(_)
            | Self::Revoke(_)
            | Self::Expire(..) => 0,
            Self::SetAttribute { .. } => 1,
        }
    }

    /// Returns the bytes that the command counts against the quota. As in etcd, only puts and
    /// grants count, so that a full store can be emptied.
    pub(crate) fn cost(&self) -> u64 {
        match self {
            Self::Txn(txn) => txn.cost(),
            Self::Grant { .. } => LEASE_BYTES,
            _ => 0,
        }
    }

    /// Returns the lease that this command acts on.
    pub(crate) fn lease(&self) -> Option<LeaseId> {
        match self {
            Self::Txn(_) | Self::Trim(_) | Self::SetAttribute { .. } => None,
            Self::Grant { id, .. } | Self::Renew(id) | Self::Revoke(id) | Self::Expire(id, _) => {
                Some(*id)
            }
        }
    }
}

/// The result of a command.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Reply {
    Txn(TxnResult),
    /// The lease is valid for `ttl` seconds from now.
    Leased {
        revision: Revision,
        ttl: i64,
    },
    /// Success, with the latest revision.
    Plain(Revision),
    Refused(Refusal),
}

/// The reason why a command or query was refused.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Refusal {
    /// The requested revision is compacted. Holds the oldest available revision.
    Trimmed(Revision),
    /// The requested revision does not exist yet.
    Future,
    /// A put asks to keep the value or lease of a key that does not exist.
    NoSuchKey,
    NoSuchLease,
    LeaseExists,
    TtlTooLarge,
    /// The reply would exceed the size limit.
    AnswerTooLarge,
    /// A `NOSPACE` alarm is active, which is possible from level 1 on.
    NoSpace,
}

/// The limits on the result of a read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadLimits {
    pub(crate) bytes: usize,
    pub(crate) entries: usize,
}

/// The whole replicated state. Cloning is cheap.
#[derive(Clone, Debug, Default)]
pub(crate) struct Store {
    history: History,
    leases: Leases,
    attributes: Attributes,
}

/// The branches that a transaction takes. All conditions are evaluated on the state before it.
struct Branches<'a> {
    held: bool,
    steps: Vec<Step<'a>>,
}

type RevisionCheck = fn(&History, Option<Revision>) -> Result<(), Refusal>;

enum Step<'a> {
    Range(&'a Range),
    Put(&'a Put),
    Delete(&'a Delete),
    Txn(Branches<'a>),
}

impl Store {
    pub(crate) fn execute(&mut self, command: &Command) -> Reply {
        self.history.sweep(SWEEP_PER_COMMAND);
        if self.is_out_of_space() && command.cost() > 0 {
            return Reply::Refused(Refusal::NoSpace);
        }

        let outcome = match command {
            Command::Txn(txn) => self.transact(txn).map(Reply::Txn),
            Command::Trim(before) => self.history.trim(*before).map(|()| self.plain()),
            Command::Grant { id, ttl } => self.leases.grant(*id, *ttl).map(|ttl| self.leased(ttl)),
            Command::Renew(id) => self.leases.renew(*id).map(|ttl| self.leased(ttl)),
            Command::Revoke(id) => self.end(*id),
            Command::Expire(id, generation) => {
                let lease = self.leases.get(*id);
                let renewed = lease.is_some_and(|lease| lease.generation != *generation);
                if renewed { Ok(self.plain()) } else { self.end(*id) }
            }
            Command::SetAttribute { name, value } => {
                self.attributes.set(name, value.clone());
                Ok(self.plain())
            }
        };
        outcome.unwrap_or_else(Reply::Refused)
    }

    /// Frees some compacted history. This changes no reply, image or digest.
    pub(crate) fn sweep(&mut self) {
        self.history.sweep(SWEEP_CHANGES_MAX);
    }

    /// Returns whether [`Store::sweep`] has work left.
    pub(crate) fn has_garbage(&self) -> bool {
        self.history.has_garbage()
    }

    fn plain(&self) -> Reply {
        Reply::Plain(self.history.revision())
    }

    fn leased(&self, ttl: i64) -> Reply {
        Reply::Leased { revision: self.history.revision(), ttl }
    }

    /// Ends a lease and deletes its keys in one revision.
    fn end(&mut self, id: LeaseId) -> Result<Reply, Refusal> {
        for key in &self.leases.end(id)? {
            self.history.delete(key);
        }
        self.history.finish();
        Ok(self.plain())
    }

    /// Executes a transaction that has passed [`Txn::check`].
    fn transact(&mut self, txn: &Txn) -> Result<TxnResult, Refusal> {
        let chosen = self.choose(txn, History::check_usable)?;
        match self.execute_branches(&chosen, &mut { WRITE_BYTES_MAX }) {
            Ok(done) => Ok(TxnResult { revision: self.history.finish(), ..done }),
            // The reply's size is known only after execution.
            Err(refusal) => {
                self.roll_back();
                Err(refusal)
            }
        }
    }

    fn roll_back(&mut self) {
        let lease = |entry: Option<&KeyValue>| entry.map_or(LeaseId::NONE, |entry| entry.lease);
        while let Some(change) = self.history.undo() {
            let restored = lease(self.history.latest(change.key()));
            self.leases.move_key(change.key(), lease(change.entry()), restored);
        }
    }

    /// Executes a transaction that [only reads](Txn::only_reads).
    #[cfg(test)]
    pub(crate) fn read(&self, txn: &Txn) -> Result<TxnResult, Refusal> {
        self.read_within(txn, ReadLimits { bytes: usize::MAX, entries: usize::MAX })
    }

    /// Executes a transaction that only reads, unless its result exceeds the limits.
    pub(crate) fn read_within(
        &self,
        txn: &Txn,
        mut limits: ReadLimits,
    ) -> Result<TxnResult, Refusal> {
        limits.bytes = limits.bytes.min(READ_BYTES_MAX);
        self.read_branches(&self.choose(txn, History::check_readable)?, &mut limits)
    }

    fn read_branches(
        &self,
        chosen: &Branches<'_>,
        left: &mut ReadLimits,
    ) -> Result<TxnResult, Refusal> {
        let mut outcomes = Vec::with_capacity(chosen.steps.len());
        for step in &chosen.steps {
            let outcome = match step {
                Step::Range(range) => {
                    // One entry too many shows that the result is too large, without building it.
                    let limit =
                        range.limit.unwrap_or(usize::MAX).min(left.entries.saturating_add(1));
                    let result =
                        self.history.range(&Range { limit: Some(limit), ..(*range).clone() });
                    left.entries = left
                        .entries
                        .checked_sub(result.entries.len())
                        .ok_or(Refusal::AnswerTooLarge)?;
                    Outcome::Range(result)
                }
                Step::Txn(inner) => Outcome::Txn(self.read_branches(inner, left)?),
                Step::Put(_) | Step::Delete(_) => unreachable!("a query does not write"),
            };
            left.bytes = left
                .bytes
                .checked_sub(outcome.len() + outcome.overhead())
                .ok_or(Refusal::AnswerTooLarge)?;
            outcomes.push(outcome);
        }
        Ok(TxnResult { revision: self.history.revision(), held: chosen.held, outcomes })
    }

    /// Evaluates all conditions, and refuses the transaction if a selected operation would fail.
    fn choose<'a>(&self, txn: &'a Txn, check: RevisionCheck) -> Result<Branches<'a>, Refusal> {
        let held = txn.conditions.iter().all(|condition| {
            let mut entries = self.history.entries(&condition.span).peekable();
            if entries.peek().is_none() {
                return condition.holds_of(None);
            }
            entries.all(|entry| condition.holds_of(Some(entry)))
        });

        let ops = if held { &txn.then } else { &txn.otherwise };
        let steps = ops.iter().map(|op| {
            Ok(match op {
                Op::Range(range) => check(&self.history, range.at).map(|()| Step::Range(range))?,
                Op::Put(put) => self.check_put(put).map(|()| Step::Put(put))?,
                Op::Delete(delete) => Step::Delete(delete),
                Op::Txn(inner) => Step::Txn(self.choose(inner, check)?),
            })
        });
        Ok(Branches { held, steps: steps.collect::<Result<_, _>>()? })
    }

    fn check_put(&self, put: &Put) -> Result<(), Refusal> {
        let keeps = put.value.is_none() || put.lease.is_none();
        if keeps && self.history.latest(&put.key).is_none() {
            return Err(Refusal::NoSuchKey);
        }

        match put.lease {
            Some(lease) if lease != LeaseId::NONE && self.leases.get(lease).is_none() => {
                Err(Refusal::NoSuchLease)
            }
            Some(_) | None => Ok(()),
        }
    }

    fn execute_branches(
        &mut self,
        chosen: &Branches<'_>,
        left: &mut usize,
    ) -> Result<TxnResult, Refusal> {
        let mut outcomes = Vec::with_capacity(chosen.steps.len());
        for step in &chosen.steps {
            let outcome = match step {
                Step::Range(range) => Outcome::Range(self.history.range(range)),
                Step::Put(put) => self.put(put),
                Step::Delete(delete) => self.delete(delete),
                Step::Txn(inner) => Outcome::Txn(self.execute_branches(inner, left)?),
            };
            *left = left.checked_sub(outcome.len()).ok_or(Refusal::AnswerTooLarge)?;
            outcomes.push(outcome);
        }
        Ok(TxnResult { revision: self.history.revision(), held: chosen.held, outcomes })
    }

    fn put(&mut self, put: &Put) -> Outcome {
        let before = self.history.put(&put.key, put.value.clone(), put.lease);
        let had = before.as_deref().and_then(Change::entry);
        let held = had.map_or(LeaseId::NONE, |had| had.lease);
        self.leases.move_key(&put.key, held, put.lease.unwrap_or(held));
        let previous = had.filter(|_| put.previous == Previous::Wanted).cloned();
        Outcome::Put { revision: self.history.newest(), previous }
    }

    fn delete(&mut self, delete: &Delete) -> Outcome {
        let mut previous: Vec<KeyValue> = self.history.entries(&delete.span).cloned().collect();
        for entry in &previous {
            self.history.delete(&entry.key);
            self.leases.move_key(&entry.key, entry.lease, LeaseId::NONE);
        }

        let deleted = number(previous.len());
        if delete.previous == Previous::Unwanted {
            previous = Vec::new();
        }
        Outcome::Delete { revision: self.history.newest(), deleted, previous }
    }

    /// Returns the latest revision.
    pub(crate) fn revision(&self) -> Revision {
        self.history.revision()
    }

    /// Returns the last compaction or floor. Every revision from it on is readable.
    pub(crate) fn trimmed(&self) -> Revision {
        self.history.trimmed()
    }

    /// Returns the oldest revision that is kept, which may be from before a restore.
    pub(crate) fn oldest(&self) -> Revision {
        self.history.oldest()
    }

    /// Returns the first readable revision from `from` on.
    pub(crate) fn first_readable(&self, from: Revision) -> Revision {
        self.history.first_readable(from)
    }

    /// Returns the number of keys, and the total size of keys and values.
    pub(crate) fn size(&self) -> (u64, u64) {
        let present = self.history.present();
        (present.keys, present.bytes)
    }

    /// Returns the approximate memory that all versions and leases need, which is etcd's `dbSize`.
    pub(crate) fn db_bytes(&self) -> u64 {
        self.history.retained() + self.leases.len() * LEASE_BYTES
    }

    pub(crate) fn attributes(&self) -> &Attributes {
        &self.attributes
    }

    /// Removes all attributes, for a copy of the store that starts a new cluster.
    pub(crate) fn clear_attributes(&mut self) {
        self.attributes = Attributes::default();
    }

    /// Returns whether a `NOSPACE` alarm is active.
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.attributes.under(NO_SPACE).next().is_some()
    }

    /// Returns the current entries of all keys.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &KeyValue> {
        static ALL: Span = Span::From(Bytes::new());
        self.history.entries(&ALL)
    }

    pub(crate) fn lease(&self, id: LeaseId) -> Option<&Lease> {
        self.leases.get(id)
    }

    pub(crate) fn leases_len(&self) -> u64 {
        self.leases.len()
    }

    pub(crate) fn leases(&self) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.leases.iter()
    }

    /// Returns the changes of each readable revision from `from` on, in order.
    pub(crate) fn changes(&self, from: Revision) -> impl Iterator<Item = &[Arc<Change>]> {
        self.history.changes(from)
    }

    /// Returns the changes of the latest revision.
    pub(crate) fn latest_changes(&self) -> &[Arc<Change>] {
        self.history.changes_at(self.revision())
    }

    /// Returns the put that a change replaced, unless that state is compacted.
    pub(crate) fn replaced_by(&self, change: &Change) -> Option<&Arc<Change>> {
        let before = self.history.before(change.key(), change.revision());
        before.filter(|before| before.entry().is_some())
    }

    /// Returns a hash of the entries at a revision. For an earlier revision, this reads them all.
    pub(crate) fn digest_at(&self, revision: Revision) -> Result<u128, Refusal> {
        self.history.digest_at(revision)
    }

    /// Returns a hash that is equal for equal states.
    pub(crate) fn digest(&self) -> u128 {
        let newest = self.leases.newest().0.cast_signed();
        let numbers = [self.revision().0, self.trimmed().0, newest].map(i64::to_le_bytes).concat();
        let keys = digest::combine([self.history.present().digest, digest::entry(&numbers, &[])]);
        let digest = digest::combine([keys, self.leases.digest()]);
        self.attributes.digest().map_or(digest, |more| digest::combine([digest, more]))
    }
}
