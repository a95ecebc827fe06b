//! Releases locks: after a decision, for an older transaction, or after their gateway has died.
//!
//! All three ask the attempt's home for its verdict and carry that out, which is always safe.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use futures::future::join_all;
use futures::{StreamExt as _, stream};
use paxos::types::cluster::GroupId;

use super::read::unexpected;
use super::{Backoff, Setback, Store};
use crate::environment::Environment;
use crate::error::StoreError;
use crate::key::Key;
use crate::shard::{
    Attempt, AttemptId, Command, Query, Refusal, Reply, Shard, Unresolved, Verdict,
};

/// A request aborts any holder that it has waited for this long.
const PATIENCE: Duration = Duration::from_secs(1);
/// A leader recovers the attempts that it finds in two consecutive sweeps.
const SWEEP_INTERVAL: Duration = Duration::from_millis(1500);
/// How long a replaced version stays while memory or disk space is scarce.
const SHORT_RETENTION: Duration = Duration::from_millis(500);
const RECOVERIES_MAX: usize = 256;
/// The time between reports of finished attempts, and the most attempts in one command.
const FINISH_INTERVAL: Duration = Duration::from_millis(200);
const FINISHED_MAX: usize = 4096;

impl<E: Environment> Store<E> {
    /// Recovers abandoned transactions and collects garbage, until it is dropped.
    pub async fn maintain(self) {
        let env = &self.0.env;
        let sweep = async {
            let mut seen = BTreeSet::new();
            loop {
                env.sleep(SWEEP_INTERVAL).await;
                seen = self.sweep(&seen);
            }
        };

        let finish = async {
            loop {
                env.sleep(FINISH_INTERVAL).await;
                self.report_finished();
            }
        };
        futures::future::join3(sweep, finish, self.sweep_expired()).await;
    }

    /// Waits until `holder` has left `key`. By wound-wait, a `waiter` aborts a younger holder.
    pub(super) async fn wait_for_lock(
        &self,
        group: GroupId,
        key: Key,
        holder: Attempt,
        waiter: Option<AttemptId>,
        backoff: Backoff,
    ) -> Result<(), Setback> {
        let env = &self.0.env;
        let is_older = waiter.is_some_and(|id| id < holder.id);
        let began = env.elapsed();
        let query = Query::Unlocked(key.clone());
        while backoff.poll(env, began).await {
            let reply = env.query(group, &query).await.map_err(Setback::retry)?;
            if !matches!(reply, Reply::Refused(Refusal::Locked(_, now)) if now.id == holder.id) {
                return Ok(());
            }
            if is_older || env.elapsed() > began + PATIENCE {
                let verdict = self.try_abort(&holder).await?;
                let held = env.query(group, &Query::LockedBy(holder.id)).await;
                let Ok(Reply::Keys(keys)) = held else { continue };
                return self.try_resolve(holder.id, verdict, &keys).await;
            }
        }
        Err(Setback::retry(Refusal::Locked(key, holder)))
    }

    /// Aborts an attempt unless it has committed, and returns its verdict.
    pub(super) async fn abort(&self, attempt: &Attempt) -> Result<Verdict, StoreError> {
        self.retry(|_| self.try_abort(attempt)).await
    }

    async fn try_abort(&self, attempt: &Attempt) -> Result<Verdict, Setback> {
        let asked = self.0.env.execute(self.owner(&attempt.home)?, Command::Abort(attempt.clone()));
        let reply = asked.await.map_err(Setback::retry)?;
        if let Reply::Verdict(verdict) = reply { Ok(verdict) } else { Err(unexpected(&reply)) }
    }

    /// Releases all of an attempt's locks in the background. If that fails, a sweep does it.
    pub(super) fn resolve_later(&self, attempt: &Attempt, verdict: Verdict, keys: Vec<Key>) {
        if keys.is_empty() {
            return;
        }

        let store = self.clone();
        let home = attempt.home.clone();
        let id = attempt.id;
        self.0.env.spawn(Box::pin(async move {
            let resolved = store.retry(|_| store.try_resolve(id, verdict, &keys)).await;
            if resolved.is_ok() && matches!(verdict, Verdict::Committed(_)) {
                store.0.finished.lock().push((home, id));
            }
        }));
    }

    async fn try_resolve(
        &self,
        id: AttemptId,
        verdict: Verdict,
        keys: &[Key],
    ) -> Result<(), Setback> {
        let mut parts = BTreeMap::<_, Vec<_>>::new();
        for key in keys {
            parts.entry(self.owner(key)?).or_default().push(key.clone());
        }

        let resolves = parts.into_iter().map(|(group, keys)| async move {
            let reply = self.0.env.execute(group, Command::Resolve(id, verdict, keys)).await;
            let reply = reply.map_err(Setback::retry)?;
            if matches!(reply, Reply::Done) { Ok(()) } else { Err(unexpected(&reply)) }
        });
        join_all(resolves.collect::<Vec<_>>()).await.into_iter().collect()
    }

    /// Tells the homes of finished attempts. If that is lost, a sweep finishes them again.
    fn report_finished(&self) {
        let mut homes = BTreeMap::<_, Vec<_>>::new();
        let finished = mem::take(&mut *self.0.finished.lock());
        for (home, id) in finished {
            if let Ok(group) = self.owner(&home) {
                homes.entry(group).or_default().push(id);
            }
        }

        for (group, ids) in homes {
            for ids in ids.chunks(FINISHED_MAX) {
                self.send_later(group, Command::Finish(ids.to_vec()));
            }
        }
    }

    pub(super) fn send_later(&self, group: GroupId, command: Command) {
        let store = self.clone();
        self.0.env.spawn(Box::pin(async move { drop(store.0.env.execute(group, command).await) }));
    }

    /// Looks at the shards that this host leads, and returns their unresolved attempts.
    fn sweep(&self, seen: &BTreeSet<AttemptId>) -> BTreeSet<AttemptId> {
        let env = &self.0.env;
        let is_space_scarce = env.is_disk_low() || env.is_memory_filling();
        let mut found = BTreeSet::new();
        for (group, _) in self.map().shards().filter(|(group, _)| env.leads(*group)) {
            if let Ok(now) = env.checked_now()
                && env.inspect(group, |shard| shard.has_garbage(now.earliest)) == Some(true)
            {
                self.send_later(group, Command::Advance(now.earliest));
            }

            if is_space_scarce && env.allows_current_reads() {
                let through = env.now().earliest.before(SHORT_RETENTION);
                if env.inspect(group, |shard| shard.can_prune(through)) == Some(true) {
                    self.send_later(group, Command::Prune(through));
                }
            }

            let mut unresolved = env.inspect(group, Shard::unresolved).unwrap_or_default();
            found.extend(unresolved.iter().map(|of| of.attempt.id));
            unresolved.retain(|of| seen.contains(&of.attempt.id));

            if !unresolved.is_empty() {
                let store = self.clone();
                let recover = move |unresolved| store.clone().recover(unresolved);
                env.spawn(Box::pin(
                    stream::iter(unresolved).for_each_concurrent(RECOVERIES_MAX, recover),
                ));
            }
        }
        found
    }

    /// Tries once to release an abandoned attempt's locks. The next sweep tries again.
    async fn recover(self, Unresolved { attempt, keys, is_home }: Unresolved) {
        if let Ok(verdict) = self.try_abort(&attempt).await
            && self.try_resolve(attempt.id, verdict, &keys).await.is_ok()
            && is_home
        {
            self.0.finished.lock().push((attempt.home, attempt.id));
        }
    }
}
