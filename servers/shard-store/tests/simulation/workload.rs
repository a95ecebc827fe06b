//! The clients: transfers between accounts, and appends to lists.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use paxos::core::sim::Rng;
use paxos::sharding::placement::Span;
use paxos::sim::transactions::{self, Transaction};
use shard_store::key::{Database, Key};
use shard_store::op::{Action, Condition, End, Op, Outcome};
use shard_store::{Environment as _, Session, Store, StoreError};

use crate::world::Host;

const ACCOUNTS: u64 = 5;
pub(crate) const TOTAL: i64 = 20;
/// The first account holds this much more than its value, so that the bank needs no setup.
const OPENING: [i64; ACCOUNTS as usize] = [TOTAL, 0, 0, 0, 0];

#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) appends: Vec<Transaction>,
    pub(crate) balances: Vec<Vec<i64>>,
    pub(crate) transfers: usize,
}

pub(crate) struct Client {
    pub(crate) store: Store<Host>,
    pub(crate) history: Arc<Mutex<History>>,
    pub(crate) rng: Rng,
    pub(crate) lists: u64,
    /// Whether to send lists' operations as pipelines, whose reads are atomic only with good clocks.
    pub(crate) pipelines: bool,
}

fn account(number: u64) -> Key {
    Database::Ordered.key(format!("account {number}").as_bytes())
}

fn list(number: u64) -> Key {
    let database = if number.is_multiple_of(2) { Database::Hashed } else { Database::Ordered };
    database.key(format!("list {number}").as_bytes())
}

fn parse<T: std::str::FromStr>(bytes: &Bytes) -> T {
    String::from_utf8_lossy(bytes).parse().ok().expect("only numbers are written")
}

fn balance(number: u64, outcome: &Outcome) -> i64 {
    OPENING[number as usize] + if let Outcome::String(text) = outcome { parse(text) } else { 0 }
}

/// Deletes an account that has its opening balance, so that deletions are tested too.
fn set_balance(number: u64, balance: i64) -> Op {
    let action = match balance - OPENING[number as usize] {
        0 => Action::Delete,
        value => Action::Set(value.to_string().into(), Condition::Always),
    };
    Op { key: account(number), action }
}

fn get(number: u64) -> Op {
    Op { key: account(number), action: Action::Get }
}

