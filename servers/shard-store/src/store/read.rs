//! Reads: of one shard's newest values, or of a snapshot that spans shards.

use core::time::Duration;

use futures::future::try_join_all;
use paxos::sharding::clocks::Timestamp;
use paxos::sharding::placement::Span;
use paxos::types::cluster::GroupId;

use super::expiry::take_deadline;
use super::snapshot::{Seen, newest};
use super::{Backoff, Page, Routed, Setback, Store, place};
use crate::environment::Environment;
use crate::error::StoreError;
use crate::op::{Action, Outcome};
use crate::shard::{Part, Query, Refusal, Reply};

/// A page of a scan spans at most this many shards.
const SCAN_SHARDS_MAX: usize = 32;
/// Stale reads use multiples of this time, so that one `Advance` serves many of them.
const STALE_STEP: Duration = Duration::from_secs(1);

impl<E: Environment> Store<E> {
    pub(super) async fn try_read(
        &self,
        whole: &Part,
        floor: Timestamp,
        is_stale: bool,
        are_separate: bool,
        backoff: Backoff,
    ) -> Result<(Vec<Outcome>, Timestamp), Setback> {
        let now = self.now()?.latest;
        let parts = self.route(whole)?;
        // The older snapshot may be gone, as after a split.
        let is_stale = is_stale && !backoff.is_retry;

        if let [(group, part, _)] = &parts[..]
            && !is_stale
            && let Some(found) = self.read_current(*group, part).await?
        {
            return Ok(found);
        }

        if are_separate
            && parts.len() > 1
            && !is_stale
            && self.0.env.allows_current_reads()
            && let Some(found) = Box::pin(self.read_unchanged(&parts)).await?
        {
            return Ok(found);
        }

        let read = |at| self.read_parts(&parts, at, backoff);
        if !is_stale && whole.ops.len() > 1 {
            let groups: Vec<_> = parts.iter().map(|(group, ..)| *group).collect();
            return Box::pin(self.read_snapshot(&groups, floor, backoff, read)).await;
        }

        let excess = Duration::from_micros(now.micros() % STALE_STEP.as_micros() as u64);
        let (all, seen) = read(floor.max(if is_stale { now.before(excess) } else { now })).await?;
        Ok((all, newest(&seen)))
    }

    /// Reads one shard without a command. Returns `None` if the read needs a timestamp. Rule K7.
    pub(super) async fn read_current(
        &self,
        group: GroupId,
        part: &Part,
    ) -> Result<Option<(Vec<Outcome>, Timestamp)>, Setback> {
        let env = &self.0.env;
        if !env.allows_current_reads() {
            return Ok(None);
        }

        match env.query_current(group, Query::Newest(part.ops.clone())).await {
            Ok(Reply::Outcomes(outcomes, written)) => Ok(Some((outcomes, written))),
            // With a timestamp it waits only for earlier locks, so a busy key cannot starve it.
            Ok(Reply::Refused(Refusal::Locked(..))) => Ok(None),
            Ok(reply) => Err(unexpected(&reply)),
            Err(failure) => Err(Setback::retry(failure)),
        }
    }

    /// Returns the time of a watch, once its keys can get no more versions up to then. Rule K9.
    /// Also returns whether any of them is overdue.
    pub(super) async fn try_watch(
        &self,
        whole: &Part,
        floor: Timestamp,
        backoff: Backoff,
    ) -> Result<((Timestamp, bool), Timestamp), Setback> {
        let since = self.now()?.latest.max(floor);
        let (mut outcomes, _) = self.read_parts(&self.route(whole)?, since, backoff).await?;
        let has_overdue =
            outcomes.iter_mut().filter_map(take_deadline).any(|at| at < since.micros() / 1000);
        Ok(((since, has_overdue), since))
    }

