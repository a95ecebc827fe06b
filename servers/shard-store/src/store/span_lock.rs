//! Transactions that lock a whole span: flushes, and scripts that list keys and write. Rule K15.
//!
//! They commit and are recovered like any other. Their home is the span's first key.

use core::pin::pin;
use core::time::Duration;

use futures::future::{join_all, select};
use paxos::sharding::clocks::Timestamp;
use paxos::sharding::placement::Span;
use paxos::types::cluster::GroupId;

use super::contention::SINGLE_WAIT_MAX;
use super::queue::Ticket;
use super::read::unexpected;
use super::write::Written;
use super::{Backoff, Session, Setback, Store};
use crate::environment::Environment;
use crate::error::StoreError;
use crate::key::Key;
use crate::op::Outcome;
use crate::shard::{Attempt, Command, Part, Refusal, Reply, SpanRequest, Verdict};

/// An attempt on a span counts as this much older than it is, which exceeds the life of a request.
/// Otherwise, on a busy store, one of the transactions in flight would always abort it.
const SENIORITY: Duration = Duration::from_secs(60);

/// A span in which only this attempt has locks. It may have been aborted, which its commit finds out.
#[derive(Debug)]
pub(super) struct LockedSpan {
    attempt: Attempt,
    /// The first key of each shard's part.
    anchors: Vec<Key>,
    /// The span has no version above this time.
    pub(super) at: Timestamp,
}

/// What all attempts on a span have in common.
#[derive(Clone, Copy, Debug)]
struct Wanted<'a> {
    span: &'a Span,
    clears: bool,
    asked_at: Timestamp,
    floor: Timestamp,
}

impl<E: Environment> Store<E> {
    /// Deletes all keys of a span in one transaction. It needs [`Environment::allows_span_locks`].
    pub async fn flush(&self, session: &mut Session, span: &Span) -> Result<(), StoreError> {
        let floor = session.floor;
        let work = async {
            let backoff = Backoff::new(&self.0.env);
            let _ticket = self.wait_for_span(span).await;
            let wanted = Wanted { span, clears: true, asked_at: self.0.env.now().latest, floor };

            let flush = |backoff| async move {
                let locked = self.try_lock_span(wanted, backoff).await?;
                self.try_commit_span(locked, &Part::default()).await
            };
            self.retry_with(backoff, flush).await
        };
        self.answer(session, StoreError::Unknown, work).await.map(drop)
    }

    /// Keeps all other writers out of a span, until [`Store::commit_span`] or [`Store::unlock_span`].
    /// A writer that has waited for a second aborts the attempt.
    pub(super) async fn lock_span(&self, span: &Span) -> Result<(LockedSpan, Ticket), StoreError> {
        let work = async {
            let backoff = Backoff::new(&self.0.env);
            let ticket = self.wait_for_span(span).await;
            let asked_at = self.0.env.now().latest;
            let wanted = Wanted { span, clears: false, asked_at, floor: Timestamp::ZERO };

            let locked = self.retry_with(backoff, |backoff| self.try_lock_span(wanted, backoff));
            Ok(((locked.await?, ticket), Timestamp::ZERO))
        };
        self.answer(&mut Session::default(), StoreError::Unavailable, work).await
    }

    /// Runs a transaction as the holder of a span. Only the caller can repeat what it has read under
    /// the lock, so any refusal is a [`StoreError::Conflict`].
    pub(super) async fn commit_span(
        &self,
        session: &mut Session,
        locked: LockedSpan,
        whole: &Part,
    ) -> Result<Vec<Outcome>, StoreError> {
        if let Err(error) = super::check_size(whole).and_then(|()| self.check_room(whole)) {
            self.unlock_span(locked);
            return Err(error);
        }

        let work = async {
            match self.try_commit_span(locked, whole).await {
                Ok(written) => Ok(written),
                Err(Setback::Retry(_)) => Ok((None, Timestamp::ZERO)),
                Err(Setback::Fail(error)) => Err(error),
            }
        };
        self.answer(session, StoreError::Unknown, work).await?.ok_or(StoreError::Conflict)
    }

    pub(super) fn unlock_span(&self, locked: LockedSpan) {
        self.resolve_later(&locked.attempt, Verdict::Aborted, locked.anchors);
    }

    /// Waits until no other request of this gateway contends for the span.
    async fn wait_for_span(&self, span: &Span) -> Ticket {
        let (ticket, started) = self.0.queue.enter([Key::copy_from_slice(&span.start)].iter());
        select(started, pin!(self.0.env.sleep(SINGLE_WAIT_MAX))).await;
        ticket
    }

    async fn try_commit_span(&self, locked: LockedSpan, whole: &Part) -> Result<Written, Setback> {
        let LockedSpan { attempt, anchors, at } = locked;
        let now = self.now().map_or(at, |now| now.latest.max(at));
        self.run_attempt(attempt, whole, anchors, now, None).await
    }

    async fn try_lock_span(
        &self,
        Wanted { span, clears, asked_at, floor }: Wanted<'_>,
        backoff: Backoff,
    ) -> Result<LockedSpan, Setback> {
        let now = self.now()?.latest.max(floor);
        let parts = self.divide(span)?;
        let anchors = parts.iter().map(|(_, part)| Key::copy_from_slice(&part.start)).collect();
        let home = Key::copy_from_slice(&span.start);
        let attempt = self.new_attempt(asked_at.before(SENIORITY), home, now);
        let mut locked = LockedSpan { attempt, anchors, at: now };

        // Contenders meet at the first shard, so that they do not each get some of the others.
        let (first, others) = parts.split_at(parts.len().min(1));
        for round in [first, others] {
            let locks = round.iter().map(|(group, span)| {
                let attempt = locked.attempt.clone();
                let request = SpanRequest { attempt, span: span.clone(), clears, asked_at, now };
                self.lock_part(*group, request, backoff)
            });
            // All are awaited, so that no lock arrives after the attempt has been resolved.
            let results = join_all(locks.collect::<Vec<_>>()).await;

            match results.into_iter().try_fold(locked.at, |highest, at| Ok(highest.max(at?))) {
                Ok(highest) => locked.at = highest,
                Err(setback) => {
                    self.unlock_span(locked);
                    return Err(setback);
                }
            }
        }
        Ok(locked)
    }

    /// Locks one shard's part, and returns its time once no other attempt has a lock in it.
    async fn lock_part(
        &self,
        group: GroupId,
        request: SpanRequest,
        backoff: Backoff,
    ) -> Result<Timestamp, Setback> {
        let id = request.attempt.id;
        loop {
            let reply = self.0.env.execute(group, Command::LockSpan(request.clone())).await;
            let holders = match reply.map_err(Setback::retry)? {
                Reply::Outcomes(_, at) => return Ok(at),
                Reply::Holders(holders) => holders,
                Reply::Refused(Refusal::Locked(anchor, holder)) => vec![(anchor, holder)],
                reply @ (Reply::Refused(_)
                | Reply::Done
                | Reply::Page(..)
                | Reply::Verdict(_)
                | Reply::Keys(_)) => return Err(unexpected(&reply)),
            };

            let wait = |(key, holder)| self.wait_for_lock(group, key, holder, Some(id), backoff);
            let waits: Vec<_> = holders.into_iter().map(wait).collect();
            join_all(waits).await.into_iter().collect::<Result<(), _>>()?;
        }
    }
}
