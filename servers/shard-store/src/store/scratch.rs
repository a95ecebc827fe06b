//! Transactions whose operations depend on the outcomes of earlier ones.
//!
//! The operations run on copies of the keys. The commit is an ordinary transaction, which checks
//! with [`Action::Expect`] that they would have the same outcomes now, and makes their writes.
//! One that lists keys and writes must have [locked its database](super::span_lock) from its start.

use std::collections::BTreeMap;
use std::slice;

use paxos::sharding::clocks::Timestamp;
use paxos::sharding::placement::Span;
use resp_server::expiry::{Expiry, Requirement};
use resp_server::jobs::{Claim, Verdict};
use resp_server::limits::WORKSPACE_BYTES_MAX;

use super::expiry::{as_date, take_deadline};
use super::queue::Ticket;
use super::span_lock::LockedSpan;
use super::{Page, Session, Snapshot, Store};
use crate::environment::Environment;
use crate::error::StoreError;
use crate::key::{Database, Key};
use crate::op::{Action, Condition, End, Op, Outcome};
use crate::shard::{Part, Query, Reply};
use crate::value::{Draft, Value};

/// The memory that a key or a check takes besides its data.
const ENTRY_BYTES: usize = 128;

#[derive(Debug)]
enum KeyCopy {
    /// The whole value. The commit checks that it was loaded as it is, and replaces it.
    Whole { value: Value, checks: [Action; 2], is_used: bool, is_changed: bool },
    /// A long list stays on its shard, which previews each action after the `writes` so far. The
    /// commit repeats the actions.
    Remote { writes: Vec<Action>, checks: Vec<Action> },
}

fn expect(action: Action, outcome: &Outcome) -> Action {
    Action::Expect(Box::new(action), outcome.fingerprint())
}

impl KeyCopy {
    #[expect(clippy::wildcard_enum_match_arm, reason = "`Load` has four outcomes")]
    fn new(loaded: &Outcome, deadline: &Outcome) -> Self {
        let value = match loaded {
            Outcome::Nil => Value::Absent,
            Outcome::String(string) => Value::String(string.clone()),
            Outcome::List(items) => Value::List(items.clone().into()),
            _ => return Self::Remote { writes: Vec::new(), checks: Vec::new() },
        };

        let checks = [expect(Action::Load, loaded), expect(Action::Deadline, deadline)];
        let deadline = if let Outcome::Integer(at) = *deadline { at.try_into().ok() } else { None };
        Self::Whole {
            value: value.with_deadline(deadline),
            checks,
            is_used: false,
            is_changed: false,
        }
    }

    fn is_changed(&self) -> bool {
        match self {
            Self::Whole { is_changed, .. } => *is_changed,
            Self::Remote { writes, .. } => !writes.is_empty(),
        }
    }

    fn into_actions(self) -> Vec<Action> {
        match self {
            Self::Remote { checks, .. } => checks,
            Self::Whole { is_used: false, .. } => Vec::new(),
            Self::Whole { checks, is_changed: false, .. } => checks.into(),
            Self::Whole { checks, value, .. } => {
                checks.into_iter().chain(replacement(value)).collect()
            }
        }
    }
}

/// Returns the actions that give any key this value.
fn replacement(value: Value) -> Vec<Action> {
    match value {
        Value::Absent => vec![Action::Delete],
        Value::String(string) => vec![Action::Set(string, Condition::Always)],
        Value::List(items) => vec![Action::Delete, Action::Push(End::Back, items.into())],
        Value::Expiring(deadline, value) => {
            let expire = Action::Expire(at(deadline), Requirement::default());
            replacement(*value).into_iter().chain([expire]).collect()
        }
    }
}

fn at(deadline: u64) -> Expiry {
    Expiry::At(deadline.try_into().unwrap_or(i64::MAX))
}

/// An uncommitted transaction. Its outcomes count only once it has committed.
#[derive(Debug)]
pub struct Scratch<E> {
    store: Store<E>,
    session: Session,
    /// Its time on the shards' clocks, in milliseconds.
    now: u64,
    copies: BTreeMap<Key, KeyCopy>,
    bytes: usize,
    /// The number of requests to the shards. The outcomes of a single one are consistent.
    reads: usize,
    /// The state in which it has listed keys. The commit checks that those which it has used have
    /// not changed since, so that all its reads are of that state.
    listed: Option<Snapshot>,
    /// The lock of its database. Deleting an expired key would have to wait for that lock, so the
    /// reads leave such keys in place. If one of them is used, the commit fails.
    lock: Option<(LockedSpan, Ticket)>,
}