impl Client {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("no task has panicked")
    }

    fn now(&self) -> u64 {
        self.store.environment().elapsed().as_micros() as u64
    }

    /// Sends requests until the virtual time `until`. Each uses a new connection.
    pub(crate) async fn run(mut self, think: Duration, until: Duration) {
        while self.store.environment().elapsed() < until {
            let _outcome = match self.rng.below(10) {
                0..2 => self.transfer().await,
                2 => self.audit().await,
                3 if self.rng.chance(500) => self.scan().await,
                3 => self.scan_in_pages().await,
                _ => {
                    let length = *self.rng.pick(&[1, 1, 1, 2, 3, 4]);
                    let appends = *self.rng.pick(&[0, 500, 1000]);
                    let mut draw = |_| (self.rng.below(self.lists), self.rng.chance(appends));
                    let steps: Vec<_> = (0..length).map(&mut draw).collect();
                    self.append_and_read(&steps).await
                }
            };
            let longest = if self.rng.chance(100) { think } else { Duration::from_micros(50) };
            let pause = self.rng.duration(Duration::from_micros(1), longest);
            self.store.environment().sleep(pause).await;
        }
    }

    /// Reads everything, and writes to every list.
    pub(crate) async fn final_requests(mut self) -> Result<(), StoreError> {
        for is_append in [false, true, false] {
            let steps: Vec<_> = (0..self.lists).map(|key| (key, is_append)).collect();
            self.append_and_read(&steps).await?;
        }
        self.audit().await
    }

    async fn transfer(&mut self) -> Result<(), StoreError> {
        let (from, mut session) = (self.rng.below(ACCOUNTS), Session::default());
        let to = (from + self.rng.between(1, ACCOUNTS - 1)) % ACCOUNTS;
        session.allows_stale_reads = self.rng.chance(200);
        if self.rng.chance(200) {
            self.store.reserve(&mut session, vec![account(from), account(to)]).await?;
        }
        self.store.watch(&mut session, vec![account(from), account(to)]).await?;
        let paying = balance(from, &self.store.execute(&mut session, vec![get(from)]).await?[0]);
        let paid = balance(to, &self.store.execute(&mut session, vec![get(to)]).await?[0]);
        let amount = if self.rng.chance(500) { paying } else { (paying + 1) / 2 };
        let ops = vec![set_balance(from, paying - amount), set_balance(to, paid + amount)];
        self.store.exec(&mut session, ops).await?;
        self.history().transfers += 1;
        Ok(())
    }

    async fn audit(&mut self) -> Result<(), StoreError> {
        let mut session = Session::default();
        session.allows_stale_reads = self.rng.chance(300);
        let outcomes = self.store.execute(&mut session, (0..ACCOUNTS).map(get).collect()).await?;
        let balances = (0..).zip(&outcomes).map(|(number, found)| balance(number, found));
        self.history().balances.push(balances.collect());
        Ok(())
    }

    async fn scan(&mut self) -> Result<(), StoreError> {
        let span = Span { start: account(0).into(), end: Some(account(ACCOUNTS).into()) };
        let page = self.store.scan(&mut Session::default(), &span, 100, &Action::Get).await?;
        let find = |number| page.entries.iter().find(|(key, _)| *key == account(number));
        let of = |number| balance(number, find(number).map_or(&Outcome::Nil, |(_, found)| found));
        if page.next.is_none() {
            self.history().balances.push((0..ACCOUNTS).map(of).collect());
        }
        Ok(())
    }

    async fn scan_in_pages(&mut self) -> Result<(), StoreError> {
        let session = &mut Session::default();
        let mut span = Span { start: account(0).into(), end: Some(account(ACCOUNTS).into()) };
        let snapshot = self.store.snapshot(session, &span).await?;
        let mut entries = Vec::new();
        loop {
            let page = self.store.scan_at(session, snapshot, &span, 2, &Action::Get).await?;
            entries.extend(page.entries);
            let Some(next) = page.next else { break };
            span.start = next;
        }

        assert_eq!(snapshot.keys, i64::try_from(entries.len()).expect("the keys are few"));
        let find = |number| entries.iter().find(|(key, _)| *key == account(number));
        let of = |number| balance(number, find(number).map_or(&Outcome::Nil, |(_, found)| found));
        self.history().balances.push((0..ACCOUNTS).map(of).collect());
        Ok(())
    }

    /// Runs one transaction that appends to, or reads, each of these lists.
    pub(crate) async fn append_and_read(
        &mut self,
        steps: &[(u64, bool)],
    ) -> Result<(), StoreError> {
        let (mut ops, mut actions) = (Vec::new(), Vec::new());
        let place = self.history().appends.len();
        for (step, &(key, is_append)) in (0..).zip(steps) {
            let value = place as u64 * 100 + step;
            let push = Action::Push(End::Back, vec![value.to_string().into()]);
            ops.push(Op {
                key: list(key),
                action: if is_append { push } else { Action::Range(0, -1) },
            });
            actions.push(if is_append {
                transactions::Action::Append { key, value }
            } else {
                transactions::Action::Read { key, list: Vec::new() }
            });
        }
        // It stays unknown if this host crashes.
        let (start, outcome) = (self.now(), transactions::Outcome::Unknown);
        self.history().appends.push(Transaction { start, end: start, outcome, actions });
        let commands: Vec<_> = ops.chunks(if self.pipelines { 1 } else { ops.len() }).collect();
        let result = self.store.execute_batch(&mut Session::default(), &commands).await;
        let (end, mut history) = (self.now(), self.history());
        let record = &mut history.appends[place];
        record.end = end;
        record.outcome = match &result {
            Ok(_) => transactions::Outcome::Committed,
            Err(StoreError::Unknown(_)) => transactions::Outcome::Unknown,
            Err(_) => transactions::Outcome::Aborted,
        };
        for pair in record.actions.iter_mut().zip(result?) {
            if let (transactions::Action::Read { list, .. }, Outcome::List(items)) = pair {
                *list = items.iter().map(parse).collect();
            }
        }
        Ok(())
    }
}
