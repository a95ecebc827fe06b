//! Requests that concern whole shards, and cost one query or command for each.

use core::time::Duration;

use futures::future::{join_all, try_join_all};
use paxos::sharding::clocks::Timestamp;
use paxos::sharding::placement::Span;
use paxos::types::cluster::GroupId;

use super::read::unexpected;
use super::{Backoff, Session, Setback, Store};
use crate::environment::Environment;
use crate::error::StoreError;
use crate::key::Database;
use crate::op::Outcome;
use crate::shard::{Command, Query, Reply};

/// A shard whose clock is further ahead of the hosts' is reported. Snapshots lead by less.
pub(crate) const AHEAD_MAX: Duration = Duration::from_secs(3);
/// A skip must leave about ten years of timestamps.
const TIME_LEFT_MIN: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

impl<E: Environment> Store<E> {
    /// Counts a database's keys, or returns `None` below level 1. The count reflects every write
    /// that has been answered, but it is not a snapshot: it may include part of a concurrent one.
    pub async fn count(
        &self,
        session: &mut Session,
        database: Database,
    ) -> Result<Option<i64>, StoreError> {
        if !self.0.env.allows_current_reads() {
            return Ok(None);
        }

        let floor = session.floor;
        let work = self.retry(|backoff| self.try_count(database, floor, backoff));
        self.answer(session, StoreError::Unavailable, work).await.map(Some)
    }

    async fn try_count(
        &self,
        database: Database,
        floor: Timestamp,
        backoff: Backoff,
    ) -> Result<(i64, Timestamp), Setback> {
        let at = self.now()?.latest.max(floor);
        let counts = self.divide(&database.span())?.into_iter().map(|(group, span)| async move {
            let reply = self.read_shard(group, &Query::Count(at, span), at, backoff).await?;
            if let Reply::Outcomes(outcomes, clock) = &reply
                && let [Outcome::Integer(count)] = outcomes[..]
            {
                return Ok((count, *clock));
            }
            Err(unexpected(&reply))
        });

        let counts = try_join_all(counts.collect::<Vec<_>>()).await?;
        let revealed = counts.iter().map(|(_, clock)| *clock).fold(at, Ord::max);
        Ok((counts.iter().map(|(count, _)| count).sum(), revealed))
    }

    /// Deletes the keys of a span that can be deleted a shard at a time. It leaves locked keys,
    /// those of a shard that refuses, and below level 1 all of them: scan for the rest. Rule K15.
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
    fn divide(&self, span: &Span) -> Result<Vec<(GroupId, Span)>, Setback> {
        self.owner(&span.start)?;
        let part = |(group, owned): (GroupId, Span)| {
            let start = owned.start.max(span.start.clone());
            let part = Span { start, end: owned.end.into_iter().chain(span.end.clone()).min() };
            part.contains(&part.start).then_some((group, part))
        };
        Ok(self.map().shards().filter_map(part).collect())
    }
}
