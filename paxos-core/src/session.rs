//! The session table, which makes retried commands apply at most once.
//!
//! The table is part of the replicated state. The code that applies the log passes it every session
//! command in log order and follows its [`Verdict`]. Its only clock is that of the batches. See
//! protocol.md §13 and Ongaro, "Consensus: Bridging Theory and Practice", §6.3.
//!
//! # Invariants
//!
//! - Verdicts depend only on the log, never on which replies are cached.
//! - All memory use is limited by [`Bounds`], which is the same on every replica.
//! - The work per command is logarithmic in the number of sessions, and constant within a session
//!   whose requests arrive in order.

mod bytes;
mod reply;
mod requests;

use std::collections::BTreeMap;

pub use self::bytes::TableError;
use self::reply::Replies;
use self::requests::Requests;
use crate::ids::{LogClock, RequestNumber, SessionId, SessionTtl};

/// The limits of a session table.
///
/// Verdicts depend on the first two, so they must match on all replicas. [`Bounds::default`] is
/// therefore fixed for a release and not configurable.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct Bounds {
    /// Maximum open sessions. Opening another expires the least recently used. Default 4,096.
    pub sessions_max: usize,
    /// Maximum runs of consecutive applied, unacknowledged request numbers per session. A request
    /// that would start another run is refused. Default 4,096.
    pub runs_max: usize,
    /// Maximum cached replies per session. Default 65,536.
    pub replies_max: usize,
    /// Maximum bytes of cached replies per session, including overhead. Default 8 MiB.
    pub reply_bytes_max: usize,
    /// Maximum bytes of cached replies in all sessions. Default 64 MiB.
    pub table_bytes_max: usize,
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            sessions_max: 4096,
            runs_max: 4096,
            replies_max: 65_536,
            reply_bytes_max: 8 << 20,
            table_bytes_max: 64 << 20,
        }
    }
}

/// The table's decision on a request in the log.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Verdict {
    /// Apply it: this is its first occurrence.
    Apply,
    /// Skip it: it was already applied. [`SessionTable::reply`] may still have the reply.
    Repeated,
    /// Skip it: the client has acknowledged its number. Whether it was applied is no longer known.
    Stale,
    /// Skip it: its session never existed, was closed or has expired.
    NoSession,
    /// Skip it: it was never applied, but the session already has [`Bounds::runs_max`] runs.
    Crowded,
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Session {
    ttl: SessionTtl,
    /// The table's clock at the session's last use.
    used_at: LogClock,
    /// Orders sessions by their last use.
    used: u64,
    requests: Requests,
    replies: Replies,
}

impl Session {
    /// Returns the last clock reading at which the session is still valid.
    fn lasts_until(&self) -> LogClock {
        LogClock::from_millis(self.used_at.millis().saturating_add(self.ttl.millis()))
    }
}

/// The sessions of a cluster as of some slot.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct SessionTable {
    bounds: Bounds,
    /// The highest batch clock so far.
    clock: LogClock,
    /// No session expires until the clock exceeds this.
    due: LogClock,
    uses: u64,
    sessions: BTreeMap<SessionId, Session>,
    /// Total bytes of cached replies.
    reply_bytes: usize,
}

impl SessionTable {
    /// Creates an empty table.
    pub fn new(bounds: Bounds) -> Self {
        Self {
            bounds,
            clock: LogClock::default(),
            due: LogClock::from_millis(u64::MAX),
            uses: 0,
            sessions: BTreeMap::new(),
            reply_bytes: 0,
        }
    }

    /// Returns the table's limits.
    pub fn bounds(&self) -> Bounds {
        self.bounds
    }

    /// Returns the number of open sessions.
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Returns whether there are no open sessions.
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Returns whether this session is open.
    pub fn contains(&self, session: SessionId) -> bool {
        self.sessions.contains_key(&session)
    }

    /// Returns the ids of the open sessions in ascending order.
    pub fn ids(&self) -> impl Iterator<Item = SessionId> {
        self.sessions.keys().copied()
    }

    /// Returns the highest batch clock so far.
    pub fn clock(&self) -> LogClock {
        self.clock
    }

