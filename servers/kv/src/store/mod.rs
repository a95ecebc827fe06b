//! The replicated map: applies commands and answers queries.
//!
//! Invariant: the outcome and the next state depend only on the current state, the command and its
//! log time, so replicas that apply the same log hold the same map.

pub(crate) mod claims;
pub mod image;
pub(crate) mod keyspace;
pub mod map;
pub(crate) mod op;

use std::ops::Range;

use bytes::Bytes;
use resp_server::expiry::{Expiry, Requirement};
use resp_server::resp::parse_integer;
use server_kit::digest;

use crate::limits::{
    LONG_MGET_KEYS, LONG_REPLY_BYTES_MAX, REPLY_BYTES_MAX, REPLY_BYTES_SOFT, VALUE_BYTES_MAX,
};
use crate::server::backend::Executed;
pub use crate::store::claims::Turn;
use crate::store::keyspace::{Entry, Keyspace, NEVER};
pub use crate::store::op::{Command, Condition, Moment, Op, Outcome, Query, Read, Refusal, Write};

/// The most expired keys that a tick frees, and that each operation does.
const SWEEP_KEYS_PER_TICK: usize = 1000;
const SWEEP_KEYS_PER_OP: usize = 16;
/// A query reports a time to live only if the replica knows log time this precisely.
const TTL_ERROR_MILLIS_MAX: u64 = 50;
/// A page of a scan ends once its keys have this size.
const PAGE_BYTES_SOFT: usize = 256 << 10;

/// The map, with its size and hash maintained incrementally.
#[derive(Clone, Debug, Default)]
pub struct Store(pub(crate) Keyspace);

impl Store {
    /// Returns an empty scratch store whose clock stands at a moment of another.
    pub(crate) fn at(moment: Moment) -> Self {
        let mut store = Self::default();
        store.set_clock(moment);
        store.0.writes = moment.version;
        store
    }

    /// Moves a scratch store's clock forward to a moment of another.
    pub(crate) fn set_clock(&mut self, moment: Moment) {
        self.advance(moment.clock, 0);
        self.0.metadata.ahead = moment.ahead;
    }

    /// Adds the outcome of another store's `Get` or `Load` to a scratch store.
    pub(crate) fn preload(&mut self, key: &Bytes, outcome: Outcome) {
        if let Outcome::Entry(Some(entry)) = outcome {
            self.0.insert(key, *entry);
        } else if let Outcome::Value(Some(value)) = outcome {
            self.0.insert(key, Entry::plain(value));
        }
    }

    /// Applies a command at this log time.
    pub fn apply(&mut self, command: Command, clock: u64) -> Executed<Op> {
        match command {
            Command::Many(ops) if self.0.metadata.is_upgraded => Executed::none(ops),
            Command::Many(ops) => self.execute(ops),
            Command::Tick(ahead) => {
                self.advance(clock, SWEEP_KEYS_PER_TICK);
                self.0.metadata.ahead = ahead.unwrap_or(self.0.metadata.ahead);
                Executed::none(Vec::new())
            }
            Command::Guarded { ops, watched, turn } => {
                self.advance(
                    clock,
                    (SWEEP_KEYS_PER_OP * ops.len()).min(SWEEP_KEYS_PER_TICK + ops.len()),
                );
                let changed = || Executed {
                    outcomes: vec![Outcome::Refused(Refusal::Changed)],
                    rest: Vec::new(),
                };
                if matches!(turn, Turn::WriteAll(own) if !self.0.metadata.claims.holds_all(own)) {
                    return changed();
                }

                let claims_keys = |op: &&Op| matches!(op, Op::Write(_) | Op::Read(Read::Load(_)));
                let keys = ops.iter().filter(claims_keys).flat_map(Op::keys);
                let flushes = ops.iter().any(|op| matches!(op, Op::Write(Write::Flush)));
                if !self.0.metadata.claims.admit(turn, keys, flushes, self.0.metadata.clock) {
                    Executed::none(ops)
                } else if self.0.has_changed(&watched) {
                    changed()
                } else {
                    self.execute(ops)
                }
            }
        }
    }

