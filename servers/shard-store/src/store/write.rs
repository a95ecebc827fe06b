//! Two-phase commit. The other shards lock, then the home runs its part and decides in one command,
//! then the others resolve. A transaction within one shard is only that one command.
//!
//! # Invariants
//!
//! - A `Lock` or `Commit` is sent again only after a refusal, so each applies at most once.
//! - Locks are released as aborted only if `Commit` can no longer succeed.
//! - A new attempt starts only if the one before can never commit.

use core::time::Duration;

use futures::future::join_all;
use paxos::sharding::clocks::Timestamp;
use paxos::types::cluster::GroupId;

use super::read::unexpected;
use super::{Backoff, Routed, Setback, Store, place};
use crate::environment::Environment;
use crate::error::StoreError;
use crate::key::Key;
use crate::op::{COMMAND_BYTES_MAX, Outcome};
use crate::shard::{Attempt, AttemptId, Command, Part, Refusal, Reply, Verdict};

/// The time from the start of an attempt to its deadline. A write is refused if its shard's clock
/// is further ahead, because its commit wait could not end in time.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4);

/// The outcomes, or `None` if a watched key has changed, and the timestamp that this reveals.
pub(super) type Written = (Option<Vec<Outcome>>, Timestamp);

/// What all attempts of a transaction have in common.
#[derive(Clone, Copy, Debug)]
pub(super) struct Write<'a> {
    pub(super) whole: &'a Part,
    /// One of its keys, whose shard decides it.
    pub(super) home: &'a Key,
    pub(super) start: Timestamp,
    /// It commits above this time.
    pub(super) floor: Timestamp,
    /// Whether an attempt waits for keys that are taken, or else ends.
    pub(super) waits: bool,
}

impl<'a> Write<'a> {
    pub(super) fn new(whole: &'a Part, start: Timestamp, floor: Timestamp) -> Self {
        let home = whole.keys().next().expect("a write has a key");
        Self { whole, home, start, floor, waits: true }
    }
}

/// The reason why a shard did not lock or commit.
enum Stop {
    Changed(Timestamp),
    Unknown(String),
    Refused(Setback),
}

impl Stop {
    /// Ends an attempt that can never commit.
    fn end(self) -> Result<Written, Setback> {
        match self {
            Self::Changed(at) => Ok((None, at)),
            Self::Unknown(reason) => Err(Setback::Retry(reason)),
            Self::Refused(setback) => Err(setback),
        }
    }
}

impl<E: Environment> Store<E> {
    /// Makes one attempt.
    pub(super) async fn try_write(
        &self,
        write: Write<'_>,
        backoff: Backoff,
    ) -> Result<Written, Setback> {
        let Write { whole, start, floor, .. } = write;
        self.check_room(whole).map_err(Setback::Fail)?;

        let backoff = write.waits.then_some(backoff);
        let now = self.now()?.latest.max(floor);
        let attempt = self.new_attempt(start, write.home.clone(), now);
        self.run_attempt(attempt, whole, Vec::new(), now, backoff).await
    }

    pub(super) fn new_attempt(&self, start: Timestamp, home: Key, now: Timestamp) -> Attempt {
        let id = AttemptId { start, nonce: self.0.env.random() };
        let deadline = now.after(ATTEMPT_TIMEOUT * self.0.env.timeout_factor());
        Attempt { id, home, deadline }
    }

    /// Locks, commits and resolves. `locked` has the anchors of the spans that the attempt holds.
    pub(super) async fn run_attempt(
        &self,
        attempt: Attempt,
        whole: &Part,
        mut locked: Vec<Key>,
        now: Timestamp,
        backoff: Option<Backoff>,
    ) -> Result<Written, Setback> {
        let Attempt { id, ref home, .. } = attempt;
        let mut others = self.route(whole)?;
        let first = others.iter().position(|(_, part, _)| part.keys().any(|key| key == home));
        let (group, part, positions) = match first {
            Some(first) => others.swap_remove(first),
            None => (self.owner(home)?, Part::default(), Vec::new()),
        };
        locked.extend(others.iter().flat_map(|(_, part, _)| part.keys().cloned()));

        let mut all = vec![Outcome::Nil; whole.ops.len()];
        let now = match self.lock_all(&attempt, others, now, &mut all, backoff).await {
            Ok(highest) => highest,
            Err(stop) => {
                self.resolve_later(&attempt, Verdict::Aborted, locked);
                return stop.end();
            }
        };
        let commit =
            Command::Commit { attempt: attempt.clone(), part, now, locked: locked.clone() };
        match self.submit(group, id, commit, backoff).await {
            Ok((outcomes, at)) => {
                self.resolve_later(&attempt, Verdict::Committed(at), locked);
                place(&mut all, &positions, outcomes);
                Ok((Some(all), at))
            }
            Err(Stop::Unknown(reason)) => Err(self.find_out(&attempt, locked, reason).await),
            Err(stop) => {
                self.resolve_later(&attempt, Verdict::Aborted, locked);
                stop.end()
            }
        }
    }

