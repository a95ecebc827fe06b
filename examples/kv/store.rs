//! The replicated map: its operations and its state hash.
//!
//! # Invariants
//!
//! - The outcome and the next state depend only on the current state and the operation, so replicas
//!   that apply the same log hold the same map.
//! - `digest` is the sum of the entries' hashes.

use bytes::Bytes;
use resp_server::digest;
use resp_server::resp::parse_integer;
use serde::{Deserialize, Serialize};

use crate::backend::Executed;
use crate::image;
use crate::limits::{REPLY_BYTES_MAX, REPLY_BYTES_SOFT, VALUE_BYTES_MAX};
use crate::map::Map;

/// A read-only operation.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Read {
    Get(Bytes),
    Exists(Vec<Bytes>),
    StrLen(Bytes),
    MGet(Vec<Bytes>),
    DbSize,
}

/// The precondition of a `SET`.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Condition {
    Always,
    /// The key must not exist.
    Absent,
    /// The key must exist.
    Present,
}

/// An operation that may change the map.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Write {
    Set {
        key: Bytes,
        value: Bytes,
        condition: Condition,
        /// Whether to return the old value.
        old: bool,
    },
    GetDel(Bytes),
    Del(Vec<Bytes>),
    Add {
        key: Bytes,
        delta: i64,
    },
    Append {
        key: Bytes,
        value: Bytes,
    },
    MSet(Vec<(Bytes, Bytes)>),
}

/// One client command.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Op {
    Read(Read),
    Write(Write),
}

/// The reason why an operation was refused. The map is unchanged.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Refusal {
    /// The value is not an integer.
    NotAnInteger,
    /// The result would overflow an `i64`.
    Overflow,
    /// The value would exceed [`VALUE_BYTES_MAX`].
    ValueTooLarge,
    /// The requested values exceed [`REPLY_BYTES_MAX`].
    ReplyTooLarge,
}

/// The result of one operation.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Outcome {
    Done,
    Integer(i64),
    /// `None` if there is no value to return.
    Value(Option<Bytes>),
    Values(Vec<Option<Bytes>>),
    Refused(Refusal),
}

impl Outcome {
    /// Returns the total size of the values in this outcome.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Value(Some(value)) => value.len(),
            Self::Values(values) => values.iter().flatten().map(Bytes::len).sum(),
            Self::Done | Self::Integer(_) | Self::Value(None) | Self::Refused(_) => 0,
        }
    }
}

/// The map, with its size and hash maintained incrementally.
#[derive(Clone, Debug, Default)]
pub struct Store {
    values: Map,
    /// Total size of keys and values.
    bytes: u64,
    /// The sum of the entries' hashes.
    digest: u128,
    /// Number of writes executed. It is part of the hash, so that a duplicated write is detected.
    writes: u64,
}

impl Store {
    /// Executes operations in order until their outcomes reach [`REPLY_BYTES_SOFT`], and returns
    /// the rest unexecuted.
    pub fn execute(&mut self, ops: Vec<Op>) -> Executed<Op> {
        bounded(ops, |op| match op {
            Op::Read(read) => self.read(&read),
            Op::Write(write) => self.write(write),
        })
    }

    /// Like [`Store::execute`], for read-only operations.
    pub fn execute_reads(&self, reads: Vec<Read>) -> Executed<Read> {
        bounded(reads, |read| self.read(&read))
    }

    /// Returns a snapshot of the current contents, in chunks. Later writes do not affect it.
    pub fn image(&self) -> impl Iterator<Item = Bytes> + Send + use<> {
        image::write(self.values.clone(), self.writes)
    }

    /// Inserts an entry from a snapshot. Restoring starts from an empty store.
    pub fn restore_entry(&mut self, key: &Bytes, value: Bytes) {
        self.put(key, value);
    }

    /// Sets the write count recorded in the snapshot, after all its entries are restored.
    pub fn restore_write_count(&mut self, writes: u64) {
        self.writes = writes;
    }

    /// Frees the contents in small steps.
    pub fn drop_gradually(self) {
        self.values.drop_gradually();
    }

    /// Returns the number of keys.
    pub fn keys(&self) -> u64 {
        self.values.len() as u64
    }

