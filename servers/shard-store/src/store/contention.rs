//! Decides when a write makes its attempts, and which other writes share them. Rule K13.
//!
//! Writes that share keys first wait in the [gateway's queue](super::queue), so that each gateway
//! has one contender for a key. The contenders then wait in the shard's queue.

use core::pin::pin;
use core::time::Duration;
use std::collections::BTreeSet;
use std::sync::Arc;

use futures::channel::oneshot;
use futures::future::{join_all, select};
use paxos::sharding::clocks::Timestamp;
use paxos::types::cluster::GroupId;

use super::queue::{Member, Ticket};
use super::write::{Write, Written};
use super::{Backoff, REQUEST_TIMEOUT, Session, Setback, Store};
use crate::environment::Environment;
use crate::error::StoreError;
use crate::key::Key;
use crate::op::{Action, Op};
use crate::shard::{AttemptId, Command, Part, Query, Refusal, Reply};

/// A ticket runs out of turn after this time, because the one before it may need a shard that is
/// down. Single requests wait longer, since many of them can be in line.
const COMBINED_WAIT_MAX: Duration = Duration::from_secs(1);
pub(super) const SINGLE_WAIT_MAX: Duration = Duration::from_millis(2500);
/// After this time a combined transaction starts no new attempt, and its members try on their own.
const COMBINED_RETRY_MAX: Duration = Duration::from_millis(1500);

/// A session's place at the head of the queues of some keys.
#[derive(Debug)]
pub(super) struct Reservation {
    _ticket: Ticket,
    start: Timestamp,
    groups: BTreeSet<GroupId>,
}

/// Returns whether a transaction commits whatever its keys hold.
fn is_unconditional(whole: &Part) -> bool {
    whole.watched.is_empty() && !whole.ops.iter().any(|op| matches!(op.action, Action::Expect(..)))
}

impl<E: Environment> Store<E> {
    /// Waits for the session's turn to write these keys, and holds back other writers until its
    /// next write or [`Store::release`], for about a second at most. That makes a conflict between
    /// reading and writing them unlikely, but does not exclude it.
    pub async fn reserve(&self, session: &mut Session, keys: Vec<Key>) -> Result<(), StoreError> {
        self.release(session);
        let env = &self.0.env;
        let backoff = Backoff::new(env);
        let (ticket, started) = self.0.queue.enter(keys.iter());
        select(started, pin!(env.sleep(SINGLE_WAIT_MAX))).await;

        let id = AttemptId { start: env.now().latest, nonce: 0 };
        let watched = keys.into_iter().map(|key| (key, id.start)).collect();
        let parts = self.route(&Part { ops: Vec::new(), watched }).ok();
        let parts = parts.filter(|_| env.allows_current_reads()).unwrap_or_default();
        let groups = parts.iter().map(|(group, ..)| *group).collect();
        session.reservation =
            Some(Arc::new(Reservation { _ticket: ticket, start: id.start, groups }));

        let waits =
            parts.iter().map(|(group, part, _)| self.wait_in_queue(*group, id, part, backoff));
        select(join_all(waits.collect::<Vec<_>>()), pin!(env.sleep(REQUEST_TIMEOUT))).await;
        if env.elapsed() >= backoff.until {
            self.release(session);
            return Err(StoreError::Unavailable(Refusal::Queued.to_string()));
        }
        Ok(())
    }

    /// Ends the session's [reservation](Store::reserve), if it has one.
    pub fn release(&self, session: &mut Session) {
        if let Some(reservation) = session.reservation.take() {
            for group in &reservation.groups {
                self.send_later(*group, Command::LeaveQueue(reservation.start));
            }
        }
    }

    /// Runs a transaction that writes or watches, up to its commit wait.
    pub(super) async fn write(
        &self,
        whole: &Part,
        floor: Timestamp,
        reservation: Option<Arc<Reservation>>,
    ) -> Result<Written, StoreError> {
        let backoff = Backoff::new(&self.0.env);
        let write = Write::new(whole, self.0.env.now().latest, floor);
        if let Some(reservation) = reservation {
            return Box::pin(self.write_reserved(write, &reservation, backoff)).await;
        }

        // Within one shard it takes no locks, so it needs the queue only if it meets one.
        if self.only_owner(whole.keys()).is_some() {
            match self.try_write(Write { waits: false, ..write }, backoff).await {
                Ok(written) => return Ok(written),
                Err(Setback::Fail(error)) => return Err(error),
                Err(Setback::Retry(_)) => {}
            }
        }
        Box::pin(self.write_in_turn(write, backoff)).await
    }

    async fn write_now(&self, write: Write<'_>, backoff: Backoff) -> Result<Written, StoreError> {
        self.retry_with(backoff, |backoff| self.try_write(write, backoff)).await
    }

    async fn write_reserved(
        &self,
        write: Write<'_>,
        reservation: &Reservation,
        backoff: Backoff,
    ) -> Result<Written, StoreError> {
        let start = reservation.start;
        let written = self.write_now(Write { start, ..write }, backoff).await;

        // A shard that has run its part has removed the waiter itself.
        let has_committed = matches!(written, Ok((Some(_), _)));
        let owners: BTreeSet<_> =
            write.whole.keys().filter_map(|key| self.owner(key).ok()).collect();
        for group in
            reservation.groups.iter().filter(|group| !has_committed || !owners.contains(group))
        {
            self.send_later(*group, Command::LeaveQueue(start));
        }
        written
    }

