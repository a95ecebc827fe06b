//! Serves snapshots to peers that request them.
//!
//! [`Senders`] does no I/O and reads no clock.
//!
//! # Invariants
//!
//! 1. Concurrent downloads, and queued reads per download, are limited. An excess `Ask` is answered
//!    with `Nothing`; an excess `Read` is ignored.
//! 2. Outgoing data is rate limited.
//! 3. Whatever a peer requests, only finished snapshots are read, at most one chunk at a time.
//! 4. A snapshot being downloaded is kept until the peer has been idle for at least
//!    [`SILENCE_MIN`].

use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use paxos_core::ids::{ReplicaId, Slot, Time};
use paxos_core::snapshot::SnapshotMeta;

use crate::runtime::snapshot::frame::{Name, SnapshotFrame};
use crate::runtime::snapshot::rate_limit::{RateLimiter, SharedRate};
use crate::runtime::snapshot::status::Sending;

/// Minimum idle time before a peer's session expires. Long enough for the peer to restart.
const SILENCE_MIN: Duration = Duration::from_secs(30);
/// Minimum idle time before a peer's session expires, in request timeouts. An active receiver sends
/// a request within each timeout.
const SILENCES: u32 = 4;
/// Maximum queued reads per peer. A receiver has fewer than this in flight.
const READS_MAX: usize = 8;

/// A chunk to read from the store for a peer.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Wanted {
    pub(crate) to: ReplicaId,
    pub(crate) meta: SnapshotMeta,
    pub(crate) offset: u64,
    pub(crate) len: usize,
}

#[derive(Debug)]
struct Session {
    meta: SnapshotMeta,
    /// Queued reads: offset and length.
    reads: VecDeque<(u64, usize)>,
    /// Whether the store is reading a chunk for this peer.
    under_way: bool,
    /// Frames waiting to be sent.
    ready: VecDeque<SnapshotFrame>,
    /// Highest end offset read for this peer.
    reached: u64,
    heard: Time,
}

/// The sending side of snapshot transfers, with one session per downloading peer.
#[derive(Debug)]
pub(crate) struct Senders {
    sessions: BTreeMap<ReplicaId, Session>,
    sessions_max: usize,
    chunk_bytes: usize,
    pace: RateLimiter,
    /// Idle time after which a session expires.
    silence: Duration,
    /// The peer served last, for round-robin scheduling.
    last: ReplicaId,
}

impl Senders {
    pub(crate) fn new(
        sessions_max: usize,
        chunk_bytes: usize,
        bytes_per_second: u64,
        patience: Duration,
    ) -> Self {
        Self {
            sessions: BTreeMap::new(),
            sessions_max,
            chunk_bytes,
            pace: RateLimiter::new(bytes_per_second),
            silence: SILENCE_MIN.max(patience * SILENCES),
            last: ReplicaId::new(0),
        }
    }

    /// Also applies a rate limit that other groups share.
    pub(crate) fn share_rate(&mut self, shared: Option<SharedRate>) {
        self.pace.share(shared);
    }

    /// Returns the reply to an `Ask`. `known` lists the finished snapshots in ascending slot order.
    pub(crate) fn ask(
        &mut self,
        from: ReplicaId,
        above: Slot,
        wanted: Option<Name>,
        known: &[SnapshotMeta],
        now: Time,
    ) -> SnapshotFrame {
        let is_wanted = |meta: &&SnapshotMeta| Some(Name::of(meta)) == wanted;
        let mut newer = known.iter().filter(|meta| meta.slot > above);
        let offered = newer.clone().find(is_wanted).or(newer.next_back());
        match offered {
            Some(meta) if self.admit(from, meta, now) => SnapshotFrame::Offer(meta.clone()),
            _ => SnapshotFrame::Nothing { above },
        }
    }

    /// Opens or refreshes the peer's session for `meta`. Returns `false` at the session limit.
    fn admit(&mut self, from: ReplicaId, meta: &SnapshotMeta, now: Time) -> bool {
        self.forget_silent(now);
        if let Some(session) = self.sessions.get_mut(&from)
            && session.meta == *meta
        {
            session.heard = now;
            return true;
        }

        self.sessions.remove(&from);
        if self.sessions.len() >= self.sessions_max {
            return false;
        }

        let session = Session {
            meta: meta.clone(),
            reads: VecDeque::new(),
            under_way: false,
            ready: VecDeque::new(),
            reached: 0,
            heard: now,
        };
        self.sessions.insert(from, session);
        true
    }