impl<E: Environment> Store<E> {
    /// Starts a transaction on these keys, and keeps other writers away from what it claims.
    pub async fn begin(&self, keys: Vec<Key>, claim: Claim) -> Result<Scratch<E>, StoreError> {
        self.require_level().await?;
        let mut session = Session::default();
        let mut lock = None;
        match claim {
            Claim::Keys if !keys.is_empty() => self.reserve(&mut session, keys.clone()).await?,
            Claim::None | Claim::Keys => {}
            Claim::Database(number) => {
                let span = Database::of(&[number]).span();
                let (locked, _) = lock.insert(Box::pin(self.lock_span(&span)).await?);
                session.floor = locked.at;
            }
        }

        let mut scratch = Scratch {
            store: self.clone(),
            session,
            now: 0,
            copies: BTreeMap::new(),
            bytes: 0,
            reads: 0,
            listed: None,
            lock,
        };
        let started = async {
            scratch.now = self.checked_millis().await?;
            scratch.load(keys).await
        };
        if let Err(error) = started.await {
            scratch.abandon();
            return Err(error);
        }
        Ok(scratch)
    }

    /// Makes a session's stale reads see every transaction that has ended on this host.
    pub fn catch_up(&self, session: &mut Session) {
        if let Ok(now) = self.now() {
            session.floor = session.floor.max(now.earliest);
        }
    }
}

impl<E: Environment> Scratch<E> {
    /// Returns its time, in milliseconds since 1970.
    pub fn date(&self) -> u64 {
        self.now.saturating_add_signed(-self.store.skipped_millis())
    }

    /// Returns the keys that it has loaded.
    pub fn keys(&self) -> Vec<Key> {
        self.copies.keys().cloned().collect()
    }

    /// Lists up to `limit` stored keys of a database, from `start` on. All calls must be for the
    /// same database, and read one state.
    pub async fn list(
        &mut self,
        database: &Span,
        start: Vec<u8>,
        limit: usize,
    ) -> Result<Page, StoreError> {
        let floor = self.lock.as_ref().map_or(Timestamp::ZERO, |(locked, _)| locked.at);
        let session = &mut Session { floor, ..Session::default() };
        let mut snapshot = match self.listed {
            Some(snapshot) => snapshot,
            None => *self.listed.insert(self.store.snapshot(session, database).await?),
        };
        if self.lock.is_some() {
            snapshot.millis = 0;
        }

        let rest = Span { start, end: database.end.clone() };
        self.store.scan_at(session, snapshot, &rest, limit, &Action::Kind).await
    }

    /// Loads those of the keys that it lacks, in one request if their values fit.
    pub async fn load(&mut self, mut keys: Vec<Key>) -> Result<(), StoreError> {
        keys.retain(|key| !self.copies.contains_key(key));
        if keys.len() > 1 {
            match self.fetch(&keys).await {
                Err(StoreError::TooLarge) => {}
                result => return result,
            }
        }

        for key in &keys {
            self.fetch(slice::from_ref(key)).await?;
        }
        Ok(())
    }

    async fn fetch(&mut self, keys: &[Key]) -> Result<(), StoreError> {
        let both = |key: &Key| {
            [Action::Load, Action::Deadline].map(|action| Op { key: key.clone(), action })
        };
        let ops = keys.iter().flat_map(both).collect();
        let outcomes = self.read(ops).await?;
        for (key, pair) in keys.iter().zip(outcomes.as_chunks::<2>().0) {
            self.grow(key.len() + pair[0].bytes() + ENTRY_BYTES, 0)?;
            self.copies.insert(key.clone(), KeyCopy::new(&pair[0], &pair[1]));
        }
        Ok(())
    }

    async fn read(&mut self, ops: Vec<Op>) -> Result<Vec<Outcome>, StoreError> {
        self.reads += 1;
        let whole = Part { ops, watched: Vec::new() };
        if self.lock.is_none() {
            return Box::pin(self.store.run_unexpired(&mut self.session, &whole, false)).await;
        }

        let mut outcomes = Box::pin(self.store.run_read(&mut self.session, &whole, false)).await?;
        for outcome in &mut outcomes {
            take_deadline(outcome);
        }
        Ok(outcomes)
    }

    /// Asks this host's replica if it can. That may lag, since the commit checks the outcome.
    async fn preview(&mut self, op: Op) -> Result<Outcome, StoreError> {
        let local = self.store.owner(&op.key).ok().and_then(|group| {
            let query = Query::Newest(vec![op.clone()]);
            self.store.environment().inspect(group, |shard| shard.query(&query))
        });
        let Some(Reply::Outcomes(mut outcomes, _)) = local else {
            return Ok(self.read(vec![op]).await?.remove(0));
        };

        self.reads += 1;
        take_deadline(&mut outcomes[0]);
        Ok(outcomes.remove(0))
    }

