//! Encodes and decodes the session table for snapshots.
//!
//! The format is little-endian and versioned, and is specified in docs/formats/log.md.
//!
//! # Invariants
//!
//! - Equal tables have equal encodings.
//! - Decoding never panics and never allocates based on an unchecked length.
//! - Decoding rejects any input that violates the table's invariants or limits.

use core::fmt;
use std::collections::{BTreeSet, VecDeque};

use bytes::{Buf, BufMut, Bytes};

use super::reply::Replies;
use super::requests::{Requests, Run};
use super::{Bounds, Session, SessionTable};
use crate::ids::{LogClock, RequestNumber, SessionId, SessionTtl};

/// The version of the encoding.
const VERSION: u16 = 1;

/// The reason a session table could not be decoded.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum TableError {
    /// Another release wrote it in this format version.
    Version(u16),
    /// The input is truncated or has trailing bytes.
    Length,
    /// The named field is invalid or exceeds a limit.
    Field(&'static str),
}

impl fmt::Display for TableError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version(version) => {
                write!(
                    f,
                    "unsupported session table version {version}: this release reads {VERSION}"
                )
            }
            Self::Length => f.write_str("the session table is truncated or has trailing bytes"),
            Self::Field(name) => write!(f, "invalid value in field {name} of the session table"),
        }
    }
}

impl std::error::Error for TableError {}

impl SessionTable {
    /// Encodes the table. Its limits are not included.
    pub fn encode(&self) -> Bytes {
        self.put(true)
    }

    /// Encodes the table as [`SessionTable::without_replies`] would leave it, without cloning it.
    /// The result is the same on all replicas that applied the same slots.
    pub fn encode_without_replies(&self) -> Bytes {
        self.put(false)
    }

    fn put(&self, with_replies: bool) -> Bytes {
        let mut out = Vec::new();
        out.put_u16_le(VERSION);
        out.put_u64_le(self.clock.millis());
        out.put_u64_le(self.due.millis());
        out.put_u64_le(self.uses);
        put_len(&mut out, self.sessions.len());

        for (id, session) in &self.sessions {
            out.put_u128_le(id.bits());
            out.put_u64_le(session.ttl.millis());
            out.put_u64_le(session.used_at.millis());
            out.put_u64_le(session.used);
            out.put_u64_le(session.requests.acknowledged_below);
            put_len(&mut out, session.requests.runs.len());

            for run in &session.requests.runs {
                out.put_u64_le(run.first);
                out.put_u64_le(run.last);
            }

            if !with_replies {
                put_len(&mut out, 0);
                continue;
            }

            put_len(&mut out, session.replies.iter().len());
            for (number, reply) in session.replies.iter() {
                out.put_u64_le(number.number());
                put_len(&mut out, reply.len());
                out.put_slice(reply);
            }
        }
        out.into()
    }

    /// Decodes a table that [`SessionTable::encode`] wrote under the same limits.
    pub fn decode(mut bytes: Bytes, bounds: Bounds) -> Result<Self, TableError> {
        let rest = &mut bytes;
        let version = rest.try_get_u16_le().map_err(|_| TableError::Length)?;
        if version != VERSION {
            return Err(TableError::Version(version));
        }

        let clock = LogClock::from_millis(number(rest)?);
        let due = LogClock::from_millis(number(rest)?);
        let uses = number(rest)?;
        let count = len(rest)?;
        if count > bounds.sessions_max {
            return Err(TableError::Field("count"));
        }

        let mut table = Self { clock, due, uses, ..Self::new(bounds) };
        for _ in 0..count {
            let id = SessionId::new(rest.try_get_u128_le().map_err(|_| TableError::Length)?);
            let session = read_session(rest, &table)?;
            if table.sessions.last_key_value().is_some_and(|(last, _)| *last >= id) {
                return Err(TableError::Field("id"));
            }
            table.reply_bytes += session.replies.bytes();
            table.sessions.insert(id, session);
        }

        if !rest.is_empty() {
            return Err(TableError::Length);
        }

        let uses: BTreeSet<_> = table.sessions.values().map(|session| session.used).collect();
        if uses.len() != table.sessions.len() {
            return Err(TableError::Field("used"));
        }
        if table.reply_bytes > bounds.table_bytes_max {
            return Err(TableError::Field("replies"));
        }
        Ok(table)
    }
}

fn read_session(rest: &mut Bytes, table: &SessionTable) -> Result<Session, TableError> {
    let ttl = SessionTtl::from_millis(number(rest)?);
    let used_at = LogClock::from_millis(number(rest)?);
    let used = number(rest)?;
    let requests = read_requests(rest, table.bounds.runs_max)?;
    let replies = read_replies(rest, &requests, &table.bounds)?;
    let session = Session { ttl, used_at, used, requests, replies };
    if used > table.uses {
        return Err(TableError::Field("used"));
    }

    let lasts_until = session.lasts_until();
    if used_at > table.clock || lasts_until < table.clock || lasts_until < table.due {
        return Err(TableError::Field("used_at"));
    }
    Ok(session)
}

fn read_requests(rest: &mut Bytes, runs_max: usize) -> Result<Requests, TableError> {
    let acknowledged_below = number(rest)?;
    let count = len(rest)?;
    if count > runs_max {
        return Err(TableError::Field("runs"));
    }

    let mut runs: VecDeque<Run> = VecDeque::new();
    for _ in 0..count {
        let run = Run { first: number(rest)?, last: number(rest)? };
        let apart = runs
            .back()
            .is_none_or(|before| before.last.checked_add(1).is_some_and(|gap| gap < run.first));
        if run.first > run.last || run.first < acknowledged_below || !apart {
            return Err(TableError::Field("runs"));
        }
        runs.push_back(run);
    }
    Ok(Requests { acknowledged_below, runs })
}

fn read_replies(
    rest: &mut Bytes,
    requests: &Requests,
    bounds: &Bounds,
) -> Result<Replies, TableError> {
    let count = len(rest)?;
    let mut replies = Replies::default();
    let mut last = None;
    for _ in 0..count {
        let number = number(rest)?;
        let len = len(rest)?;
        let place = requests.runs.partition_point(|run| run.last < number);
        let applied = requests.runs.get(place).is_some_and(|run| run.first <= number);
        if !applied || last.is_some_and(|last| last >= number) {
            return Err(TableError::Field("replies"));
        }
        if len > rest.len() {
            return Err(TableError::Length);
        }

        last = Some(number);
        replies.keep(RequestNumber::new(number), &rest.split_to(len), usize::MAX);
        if replies.iter().len() > bounds.replies_max || replies.bytes() > bounds.reply_bytes_max {
            return Err(TableError::Field("replies"));
        }
    }
    Ok(replies)
}

fn put_len(out: &mut Vec<u8>, len: usize) {
    out.put_u32_le(u32::try_from(len).expect("table limits are far below 2^32"));
}

fn len(rest: &mut Bytes) -> Result<usize, TableError> {
    let len = rest.try_get_u32_le().map_err(|_| TableError::Length)?;
    usize::try_from(len).map_err(|_| TableError::Length)
}

fn number(rest: &mut Bytes) -> Result<u64, TableError> {
    rest.try_get_u64_le().map_err(|_| TableError::Length)
}
