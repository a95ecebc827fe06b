//! Writes a backup, which is one snapshot read of every key. Rules K17 and K18.

use core::pin::Pin;
use core::time::Duration;
use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use futures::future::join_all;
use futures::{Sink, SinkExt as _};
use paxos::service::DumpError;
use paxos::sharding::clocks::Timestamp;
use paxos::sharding::placement::Span;
use paxos::types::cluster::GroupId;

use super::bulk::AHEAD_MAX;
use super::dump_format::{frame, header};
use super::{Backoff, Setback, Store};
use crate::environment::Environment;
use crate::key::Key;
use crate::op::{Action, Kind, Op, Outcome};
use crate::shard::{Command, Query, Refusal, Reply, row_chunks};
use crate::value::Value;

/// A hold lasts this long. It is renewed only while the dump makes progress.
const HOLD_TIME: Duration = Duration::from_secs(60);
const RENEW_AFTER: Duration = Duration::from_secs(10);
/// How long one step is retried, and the pause between its tries.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The most commands in flight.
const COMMANDS_MAX: usize = 64;
/// The most keys, or items of a list, in one read.
const PAGE_KEYS: usize = 1000;
const PAGE_ITEMS: i64 = 8192;

type Output<'a> = Pin<&'a mut (dyn Sink<Bytes, Error = DumpError> + Send)>;

struct Dumper<'a, E> {
    store: &'a Store<E>,
    env: &'a E,
    hold_id: u64,
    /// The groups that may have the hold.
    held: BTreeSet<GroupId>,
    renewed_at: Duration,
    /// The shards that are not yet written, in the order of their keys.
    remaining: VecDeque<(GroupId, Span)>,
    /// The time of the snapshot, and how far that is ahead of the date.
    at: Timestamp,
    skipped: Duration,
}

impl<E: Environment> Store<E> {
    /// Writes the snapshot of all keys at one time, for [`Store::load`]. It includes every write
    /// that was answered before the call. If it is dropped, splits and merges wait for up to a minute.
    pub async fn dump(&self, output: Output<'_>) -> Result<(), DumpError> {
        let env = self.environment();
        if !env.allows_current_reads() {
            return Err("a backup needs level 1: upgrade all hosts, and raise the level".into());
        }

        let mut dumper = Dumper {
            store: self,
            env,
            hold_id: env.random(),
            held: BTreeSet::new(),
            renewed_at: Duration::ZERO,
            remaining: VecDeque::new(),
            at: Timestamp::ZERO,
            skipped: Duration::ZERO,
        };
        let outcome = dumper.write(output).await;
        while let Some(&group) = dumper.held.first() {
            dumper.release(group);
        }
        outcome
    }
}

