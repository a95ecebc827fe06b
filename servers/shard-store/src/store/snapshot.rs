//! Chooses the time of a snapshot so that it agrees with current reads. Rule K8.
//!
//! A delayed write can commit after its timestamp. A current read may have missed it meanwhile, so
//! a snapshot must not show it as if it had been there all along.

use core::time::Duration;
use std::collections::BTreeMap;

use futures::future::join_all;
use paxos::sharding::clocks::Timestamp;
use paxos::types::cluster::GroupId;

use super::{Backoff, Setback, Store};
use crate::environment::Environment;
use crate::shard::{Query, Reply};

/// How far the second try's time may be in the future. The limit grows fourfold with each try.
/// Writes to the same shards are not answered before that time.
const LEAD_FIRST_MAX: Duration = Duration::from_millis(16);
const LEAD_MAX: Duration = Duration::from_secs(1);

/// The timestamp of the newest version that a read saw on each shard.
pub(super) type Seen = Vec<(GroupId, Timestamp)>;

/// Returns the highest timestamp that a read reveals.
pub(super) fn newest(seen: &Seen) -> Timestamp {
    seen.iter().map(|(_, written)| *written).max().unwrap_or(Timestamp::ZERO)
}

impl<E: Environment> Store<E> {
    /// Repeats `read` until all that it saw had committed by the time that it was given. `groups`
    /// are the shards that it is expected to visit.
    pub(super) async fn read_snapshot<T, F>(
        &self,
        groups: &[GroupId],
        floor: Timestamp,
        backoff: Backoff,
        read: impl Fn(Timestamp) -> F,
    ) -> Result<(T, Timestamp), Setback>
    where
        F: Future<Output = Result<(T, Seen), Setback>>,
    {
        let env = &self.0.env;
        let mut lead = Duration::ZERO;
        let mut lead_max = LEAD_FIRST_MAX;

        while env.elapsed() < backoff.until {
            let settled = self.settled(groups).await;
            let began = env.elapsed();
            let at = self.now()?.latest.max(floor).after(lead);
            let (result, seen) = read(at).await?;

            let was_settled = seen.iter().all(|(group, written)| {
                *written <= settled.get(group).copied().unwrap_or(Timestamp::ZERO)
            });
            if was_settled || self.now()?.latest <= at {
                return Ok((result, newest(&seen)));
            }

            lead = (env.elapsed().saturating_sub(began) * 2).min(lead_max);
            lead_max = (lead_max * 4).min(LEAD_MAX);
        }
        Err(Setback::retry("the keys keep changing, and their shards answer too slowly"))
    }

    /// Returns the answers to [`Query::Settled`]. A group that fails to answer is left out.
    async fn settled(&self, groups: &[GroupId]) -> BTreeMap<GroupId, Timestamp> {
        let asked = groups.iter().map(|&group| async move {
            let reply = self.0.env.query(group, &Query::Settled).await;
            if let Ok(Reply::Outcomes(_, settled)) = reply { Some((group, settled)) } else { None }
        });
        join_all(asked.collect::<Vec<_>>()).await.into_iter().flatten().collect()
    }
}