    /// Locks the parts in parallel, stores their outcomes, and returns the highest timestamp.
    async fn lock_all(
        &self,
        attempt: &Attempt,
        parts: Vec<Routed>,
        now: Timestamp,
        all: &mut [Outcome],
        backoff: Option<Backoff>,
    ) -> Result<Timestamp, Stop> {
        let locks = parts.into_iter().map(|(group, part, positions)| async move {
            let lock = Command::Lock { attempt: attempt.clone(), part, now };
            (self.submit(group, attempt.id, lock, backoff).await, positions)
        });

        let mut highest = now;
        // All are awaited, so that no lock arrives after the attempt has been resolved.
        for (locked, positions) in join_all(locks.collect::<Vec<_>>()).await {
            let (outcomes, at) = locked?;
            place(all, &positions, outcomes);
            highest = highest.max(at);
        }
        Ok(highest)
    }

    /// Sends a `Lock` or a `Commit`. With a `backoff`, it waits for keys that are taken and sends
    /// it again.
    async fn submit(
        &self,
        group: GroupId,
        id: AttemptId,
        command: Command,
        backoff: Option<Backoff>,
    ) -> Result<(Vec<Outcome>, Timestamp), Stop> {
        let size = postcard::serialized_size(&command);
        if size.is_ok_and(|bytes| bytes > COMMAND_BYTES_MAX) {
            return Err(Stop::Refused(Setback::Fail(StoreError::TooLarge)));
        }

        loop {
            match self.0.env.execute(group, command.clone()).await {
                Ok(Reply::Outcomes(outcomes, at)) => return Ok((outcomes, at)),
                Ok(Reply::Refused(taken @ (Refusal::Locked(..) | Refusal::Queued))) => {
                    let backoff = backoff.ok_or_else(|| Stop::Refused(Setback::retry(&taken)))?;
                    let waited =
                        Box::pin(self.wait_for_keys(group, id, &command, taken, backoff)).await;
                    waited.map_err(Stop::Refused)?;
                }
                Ok(Reply::Refused(Refusal::Changed(at))) => return Err(Stop::Changed(at)),
                Ok(reply) => return Err(Stop::Refused(unexpected(&reply))),
                Err(failure) if failure.is_unknown => return Err(Stop::Unknown(failure.reason)),
                Err(failure) => return Err(Stop::Refused(Setback::Retry(failure.reason))),
            }
        }
    }

    /// Waits after a refusal: in the shard's queue, or below level 1 for the one lock.
    async fn wait_for_keys(
        &self,
        group: GroupId,
        id: AttemptId,
        command: &Command,
        refusal: Refusal,
        backoff: Backoff,
    ) -> Result<(), Setback> {
        if let Refusal::Locked(key, holder) = refusal
            && !self.0.env.allows_current_reads()
        {
            return self.wait_for_lock(group, key, holder, Some(id), backoff).await;
        }

        let (Command::Lock { part, .. } | Command::Commit { part, .. }) = command else {
            unreachable!("only a part waits for keys");
        };
        self.wait_in_queue(group, id, part, backoff).await
    }

    /// Handles a `Commit` whose reply was lost. One without locks leaves no decision to ask for.
    async fn find_out(&self, attempt: &Attempt, locked: Vec<Key>, reason: String) -> Setback {
        if !locked.is_empty()
            && let Ok(verdict) = self.abort(attempt).await
        {
            self.resolve_later(attempt, verdict, locked);
            if verdict == Verdict::Aborted {
                return Setback::Retry(reason);
            }
        }
        Setback::Fail(StoreError::Unknown(reason))
    }
}
