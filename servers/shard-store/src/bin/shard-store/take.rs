//! The commands that take one item from a list, and may wait for it or move it to another list.
//!
//! A host's clients that wait for the same keys form a line. Only the first polls a replica.
//!
//! Invariant: a wait ends only between attempts, so an item that is taken is also answered.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use resp_server::arguments::{NAME_MAX, SYNTAX_ERROR, uppercase};
use resp_server::connection::Connection;
use resp_server::failure::Failure;
use resp_server::jobs::Step;
use resp_server::resp::Reply;
use shard_store::key::{self, Key};
use shard_store::op::{Action, End, Op, Outcome};
use shard_store::{Network, Scratch, Session, Store, StoreError};
use tokio::time::{Instant, sleep, timeout};

use crate::command::Call;
use crate::host::Gateway;
use crate::reply::{failure, plain};
use crate::workspace::Operation;

const POLL_PAUSE_MIN: Duration = Duration::from_millis(1);
const POLL_PAUSE_MAX: Duration = Duration::from_millis(32);
/// The time between linearizable reads, which notice a replica that is cut off.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// `LMOVE`, `RPOPLPUSH`, their blocking forms, `BLPOP` or `BRPOP`.
#[derive(Clone, Debug)]
pub(crate) struct Take {
    /// The item comes from the first of these that exists.
    sources: Vec<Key>,
    end: End,
    target: Option<(Key, End)>,
    /// How long it waits for an item, outside transactions and scripts.
    patience: Option<Duration>,
}

type Line = tokio::sync::Mutex<()>;

/// The lines of waiting clients, by their keys.
#[derive(Debug, Default)]
pub(crate) struct Lines(Mutex<BTreeMap<Vec<Key>, Weak<Line>>>);

impl Lines {
    fn join(&self, keys: &[Key]) -> Arc<Line> {
        let mut lines = self.0.lock();
        lines.get(keys).and_then(Weak::upgrade).unwrap_or_else(|| {
            let line = Arc::default();
            lines.retain(|_, line| line.strong_count() > 0);
            lines.insert(keys.to_vec(), Arc::downgrade(&line));
            line
        })
    }
}

impl Take {
    /// Parses the command if it is one of this module's.
    pub(crate) fn parse(call: Call<'_>) -> Result<Option<Self>, String> {
        let (names, timeout) = match call.arguments {
            [names @ .., timeout] if call.name.starts_with(b"B") => (names, Some(timeout)),
            names => (names, None),
        };
        let call = Call { arguments: names, ..call };

        let (sources, end, target) = match call.name {
            b"BLPOP" => (call.keys()?, End::Front, None),
            b"BRPOP" => (call.keys()?, End::Back, None),
            b"RPOPLPUSH" | b"BRPOPLPUSH" => {
                let [source, target] = call.exactly()?;
                (vec![call.key(source)?], End::Back, Some((call.key(target)?, End::Front)))
            }
            b"LMOVE" | b"BLMOVE" => {
                let [source, target, from, to] = call.exactly()?;
                (
                    vec![call.key(source)?],
                    parse_end(from)?,
                    Some((call.key(target)?, parse_end(to)?)),
                )
            }
            _ => return Ok(None),
        };
        let patience = timeout.map(|timeout| parse_timeout(timeout)).transpose()?;
        Ok(Some(Self { sources, end, target, patience }))
    }

    pub(crate) fn keys(&self) -> Vec<Key> {
        self.sources.iter().chain(self.target.iter().map(|(key, _)| key)).cloned().collect()
    }

    /// Runs it in a transaction, without waiting.
    pub(crate) async fn run(&self, scratch: &mut Scratch<Network>) -> Result<Reply, StoreError> {
        let Some((target, to)) = &self.target else {
            for source in &self.sources {
                let outcome = scratch.run(self.pop(source)).await?;
                if outcome != Outcome::Nil {
                    return Ok(popped(source, outcome));
                }
            }
            return Ok(Reply::NilArray);
        };

        // Pushing first leaves the source alone if the target is a string, and keeps the deadline
        // of a list that is rotated.
        let source = &self.sources[0];
        let index = if self.end == End::Front { 0 } else { -1 };
        let found =
            scratch.run(Op { key: source.clone(), action: Action::Range(index, index) }).await?;
        let Outcome::List(items) = found else { return Ok(plain(found)) };
        let Some(item) = items.first().cloned() else { return Ok(Reply::Nil) };

        let pushed =
            scratch.run(Op { key: target.clone(), action: Action::Push(*to, items) }).await?;
        if pushed == Outcome::WrongType {
            return Ok(plain(pushed));
        }
        scratch.run(self.pop(source)).await?;
        Ok(Reply::Bulk(item))
    }