    fn grow(&mut self, added: usize, freed: usize) -> Result<(), StoreError> {
        self.bytes = (self.bytes + added).saturating_sub(freed);
        if self.bytes > WORKSPACE_BYTES_MAX { Err(StoreError::TooLarge) } else { Ok(()) }
    }

    /// Runs an operation.
    pub async fn run(&mut self, mut op: Op) -> Result<Outcome, StoreError> {
        // The commit must set the deadlines that the transaction saw.
        let skipped = self.store.skipped_millis();
        if let Some(expiry) = op.action.expiry_mut() {
            if let Expiry::At(date) = expiry {
                *date = date.saturating_add(skipped);
            }
            if let Some(deadline) = expiry.deadline(None, self.now) {
                *expiry = at(if deadline <= self.now { 0 } else { deadline });
            }
        }

        self.load(vec![op.key.clone()]).await?;
        let mut copy = self.copies.remove(&op.key).expect("the key is loaded");
        let outcome = self.run_on(&mut copy, &op).await;
        self.copies.insert(op.key, copy);
        outcome.map(|it| if op.action == Action::Deadline { as_date(&it, skipped) } else { it })
    }

    async fn run_on(&mut self, copy: &mut KeyCopy, op: &Op) -> Result<Outcome, StoreError> {
        match copy {
            KeyCopy::Whole { value, is_used, is_changed, .. } => {
                *is_used = true;
                let mut draft = Draft::of(value);
                draft.set_time(Timestamp::from_micros(self.now * 1000));
                let outcome = draft.run(&op.action);

                if let Some(patch) = draft.into_patch() {
                    *is_changed = true;
                    self.grow(patch.bytes(), value.apply(patch).bytes())?;
                }
                Ok(outcome)
            }
            KeyCopy::Remote { writes, checks } => {
                self.grow(op.bytes() + ENTRY_BYTES, 0)?;
                let action = Action::Preview(writes.iter().chain([&op.action]).cloned().collect());
                let outcome = self.preview(Op { key: op.key.clone(), action }).await?;

                writes.extend((!op.is_read()).then(|| op.action.clone()));
                checks.push(expect(op.action.clone(), &outcome));
                Ok(outcome)
            }
        }
    }

    /// Commits, unless a key that it used has changed, or one that `watcher` watches.
    pub async fn commit(self, watcher: Option<&Session>) -> Result<Verdict, StoreError> {
        if self.listed.is_some()
            && self.lock.is_none()
            && self.copies.values().any(KeyCopy::is_changed)
            && self.store.environment().allows_span_locks()
        {
            self.abandon();
            return Ok(Verdict::NeedsDatabase);
        }

        let Self { store, mut session, copies, reads, listed, lock, .. } = self;
        let mut whole = Part::default();
        whole.watched.extend(watcher.into_iter().flat_map(|session| session.watched.clone()));
        let watched_by_client = whole.watched.len();
        for (key, copy) in copies {
            let actions = copy.into_actions().into_iter();
            let since = listed.filter(|_| actions.len() > 0);
            whole.watched.extend(since.map(|snapshot| (key.clone(), snapshot.at)));
            whole.ops.extend(actions.map(|action| Op { key: key.clone(), action }));
        }

        // Without a second read there was no preview, so no check writes.
        let is_one_read =
            reads <= 1 && whole.ops.iter().all(|op| matches!(op.action, Action::Expect(..)));
        let result = if let Some((locked, _ticket)) = lock {
            Box::pin(store.commit_span(&mut session, locked, &whole)).await.map(drop)
        } else if whole.watched.is_empty() && (is_one_read || whole.ops.is_empty()) {
            Ok(())
        } else {
            store.run_unexpired(&mut session, &whole, false).await.map(drop)
        };
        store.release(&mut session);

        match result {
            Err(StoreError::Conflict) if watched_by_client == 0 => Ok(Verdict::Stale),
            Err(StoreError::Conflict) => {
                whole.ops.clear();
                whole.watched.truncate(watched_by_client);
                match store.run_write(&mut session, &whole).await {
                    Err(StoreError::Conflict) => Ok(Verdict::WatchFailed),
                    result => result.map(|_| Verdict::Stale).map_err(StoreError::before_writing),
                }
            }
            result => result.map(|()| Verdict::Committed),
        }
    }

    /// Discards its writes.
    pub fn abandon(mut self) {
        self.store.release(&mut self.session);
        if let Some((locked, _ticket)) = self.lock {
            self.store.unlock_span(locked);
        }
    }
}
