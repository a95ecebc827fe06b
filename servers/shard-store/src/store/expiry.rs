//! Expiry, and the other operations of level 1.
//!
//! A key expires when a transaction finds its deadline passed and deletes it. A read that meets such
//! a key runs again as a transaction, and each shard's leader sweeps the keys that nobody reads.
//! So expiry is ordered like any other write, and the commit wait keeps it from showing early.

use core::time::Duration;
use std::collections::BTreeSet;
use std::mem;

use futures::future::join_all;
use paxos::types::cluster::GroupId;
use resp_server::expiry::Expiry;

use super::{Backoff, Page, Session, Setback, Store};
use crate::environment::Environment;
use crate::error::StoreError;
use crate::key::Key;
use crate::op::{Action, Op, Outcome};
use crate::shard::{Part, Query, Reply};

const SWEEP_INTERVAL: Duration = Duration::from_millis(250);
/// The most keys that a shard frees between two looks at the others.
const SWEEP_KEYS_MAX: usize = 4096;
/// The size of the keys in one transaction that deletes them.
const DELETION_BYTES_MAX: usize = 128 << 10;

/// Takes the deadline off a query's outcome, and returns it.
pub(super) fn take_deadline(outcome: &mut Outcome) -> Option<u64> {
    let Outcome::Expiring(deadline, inner) = outcome else { return None };
    let deadline = *deadline;
    *outcome = mem::replace(inner, Outcome::Nil);
    Some(deadline)
}

/// Converts the outcome of [`Action::Deadline`], or of the `Kind` that stood in for it, to a date.
pub(super) fn as_date(outcome: &Outcome, skipped: i64) -> Outcome {
    if let Outcome::Integer(deadline) = *outcome {
        return Outcome::Integer(if deadline < 0 { deadline } else { (deadline - skipped).max(0) });
    }
    Outcome::Integer(if *outcome == Outcome::Nil { -2 } else { -1 })
}

fn look_at(keys: impl Iterator<Item = Key>) -> Part {
    Part { ops: keys.map(|key| Op { key, action: Action::Kind }).collect(), watched: Vec::new() }
}

impl<E: Environment> Store<E> {
    /// Returns the latest possible date, in milliseconds since 1970.
    pub fn date(&self) -> u64 {
        self.millis().saturating_add_signed(-self.skipped_millis())
    }

    /// Returns the latest possible time on the shards' clocks, in milliseconds.
    pub(super) fn millis(&self) -> u64 {
        self.0.env.now().latest.micros() / 1000
    }

    pub(super) fn skipped_millis(&self) -> i64 {
        self.0.env.skipped().as_millis() as i64
    }

    /// Returns the time in milliseconds, once the other hosts' clocks confirm this one.
    pub(super) async fn checked_millis(&self) -> Result<u64, StoreError> {
        let now = self.retry(|_| async { self.now() }).await?;
        Ok(now.latest.micros() / 1000)
    }

    /// Returns whether some replica, which may lag, has a list under this key. It needs no quorum.
    pub async fn may_have_list(&self, key: &Key) -> bool {
        let Ok(group) = self.owner(key) else { return false };
        let query = Query::Newest(vec![Op { key: key.clone(), action: Action::ListLength }]);
        let Ok(Reply::Outcomes(mut outcomes, _)) = self.0.env.query(group, &query).await else {
            return false;
        };
        outcomes.iter_mut().any(|outcome| {
            take_deadline(outcome);
            matches!(outcome, Outcome::Integer(1..))
        })
    }

    /// Runs a client's request, whose absolute times are dates.
    pub(super) async fn run(
        &self,
        session: &mut Session,
        mut whole: Part,
        are_separate: bool,
    ) -> Result<Vec<Outcome>, StoreError> {
        let mut deadlines = Vec::new();
        for (position, op) in whole.ops.iter_mut().enumerate() {
            deadlines.extend((op.action == Action::Deadline).then_some(position));
            if let Some(Expiry::At(date)) = op.action.expiry_mut() {
                // A host that starts learns the skipped time when it compares clocks.
                Box::pin(self.checked_millis()).await?;
                *date = date.saturating_add(self.skipped_millis());
            }
        }

        let needs_level = whole.ops.iter().any(|op| op.level() > 0);
        let mut outcomes = if needs_level && !self.0.env.allows_current_reads() {
            Box::pin(self.run_below_level(session, &whole, are_separate)).await?
        } else {
            self.run_unexpired(session, &whole, are_separate).await?
        };
        for position in deadlines {
            outcomes[position] = as_date(&outcomes[position], self.skipped_millis());
        }
        Ok(outcomes)
    }

    /// Runs a request so that it sees no key whose deadline had passed at its start.
    pub(super) async fn run_unexpired(
        &self,
        session: &mut Session,
        whole: &Part,
        are_separate: bool,
    ) -> Result<Vec<Outcome>, StoreError> {
        super::check_size(whole)?;
        if whole.watched.is_empty() && whole.ops.iter().all(Op::is_read) {
            let start = self.millis();
            let mut outcomes = self.run_read(session, whole, are_separate).await?;
            if outcomes.iter_mut().filter_map(take_deadline).all(|deadline| deadline >= start) {
                return Ok(outcomes);
            }
            return Box::pin(self.read_as_write(session, whole)).await;
        }
        self.run_write(session, whole).await
    }