    fn advance(&mut self, clock: u64, sweep_keys: usize) {
        self.0.metadata.is_upgraded = true;
        self.0.metadata.clock = self.0.metadata.clock.max(clock);
        self.0.sweep(sweep_keys);
    }

    /// Executes operations in order until their outcomes reach [`REPLY_BYTES_SOFT`], and returns
    /// the rest unexecuted.
    pub fn execute(&mut self, ops: Vec<Op>) -> Executed<Op> {
        bounded(ops, |op| self.run(op))
    }

    pub(crate) fn run(&mut self, op: Op) -> Outcome {
        match op {
            Op::Read(read) => self.read(&read, self.0.metadata.clock),
            Op::Write(write) => self.write(write),
        }
    }

    /// Like [`Store::execute`], for reads. `now` is the replica's estimate of log time. It never
    /// decides whether a key exists, only whether the reads need a tick.
    pub fn query(&self, Query { reads, is_clock_fresh }: Query, now: Range<u64>) -> Executed<Read> {
        if !is_clock_fresh && reads.iter().any(|read| self.needs_tick(read, &now)) {
            return Executed::none(reads);
        }

        let now = if is_clock_fresh { self.0.metadata.clock } else { now.end };
        bounded(reads, |read| {
            if let Read::MGet(keys) = &read
                && keys.len() >= LONG_MGET_KEYS
            {
                return self.values(keys, LONG_REPLY_BYTES_MAX);
            }
            self.read(&read, now)
        })
    }

    fn needs_tick(&self, read: &Read, now: &Range<u64>) -> bool {
        let is_vague =
            matches!(read, Read::Deadline(_)) && now.end - now.start > TTL_ERROR_MILLIS_MAX;
        let is_due = |deadline| is_vague || deadline < now.end;
        match read.keys() {
            [] if *read == Read::Moment => !self.0.metadata.is_upgraded,
            _ if !self.next_deadline().is_some_and(is_due) => false,
            [] => true,
            keys => keys.iter().filter_map(|key| self.0.get(key)?.expiry()).any(is_due),
        }
    }

    /// Returns a snapshot of the current contents, in chunks. Later writes do not affect it.
    pub fn image(&self) -> impl Iterator<Item = Bytes> + Send + use<> {
        image::write(&self.0)
    }

    /// Frees the contents in small steps.
    pub(crate) fn drop_gradually(self) {
        self.0.drop_gradually();
    }

    /// Returns the number of keys, including expired ones that are not freed yet.
    pub fn keys(&self) -> u64 {
        self.0.entries.len() as u64
    }

    /// Returns how many of them have a deadline.
    pub(crate) fn expiring_keys(&self) -> u64 {
        self.0.deadlines.len() as u64
    }

