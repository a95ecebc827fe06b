//! Sends operations to the replicated map, in a form that all its replicas understand.
//!
//! Operations go out as commands of level 0 for as long as they can, so a cluster can return to an
//! older release until a client uses a feature that the release lacks.
//!
//! Invariant: a command is sent again only after the store has returned it unexecuted.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use paxos::core::pacing::Backoff;
use resp_server::resp::Reply;
use resp_server::scan::{Filter, PAGE_KEYS};

use crate::limits::{CONTENTION_TIMEOUT, LONG_REPLY_BYTES_MAX};
use crate::server::backend::{Backend, Executed, Failure};
use crate::server::conflicts::Conflicts;
use crate::store::claims::Turn;
use crate::store::keyspace::Listing;
use crate::store::op::{Command, Moment, Op, Outcome, Query, Read};

/// The pauses of a command whose keys are held.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(16);

pub(crate) fn new_ticket() -> u64 {
    RandomState::new().hash_one(0)
}

#[derive(Clone, Debug)]
pub(crate) struct Gateway<B> {
    pub(crate) backend: B,
    pub(crate) conflicts: Arc<Conflicts>,
    /// Whether the store is known to return commands of level 0 unexecuted.
    is_upgraded: Arc<AtomicBool>,
}

impl<B: Backend> Gateway<B> {
    pub(crate) fn new(backend: B) -> Self {
        Self { backend, conflicts: Arc::new(Conflicts::new()), is_upgraded: Arc::default() }
    }

    /// Executes at least the first of the operations.
    pub(crate) async fn execute(&self, mut ops: Vec<Op>) -> Result<Executed<Op>, Failure> {
        if !self.is_upgraded.load(Ordering::Relaxed)
            && let Some(old) = ops.iter().map(Op::at_level_zero).collect()
        {
            let outcomes = self.backend.execute(Command::Many(old)).await?.outcomes;
            if !outcomes.is_empty() {
                return Ok(Executed { rest: ops.split_off(outcomes.len()), outcomes });
            }
            self.is_upgraded.store(true, Ordering::Relaxed);
        }
        self.execute_guarded(ops, &[], Turn::None).await
    }

    /// Executes a [`Command::Guarded`] with at least one operation, once it is its turn.
    pub(crate) async fn execute_guarded(
        &self,
        mut ops: Vec<Op>,
        watched: &[(Bytes, Moment)],
        mut turn: Turn,
    ) -> Result<Executed<Op>, Failure> {
        let start = Instant::now();
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            let command = Command::Guarded { ops, watched: watched.to_vec(), turn };
            let executed = self.backend.execute(command).await?;
            self.is_upgraded.store(true, Ordering::Relaxed);
            if !executed.outcomes.is_empty() {
                return Ok(executed);
            }
            if start.elapsed() > CONTENTION_TIMEOUT {
                return Err(Failure::Busy("scripts keep the keys busy".into()));
            }

            ops = executed.rest;
            if turn == Turn::None {
                turn = Turn::Write(new_ticket());
            } else {
                tokio::time::sleep(backoff.next_pause()).await;
            }
        }
    }

    /// Executes at least the first of the reads. If they depend on the time, advances the clock.
    pub(crate) async fn read(&self, reads: Vec<Read>) -> Result<Executed<Read>, Failure> {
        let executed = self.backend.read(Query { reads, is_clock_fresh: false }).await?;
        if !executed.outcomes.is_empty() {
            return Ok(executed);
        }

        self.backend.execute(Command::Tick(None)).await.map_err(Failure::before_writing)?;
        self.backend.read(Query { reads: executed.rest, is_clock_fresh: true }).await
    }

    pub(crate) async fn read_one(&self, read: Read) -> Result<Outcome, Failure> {
        Ok(self.read(vec![read]).await?.outcomes.pop().expect("the first read is executed"))
    }

    pub(crate) async fn listing(&self) -> Result<Box<Listing>, Failure> {
        let Outcome::Listing(listing) = self.read_one(Read::Listing).await? else {
            unreachable!("that is the outcome of this read");
        };
        Ok(listing)
    }

    pub(crate) async fn keys(&self, filter: &Filter) -> Result<Vec<Bytes>, Failure> {
        passing_keys(&*self.listing().await?, filter).await
    }
}

/// Returns the keys that pass a filter, and lets other tasks run meanwhile.
pub(crate) async fn passing_keys(
    listing: &Listing,
    filter: &Filter,
) -> Result<Vec<Bytes>, Failure> {
    let mut found = Vec::new();
    let mut bytes = 0;
    for (index, key) in listing.keys().enumerate() {
        if filter.accepts(key, "string") {
            bytes += key.len() + size_of::<Reply>();
            found.push(key.clone());
        }
        if bytes > LONG_REPLY_BYTES_MAX {
            return Err(Failure::long_reply());
        }
        if (index + 1).is_multiple_of(PAGE_KEYS) {
            tokio::task::yield_now().await;
        }
    }
    Ok(found)
}
