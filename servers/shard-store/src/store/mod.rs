//! The gateway: takes a client's request on any host, and runs it on the shards.
//!
//! It keeps nothing that correctness depends on, so it may stop at any moment.

mod advance;
mod bulk;
mod contention;
mod dump;
mod dump_format;
mod expiry;
mod load;
mod pipeline;
mod queue;
mod read;
mod recovery;
mod scratch;
mod snapshot;
mod span_lock;
mod write;

use core::fmt;
use core::pin::pin;
use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::{Either, select};
use parking_lot::Mutex;
use paxos::core::pacing;
use paxos::sharding::clocks::{Interval, Timestamp};
use paxos::sharding::placement::{ShardMap, Span};
use paxos::types::cluster::GroupId;

use self::advance::Advances;
pub(crate) use self::bulk::AHEAD_MAX;
pub use self::bulk::Snapshot;
use self::contention::Reservation;
use self::queue::Queue;
pub use self::scratch::Scratch;
use crate::environment::Environment;
use crate::error::StoreError;
use crate::key::Key;
use crate::meter::Meter;
use crate::op::{Action, KEY_BYTES_MAX, OVERHEAD, Op, Outcome, TRANSACTION_BYTES_MAX};
use crate::shard::{AttemptId, Part};

/// Every request is answered within this time, which is below redis-py's timeout of 5 s. Like the
/// next, it is multiplied by [`Environment::timeout_factor`].
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// No new attempt or wait starts after this time, so that most failures have a known outcome.
const RETRY_TIMEOUT: Duration = Duration::from_millis(3500);
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(32);

/// The state of one client connection.
#[derive(Clone, Debug, Default)]
pub struct Session {
    /// Lets reads see a snapshot that is up to a second old, which usually needs no log write. They
    /// still see everything that this session has written or read.
    pub allows_stale_reads: bool,
    /// The highest timestamp that the session has seen.
    floor: Timestamp,
    watched: BTreeMap<Key, Timestamp>,
    watched_bytes: usize,
    reservation: Option<Arc<Reservation>>,
}

impl Session {
    /// Returns whether it watches any key.
    pub fn is_watching(&self) -> bool {
        !self.watched.is_empty()
    }

    /// Forgets the watched keys.
    pub fn unwatch(&mut self) {
        self.watched = BTreeMap::new();
        self.watched_bytes = 0;
    }
}

/// One page of a scan.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Page {
    /// Existing keys in order, each with the result of the action.
    pub entries: Vec<(Key, Outcome)>,
    /// The start of the rest of the span, or `None` at its end.
    pub next: Option<Vec<u8>>,
}

struct Inner<E> {
    env: E,
    map: Mutex<Arc<ShardMap>>,
    advances: Mutex<BTreeMap<GroupId, Advances>>,
    /// Committed attempts whose locks are released, until their homes are told.
    finished: Mutex<Vec<(Key, AttemptId)>>,
    queue: Queue,
    meter: Meter,
}

/// A handle to the store. Cheap to clone.
pub struct Store<E>(Arc<Inner<E>>);

impl<E> Clone for Store<E> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<E> fmt::Debug for Store<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
    }
}

/// One shard's part of a request, with the position of each of its operations in the request.
type Routed = (GroupId, Part, Vec<usize>);

/// The reason why one try of a request failed.
#[derive(Debug)]
enum Setback {
    /// It had no effect, and another may succeed.
    Retry(String),
    Fail(StoreError),
}

impl Setback {
    #[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
    fn retry(reason: impl ToString) -> Self {
        Self::Retry(reason.to_string())
    }
}

/// The pauses between tries, and their end.
#[derive(Clone, Copy, Debug)]
struct Backoff {
    pauses: u32,
    until: Duration,
    is_retry: bool,
}

impl Backoff {
    fn new(env: &impl Environment) -> Self {
        Self {
            pauses: 0,
            until: env.elapsed() + RETRY_TIMEOUT * env.timeout_factor(),
            is_retry: false,
        }
    }

    /// Pauses for a fraction of a wait that began at `began`, so that its end is noticed soon.
    /// Returns whether there is time left.
    async fn poll(&self, env: &impl Environment, began: Duration) -> bool {
        env.sleep((env.elapsed().saturating_sub(began) / 16).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        env.elapsed() < self.until
    }

    /// Pauses, and returns whether there is time for another try.
    async fn pause(&mut self, env: &impl Environment) -> bool {
        env.sleep(pacing::Backoff::new(PAUSE_MIN, PAUSE_MAX).pause_after(self.pauses)).await;
        self.pauses += 1;
        self.is_retry = true;
        env.elapsed() < self.until
    }
}

impl<E: Environment> Store<E> {
    /// Creates a gateway. Also run [`Store::maintain`] and [`crate::Placer::run`].
    pub fn new(env: E) -> Self {
        let (map, advances, finished, queue, meter) = Default::default();
        Self(Arc::new(Inner { env, map, advances, finished, queue, meter }))
    }