    /// Returns the total size of keys and values.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns a hash of the contents and the write count.
    pub fn hash(&self) -> u128 {
        let counts = u128::from(self.keys()) << 64 | u128::from(self.writes);
        digest::combine([self.digest, counts])
    }

    fn read(&self, read: &Read) -> Outcome {
        match read {
            Read::Get(key) => Outcome::Value(self.values.get(key).cloned()),
            Read::Exists(keys) => count(keys.iter().filter(|key| self.values.contains(key))),
            Read::StrLen(key) => length(self.values.get(key).map_or(0, Bytes::len)),
            Read::MGet(keys) => {
                let values: Vec<_> = keys.iter().map(|key| self.values.get(key)).collect();
                let bytes: usize = values.iter().flatten().map(|value| value.len()).sum();
                if bytes > REPLY_BYTES_MAX {
                    return Outcome::Refused(Refusal::ReplyTooLarge);
                }
                Outcome::Values(values.into_iter().map(Option::<&Bytes>::cloned).collect())
            }
            Read::DbSize => length(self.values.len()),
        }
    }

    fn write(&mut self, write: Write) -> Outcome {
        self.writes += 1;
        match write {
            Write::Set { key, value, condition, old: wants_old } => {
                let met = match condition {
                    Condition::Always => true,
                    Condition::Absent => !self.values.contains(&key),
                    Condition::Present => self.values.contains(&key),
                };
                let old = if met { self.put(&key, value) } else { self.values.get(&key).cloned() };
                match (wants_old, met) {
                    (true, _) => Outcome::Value(old),
                    (false, true) => Outcome::Done,
                    (false, false) => Outcome::Value(None),
                }
            }
            Write::GetDel(key) => Outcome::Value(self.remove(&key)),
            Write::Del(keys) => {
                let removed = keys.iter().filter_map(|key| self.remove(key)).count();
                length(removed)
            }
            Write::Add { key, delta } => self.add(&key, delta),
            Write::Append { key, value } => self.append(&key, &value),
            Write::MSet(pairs) => {
                for (key, value) in pairs {
                    self.put(&key, value);
                }
                Outcome::Done
            }
        }
    }

    fn add(&mut self, key: &Bytes, delta: i64) -> Outcome {
        let present = match self.values.get(key) {
            None => Some(0),
            Some(value) => parse_integer(value),
        };
        let Some(present) = present else {
            return Outcome::Refused(Refusal::NotAnInteger);
        };
        let Some(sum) = present.checked_add(delta) else {
            return Outcome::Refused(Refusal::Overflow);
        };

        self.put(key, Bytes::from(sum.to_string()));
        Outcome::Integer(sum)
    }

    fn append(&mut self, key: &Bytes, tail: &Bytes) -> Outcome {
        let present = self.values.get(key).cloned().unwrap_or_default();
        let bytes = present.len() + tail.len();
        if bytes > VALUE_BYTES_MAX {
            return Outcome::Refused(Refusal::ValueTooLarge);
        }

        let mut whole = Vec::with_capacity(bytes);
        whole.extend_from_slice(&present);
        whole.extend_from_slice(tail);
        self.put(key, Bytes::from(whole));
        length(bytes)
    }

    /// Sets a key and returns its previous value.
    fn put(&mut self, key: &Bytes, value: Bytes) -> Option<Bytes> {
        self.digest = self.digest.wrapping_add(digest::entry(key, &value));
        self.bytes += value.len() as u64;

        let key_bytes = key.len() as u64;
        let old = self.values.insert(key, value);
        if let Some(old) = &old {
            self.digest = self.digest.wrapping_sub(digest::entry(key, old));
            self.bytes -= old.len() as u64;
        } else {
            self.bytes += key_bytes;
        }
        old
    }

    fn remove(&mut self, key: &Bytes) -> Option<Bytes> {
        let value = self.values.remove(key)?;
        self.digest = self.digest.wrapping_sub(digest::entry(key, &value));
        self.bytes -= (key.len() + value.len()) as u64;
        Some(value)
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

fn count<T>(items: impl Iterator<Item = T>) -> Outcome {
    length(items.count())
}