    async fn write_in_turn(
        &self,
        write: Write<'_>,
        backoff: Backoff,
    ) -> Result<Written, StoreError> {
        let env = &self.0.env;
        let (ticket, started) = self.0.queue.enter(write.whole.keys());
        let Some(home) = &ticket.contended_key() else {
            return self.write_now(write, backoff).await;
        };

        if !is_unconditional(write.whole) {
            let left = backoff.until.saturating_sub(env.elapsed());
            select(started, pin!(env.sleep(SINGLE_WAIT_MAX.min(left)))).await;
            if let Some(at) = self.find_change(write.whole).await {
                return Ok((None, at));
            }
            return self.write_now(Write { home, start: env.now().latest, ..write }, backoff).await;
        }

        let (reply, replied) = oneshot::channel();
        let member = Member {
            ops: write.whole.ops.clone(),
            floor: write.floor,
            until: backoff.until,
            reply,
        };
        if let Some(ticket) = ticket.combine(member) {
            env.spawn(Box::pin(self.clone().write_combined(ticket, started)));
        }

        match replied.await.map_err(|_| StoreError::Unknown("the host is stopping".into()))? {
            Ok((outcomes, at)) => Ok((Some(outcomes), at)),
            Err(error @ StoreError::Unknown(_)) => Err(error),
            Err(error @ StoreError::Unavailable(_)) if env.elapsed() >= backoff.until => Err(error),
            // It had no effect, perhaps because of another member.
            Err(_) => self.write_now(write, backoff).await,
        }
    }

    /// Runs the operations of all of a ticket's members as one transaction, and answers each.
    async fn write_combined(self, ticket: Ticket, started: oneshot::Receiver<()>) {
        let env = &self.0.env;
        select(started, pin!(env.sleep(COMBINED_WAIT_MAX))).await;
        let members = ticket.take_members();
        let ops: Vec<Op> = members.iter().flat_map(|member| member.ops.clone()).collect();
        let whole = Part { ops, watched: Vec::new() };
        let floor = members.iter().map(|member| member.floor).fold(Timestamp::ZERO, Ord::max);
        let until = members.iter().map(|member| member.until).min().unwrap_or_default();
        let waits = Backoff { until, ..Backoff::new(env) };
        let retries = Backoff { until: until.min(env.elapsed() + COMBINED_RETRY_MAX), ..waits };

        // The home's keys are never locked, so the contended key makes the best home.
        let write = Write::new(&whole, env.now().latest, floor);
        let contended = ticket.contended_key();
        let write = Write { home: contended.as_ref().unwrap_or(write.home), ..write };
        let written = self.retry_with(retries, |_| self.try_write(write, waits)).await;
        drop(ticket);

        let mut written =
            written.and_then(|(all, at)| Ok((all.ok_or(StoreError::Conflict)?.into_iter(), at)));
        for member in members {
            let share = match &mut written {
                Ok((outcomes, at)) => Ok((outcomes.take(member.ops.len()).collect(), *at)),
                Err(error) => Err(error.clone()),
            };
            // The request may have timed out.
            let _ = member.reply.send(share);
        }
    }

    /// Returns the time of a change to a watched key, if a replica shows one. It needs no command.
    async fn find_change(&self, whole: &Part) -> Option<Timestamp> {
        let env = &self.0.env;
        let parts = self.route(whole).ok().filter(|_| env.allows_current_reads())?;
        for (group, part, _) in parts {
            if !part.watched.is_empty()
                && let Ok(Reply::Refused(Refusal::Changed(at))) =
                    env.query(group, &Query::Unchanged(part.watched)).await
            {
                return Some(at);
            }
        }
        None
    }

    /// Joins a shard's queue, and waits until no lock and no older waiter has one of a part's keys.
    pub(super) async fn wait_in_queue(
        &self,
        group: GroupId,
        id: AttemptId,
        part: &Part,
        backoff: Backoff,
    ) -> Result<(), Setback> {
        let env = &self.0.env;
        let start = id.start;
        let keys = Vec::from_iter(part.keys().cloned().collect::<BTreeSet<_>>());
        let join = Command::JoinQueue { start, keys: keys.clone(), now: self.now()?.latest };
        env.execute(group, join).await.map_err(Setback::retry)?;

        let began = env.elapsed();
        while env.elapsed() < backoff.until {
            let query = Query::Turn { start, keys: keys.clone(), now: env.now().latest };
            let reply = env.query(group, &query).await.map_err(Setback::retry)?;
            if let Reply::Refused(Refusal::Locked(key, holder)) = reply {
                self.wait_for_lock(group, key, holder, Some(id), backoff).await?;
            } else if let Reply::Refused(Refusal::Queued) = reply {
                backoff.poll(env, began).await;
            } else {
                return Ok(());
            }
        }
        Err(Setback::retry(Refusal::Queued))
    }
}
