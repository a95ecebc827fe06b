//! The lock of a whole span, for a transaction that concerns keys which it cannot name. Rule K15.
//!
//! Every other lock is found by its key, to wait for it or to resolve it. This one goes by the first
//! key of its span, its *anchor*, so that recovery needs no second procedure.
//!
//! # Invariants
//!
//! - While a span is locked, no other attempt locks or writes a key in it.
//! - The shard keeps a locked span: it is neither split nor merged away.

use std::collections::BTreeMap;

use paxos::sharding::clocks::Timestamp;
use paxos::sharding::placement::Span;
use serde::{Deserialize, Serialize};

use super::{Attempt, AttemptId, Refusal, Reply, Shard, SpanRequest, Verdict};
use crate::key::Key;
use crate::value::{Patch, Value};

/// The most holders in one reply. Each comes with two keys, of up to 8 KiB.
const HOLDERS_MAX: usize = 48;

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct SpanLock {
    pub(super) holder: Attempt,
    span: Span,
    at: Timestamp,
    /// Whether the span's keys are deleted if the holder commits.
    clears: bool,
}

impl SpanLock {
    pub(super) fn anchor(&self) -> Key {
        Key::copy_from_slice(&self.span.start)
    }

    /// Returns the time above which it deletes the keys, if it does.
    pub(super) fn pending_since(&self) -> Option<Timestamp> {
        self.clears.then_some(self.at)
    }

    fn refusal(&self) -> Refusal {
        Refusal::Locked(self.anchor(), self.holder.clone())
    }
}

impl Shard {
    /// Takes the lock even while keys in the span are locked, because a busy shard always has some.
    /// Those can only become fewer from then on.
    pub(super) fn lock_span(&mut self, request: SpanRequest) -> Result<Reply, Refusal> {
        let SpanRequest { attempt, span, clears, asked_at, now } = request;
        self.check_owned_span(&span)?;
        if self.is_expired(&attempt) {
            return Err(Refusal::Expired);
        }
        match &self.span_lock {
            Some(lock) if lock.holder.id != attempt.id => return Err(lock.refusal()),
            Some(_) => {}
            None => self.extension.queue.check_span(asked_at, &span, now)?,
        }

        let locks = self.locks.iter().filter(|(key, _)| span.contains(key));
        let holders: BTreeMap<_, _> =
            locks.map(|(key, lock)| (lock.holder.id, (key, &lock.holder))).collect();
        let holders = holders.into_values().take(HOLDERS_MAX);
        let holders: Vec<_> = holders.map(|(key, holder)| (key.clone(), holder.clone())).collect();

        let at = self.header.clock.tick(now);
        self.span_lock.get_or_insert(SpanLock { holder: attempt, span, at, clears });
        Ok(if holders.is_empty() {
            Reply::Outcomes(Vec::new(), at)
        } else {
            Reply::Holders(holders)
        })
    }

    /// Returns the attempt that has locked a key, or else its span.
    pub(super) fn holder_of(&self, key: &[u8]) -> Option<&Attempt> {
        let of_span = self.span_lock.as_ref().filter(|lock| lock.span.contains(key));
        self.locks.get(key).map(|lock| &lock.holder).or(of_span.map(|lock| &lock.holder))
    }

    /// Fails if another attempt than `writer` has locked the span of one of the keys.
    pub(super) fn check_span_unlocked<'a>(
        &self,
        writer: Option<AttemptId>,
        keys: impl IntoIterator<Item = &'a Key>,
    ) -> Result<(), Refusal> {
        let lock = self.span_lock.as_ref().filter(|lock| Some(lock.holder.id) != writer);
        let lock = lock.filter(|lock| keys.into_iter().any(|key| lock.span.contains(key)));
        lock.map_or(Ok(()), |lock| Err(lock.refusal()))
    }

    /// Fails if a span that a read `meets` may still be cleared at or below its time. Rule K4.
    pub(super) fn check_no_pending_clear(
        &self,
        at: Timestamp,
        meets: impl FnOnce(&Span) -> bool,
    ) -> Result<(), Refusal> {
        let lock = self.span_lock.as_ref().filter(|lock| lock.clears && lock.at <= at);
        lock.filter(|lock| meets(&lock.span)).map_or(Ok(()), |lock| Err(lock.refusal()))
    }

    pub(super) fn resolve_span(&mut self, id: AttemptId, verdict: Verdict) {
        let lock = self.span_lock.take_if(|lock| lock.holder.id == id);
        let (Some(lock), Verdict::Committed(at)) = (lock, verdict) else { return };
        self.header.clock.observe(at);
        if !lock.clears {
            return;
        }

        if !self.is_held() {
            return self.remove_unlocked(&lock.span, at);
        }
        // A backup still needs the old versions.
        let existing = self.table.entries_in(&lock.span).filter(|entry| entry.row().exists());
        for key in existing.map(|entry| entry.key().to_vec()).collect::<Vec<_>>() {
            self.table.write(&key, Patch::Replace(Value::Absent), at);
        }
    }
}