    /// Runs it by itself, and waits if it is a blocking command.
    pub(crate) async fn serve(
        &self,
        gateway: &Gateway,
        connection: &mut Connection,
    ) -> io::Result<Reply> {
        let start = Instant::now();
        let is_empty = |reply: &Reply| matches!(reply, Reply::Nil | Reply::NilArray);
        let reply = self.attempt(gateway).await;
        let Some(patience) = self.patience.filter(|_| is_empty(&reply)) else { return Ok(reply) };

        let line = gateway.lines.join(&self.sources);
        let mut first_place = None;
        loop {
            let ready = timeout(patience.saturating_sub(start.elapsed()), async {
                if first_place.is_none() {
                    first_place = Some(line.lock().await);
                }
                Box::pin(self.wait_for_item(gateway.hosted.store())).await
            });

            let reply = match connection.wait_for(ready).await? {
                None => Reply::Error(Failure::Busy("the server is stopping".into()).to_string()),
                Some(Err(_elapsed)) => return Ok(Reply::NilArray),
                Some(Ok(Err(error))) => Reply::Error(failure(error)),
                Some(Ok(Ok(()))) => self.attempt(gateway).await,
            };
            if !is_empty(&reply) {
                return Ok(reply);
            }
        }
    }

    async fn attempt(&self, gateway: &Gateway) -> Reply {
        let ([source], None) = (&self.sources[..], &self.target) else {
            let step = Step::Command(Operation::Take(self.clone()));
            return gateway.runner.run_step(step, self.keys(), 0).await;
        };

        match gateway.hosted.store().execute(&mut Session::default(), vec![self.pop(source)]).await
        {
            Ok(mut outcomes) => popped(source, outcomes.remove(0)),
            Err(error) => Reply::Error(failure(error)),
        }
    }

    /// Returns when an attempt is likely to succeed. Cancel safe.
    async fn wait_for_item(&self, store: &Store<Network>) -> Result<(), StoreError> {
        let mut pause = POLL_PAUSE_MIN;
        loop {
            let start = Instant::now();
            while start.elapsed() < READ_INTERVAL {
                sleep(pause).await;
                pause = (pause + POLL_PAUSE_MIN).min(POLL_PAUSE_MAX);
                for source in &self.sources {
                    if store.may_have_list(source).await {
                        return Ok(());
                    }
                }
            }

            for source in &self.sources {
                let ops = vec![Op { key: source.clone(), action: Action::ListLength }];
                if let [Outcome::Integer(1..)] =
                    store.execute(&mut Session::default(), ops).await?[..]
                {
                    return Ok(());
                }
            }
        }
    }

    fn pop(&self, source: &Key) -> Op {
        Op { key: source.clone(), action: Action::Pop(self.end, 1) }
    }
}

/// Returns the reply to `BLPOP` or `BRPOP`.
fn popped(source: &Key, outcome: Outcome) -> Reply {
    let Outcome::List(items) = outcome else { return plain(outcome) };
    Reply::Array([key::name(source)].into_iter().chain(items).map(Reply::Bulk).collect())
}

fn parse_end(argument: &[u8]) -> Result<End, String> {
    match uppercase(argument, &mut [0; NAME_MAX]) {
        b"LEFT" => Ok(End::Front),
        b"RIGHT" => Ok(End::Back),
        _ => Err(SYNTAX_ERROR.into()),
    }
}

/// Parses seconds, of which zero means forever.
fn parse_timeout(argument: &[u8]) -> Result<Duration, String> {
    let seconds = str::from_utf8(argument).ok().and_then(|text| text.parse::<f64>().ok());
    match seconds.filter(|seconds| !seconds.is_nan()) {
        None => Err("ERR timeout is not a float or out of range".into()),
        Some(..0.0) => Err("ERR timeout is negative".into()),
        Some(0.0) => Ok(Duration::MAX),
        Some(seconds @ ..9e15) => Ok(Duration::from_secs_f64(seconds)),
        Some(_) => Err("ERR timeout is out of range".into()),
    }
}
