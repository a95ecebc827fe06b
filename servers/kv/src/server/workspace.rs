//! Runs scripts on a scratch store.
//!
//! The declared keys are copied from this replica, which may lag. One log command then writes the
//! entries that changed, unless a key that was read has changed since the state that was copied.
//!
//! Two cases need another command before that. Keys with [conflicts](crate::server::conflicts) are
//! held and loaded by one. And only a command advances the clock, so a script that holds no keys
//! needs one at its first use of the time or of `KEYS`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use resp_server::jobs::{Step, Verdict, Workspace};
use resp_server::resp::Reply;
use resp_server::script::NOT_IN_SCRIPTS;

use crate::limits::WORKSPACE_BYTES_MAX;
use crate::server::backend::{Backend, Failure};
use crate::server::command::{self, Deferred, Request, Shape};
use crate::server::gateway::{Gateway, new_ticket, passing_keys};
use crate::store::Store;
use crate::store::claims::Turn;
use crate::store::keyspace::{Entry, Listing};
use crate::store::op::{Moment, Op, Outcome, Query, Read, Refusal, Watched, Write};

/// The memory that a loaded key takes besides its name and value.
const KEY_OVERHEAD_BYTES: usize = 128;
/// A longer wait for the cluster, as during an election, may make a script exceed its time limit.
const WAIT_MAX: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct Scratch<B> {
    gateway: Gateway<B>,
    ticket: u64,
    start: Moment,
    is_held: bool,
    /// Whether a script has waited for longer than [`WAIT_MAX`].
    is_delayed: bool,
    /// The moment of a command that was applied after the batch began, once there is one.
    now: Option<Moment>,
    store: Store,
    loaded: BTreeMap<Bytes, Option<Entry>>,
    loaded_bytes: usize,
    /// What the first `KEYS` found. The commit checks that no loaded key has changed since before it.
    listing: Option<Box<Listing>>,
}

/// Returns whether an operation can run on a scratch store, which lacks most keys.
pub(crate) fn supports(op: &Op, shape: &Shape) -> bool {
    matches!(shape, Shape::Keys(_)) || op.keys().next().is_some()
}

fn first_moment(outcomes: &[Outcome]) -> Moment {
    let Some(Outcome::Moment(moment)) = outcomes.first() else {
        unreachable!("the first operation is executed");
    };
    *moment
}

impl<B: Backend> Scratch<B> {
    fn add(&mut self, key: Bytes, outcome: Outcome) {
        self.loaded_bytes += key.len() + outcome.bytes() + KEY_OVERHEAD_BYTES;
        self.store.preload(&key, outcome);
        let entry = self.store.entry(&key).cloned();
        self.loaded.insert(key, entry);
    }

    fn check_size(&self) -> Result<(), Failure> {
        let bytes = self.loaded_bytes.max(self.store.bytes() as usize);
        if bytes > WORKSPACE_BYTES_MAX { Err(Failure::large_workspace()) } else { Ok(()) }
    }

    async fn load(&mut self, op: &Op) -> Result<(), Failure> {
        let missing = op.keys().filter(|key| !self.loaded.contains_key(*key));
        let mut missing = missing.cloned().collect::<Vec<_>>().into_iter();
        while missing.len() > 0 {
            let asked_at = Instant::now();
            let executed = self.gateway.read(missing.clone().map(Read::Load).collect()).await?;
            self.is_delayed |= asked_at.elapsed() > WAIT_MAX;
            for (outcome, key) in executed.outcomes.into_iter().zip(&mut missing) {
                self.add(key, outcome);
            }
            self.check_size()?;
        }
        Ok(())
    }

    /// Returns the batch's time, and sets the scratch store's clock to it.
    async fn fetch_time(&mut self) -> Result<Moment, Failure> {
        self.gateway.conflicts.record_use_of_time();
        if let Some(now) = self.now {
            return Ok(now);
        }

        let asked_at = Instant::now();
        let asked = self.gateway.execute_guarded(vec![Op::Read(Read::Moment)], &[], Turn::None);
        let now = first_moment(&asked.await?.outcomes);
        self.is_delayed |= asked_at.elapsed() > WAIT_MAX;
        self.store.set_clock(now);
        self.now = Some(now);
        Ok(now)
    }

    /// Returns the loaded keys, each with the moment since which it must not have changed.
    fn reads(&self) -> Watched {
        self.loaded.keys().map(|key| (key.clone(), self.start)).collect()
    }

    /// Makes the next attempt hold the keys.
    fn lose(&self) -> Verdict {
        self.gateway.conflicts.record(self.loaded.keys());
        Verdict::Stale
    }

    /// Runs the operations and ends the hold. Returns false if a watched key has changed.
    async fn finish(&self, mut ops: Vec<Op>, watched: &[(Bytes, Moment)]) -> Result<bool, Failure> {
        ops.push(Op::Read(Read::Moment));
        let executed = self.gateway.execute_guarded(ops, watched, Turn::Write(self.ticket)).await?;
        Ok(executed.outcomes != [Outcome::Refused(Refusal::Changed)])
    }
}

impl<B: Backend> Workspace for Scratch<B> {
    type Store = Gateway<B>;
    type Command = (Op, Shape);
    type Watch = Watched;

