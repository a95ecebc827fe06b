//! Requests that concern whole shards, and cost one query or command for each.

use core::time::Duration;

use futures::future::{join_all, try_join_all};
use paxos::sharding::clocks::Timestamp;
use paxos::sharding::placement::Span;
use paxos::types::cluster::GroupId;

use super::read::unexpected;
use super::snapshot::{Seen, newest};
use super::{Backoff, Page, Session, Setback, Store};
use crate::environment::Environment;
use crate::error::StoreError;
use crate::op::{Action, Outcome};
use crate::shard::{Command, Query, Reply};

/// A shard whose clock is further ahead of the hosts' is reported. Snapshots lead by less.
pub(crate) const AHEAD_MAX: Duration = Duration::from_secs(3);
/// A skip must leave about ten years of timestamps.
const TIME_LEFT_MIN: Duration = Duration::from_hours(10 * 365 * 24);

/// One state of a span, which [`Store::scan_at`] reads in any number of pages.
#[derive(Clone, Copy, Debug)]
pub struct Snapshot {
    pub(super) at: Timestamp,
    /// Keys whose deadlines are before this millisecond are left out.
    pub(super) millis: u64,
    /// The number of its keys, including expired ones that are not deleted yet.
    pub keys: i64,
}

impl<E: Environment> Store<E> {
    /// Fixes the state of a span within one database. Rule K8 then holds for all of its pages,
    /// however long they take, because its shards accept no more versions up to its time.
    pub async fn snapshot(
        &self,
        session: &mut Session,
        span: &Span,
    ) -> Result<Snapshot, StoreError> {
        let floor = session.floor;
        let millis = self.millis();
        let work = self.retry(|backoff| async move {
            let parts = self.divide(span)?;
            let groups: Vec<_> = parts.iter().map(|(group, _)| *group).collect();
            let count = |at| self.count(&parts, at, backoff);
            self.read_snapshot(&groups, floor, backoff, count).await
        });
        let (at, keys) = self.answer(session, StoreError::Unavailable, work).await?;
        Ok(Snapshot { at, millis, keys })
    }

    async fn count(
        &self,
        parts: &[(GroupId, Span)],
        at: Timestamp,
        backoff: Backoff,
    ) -> Result<((Timestamp, i64), Seen), Setback> {
        let counts = parts.iter().map(|(group, span)| async move {
            let reply =
                self.read_shard(*group, &Query::Count(at, span.clone()), at, backoff).await?;
            if let Reply::Outcomes(outcomes, written) = &reply
                && let [Outcome::Integer(count)] = outcomes[..]
            {
                return Ok((count, (*group, *written)));
            }
            Err(unexpected(&reply))
        });

        let (counts, seen): (Vec<_>, Seen) =
            try_join_all(counts.collect::<Vec<_>>()).await?.into_iter().unzip();
        Ok(((at, counts.iter().sum()), seen))
    }

    /// Like [`Store::scan`], for a part of a snapshot's span. It fails once a shard has dropped
    /// the versions that the snapshot needs.
    pub async fn scan_at(
        &self,
        session: &mut Session,
        snapshot: Snapshot,
        span: &Span,
        limit: usize,
        action: &Action,
    ) -> Result<Page, StoreError> {
        let work = self.retry(|backoff| async move {
            let (page, seen) = self.read_page(span, limit, action, snapshot.at, backoff).await?;
            Ok((page, newest(&seen)))
        });
        let mut page = self.answer(session, StoreError::Unavailable, work).await?;
        self.drop_expired(session, &mut page, snapshot.millis).await.map(|()| page)
    }

    /// Stands in for [`Store::flush`] below level 2, and deletes a shard at a time. It leaves locked
    /// keys, those of a shard that refuses, and below level 1 all of them: scan for the rest.
    pub async fn clear(&self, session: &mut Session, span: &Span) -> Result<(), StoreError> {
        if !self.0.env.allows_current_reads() {
            return Ok(());
        }

        let floor = session.floor;
        let work = self.retry(|_| self.try_clear(span, floor));
        self.answer(session, StoreError::Unknown, work).await
    }

    async fn try_clear(&self, span: &Span, floor: Timestamp) -> Result<((), Timestamp), Setback> {
        let now = self.now()?.latest.max(floor);
        let clear = |(group, span)| self.0.env.execute(group, Command::Clear(span, now));
        let clears: Vec<_> = self.divide(span)?.into_iter().map(clear).collect();

        let mut revealed = Timestamp::ZERO;
        for reply in join_all(clears).await {
            match reply {
                Ok(Reply::Outcomes(_, at)) => revealed = revealed.max(at),
                Err(failure) if failure.is_unknown => {
                    return Err(Setback::Fail(StoreError::Unknown(failure.reason)));
                }
                Ok(_) | Err(_) => {}
            }
        }
        Ok(((), revealed))
    }

    /// Moves the store's time forward to the clocks of shards that are far ahead, for good, so that
    /// they serve again. Keys expire as if that time had passed. Returns by how much. Rule K16.
    pub async fn skip_time(&self) -> Result<Duration, StoreError> {
        if !self.0.env.allows_current_reads() {
            let reason = "skipping time needs level 1: finish the upgrade of all hosts first";
            return Err(StoreError::Unavailable(reason.into()));
        }
        self.retry(|_| self.try_skip_time()).await
    }

    async fn try_skip_time(&self) -> Result<Duration, Setback> {
        let env = &self.0.env;
        let shards = self.divide(&Span::default())?;
        let clocks: Vec<_> =
            shards.iter().map(|(group, _)| env.query(*group, &Query::Clock)).collect();
        let mut highest = Timestamp::ZERO;
        for reply in join_all(clocks).await {
            let reply = reply.map_err(Setback::retry)?;
            let Reply::Outcomes(_, clock) = reply else { return Err(unexpected(&reply)) };
            highest = highest.max(clock);
        }

        // In this order, a concurrent skip can only make the sum smaller.
        let skipped = env.skipped();
        let ahead = Duration::from_secs(highest.since(self.now()?.latest).as_secs());
        if ahead < AHEAD_MAX {
            return Ok(Duration::ZERO);
        }
        if highest.after(TIME_LEFT_MIN).since(highest) < TIME_LEFT_MIN {
            let reason =
                "a shard's clock is too near the year 2112, when timestamps end: restore a backup";
            return Err(Setback::Fail(StoreError::Unavailable(reason.into())));
        }

        let skip = Command::Skip(skipped + ahead, highest);
        let skips: Vec<_> =
            shards.iter().map(|(group, _)| env.execute(*group, skip.clone())).collect();
        let outcome = join_all(skips).await.into_iter().try_for_each(|reply| reply.map(drop));
        outcome.map_err(|failure| Setback::Fail(StoreError::Unknown(failure.reason)))?;
        Ok(ahead)
    }

    /// Returns each shard's part of a span.
    pub(super) fn divide(&self, span: &Span) -> Result<Vec<(GroupId, Span)>, Setback> {
        self.owner(&span.start)?;
        let part = |(group, owned): (GroupId, Span)| {
            let start = owned.start.max(span.start.clone());
            let part = Span { start, end: owned.end.into_iter().chain(span.end.clone()).min() };
            part.contains(&part.start).then_some((group, part))
        };
        Ok(self.map().shards().filter_map(part).collect())
    }
}