    async fn read_parts(
        &self,
        parts: &[Routed],
        at: Timestamp,
        backoff: Backoff,
    ) -> Result<(Vec<Outcome>, Seen), Setback> {
        let reads = parts.iter().map(|(group, part, _)| async move {
            self.read_shard(*group, &Query::Read(at, part.ops.clone()), at, backoff).await
        });
        let replies = try_join_all(reads.collect::<Vec<_>>()).await?;

        let mut all = vec![Outcome::Nil; parts.iter().map(|(_, part, _)| part.ops.len()).sum()];
        let mut seen = Seen::new();
        for ((group, _, positions), reply) in parts.iter().zip(replies) {
            let Reply::Outcomes(outcomes, written) = reply else { return Err(unexpected(&reply)) };
            place(&mut all, positions, outcomes);
            seen.push((*group, written));
        }
        Ok((all, seen))
    }

    pub(super) async fn try_scan(
        &self,
        span: &Span,
        limit: usize,
        action: &Action,
        floor: Timestamp,
        backoff: Backoff,
    ) -> Result<(Page, Timestamp), Setback> {
        let overlaps = |owned: &Span| owned.contains(&span.start) || span.contains(&owned.start);
        let groups: Vec<_> = (self.map().shards())
            .filter_map(|(group, owned)| overlaps(&owned).then_some(group))
            .take(SCAN_SHARDS_MAX)
            .collect();

        let read = |at| self.read_page(span, limit, action, at, backoff);
        self.read_snapshot(&groups, floor, backoff, read).await
    }

    pub(super) async fn read_page(
        &self,
        span: &Span,
        limit: usize,
        action: &Action,
        at: Timestamp,
        backoff: Backoff,
    ) -> Result<(Page, Seen), Setback> {
        let mut seen = Seen::new();
        let next = Some(span.start.clone()).filter(|start| span.contains(start));
        let mut page = Page { entries: Vec::new(), next };
        for _ in 0..SCAN_SHARDS_MAX {
            let Some(start) = page.next.take_if(|_| page.entries.len() < limit) else { break };
            let group = self.owner(&start)?;
            let rest = Span { start, end: span.end.clone() };
            let query = Query::Scan(at, rest, limit - page.entries.len(), action.clone());
            let reply = self.read_shard(group, &query, at, backoff).await?;
            let Reply::Page(entries, next, written) = reply else { return Err(unexpected(&reply)) };
            page.entries.extend(entries);
            page.next = next;
            seen.push((group, written));

            if page.next.as_ref().is_some_and(|next| self.owner(next).ok() == Some(group)) {
                break;
            }
        }
        Ok((page, seen))
    }

    /// Asks a replica until its snapshot at `at` is final.
    pub(super) async fn read_shard(
        &self,
        group: GroupId,
        query: &Query,
        at: Timestamp,
        mut backoff: Backoff,
    ) -> Result<Reply, Setback> {
        let env = &self.0.env;
        let mut has_advanced = false;
        loop {
            let reply = env.query(group, query).await.map_err(Setback::retry)?;
            if let Reply::Refused(Refusal::Behind) = reply {
                if has_advanced && !backoff.pause(env).await {
                    return Err(Setback::retry(Refusal::Behind));
                }
                self.advance(group, at).await.map_err(Setback::retry)?;
                has_advanced = true;
            } else if let Reply::Refused(Refusal::Locked(key, holder)) = reply {
                self.wait_for_lock(group, key, holder, None, backoff).await?;
            } else {
                return Ok(reply);
            }
        }
    }
}

/// Classifies a reply that is not the successful one.
pub(super) fn unexpected(reply: &Reply) -> Setback {
    match reply {
        Reply::Refused(Refusal::TooLarge) => Setback::Fail(StoreError::TooLarge),
        Reply::Refused(refusal) => Setback::retry(refusal),
        Reply::Done
        | Reply::Outcomes(..)
        | Reply::Page(..)
        | Reply::Verdict(_)
        | Reply::Keys(_)
        | Reply::Holders(_) => {
            Setback::Fail(StoreError::Unknown("a shard's reply does not fit the request".into()))
        }
    }
}