    /// Returns the earliest of those deadlines.
    pub fn next_deadline(&self) -> Option<u64> {
        self.0.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Returns the total size of keys and values.
    pub fn bytes(&self) -> u64 {
        self.0.bytes
    }

    /// Returns a hash of the contents and the write count.
    pub fn hash(&self) -> u128 {
        let counts = u128::from(self.keys()) << 64 | u128::from(self.0.writes);
        digest::combine([self.0.digest, counts])
    }

    /// Returns the present moment. Its clock is zero until the first command of level 1.
    pub fn moment(&self) -> Moment {
        Moment {
            version: self.0.writes,
            clock: self.0.metadata.clock,
            ahead: self.0.metadata.ahead,
        }
    }

    pub(crate) fn entry(&self, key: &[u8]) -> Option<&Entry> {
        self.0.get(key)
    }

    fn value(&self, key: &[u8]) -> Option<Bytes> {
        self.0.get(key).map(|entry| entry.value.clone())
    }

    fn read(&self, read: &Read, now: u64) -> Outcome {
        let date = |clock: u64| clock.saturating_sub(self.0.metadata.ahead);
        match read {
            Read::Get(key) => Outcome::Value(self.value(key)),
            Read::Exists(keys) => length(keys.iter().filter_map(|key| self.0.get(key)).count()),
            Read::StrLen(key) => length(self.0.get(key).map_or(0, |entry| entry.value.len())),
            Read::MGet(keys) => self.values(keys, REPLY_BYTES_MAX),
            Read::DbSize => length(self.0.entries.len()),
            Read::Deadline(key) => match self.0.get(key).map(Entry::expiry) {
                Some(Some(deadline)) => {
                    Outcome::Deadline { deadline: date(deadline), now: date(now) }
                }
                found => Outcome::Integer(found.is_some().into()),
            },
            Read::Load(key) => Outcome::Entry(self.0.get(key).cloned().map(Box::new)),
            Read::Moment => Outcome::Moment(self.moment()),
            Read::Scan { cursor, count } => self.scan(*cursor, *count),
            Read::Listing => Outcome::Listing(Box::new(self.0.listing())),
        }
    }

    fn values(&self, keys: &[Bytes], bytes_max: usize) -> Outcome {
        let values = Outcome::Values(keys.iter().map(|key| self.value(key)).collect());
        if values.bytes() > bytes_max { Outcome::Refused(Refusal::ReplyTooLarge) } else { values }
    }

    /// A cursor is the number of a table, so it is valid on every replica and at any time.
    fn scan(&self, cursor: u64, count: usize) -> Outcome {
        let mut keys = Vec::new();
        let mut visited = 0;
        let mut bytes = 0;
        for (table, number) in self.0.entries.tables_from(cursor as usize).zip(cursor..) {
            if !table.is_empty() && (visited >= count || bytes >= PAGE_BYTES_SOFT) {
                return Outcome::Page(keys, number);
            }

            visited += table.len();
            for (key, entry) in table.iter().map(|pair| &**pair) {
                bytes += key.len();
                keys.extend(self.0.is_live(entry).then(|| key.clone()));
            }
        }
        Outcome::Page(keys, 0)
    }

    fn write(&mut self, write: Write) -> Outcome {
        self.0.writes += 1;
        match write {
            Write::Set { key, value, condition, old } => {
                self.set(&key, value, condition, old, Expiry::Never)
            }
            Write::SetExpiring { key, value, condition, old, expiry } => {
                self.set(&key, value, condition, old, expiry)
            }
            Write::GetDel(key) => Outcome::Value(self.0.remove(&key)),
            Write::Del(keys) => length(keys.iter().filter_map(|key| self.0.remove(key)).count()),
            Write::Add { key, delta } => self.add(&key, delta),
            Write::Append { key, value } => self.append(&key, &value),
            Write::MSet(pairs) => self.set_all(pairs, Expiry::Never),
            Write::MSetExpiring(pairs, expiry) => self.set_all(pairs, expiry),
            Write::Expire(key, expiry, requirement) => {
                Outcome::Integer(self.expire(&key, expiry, requirement).into())
            }
            Write::GetExpire(key, expiry) => {
                let value = self.value(&key);
                self.expire(&key, expiry, Requirement::default());
                Outcome::Value(value)
            }
            Write::Put { key, value, deadline } => {
                // If the deadline passed while the script ran, the key expires at once.
                if deadline < self.0.metadata.clock {
                    self.put(&key, value, Expiry::After(0));
                } else {
                    self.0.put(&key, value, deadline);
                }
                Outcome::Done
            }
            Write::Flush => {
                self.0.clear();
                Outcome::Done
            }
        }
    }

    fn set(
        &mut self,
        key: &Bytes,
        value: Bytes,
        condition: Condition,
        wants_old: bool,
        expiry: Expiry,
    ) -> Outcome {
        let met = match condition {
            Condition::Always => true,
            Condition::Absent => self.0.get(key).is_none(),
            Condition::Present => self.0.get(key).is_some(),
        };

        let old = if met { self.put(key, value, expiry) } else { self.value(key) };
        match (wants_old, met) {
            (true, _) => Outcome::Value(old),
            (false, true) => Outcome::Done,
            (false, false) => Outcome::Value(None),
        }
    }

    fn set_all(&mut self, pairs: Vec<(Bytes, Bytes)>, expiry: Expiry) -> Outcome {
        for (key, value) in pairs {
            self.put(&key, value, expiry);
        }
        Outcome::Done
    }

    fn expire(&mut self, key: &Bytes, expiry: Expiry, requirement: Requirement) -> bool {
        let Some(entry) = self.0.get(key) else { return false };
        let old = entry.expiry();
        let new = self.deadline(key, expiry);

        let is_changed = requirement.allows(old, new) && old.or(new).is_some();
        if is_changed {
            self.put(key, entry.value.clone(), expiry);
        }
        is_changed
    }

    fn add(&mut self, key: &Bytes, delta: i64) -> Outcome {
        let entry = self.0.get(key);
        let Some(present) = entry.map_or(Some(0), |entry| parse_integer(&entry.value)) else {
            return Outcome::Refused(Refusal::NotAnInteger);
        };
        let Some(sum) = present.checked_add(delta) else {
            return Outcome::Refused(Refusal::Overflow);
        };

        self.0.put(key, sum.to_string().into(), entry.map_or(NEVER, |entry| entry.deadline));
        Outcome::Integer(sum)
    }

    fn append(&mut self, key: &Bytes, tail: &Bytes) -> Outcome {
        let present = self.value(key).unwrap_or_default();
        let bytes = present.len() + tail.len();
        if bytes > VALUE_BYTES_MAX {
            return Outcome::Refused(Refusal::ValueTooLarge);
        }

        self.put(key, [&present[..], tail].concat().into(), Expiry::Keep);
        length(bytes)
    }

    /// Returns the deadline that `expiry` gives a key, in log time.
    fn deadline(&self, key: &[u8], expiry: Expiry) -> Option<u64> {
        let deadline = expiry.deadline(None, self.0.metadata.clock);
        match expiry {
            Expiry::Keep => self.0.get(key)?.expiry(),
            Expiry::At(_) => Some(deadline?.saturating_add(self.0.metadata.ahead)),
            Expiry::Never | Expiry::After(_) => deadline,
        }
    }

    /// Sets a key and returns its previous value.
    fn put(&mut self, key: &Bytes, value: Bytes, expiry: Expiry) -> Option<Bytes> {
        let deadline = self.deadline(key, expiry).unwrap_or(NEVER);
        let is_past = expiry != Expiry::Keep && deadline <= self.0.metadata.clock;

        // A key that expires at once is written and deleted, so that its watchers see a change.
        let old = self.0.put(key, value, if is_past { NEVER } else { deadline });
        if is_past {
            self.0.remove(key);
        }
        old
    }
}

/// Executes a prefix of `ops`, stopping once the outcomes reach [`REPLY_BYTES_SOFT`].
fn bounded<T>(ops: Vec<T>, mut execute: impl FnMut(T) -> Outcome) -> Executed<T> {
    let mut outcomes = Vec::with_capacity(ops.len());
    let mut bytes = 0;
    let mut ops = ops.into_iter();
    while bytes < REPLY_BYTES_SOFT
        && let Some(op) = ops.next()
    {
        let outcome = execute(op);
        bytes += outcome.bytes();
        outcomes.push(outcome);
    }
    Executed { outcomes, rest: ops.collect() }
}

fn length(count: usize) -> Outcome {
    Outcome::Integer(i64::try_from(count).expect("a count in memory fits 63 bits"))
}
