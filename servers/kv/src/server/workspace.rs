//! Runs scripts on a scratch store.
//!
//! One log command holds the declared keys and returns their entries and the time. A second one
//! writes the entries that changed, unless a key that was read has changed since the first.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use resp_server::jobs::{Step, Verdict, Workspace};
use resp_server::resp::Reply;
use resp_server::script::NOT_IN_SCRIPTS;

use crate::limits::WORKSPACE_BYTES_MAX;
use crate::server::backend::{Backend, Executed, Failure};
use crate::server::command::{self, Deferred, Request, Shape};
use crate::server::gateway::{Gateway, new_ticket, passing_keys};
use crate::store::Store;
use crate::store::claims::Turn;
use crate::store::keyspace::{Entry, Listing};
use crate::store::op::{Moment, Op, Outcome, Read, Refusal, Watched, Write};

/// The memory that a loaded key takes besides its name and value.
const KEY_OVERHEAD_BYTES: usize = 128;

#[derive(Debug)]
pub(crate) struct Scratch<B> {
    gateway: Gateway<B>,
    ticket: u64,
    start: Moment,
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
            let executed = self.gateway.read(missing.clone().map(Read::Load).collect()).await?;
            for (outcome, key) in executed.outcomes.into_iter().zip(&mut missing) {
                self.add(key, outcome);
            }
            self.check_size()?;
        }
        Ok(())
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
        let reads = [Read::Moment].into_iter().chain(keys.iter().cloned().map(Read::Load));
        let ops = reads.map(Op::Read).collect();
        let Executed { outcomes, .. } =
            gateway.execute_guarded(ops, &[], Turn::Hold(ticket)).await?;

        let mut outcomes = outcomes.into_iter();
        let Some(Outcome::Moment(start)) = outcomes.next() else {
            unreachable!("the first operation is executed");
        };
        let mut scratch = Self {
            gateway: gateway.clone(),
            ticket,
            start,
            store: Store::at(start),
            loaded: BTreeMap::new(),
            loaded_bytes: 0,
            listing: None,
        };
        keys.into_iter().zip(outcomes).for_each(|(key, outcome)| scratch.add(key, outcome));
        Ok(scratch)
    }

    fn now(&self) -> u64 {
        self.start.clock.saturating_sub(self.start.ahead)
    }

    async fn run(&mut self, (op, shape): &(Op, Shape)) -> Result<Reply, Failure> {
        if let Shape::Keys(filter) = shape {
            let listing = match &mut self.listing {
                Some(listing) => listing,
                none => none.insert(self.gateway.listing().await?),
            };
            let mut keys = BTreeSet::from_iter(passing_keys(listing, filter).await?);
            keys.retain(|key| !self.loaded.contains_key(key));
            keys.extend(self.loaded.keys().filter(|key| self.store.entry(key).is_some()).cloned());
            return Ok(shape.reply(Outcome::Page(keys.into_iter().collect(), 0)));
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
        let mut effects = Vec::new();
        for (key, old) in &self.loaded {
            watched.push((key.clone(), self.start));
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
            (Ok(false), None) => Ok(Verdict::Stale),
            (Ok(false), Some(watch)) => {
                let is_intact =
                    self.finish(Vec::new(), watch).await.map_err(Failure::before_writing)?;
                Ok(if is_intact { Verdict::Stale } else { Verdict::WatchFailed })
            }
            (Err(failure), _) => {
                if matches!(failure, Failure::TooLarge(_)) {
                    self.abandon().await;
                }
                Err(failure)
            }
        }
    }

    async fn abandon(self) {
        // If this fails, the hold ends by itself.
        let _ = self.finish(Vec::new(), &[]).await;
    }
}