    async fn read_as_write(
        &self,
        session: &mut Session,
        whole: &Part,
    ) -> Result<Vec<Outcome>, StoreError> {
        self.run_write(session, whole).await.map_err(StoreError::before_writing)
    }

    /// Runs a request with operations of level 1 before this host knows that it is raised.
    async fn run_below_level(
        &self,
        session: &mut Session,
        whole: &Part,
        are_separate: bool,
    ) -> Result<Vec<Outcome>, StoreError> {
        let mut backoff = Backoff::new(&self.0.env);
        loop {
            let fitted = self.fit_level(session, whole.clone()).await?;
            match self.run_unexpired(session, &fitted, are_separate).await {
                Err(StoreError::Conflict) if whole.watched.is_empty() => {}
                result => return result,
            }

            if !backoff.pause(&self.0.env).await {
                return Err(StoreError::Unavailable("the key keeps changing".to_owned()));
            }
        }
    }

    /// Replaces `TTL` and `KEEPTTL` by what the previous release sends for them. Any other
    /// operation of level 1 must wait for that level.
    async fn fit_level(&self, session: &mut Session, mut whole: Part) -> Result<Part, StoreError> {
        let new = || whole.ops.iter().filter(|op| op.level() > 0);
        let Some(old) = new().map(|op| op.action.at_level_zero()).collect::<Option<Vec<_>>>()
        else {
            return self.require_level().await.map(|()| whole);
        };

        // A plain write would drop a deadline that another host sets after the look below.
        let written: Vec<_> = new().filter(|op| !op.is_read()).map(|op| op.key.clone()).collect();
        let mut watcher = Session { floor: session.floor, ..Session::default() };
        if !written.is_empty() {
            self.watch(&mut watcher, written).await?;
            session.floor = watcher.floor;
        }

        // A deadline proves that the level is raised, although this host has yet to learn that.
        let keys = look_at(new().map(|op| op.key.clone()));
        let outcomes = self.run_read(session, &keys, false).await?;
        if outcomes.iter().any(|outcome| matches!(outcome, Outcome::Expiring(..))) {
            return Ok(whole);
        }

        for (op, old) in whole.ops.iter_mut().filter(|op| op.level() > 0).zip(old) {
            op.action = old;
        }
        whole.watched.extend(watcher.watched);
        Ok(whole)
    }

    pub(super) async fn require_level(&self) -> Result<(), StoreError> {
        let why = "the command needs this release on every host, and the cluster's level raised";
        let is_raised = || self.0.env.allows_current_reads();
        self.retry(|_| async { is_raised().then_some(()).ok_or_else(|| Setback::retry(why)) }).await
    }

    /// Removes the keys that have expired from a page that was requested at `start`.
    pub(super) async fn drop_expired(
        &self,
        session: &mut Session,
        page: &mut Page,
        start: u64,
    ) -> Result<(), StoreError> {
        let mut overdue = Vec::new();
        for (key, outcome) in &mut page.entries {
            overdue.extend(take_deadline(outcome).filter(|at| *at < start).map(|_| key.clone()));
        }

        let gone = self.delete_overdue(session, &overdue).await?;
        page.entries.retain(|(key, _)| !gone.contains(key));
        Ok(())
    }

    /// Deletes those of the keys that are overdue, and returns all that do not exist afterwards.
    pub(super) async fn delete_overdue(
        &self,
        session: &mut Session,
        keys: &[Key],
    ) -> Result<BTreeSet<Key>, StoreError> {
        let longest = keys.iter().map(super::watch_bytes).max().unwrap_or(1);
        let mut gone = BTreeSet::new();
        for chunk in keys.chunks(DELETION_BYTES_MAX.div_ceil(longest)) {
            let whole = look_at(chunk.iter().cloned());
            let outcomes = Box::pin(self.read_as_write(session, &whole)).await?;
            let absent = chunk.iter().zip(outcomes).filter(|(_, kind)| *kind == Outcome::Nil);
            gone.extend(absent.map(|(key, _)| key.clone()));
        }
        Ok(gone)
    }

    /// Frees the expired keys of the shards that this host leads, until it is dropped.
    pub(super) async fn sweep_expired(&self) {
        let env = &self.0.env;
        loop {
            let map = self.map();
            let led = map.shards().map(|(group, _)| group).filter(|group| env.leads(*group));
            let sweeps: Vec<_> = led.map(|group| self.sweep_shard(group)).collect();
            if !join_all(sweeps).await.contains(&true) {
                env.sleep(SWEEP_INTERVAL).await;
            }
        }
    }

    /// Returns whether more keys are waiting.
    async fn sweep_shard(&self, group: GroupId) -> bool {
        let Ok(now) = self.now() else { return false };
        let now = now.earliest.micros() / 1000;
        let keys = self.0.env.inspect(group, |shard| shard.overdue(now, SWEEP_KEYS_MAX));
        let keys = keys.unwrap_or_default();
        self.delete_overdue(&mut Session::default(), &keys).await.is_ok()
            && keys.len() == SWEEP_KEYS_MAX
    }
}
