//! Runs scripts on a scratch store.
//!
//! The declared keys are copied from this replica, which may lag. One log command then writes the
//! entries that changed, unless a key that was read has changed since the state that was copied.
//!
//! Two cases need another command before that. Keys with [conflicts](crate::server::conflicts) are
//! held and loaded by one. And only a command advances the clock, so a script that holds no keys
//! needs one at its first use of the time or of `KEYS`.
//!
//! A script that calls `KEYS` commits writes only while it holds all keys.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use resp_server::jobs::{Claim, Step, Verdict, Workspace};
use resp_server::resp::Reply;
use resp_server::scan::Filter;
use resp_server::script::NOT_IN_SCRIPTS;

use crate::limits::WORKSPACE_BYTES_MAX;
use crate::server::backend::{Backend, Failure};
use crate::server::command::{self, Deferred, Request, Shape};
use crate::server::gateway::{Gateway, new_ticket, passing_keys};
use crate::store::Store;
use crate::store::claims::Turn;
use crate::store::keyspace::{Entry, Listing};
use crate::store::op::{HOLD_ALL_LEVEL, Moment, Op, Outcome, Query, Read, Refusal, Watched, Write};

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
    holds_all: bool,
    /// Whether a script has waited for longer than [`WAIT_MAX`].
    is_delayed: bool,
    /// The moment of a command that was applied after the batch began, once there is one.
    now: Option<Moment>,
    store: Store,
    loaded: BTreeMap<Bytes, Option<Entry>>,
    loaded_bytes: usize,
    /// What the first `KEYS` found. The commit checks that no loaded key has changed since before it.
    listing: Option<Box<Listing>>,
    /// The deadline and name of the listed key that expires first. No claim keeps it from that.
    first_to_expire: Option<(u64, Bytes)>,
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
        let turn = if self.holds_all && !ops.is_empty() { Turn::WriteAll } else { Turn::Write };
        ops.push(Op::Read(Read::Moment));
        let executed = self.gateway.execute_guarded(ops, watched, turn(self.ticket)).await?;
        Ok(executed.outcomes != [Outcome::Refused(Refusal::Changed)])
    }

    /// Returns the stored keys that pass, corrected by the batch's own writes.
    async fn list(&mut self, filter: &Filter) -> Result<Vec<Bytes>, Failure> {
        // `--reads` may allow the listing to be stale. After a command, this replica has every write
        // that was acknowledged before the batch.
        self.fetch_time().await?;
        let listing = match &mut self.listing {
            Some(listing) => listing,
            none => none.insert(self.gateway.listing().await?),
        };
        let mut keys = BTreeSet::from_iter(passing_keys(listing, filter).await?);
        keys.retain(|key| !self.loaded.contains_key(key));

        if self.holds_all {
            let expiring =
                keys.iter().filter_map(|key| Some((listing.deadline(key)?, key.clone())));
            self.first_to_expire = expiring.chain(self.first_to_expire.take()).min();
        }
        keys.extend(self.loaded.keys().filter(|key| self.store.entry(key).is_some()).cloned());
        Ok(keys.into_iter().collect())
    }

    /// Returns the operations that write the entries that have changed.
    fn effects(&self) -> Vec<Op> {
        let effect = |(key, old): (&Bytes, &Option<Entry>)| match self.store.entry(key) {
            new if new == old.as_ref() => None,
            Some(Entry { value, deadline, .. }) => {
                Some(Write::Put { key: key.clone(), value: value.clone(), deadline: *deadline })
            }
            None => Some(Write::Del(vec![key.clone()])),
        };
        self.loaded.iter().filter_map(effect).map(Op::Write).collect()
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

    async fn open(gateway: &Gateway<B>, keys: Vec<Bytes>, claim: Claim) -> Result<Self, Failure> {
        let ticket = new_ticket();
        let holds_all = matches!(claim, Claim::Database(_));
        let reads = || [Read::Moment].into_iter().chain(keys.iter().cloned().map(Read::Load));
        let mut outcomes = Vec::new();
        if !holds_all && !gateway.conflicts.take_hold(&keys) {
            let query = Query { reads: reads().collect(), is_clock_fresh: false };
            outcomes = gateway.backend.read_stale(query).await?.outcomes;
        }

        // The replica also returns nothing if a key is overdue, which takes a command anyway.
        let is_held = outcomes.is_empty();
        if is_held {
            let ops = reads().map(Op::Read).collect();
            let turn = if holds_all { Turn::HoldAll(ticket) } else { Turn::Hold(ticket) };
            outcomes = gateway.execute_guarded(ops, &[], turn).await?.outcomes;
        }

        let start = first_moment(&outcomes);
        let mut scratch = Self {
            gateway: gateway.clone(),
            ticket,
            start,
            is_held,
            holds_all,
            is_delayed: false,
            now: is_held.then_some(start),
            store: Store::at(start),
            loaded: BTreeMap::new(),
            loaded_bytes: 0,
            listing: None,
            first_to_expire: None,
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
            return Ok(shape.reply(Outcome::Page(self.list(filter).await?, 0)));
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
        let effects = self.effects();
        let needs_all = self.listing.is_some() && !effects.is_empty() && !self.holds_all;
        // A refusal would stop such scripts for a whole rollout, while the old replicas run them unchecked.
        if needs_all && !self.gateway.backend.is_held_below(HOLD_ALL_LEVEL).await {
            if self.is_held {
                self.finish(Vec::new(), &[]).await.map_err(Failure::before_writing)?;
            }
            return Ok(Verdict::NeedsDatabase);
        }

        let mut watched = watch.cloned().unwrap_or_default();
        watched.extend(self.reads());
        watched.extend(self.first_to_expire.iter().map(|(_, key)| (key.clone(), self.start)));
        if watched.is_empty() && !self.holds_all {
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