    /// Queues a `Read`. Returns a reply only if the snapshot is unavailable.
    pub(crate) fn read(
        &mut self,
        from: ReplicaId,
        name: Name,
        offset: u64,
        len: u32,
        known: &[SnapshotMeta],
        now: Time,
    ) -> Option<SnapshotFrame> {
        let Some(meta) = known.iter().find(|meta| Name::of(meta) == name) else {
            return Some(SnapshotFrame::Gone { name });
        };
        if offset >= meta.bytes || !self.admit(from, meta, now) {
            return None;
        }

        let chunk_bytes = self.chunk_bytes;
        let session = self.sessions.get_mut(&from).expect("the session was just admitted");
        let left = meta.bytes - offset;
        let len = (len as usize).min(chunk_bytes).min(left.min(usize::MAX as u64) as usize);
        let waits = session.reads.iter().any(|(waits, _)| *waits == offset);
        if len > 0 && !waits && session.reads.len() < READS_MAX {
            session.reads.push_back((offset, len));
        }
        None
    }

    /// Returns the next chunk to read, skipping peers that still have unsent frames.
    pub(crate) fn next(&mut self, now: Time) -> Option<Wanted> {
        if self.sessions.is_empty() || !self.pace.is_free(now) {
            return None;
        }

        let waits = |session: &Session| {
            !session.reads.is_empty() && !session.under_way && session.ready.is_empty()
        };
        let after = (core::ops::Bound::Excluded(self.last), core::ops::Bound::Unbounded);
        let next = self.sessions.range(after).chain(&self.sessions);
        let to = next.filter(|(_, session)| waits(session)).map(|(id, _)| *id).next()?;
        let session = self.sessions.get_mut(&to)?;
        let (offset, len) = session.reads.pop_front()?;
        if !self.pace.book(len, now) {
            session.reads.push_front((offset, len));
            return None;
        }

        session.under_way = true;
        self.pace.pass(len, now);
        self.last = to;
        Some(Wanted { to, meta: session.meta.clone(), offset, len })
    }

    /// Queues the reply for a completed read. `bytes` is `None` if the read failed.
    pub(crate) fn was_read(&mut self, wanted: &Wanted, bytes: Option<Bytes>) {
        let name = Name::of(&wanted.meta);
        let chunk = |bytes| SnapshotFrame::Chunk { name, offset: wanted.offset, bytes };
        self.reply(wanted, Some(bytes.map_or(SnapshotFrame::Gone { name }, chunk)));
    }

    /// Ends a read, and queues its reply if it has one.
    pub(crate) fn reply(&mut self, wanted: &Wanted, frame: Option<SnapshotFrame>) {
        let Some(session) = self.sessions.get_mut(&wanted.to) else { return };
        // The peer may have switched to another snapshot meanwhile.
        if session.meta != wanted.meta {
            return;
        }

        session.under_way = false;
        match &frame {
            Some(SnapshotFrame::Chunk { offset, bytes, .. }) => {
                session.reached = session.reached.max(offset + bytes.len() as u64);
            }
            Some(SnapshotFrame::Gone { .. }) => session.reads.clear(),
            _ => {}
        }
        session.ready.extend(frame);
    }

    /// Passes queued frames to `send`, which returns whether it accepted the frame.
    pub(crate) fn flush(&mut self, mut send: impl FnMut(ReplicaId, &SnapshotFrame) -> bool) {
        for (to, session) in &mut self.sessions {
            while session.ready.front().is_some_and(|frame| send(*to, frame)) {
                session.ready.pop_front();
            }
        }
    }

    /// Drops the peer's queued reads and frames. Its session stays so that it can resume.
    pub(crate) fn on_down(&mut self, peer: ReplicaId) {
        if let Some(session) = self.sessions.get_mut(&peer) {
            session.reads.clear();
            session.ready.clear();
        }
    }

    /// Ends the sessions of the peers that `is_kept` rejects.
    pub(crate) fn retain(&mut self, is_kept: impl Fn(ReplicaId) -> bool) {
        self.sessions.retain(|peer, _| is_kept(*peer));
    }

    /// Removes expired sessions.
    pub(crate) fn forget_silent(&mut self, now: Time) {
        let silence = self.silence;
        self.sessions.retain(|_, session| now.since(session.heard) < silence);
    }

    /// Returns the lowest slot of any snapshot being downloaded.
    pub(crate) fn lowest(&self) -> Option<Slot> {
        self.sessions.values().map(|session| session.meta.slot).min()
    }