    /// Returns the total bytes of cached replies.
    pub fn reply_bytes(&self) -> usize {
        self.reply_bytes
    }

    /// Advances to the clock of the next batch and returns how many sessions expired. Rule S4.
    pub fn begin(&mut self, clock: LogClock) -> usize {
        self.clock = self.clock.max(clock);
        if self.clock <= self.due {
            return 0;
        }

        let now = self.clock;
        let before = self.sessions.len();
        self.sessions.retain(|_, session| {
            let lasts = session.lasts_until() >= now;
            if !lasts {
                self.reply_bytes -= session.replies.bytes();
            }
            lasts
        });

        let due = self.sessions.values().map(Session::lasts_until).min();
        self.due = due.unwrap_or(LogClock::from_millis(u64::MAX));
        before - self.sessions.len()
    }

    /// Opens a session, or refreshes it if it is already open. Returns the session that was evicted
    /// to make space, if any.
    pub fn open(&mut self, session: SessionId, ttl: SessionTtl) -> Option<SessionId> {
        self.uses += 1;
        if let Some(known) = self.sessions.get_mut(&session) {
            known.used = self.uses;
            known.used_at = self.clock;
            return None;
        }

        let mut gone = None;
        if self.sessions.len() >= self.bounds.sessions_max {
            let oldest = self.sessions.iter().min_by_key(|(_, session)| session.used);
            gone = oldest.map(|(id, _)| *id);
            gone.inspect(|id| self.close(*id));
        }

        let opened = Session {
            ttl,
            used_at: self.clock,
            used: self.uses,
            requests: Requests::default(),
            replies: Replies::default(),
        };

        self.due = self.due.min(opened.lasts_until());
        self.sessions.insert(session, opened);
        gone
    }

    /// Closes a session and drops its state.
    pub fn close(&mut self, session: SessionId) {
        if let Some(closed) = self.sessions.remove(&session) {
            self.reply_bytes -= closed.replies.bytes();
        }
    }

    /// Decides whether to apply a request, and records it if so. Rules S1 to S3.
    pub fn decide(
        &mut self,
        session: SessionId,
        request: RequestNumber,
        acknowledged_below: RequestNumber,
    ) -> Verdict {
        let Some(known) = self.sessions.get_mut(&session) else {
            return Verdict::NoSession;
        };

        self.uses += 1;
        known.used = self.uses;
        known.used_at = self.clock;

        if known.requests.acknowledge(acknowledged_below) {
            self.reply_bytes -= known.replies.forget_below(acknowledged_below);
        }
        known.requests.decide(request, self.bounds.runs_max)
    }

    /// Caches the reply to an applied request, evicting older replies to stay within the limits.
    pub fn keep(&mut self, session: SessionId, request: RequestNumber, reply: &[u8]) {
        // The same batch may have closed the session or acknowledged the request.
        let Some(known) = self.sessions.get_mut(&session) else { return };
        if request < known.requests.acknowledged_below() {
            return;
        }

        let before = known.replies.bytes();
        let bounds = self.bounds;
        known.replies.keep(request, reply, bounds.reply_bytes_max);
        known.replies.shrink(bounds.replies_max, bounds.reply_bytes_max);
        self.reply_bytes = self.reply_bytes - before + known.replies.bytes();

        while self.reply_bytes > bounds.table_bytes_max {
            let keeping = self.sessions.values_mut().filter(|session| session.replies.bytes() > 0);
            let Some(oldest) = keeping.min_by_key(|session| session.used) else { return };
            self.reply_bytes -= oldest.replies.forget_all();
        }
    }

    /// Returns the cached reply to a request.
    pub fn reply(&self, session: SessionId, request: RequestNumber) -> Option<&[u8]> {
        self.sessions.get(&session)?.replies.get(request)
    }

    /// Drops all cached replies, leaving only the state that verdicts depend on.
    #[must_use]
    pub fn without_replies(mut self) -> Self {
        for session in self.sessions.values_mut() {
            session.replies.forget_all();
        }
        self.reply_bytes = 0;
        self
    }
}