    #[expect(clippy::wildcard_enum_match_arm, reason = "anything else concerns the connection")]
    fn parse(_: u8, request: &mut [Bytes]) -> Result<Step<(Op, Shape)>, String> {
        match command::parse(request) {
            Request::Command(Some(op), Deferred::Outcome(shape)) if supports(&op, &shape) => {
                Ok(Step::Command((op, shape)))
            }
            Request::Command(_, Deferred::Ready(Reply::Error(error))) => Err(error),
            Request::Command(_, Deferred::Ready(reply)) => Ok(Step::Ready(reply)),
            _ => Err(NOT_IN_SCRIPTS.into()),
        }
    }

    fn is_read((op, _): &(Op, Shape)) -> bool {
        matches!(op, Op::Read(_))
    }

    async fn open(gateway: &Gateway<B>, keys: Vec<Bytes>, _: bool) -> Result<Self, Failure> {
        let ticket = new_ticket();
        let reads = || [Read::Moment].into_iter().chain(keys.iter().cloned().map(Read::Load));
        let mut outcomes = Vec::new();
        if !gateway.conflicts.take_hold(&keys) {
            let query = Query { reads: reads().collect(), is_clock_fresh: false };
            outcomes = gateway.backend.read_stale(query).await?.outcomes;
        }

        // The replica also returns nothing if a key is overdue, which takes a command anyway.
        let is_held = outcomes.is_empty();
        if is_held {
            let ops = reads().map(Op::Read).collect();
            outcomes = gateway.execute_guarded(ops, &[], Turn::Hold(ticket)).await?.outcomes;
        }

        let start = first_moment(&outcomes);
        let mut scratch = Self {
            gateway: gateway.clone(),
            ticket,
            start,
            is_held,
            is_delayed: false,
            now: is_held.then_some(start),
            store: Store::at(start),
            loaded: BTreeMap::new(),
            loaded_bytes: 0,
            listing: None,
        };
        for (key, outcome) in keys.into_iter().zip(outcomes.into_iter().skip(1)) {
            scratch.add(key, outcome);
        }
        Ok(scratch)
    }

    async fn now(&mut self) -> Result<u64, Failure> {
        self.fetch_time().await.map(|now| now.clock.saturating_sub(now.ahead))
    }

    async fn run(&mut self, (op, shape): &(Op, Shape)) -> Result<Reply, Failure> {
        if let Shape::Keys(filter) = shape {
            // The commit does not check the listing, which `--reads` may allow to be stale. After a
            // command, this replica has every write that was acknowledged before the batch.
            self.fetch_time().await?;
            let listing = match &mut self.listing {
                Some(listing) => listing,
                none => none.insert(self.gateway.listing().await?),
            };
            let mut keys = BTreeSet::from_iter(passing_keys(listing, filter).await?);
            keys.retain(|key| !self.loaded.contains_key(key));
            keys.extend(self.loaded.keys().filter(|key| self.store.entry(key).is_some()).cloned());
            return Ok(shape.reply(Outcome::Page(keys.into_iter().collect(), 0)));
        }

        if op.uses_clock() {
            self.fetch_time().await?;
        }
        self.load(op).await?;
        let outcome = self.store.run(op.clone());
        self.check_size().map(|()| shape.reply(outcome))
    }

    fn keys(&self) -> Vec<Bytes> {
        self.loaded.keys().cloned().collect()
    }

    async fn commit(self, watch: Option<&Watched>) -> Result<Verdict, Failure> {
        let mut watched = watch.cloned().unwrap_or_default();
        watched.extend(self.reads());
        let mut effects = Vec::new();
        for (key, old) in &self.loaded {
            match self.store.entry(key) {
                new if new == old.as_ref() => {}
                Some(Entry { value, deadline, .. }) => {
                    let put =
                        Write::Put { key: key.clone(), value: value.clone(), deadline: *deadline };
                    effects.push(Op::Write(put));
                }
                None => effects.push(Op::Write(Write::Del(vec![key.clone()]))),
            }
        }
        if watched.is_empty() {
            return Ok(Verdict::Committed);
        }

        match (self.finish(effects, &watched).await, watch) {
            (Ok(true), _) => Ok(Verdict::Committed),
            (Ok(false), None) => Ok(self.lose()),
            (Ok(false), Some(watch)) => {
                let is_intact =
                    self.finish(Vec::new(), watch).await.map_err(Failure::before_writing)?;
                Ok(if is_intact { self.lose() } else { Verdict::WatchFailed })
            }
            (Err(failure), _) => {
                let is_stale = matches!(failure, Failure::TooLarge(_)) && self.abandon().await;
                if is_stale { Ok(Verdict::Stale) } else { Err(failure) }
            }
        }
    }

    async fn abandon(self) -> bool {
        let unchecked = if self.is_held { Vec::new() } else { self.reads() };
        // If this fails, the hold ends by itself.
        let Ok(is_intact) = self.finish(Vec::new(), &unchecked).await else { return false };

        // A batch that holds its keys waits out an election before its scripts' time starts.
        let must_repeat = !is_intact || (self.is_delayed && !self.is_held);
        if must_repeat {
            self.lose();
        }
        must_repeat
    }
}