    /// Returns its environment.
    pub fn environment(&self) -> &E {
        &self.0.env
    }

    /// Returns this host's copy of the map.
    pub fn map(&self) -> Arc<ShardMap> {
        Arc::clone(&self.0.map.lock())
    }

    /// Runs operations as one transaction, and returns their results in order. If they only read,
    /// they take no locks.
    pub async fn execute(
        &self,
        session: &mut Session,
        ops: Vec<Op>,
    ) -> Result<Vec<Outcome>, StoreError> {
        self.run(session, Part { ops, watched: Vec::new() }, false).await
    }

    /// Like [`Store::execute`], but fails with [`StoreError::Conflict`] if a watched key has
    /// changed. The session watches nothing afterwards.
    pub async fn exec(
        &self,
        session: &mut Session,
        ops: Vec<Op>,
    ) -> Result<Vec<Outcome>, StoreError> {
        let watched = session.watched.iter().map(|(key, since)| (key.clone(), *since)).collect();
        session.unwatch();
        self.run(session, Part { ops, watched }, false).await
    }

    /// Watches keys for writes after now. Later reads see every write to them up to this time.
    pub async fn watch(&self, session: &mut Session, keys: Vec<Key>) -> Result<(), StoreError> {
        if session.watched_bytes + keys.iter().map(watch_bytes).sum::<usize>()
            > TRANSACTION_BYTES_MAX
        {
            return Err(StoreError::TooLarge);
        }

        let ops = keys.iter().map(|key| Op { key: key.clone(), action: Action::Kind });
        let whole = Part { ops: ops.collect(), watched: Vec::new() };
        let mut has_deleted = false;
        let since = loop {
            let floor = session.floor;
            let work = self.retry(|backoff| self.try_watch(&whole, floor, backoff));
            let (since, has_overdue) = self.answer(session, StoreError::Unavailable, work).await?;
            if !has_overdue || has_deleted {
                break since;
            }

            // Deleting them later would count as a change.
            self.delete_overdue(session, &keys).await?;
            has_deleted = true;
        };

        for key in keys {
            let bytes = watch_bytes(&key);
            session.watched.entry(key).or_insert_with(|| {
                session.watched_bytes += bytes;
                since
            });
        }
        Ok(())
    }

    /// Runs a reading action on up to `limit` keys from the start of a span, in one snapshot. A
    /// page may be shorter, even empty, before the end.
    pub async fn scan(
        &self,
        session: &mut Session,
        span: &Span,
        limit: usize,
        action: &Action,
    ) -> Result<Page, StoreError> {
        let floor = session.floor;
        let work = self.retry(|backoff| self.try_scan(span, limit, action, floor, backoff));
        let start = self.millis();
        let mut page = self.answer(session, StoreError::Unavailable, work).await?;
        self.drop_expired(session, &mut page, start).await.map(|()| page)
    }

    /// Runs reads. If they `are_separate`, they need an order but no common snapshot.
    async fn run_read(
        &self,
        session: &mut Session,
        whole: &Part,
        are_separate: bool,
    ) -> Result<Vec<Outcome>, StoreError> {
        let floor = session.floor;
        let is_stale = session.allows_stale_reads;
        let work =
            self.retry(|backoff| self.try_read(whole, floor, is_stale, are_separate, backoff));
        self.answer(session, StoreError::Unavailable, work).await
    }

    async fn run_write(
        &self,
        session: &mut Session,
        whole: &Part,
    ) -> Result<Vec<Outcome>, StoreError> {
        // Its shards would refuse it too, but only after it has waited for keys and locked some.
        self.check_room(whole)?;

        let work = self.write(whole, session.floor, session.reservation.take());
        self.answer(session, StoreError::Unknown, work).await?.ok_or(StoreError::Conflict)
    }

    fn check_room(&self, whole: &Part) -> Result<(), StoreError> {
        let shortage = self.0.env.shortage().filter(|_| whole.adds_data());
        shortage.map_or(Ok(()), |shortage| Err(StoreError::Unavailable(shortage.to_string())))
    }