impl<E: Environment> Dumper<'_, E> {
    async fn write(&mut self, mut output: Output<'_>) -> Result<(), DumpError> {
        let give_up = self.env.elapsed() + PATIENCE;
        while let Err(error) = self.begin().await {
            if self.env.elapsed() > give_up {
                return Err(error);
            }
            self.env.sleep(RETRY_PAUSE).await;
        }

        let spans: Vec<_> = self.remaining.iter().map(|(_, span)| span).collect();
        output.send(header(&spans)).await?;

        while let Some((group, span)) = self.remaining.front().cloned() {
            self.write_shard(group, span, &mut output).await?;
            self.remaining.pop_front();
            self.release(group);
        }
        Ok(())
    }

    /// Holds all shards of the map, and chooses the time. Fails while a span is between two owners.
    async fn begin(&mut self) -> Result<(), DumpError> {
        // A wrong clock must not set the holds' deadline.
        self.env.checked_now()?;
        let map = self.env.map(None).await?;
        self.store.learn(&map);
        self.remaining = map.shards().collect();

        let clocks: Result<Vec<_>, _> = self.hold_remaining().await.into_iter().collect();
        let highest = clocks?.into_iter().max().ok_or("the shards are not created yet")?;

        // Reading at a time far ahead would raise every shard's clock to it.
        let ahead = highest.since(self.env.now().latest);
        if ahead > AHEAD_MAX {
            return Err(Refusal::Expired.into());
        }
        self.env.sleep(ahead).await;

        self.skipped = self.env.skipped();
        self.at = self.env.checked_now()?.latest.max(highest);
        Ok(())
    }

    /// Starts or renews the holds, and returns each shard's clock.
    async fn hold_remaining(&mut self) -> Vec<Result<Timestamp, String>> {
        self.held.extend(self.remaining.iter().map(|(group, _)| *group));
        self.renewed_at = self.env.elapsed();

        let shards = Vec::from(self.remaining.clone());
        let mut clocks = Vec::new();
        for batch in shards.chunks(COMMANDS_MAX) {
            let holds: Vec<_> = batch.iter().map(|(group, span)| self.hold(*group, span)).collect();
            clocks.extend(join_all(holds).await);
        }
        clocks
    }

    async fn hold(&self, group: GroupId, span: &Span) -> Result<Timestamp, String> {
        let until = self.env.now().latest.after(HOLD_TIME);
        let command = Command::Hold(self.hold_id, span.clone(), until);
        let reason = match self.env.execute(group, command).await {
            Ok(Reply::Outcomes(_, clock)) => return Ok(clock),
            Ok(reply) => describe(&reply),
            Err(failure) => failure.reason,
        };
        Err(format!("cannot back up {group}: {reason}"))
    }

    fn release(&mut self, group: GroupId) {
        self.held.remove(&group);

        let store = self.store.clone();
        let command = Command::EndHold(self.hold_id);
        self.env.spawn(Box::pin(async move {
            // If this fails, the hold ends at its deadline.
            let _ended = store.environment().execute(group, command).await;
        }));
    }

    async fn write_shard(
        &mut self,
        group: GroupId,
        span: Span,
        output: &mut Output<'_>,
    ) -> Result<(), DumpError> {
        let mut next = Some(span.start);
        while let Some(start) = next {
            let rest = Span { start, end: span.end.clone() };
            let reply =
                self.read(group, Query::Scan(self.at, rest, PAGE_KEYS, Action::Load)).await?;
            let Reply::Page(entries, after, _) = reply else { return Err(describe(&reply).into()) };
            next = after;

            let mut rows = Vec::new();
            for (key, outcome) in entries {
                let value = self.value(group, &key, outcome).await?;
                rows.push((key, value));
            }
            for chunk in row_chunks(rows) {
                output.send(frame(&chunk)).await?;
            }
        }
        output.send(frame(&[])).await
    }

    /// Completes the outcome of an [`Action::Load`]. Its deadline becomes a date.
    async fn value(
        &mut self,
        group: GroupId,
        key: &Key,
        loaded: Outcome,
    ) -> Result<Value, DumpError> {
        let (deadline, value) = match split_deadline(loaded) {
            (deadline, Outcome::String(string)) => (deadline, Value::String(string)),
            (deadline, Outcome::List(items)) => (deadline, Value::List(items.into())),
            (deadline, Outcome::Kind(Kind::List)) => (deadline, self.long_list(group, key).await?),
            _ => return Err("a value has a type that this host cannot back up".into()),
        };

        let skipped_millis = self.skipped.as_millis() as u64;
        Ok(value.with_deadline(deadline.map(|deadline| deadline.saturating_sub(skipped_millis))))
    }

    async fn long_list(&mut self, group: GroupId, key: &Key) -> Result<Value, DumpError> {
        let mut items = VecDeque::new();
        let mut count = PAGE_ITEMS;
        loop {
            let first = i64::try_from(items.len())?;
            let op = Op { key: key.clone(), action: Action::Range(first, first + count - 1) };
            let reply = self.read(group, Query::Read(self.at, vec![op])).await?;
            if matches!(reply, Reply::Refused(Refusal::TooLarge)) && count > 1 {
                count /= 2;
                continue;
            }

            let Reply::Outcomes(mut outcomes, _) = reply else {
                return Err(describe(&reply).into());
            };
            let Some((_, Outcome::List(page))) = outcomes.pop().map(split_deadline) else {
                return Err("a list has changed within a snapshot".into());
            };
            let is_last = i64::try_from(page.len())? < count;
            items.extend(page);
            if is_last {
                return Ok(Value::List(items));
            }
            count = (count * 2).min(PAGE_ITEMS);
        }
    }

    async fn read(&mut self, group: GroupId, query: Query) -> Result<Reply, DumpError> {
        let give_up = self.env.elapsed() + PATIENCE;
        loop {
            if self.env.elapsed() > self.renewed_at + RENEW_AFTER && self.env.checked_now().is_ok()
            {
                // A lost hold matters only if it makes a read fail.
                self.hold_remaining().await;
            }

            let reason =
                match self.store.read_shard(group, &query, self.at, Backoff::new(self.env)).await {
                    // A replica that lags may not have its span yet.
                    Ok(Reply::Refused(refusal @ Refusal::WrongShard)) => refusal.to_string(),
                    Ok(reply) => return Ok(reply),
                    Err(Setback::Retry(reason)) => reason,
                    Err(Setback::Fail(error)) => error.to_string(),
                };
            if self.env.elapsed() > give_up {
                return Err(format!("cannot back up {group}: {reason}").into());
            }
            self.env.sleep(RETRY_PAUSE).await;
        }
    }
}

fn split_deadline(outcome: Outcome) -> (Option<u64>, Outcome) {
    if let Outcome::Expiring(deadline, inner) = outcome {
        return (Some(deadline), *inner);
    }
    (None, outcome)
}

/// Describes a reply that is not the successful one.
pub(super) fn describe(reply: &Reply) -> String {
    let Reply::Refused(refusal) = reply else {
        return "a shard's reply does not fit the request".to_owned();
    };
    if matches!(refusal, Refusal::TooOld(_)) {
        return "a shard has dropped versions that the backup needs: the destination is too slow \
                for the rate of writes"
            .to_owned();
    }
    refusal.to_string()
}