    /// Returns when the rate limit allows the next read, if one is queued.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        let waits = self.sessions.values().any(|session| {
            !session.reads.is_empty() && !session.under_way && session.ready.is_empty()
        });
        waits.then(|| self.pace.free_at())
    }

    /// Returns the progress of each download.
    pub(crate) fn status(&self) -> Vec<Sending> {
        let of = |(to, session): (&ReplicaId, &Session)| Sending {
            to: *to,
            slot: session.meta.slot,
            sent_bytes: session.reached,
            bytes: session.meta.bytes,
        };
        self.sessions.iter().map(of).collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;
    use crate::runtime::snapshot::tests::meta;

    fn at(millis: u64) -> Time {
        Time::from_nanos(millis * 1_000_000)
    }

    const ONE: ReplicaId = ReplicaId::new(1);
    const TWO: ReplicaId = ReplicaId::new(2);

    #[test]
    fn offers_newest_snapshot_unless_peer_can_resume_another() {
        let mut senders = Senders::new(3, 10, 1 << 30, Duration::from_secs(1));
        let known = [meta(5, 100), meta(9, 100)];
        let ask = |senders: &mut Senders, above, wanted| {
            senders.ask(ONE, Slot::new(above), wanted, &known, at(0))
        };
        assert_eq!(ask(&mut senders, 3, None), SnapshotFrame::Offer(known[1].clone()));

        let part = Some(Name::of(&known[0]));
        assert_eq!(ask(&mut senders, 3, part), SnapshotFrame::Offer(known[0].clone()));
        assert_eq!(senders.lowest(), Some(Slot::new(5)));
        assert_eq!(ask(&mut senders, 9, None), SnapshotFrame::Nothing { above: Slot::new(9) });

        let gone = Some(Name::of(&meta(7, 100)));
        assert_eq!(ask(&mut senders, 3, gone), SnapshotFrame::Offer(known[1].clone()));
        // The partly downloaded snapshot is now too old, so the newest is offered.
        assert_eq!(ask(&mut senders, 6, part), SnapshotFrame::Offer(known[1].clone()));
    }

    #[test]
    fn limits_sessions_and_expires_idle_ones() {
        let mut senders = Senders::new(1, 10, 1 << 30, Duration::from_secs(1));
        let known = [meta(5, 100)];
        let ask = |senders: &mut Senders, by, now| {
            let reply = senders.ask(by, Slot::ZERO, None, &known, now);
            matches!(reply, SnapshotFrame::Offer(_))
        };
        assert!(ask(&mut senders, ONE, at(0)));
        assert!(!ask(&mut senders, TWO, at(1)), "the session limit is one");
        assert!(ask(&mut senders, ONE, at(2)));
        assert!(ask(&mut senders, TWO, at(2).after(SILENCE_MIN)));
        assert_eq!(senders.status().len(), 1);
    }

    #[test]
    fn reads_are_rate_limited_and_clamped_to_image() {
        let mut senders = Senders::new(2, 10, 1000, Duration::from_secs(1));
        let known = [meta(5, 25)];
        let name = Name::of(&known[0]);
        let mut read = |offset, len| senders.read(ONE, name, offset, len, &known, at(0));
        for (offset, len) in [(0, 10), (0, 10), (10, 1000), (20, 10), (25, 1), (u64::MAX, 1)] {
            assert_eq!(read(offset, len), None);
        }

        let mut now = at(0);
        let mut given = Vec::new();
        for _ in 0..40 {
            if let Some(wanted) = senders.next(now) {
                given.push((now, wanted.offset, wanted.len));
                assert_eq!(senders.next(now.after(SILENCE_MIN)), None, "a read is in progress");
                senders.was_read(&wanted, Some(Bytes::from(vec![0; wanted.len])));
                senders
                    .flush(|to, frame| to == ONE && matches!(frame, SnapshotFrame::Chunk { .. }));
            }
            now = now.after(Duration::from_millis(1));
        }

        assert_eq!(given, [(at(0), 0, 10), (at(10), 10, 10), (at(20), 20, 5)]);
        let other = Name { slot: Slot::new(4), ..name };
        let gone = senders.read(ONE, other, 0, 1, &known, now);
        assert_eq!(gone, Some(SnapshotFrame::Gone { name: other }));
    }

    #[test]
    fn blocked_peer_does_not_delay_others() {
        let mut senders = Senders::new(2, 10, 1 << 30, Duration::from_secs(1));
        let known = [meta(5, 100)];
        let name = Name::of(&known[0]);
        for peer in [ONE, TWO] {
            for offset in [0, 10, 20] {
                senders.read(peer, name, offset, 10, &known, at(0));
            }
        }

        let mut given = Vec::new();
        for tick in 1..9 {
            let now = at(tick);
            if let Some(wanted) = senders.next(now) {
                given.push(wanted.to);
                senders.was_read(&wanted, Some(Bytes::from(vec![0; wanted.len])));
            }
            senders.flush(|to, _| to == TWO);
        }

        assert_eq!(given, [ONE, TWO, TWO, TWO]);
        senders.on_down(ONE);
        assert_eq!(senders.next(at(20)), None, "queued reads are dropped with the link");
    }
}