    /// Runs `work` and the commit wait for the timestamp that it reveals, within the time limit.
    async fn answer<T>(
        &self,
        session: &mut Session,
        late: fn(String) -> StoreError,
        work: impl Future<Output = Result<(T, Timestamp), StoreError>>,
    ) -> Result<T, StoreError> {
        let env = &self.0.env;
        let work = async {
            let (result, revealed) = work.await?;
            self.commit_wait(revealed).await;
            session.floor = session.floor.max(revealed);
            Ok(result)
        };

        let began = env.elapsed();
        let timeout = REQUEST_TIMEOUT * env.timeout_factor();
        let result = match select(pin!(work), pin!(env.sleep(timeout))).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Err(late(format!("a shard did not answer within {timeout:?}"))),
        };
        self.0.meter.record(env.elapsed().saturating_sub(began), result.is_err());
        result
    }

    async fn commit_wait(&self, at: Timestamp) {
        while let Some(left) = self.0.env.now().wait_for(at) {
            self.0.env.sleep_precisely(left).await;
        }
    }

    /// Repeats `once` with a fresh map, until it succeeds, fails for good or runs out of time.
    async fn retry<T, F>(&self, once: impl Fn(Backoff) -> F) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, Setback>>,
    {
        self.retry_with(Backoff::new(&self.0.env), once).await
    }

    async fn retry_with<T, F>(
        &self,
        mut backoff: Backoff,
        once: impl Fn(Backoff) -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, Setback>>,
    {
        let env = &self.0.env;
        loop {
            let reason = match once(Backoff { pauses: 0, ..backoff }).await {
                Ok(result) => return Ok(result),
                Err(Setback::Fail(error)) => return Err(error),
                Err(Setback::Retry(reason)) => reason,
            };
            if !backoff.pause(env).await {
                return Err(StoreError::Unavailable(reason));
            }

            if let Ok(map) = env.map(None).await {
                self.learn(&map);
            }
        }
    }

    pub(crate) fn meter(&self) -> &Meter {
        &self.0.meter
    }

    pub(crate) fn learn(&self, map: &ShardMap) {
        let mut known = self.0.map.lock();
        if map.version() > known.version() {
            *known = Arc::new(map.clone());
        }
    }

    fn now(&self) -> Result<Interval, Setback> {
        self.0.env.checked_now().map_err(Setback::retry)
    }

    fn owner(&self, key: &[u8]) -> Result<GroupId, Setback> {
        self.0.map.lock().owner(key).ok_or_else(no_shards)
    }

    /// Returns the shard that owns all of these keys, if one does.
    fn only_owner<'a>(&self, mut keys: impl Iterator<Item = &'a Key>) -> Option<GroupId> {
        let map = self.map();
        map.owner(keys.next()?).filter(|first| keys.all(|key| map.owner(key) == Some(*first)))
    }

    /// Divides a request among the shards.
    fn route(&self, whole: &Part) -> Result<Vec<Routed>, Setback> {
        // One map for all keys, so that the operations on a key are in one part.
        let map = self.map();
        let owner = |key: &Key| map.owner(key).ok_or_else(no_shards);
        let mut parts = BTreeMap::<_, (Part, Vec<_>)>::new();
        for (position, op) in whole.ops.iter().enumerate() {
            let (part, positions) = parts.entry(owner(&op.key)?).or_default();
            part.ops.push(op.clone());
            positions.push(position);
        }

        for watch in &whole.watched {
            parts.entry(owner(&watch.0)?).or_default().0.watched.push(watch.clone());
        }
        Ok(parts.into_iter().map(|(group, (part, positions))| (group, part, positions)).collect())
    }
}

fn check_size(whole: &Part) -> Result<(), StoreError> {
    let watched = whole.watched.iter().map(|(key, _)| watch_bytes(key));
    let bytes: usize = whole.ops.iter().map(Op::bytes).chain(watched).sum();
    if bytes > TRANSACTION_BYTES_MAX || whole.keys().any(|key| key.len() > KEY_BYTES_MAX) {
        return Err(StoreError::TooLarge);
    }
    Ok(())
}

fn no_shards() -> Setback {
    Setback::retry("the shards are not created or restored yet")
}

fn watch_bytes(key: &Key) -> usize {
    key.len() + 2 * OVERHEAD
}

/// Puts one shard's outcomes at their positions in the request.
fn place(all: &mut [Outcome], positions: &[usize], outcomes: Vec<Outcome>) {
    for (position, outcome) in positions.iter().zip(outcomes) {
        all[*position] = outcome;
    }
}
