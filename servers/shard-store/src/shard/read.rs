//! Snapshot reads, which take no locks and run on any replica.
//!
//! The snapshot at a time is final once the clock has reached it and no lock at or below it has a
//! pending write.

use core::ops::Bound;

use paxos::sharding::clocks::Timestamp;
use paxos::sharding::placement::Span;

use super::{Lock, Query, Refusal, Reply, Shard, SpanLock, within_limit};
use crate::key::Key;
use crate::op::{Action, OVERHEAD, Op, Outcome, RESULT_BYTES_MAX};

/// The most rows that one scan visits, deleted ones included.
const SCAN_ROWS_MAX: usize = 10_000;

fn check_lock(at: Timestamp, (key, lock): (&Key, &Lock)) -> Result<(), Refusal> {
    if lock.at <= at && lock.patch.is_some() {
        return Err(Refusal::Locked(key.clone(), lock.holder.clone()));
    }
    Ok(())
}

fn overlap(one: &Span, other: &Span) -> bool {
    one.contains(&other.start) || other.contains(&one.start)
}

impl Shard {
    /// Answers a query.
    pub fn query(&self, query: &Query) -> Reply {
        let reply = match query {
            Query::Read(at, ops) => self.read(*at, ops),
            Query::Newest(ops) => self.read(self.header.clock.last(), ops),
            Query::Settled => self.settled().map(|at| Reply::Outcomes(Vec::new(), at)),
            Query::Scan(at, span, limit, action) => self.scan(*at, span, *limit, action),
            Query::Unlocked(key) => match self.holder_of(key).filter(|_| self.owns(key)) {
                Some(holder) => Err(Refusal::Locked(key.clone(), holder.clone())),
                None => Ok(Reply::Done),
            },
            Query::Turn { start, keys, now } => self
                .check_owned(keys)
                .and_then(|()| self.check_span_unlocked(None, keys))
                .and_then(|()| self.check_turn(*start, keys, *now))
                .map(|()| Reply::Done),
            Query::Unchanged(watched) => {
                let owned = self.check_owned(watched.iter().map(|(key, _)| key));
                owned.and_then(|()| self.check_unchanged(watched)).map(|()| Reply::Done)
            }
            Query::Count(at, span) => self.count(*at, span),
            Query::Clock => Ok(Reply::Outcomes(Vec::new(), self.clock())),
            Query::LockedBy(id) => {
                let held = self.all_locks().filter(|(_, holder)| holder.id == *id);
                Ok(Reply::Keys(held.map(|(key, _)| key).collect()))
            }
        };
        reply.unwrap_or_else(Reply::Refused)
    }

    fn settled(&self) -> Result<Timestamp, Refusal> {
        // Until it has its span, a shard may still import locks below its clock.
        self.header.span.as_ref().ok_or(Refusal::WrongShard)?;

        // A pending write commits above its lock.
        let pending = self.locks.values().filter(|lock| lock.patch.is_some());
        let clear = self.span_lock.as_ref().and_then(SpanLock::pending_since);
        Ok(pending.map(|lock| lock.at).chain(clear).fold(self.header.clock.last(), Timestamp::min))
    }

    fn check_time(&self, at: Timestamp) -> Result<(), Refusal> {
        if at > self.header.clock.last() {
            return Err(Refusal::Behind);
        }
        if at < self.header.horizon {
            return Err(Refusal::TooOld(self.header.horizon));
        }
        Ok(())
    }

    fn read(&self, at: Timestamp, ops: &[Op]) -> Result<Reply, Refusal> {
        self.check_owned(ops.iter().map(|op| &op.key))?;
        self.check_time(at)?;
        self.check_no_pending_clear(at, |span| ops.iter().any(|op| span.contains(&op.key)))?;
        let mut locks = ops.iter().filter_map(|op| self.locks.get_key_value(&op.key));
        locks.try_for_each(|lock| check_lock(at, lock))?;

        let mut revealed = self.extension.merged;
        let outcomes = within_limit(ops.iter().map(|op| {
            let row = self.table.row(&op.key);
            let (mut draft, written) = row.read(at);
            revealed = revealed.max(written);
            draft.run(&op.action)
        }))?;
        Ok(Reply::Outcomes(outcomes, revealed))
    }

    fn count(&self, at: Timestamp, span: &Span) -> Result<Reply, Refusal> {
        self.check_owned_span(span)?;
        self.check_time(at)?;
        self.check_no_pending_clear(at, |cleared| overlap(cleared, span))?;
        self.locks
            .iter()
            .filter(|(key, _)| span.contains(key))
            .try_for_each(|lock| check_lock(at, lock))?;

        let (count, newest) = self.table.count(span, at);
        let count = i64::try_from(count).expect("the keys fit in memory");
        // A row without a history was written by the horizon.
        let revealed = newest.max(self.header.horizon).max(self.extension.merged);
        Ok(Reply::Outcomes(vec![Outcome::Integer(count)], revealed))
    }

    fn scan(
        &self,
        at: Timestamp,
        span: &Span,
        limit: usize,
        action: &Action,
    ) -> Result<Reply, Refusal> {
        let own = self.header.span.as_ref().filter(|own| own.contains(&span.start));
        let own = own.ok_or(Refusal::WrongShard)?;
        self.check_time(at)?;
        self.check_no_pending_clear(at, |cleared| overlap(cleared, span))?;

        let from = (Bound::Included(&span.start[..]), Bound::Unbounded);
        let is_wanted = |key: &[u8]| span.contains(key) && own.contains(key);
        let mut next = own.end.clone().filter(|end| span.contains(end));
        let mut found = Vec::new();
        let mut bytes = 0;
        let mut revealed = self.table.forgotten;
        let entries = self.table.entries_from(&span.start);

        for (visited, entry) in entries.take_while(|entry| is_wanted(entry.key())).enumerate() {
            let key = entry.key();
            let row = entry.row();
            let (mut draft, written) = row.read(at);
            let outcome = (draft.run(&Action::Kind) != Outcome::Nil).then(|| draft.run(action));
            bytes += outcome.as_ref().map_or(0, |outcome| key.len() + OVERHEAD + outcome.bytes());

            if bytes > RESULT_BYTES_MAX && found.is_empty() {
                return Err(Refusal::TooLarge);
            }
            if found.len() == limit || visited == SCAN_ROWS_MAX || bytes > RESULT_BYTES_MAX {
                next = Some(key.to_vec());
                break;
            }

            revealed = revealed.max(written);
            found.extend(outcome.map(|outcome| (Key::copy_from_slice(key), outcome)));
        }

        // A pending write may create a key that has no row yet.
        let is_covered = |key: &[u8]| is_wanted(key) && next.as_deref().is_none_or(|end| key < end);
        let mut locks = self.locks.range::<[u8], _>(from).take_while(|(key, _)| is_covered(key));
        locks.try_for_each(|lock| check_lock(at, lock))?;
        Ok(Reply::Page(found, next, revealed))
    }
}
