//! Reads of a snapshot that spans shards.

use core::time::Duration;

use futures::future::try_join_all;
use paxos::GroupId;
use paxos::placement::Span;
use paxos::time::Timestamp;

use super::{Backoff, Page, Setback, Store, place};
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
        (floor, is_stale): (Timestamp, bool),
        backoff: Backoff,
    ) -> Result<(Vec<Outcome>, Timestamp), Setback> {
        let now = self.now()?.latest;
        let excess = Duration::from_micros(now.micros() % STALE_STEP.as_micros() as u64);
        // The older snapshot may be gone, as after a split.
        let at = floor.max(if is_stale && !backoff.is_retry { now.before(excess) } else { now });
        let reads = self.route(whole)?.into_iter().map(|(group, part, positions)| async move {
            let reply = self.read_shard(group, &Query::Read(at, part.ops), at, backoff).await?;
            Ok((reply, positions))
        });
        let (mut all, mut revealed) = (vec![Outcome::Nil; whole.ops.len()], Timestamp::ZERO);
        for (reply, positions) in try_join_all(reads.collect::<Vec<_>>()).await? {
            let Reply::Outcomes(outcomes, written) = reply else { return Err(unexpected(&reply)) };
            place(&mut all, &positions, outcomes);
            revealed = revealed.max(written);
        }
        Ok((all, revealed))
    }

    pub(super) async fn try_scan(
        &self,
        (span, limit, action): (&Span, usize, &Action),
        floor: Timestamp,
        backoff: Backoff,
    ) -> Result<(Page, Timestamp), Setback> {
        let (at, mut revealed) = (self.now()?.latest.max(floor), Timestamp::ZERO);
        let next = Some(span.start.clone()).filter(|start| span.contains(start));
        let mut page = Page { entries: Vec::new(), next };
        for _ in 0..SCAN_SHARDS_MAX {
            let Some(start) = page.next.take_if(|_| page.entries.len() < limit) else { break };
            let (group, rest) = (self.owner(&start)?, Span { start, end: span.end.clone() });
            let query = Query::Scan(at, rest, limit - page.entries.len(), action.clone());
            let reply = self.read_shard(group, &query, at, backoff).await?;
            let Reply::Page(entries, next, written) = reply else { return Err(unexpected(&reply)) };
            page.entries.extend(entries);
            (page.next, revealed) = (next, revealed.max(written));
            if page.next.as_ref().is_some_and(|next| self.owner(next).ok() == Some(group)) {
                break;
            }
        }
        Ok((page, revealed))
    }

    /// Asks a replica until its snapshot at `at` is final.
    async fn read_shard(
        &self,
        group: GroupId,
        query: &Query,
        at: Timestamp,
        mut backoff: Backoff,
    ) -> Result<Reply, Setback> {
        let (env, mut has_advanced) = (&self.0.env, false);
        loop {
            let reply = env.query(group, query).await.map_err(Setback::retry)?;
            if let Reply::Refused(Refusal::Behind) = reply {
                if has_advanced && !backoff.pause(env).await {
                    return Err(Setback::retry(Refusal::Behind));
                }
                self.advance(group, at).await.map_err(Setback::retry)?;
                has_advanced = true;
            } else if let Reply::Refused(Refusal::Locked(key, holder)) = reply {
                self.wait_for_lock(group, (key, holder), None, backoff).await?;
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
        | Reply::Keys(_) => {
            Setback::Fail(StoreError::Unknown("a shard's reply does not fit the request".into()))
        }
    }
}
