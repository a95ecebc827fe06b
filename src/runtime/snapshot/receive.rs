//! Downloads a snapshot from a peer when the slots that this replica needs have been trimmed.
//!
//! [`Receiver`] does no I/O and reads no clock. It emits [`Act`]s for the driver to perform.
//!
//! # Invariants
//!
//! 1. One snapshot is downloaded at a time. A partial download is replaced only when its snapshot
//!    is unavailable and another one is available.
//! 2. The receiver controls the flow: it limits both the chunks in flight and the byte rate.
//! 3. Only requested bytes are written, in order and once each.
//! 4. A snapshot is installed only after all of it is durable.

mod streamed;

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use paxos_core::ids::{ReplicaId, Slot, Time};
use paxos_core::snapshot::SnapshotMeta;

pub(crate) use self::streamed::COPY_SILENCES;
use self::streamed::{CHUNK_BYTES_MAX, Streamed};
use crate::runtime::snapshot::frame::{Name, SnapshotFrame};
use crate::runtime::snapshot::rate_limit::{RateLimiter, SharedRate};
use crate::runtime::snapshot::retry::Retry;
use crate::runtime::snapshot::status::Receiving;
use crate::types::options::timeouts::STRETCH_MAX;

/// Maximum chunks in flight. Several keep the link busy while one is being written.
const CHUNKS_MAX: usize = 4;
/// The download rate is divided by this while the state machine is applying slots from the log. On
/// a small machine, doing both at full speed would starve heartbeats of CPU.
const WEIGHT_BESIDE_LOG: usize = 4;
/// Number of request timeouts (`patience`) without data before another peer is tried.
const SILENCES: u32 = 3;

/// An action for the driver to perform.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Act {
    Send(ReplicaId, SnapshotFrame),
    /// Start or resume storing this snapshot. The store reports how many bytes it has.
    Hold(SnapshotMeta),
    /// Append these bytes. The store reports how many bytes it has.
    Write(Bytes),
    /// Make the complete snapshot durable.
    Finish(SnapshotMeta),
    /// Close the download but keep the partial image.
    Abandon,
    /// Install this durable snapshot in the state machine and the replica.
    Restore(SnapshotMeta),
}

#[derive(Debug)]
enum State {
    Idle,
    /// Waiting for an offer from `from`.
    Asking {
        from: ReplicaId,
        above: Slot,
        until: Time,
    },
    /// Waiting for the store to report how much of the image it has.
    Holding {
        from: ReplicaId,
        meta: SnapshotMeta,
        /// Time of the last `Ask` sent to the peer.
        said: Time,
    },
    Pulling(Pulling),
    Finishing {
        from: ReplicaId,
        meta: SnapshotMeta,
    },
    Restoring {
        from: ReplicaId,
        meta: SnapshotMeta,
    },
}

#[derive(Debug)]
struct Pulling {
    from: ReplicaId,
    meta: SnapshotMeta,
    /// Bytes that the store has written.
    held: u64,
    /// Bytes passed to the store, including the write in progress.
    given: u64,
    /// Offset up to which chunks have been requested.
    asked: u64,
    /// Requests in flight, by offset: length and time sent.
    on_way: BTreeMap<u64, (usize, Time)>,
    /// Chunks received but not yet passed to the store, by offset.
    early: BTreeMap<u64, Bytes>,
    heard: Time,
    /// When a chunk was last requested while none was in flight.
    busy_since: Time,
    /// The fallback peer that was asked because `from` stopped responding.
    other: Option<ReplicaId>,
}

/// The receiving side of snapshot transfers.
#[derive(Debug)]
pub(crate) struct Receiver {
    state: State,
    /// Present while the download is a peer's view.
    streamed: Option<Streamed>,
    /// The snapshot that was partly downloaded in an earlier incarnation or from an unresponsive
    /// peer.
    part: Option<Name>,
    /// The peers that have answered that they lack `part`, and would have to make a new image.
    lacking: BTreeSet<ReplicaId>,
    /// The peer that is making an image, and the time until which no other is asked.
    preparer: Option<(ReplicaId, Time)>,
    chunk_bytes: usize,
    patience: Duration,
    /// The time that the last chunk took, after its request or the chunk before it.
    chunk_gap: Duration,
    pace: RateLimiter,
    /// Whether the state machine has committed slots left to apply.
    is_applying: bool,
    /// Backoff after store failures.
    retry: Retry,
    acts: Vec<Act>,
}

impl Receiver {
    pub(crate) fn new(chunk_bytes: usize, bytes_per_second: u64, patience: Duration) -> Self {
        Self {
            state: State::Idle,
            streamed: None,
            part: None,
            lacking: BTreeSet::new(),
            preparer: None,
            chunk_bytes,
            patience,
            chunk_gap: Duration::ZERO,
            pace: RateLimiter::new(bytes_per_second),
            is_applying: false,
            retry: Retry::new(patience),
            acts: Vec::new(),
        }
    }

    pub(crate) fn set_patience(&mut self, patience: Duration) {
        self.patience = patience;
    }

    /// Returns the time without a chunk after which a request is repeated. A slow link gets longer,
    /// because duplicates would take its whole rate.
    fn chunk_patience(&self) -> Duration {
        let longest = self.patience.saturating_mul(STRETCH_MAX);
        (self.chunk_gap * 2).clamp(self.patience, longest)
    }

    /// Also applies a rate limit that other groups share.
    pub(crate) fn share_rate(&mut self, shared: Option<SharedRate>) {
        self.pace.share(shared);
    }

    /// Records that the store has a partial image of `meta`.
    pub(crate) fn holds(&mut self, meta: &SnapshotMeta) {
        self.part = Some(Name::of(meta));
    }

    /// Takes the pending actions, in order.
    pub(crate) fn take_acts(&mut self) -> Vec<Act> {
        core::mem::take(&mut self.acts)
    }

    /// Handles the replica's request for a snapshot above `above` from `from`. The replica repeats
    /// the request, rotating through its peers.
    pub(crate) fn wanted(&mut self, from: ReplicaId, above: Slot, now: Time) {
        if self.streamed.is_some() {
            return;
        }

        let from = self.preparer(now).unwrap_or(from);
        let silence = self.chunk_patience() * SILENCES;
        match &mut self.state {
            State::Idle if self.retry.is_due(now) => {}
            State::Asking { from: silent, until, .. } if *until <= now => {
                if *silent == from {
                    // Wait for the next peer in the rotation. Otherwise, if the rotation's period
                    // matches the timeout, the unresponsive peer would be asked every time.
                    self.state = State::Idle;
                    return;
                }
            }
            State::Pulling(pulling) if now.since(pulling.heard) >= silence => {
                let wanted = Some(Name::of(&pulling.meta));
                pulling.other = Some(from);
                self.acts.push(Act::Send(from, SnapshotFrame::Ask { above, wanted }));
                return;
            }
            State::Idle
            | State::Asking { .. }
            | State::Holding { .. }
            | State::Pulling(_)
            | State::Finishing { .. }
            | State::Restoring { .. } => return,
        }

        self.state = State::Asking { from, above, until: now.after(self.patience) };
        self.acts.push(Act::Send(from, SnapshotFrame::Ask { above, wanted: self.part }));
    }

    /// Handles a peer's offer. `is_welcome` returns whether the replica would install the snapshot.
    pub(crate) fn offered(
        &mut self,
        from: ReplicaId,
        meta: SnapshotMeta,
        is_welcome: impl FnOnce(&SnapshotMeta) -> bool,
        now: Time,
    ) {
        match &mut self.state {
            State::Asking { from: asked, above, .. } => {
                if *asked != from || meta.slot <= *above || !is_welcome(&meta) {
                    return;
                }
            }
            State::Pulling(pulling) if pulling.other == Some(from) => {
                if pulling.meta == meta {
                    pulling.begin_again(from, now);
                    return self.pull(now);
                }

                // The original sender is unresponsive and this peer offers a different snapshot.
                // Accept even an older one: replicas take snapshots independently, and the original
                // sender may never return.
                if !is_welcome(&meta) {
                    return;
                }
                self.acts.push(Act::Abandon);
            }
            State::Idle
            | State::Holding { .. }
            | State::Pulling(_)
            | State::Finishing { .. }
            | State::Restoring { .. } => return,
        }

        self.part = Some(Name::of(&meta));
        self.lacking.clear();
        self.preparer = None;
        self.acts.push(Act::Hold(meta.clone()));
        self.state = State::Holding { from, meta, said: now };
    }

    fn preparer(&self, now: Time) -> Option<ReplicaId> {
        self.preparer.filter(|(_, until)| now < *until).map(|(peer, _)| peer)
    }

    /// Handles a peer's reply that it makes an image. Further requests go to that peer alone, once
    /// the others have had their turn to resume a partial download.
    pub(crate) fn preparing(&mut self, from: ReplicaId, now: Time) {
        if matches!(self.state, State::Asking { from: asked, .. } if asked == from) {
            self.state = State::Idle;
        } else if !matches!(&self.state, State::Pulling(pulling) if pulling.other == Some(from)) {
            return;
        }

        if self.part.is_none() || !self.lacking.insert(from) {
            self.preparer = Some((from, now.after(self.patience * SILENCES)));
        }
    }

    /// Handles a peer's reply that it has no snapshot to offer.
    pub(crate) fn refused(&mut self, from: ReplicaId) {
        self.preparer.take_if(|(preparer, _)| *preparer == from);
        if matches!(self.state, State::Asking { from: asked, .. } if asked == from) {
            self.state = State::Idle;
        }
    }

    /// Handles a peer's reply that the snapshot is no longer available.
    pub(crate) fn gone(&mut self, from: ReplicaId, name: Name) {
        if let State::Pulling(pulling) = &self.state
            && pulling.from == from
            && Name::of(&pulling.meta) == name
        {
            self.acts.push(Act::Abandon);
            self.state = State::Idle;
        }
    }

    /// Handles the loss of the link to `peer`.
    pub(crate) fn on_down(&mut self, peer: ReplicaId) {
        self.preparer.take_if(|(preparer, _)| *preparer == peer);
        match &mut self.state {
            State::Asking { from, .. } if *from == peer => self.state = State::Idle,
            // Expire the timeouts, so that another peer, or this one after reconnecting, can resume
            // at once.
            State::Pulling(pulling) if pulling.from == peer => {
                // No other peer can continue a view, so its sender gets time to reconnect.
                if self.streamed.is_none() {
                    pulling.heard = Time::from_nanos(0);
                }
                for (_, asked) in pulling.on_way.values_mut() {
                    *asked = Time::from_nanos(0);
                }
            }
            State::Idle
            | State::Asking { .. }
            | State::Holding { .. }
            | State::Pulling(_)
            | State::Finishing { .. }
            | State::Restoring { .. } => {}
        }
    }

    /// Starts downloading after the store reports that it already has `held` bytes.
    pub(crate) fn began(&mut self, name: Name, held: u64, now: Time) {
        let State::Holding { from, meta, .. } = &self.state else { return };
        if Name::of(meta) != name {
            return;
        }

        self.state = State::Pulling(Pulling {
            from: *from,
            meta: meta.clone(),
            held,
            given: held,
            asked: held,
            on_way: BTreeMap::new(),
            early: BTreeMap::new(),
            heard: now,
            busy_since: now,
            other: None,
        });
        self.write();
        self.pull(now);
    }

    /// Handles a completed write, after which the store has `held` bytes.
    pub(crate) fn written(&mut self, name: Name, held: u64, now: Time) {
        if let State::Pulling(pulling) = &mut self.state
            && Name::of(&pulling.meta) == name
        {
            pulling.held = held;
            self.write();
            self.pull(now);
        }
    }

    /// Handles a received chunk.
    pub(crate) fn chunk(&mut self, name: Name, offset: u64, bytes: Bytes, now: Time) {
        let State::Pulling(pulling) = &mut self.state else { return };
        let Some((expected, _)) = pulling.on_way.get(&offset).copied() else { return };
        if Name::of(&pulling.meta) != name || !(1..=expected).contains(&bytes.len()) {
            return;
        }

        pulling.on_way.remove(&offset);
        if bytes.len() < expected {
            // The sender uses a smaller chunk size. Request the remainder at once.
            let rest = (expected - bytes.len(), Time::from_nanos(0));
            pulling.on_way.insert(offset + bytes.len() as u64, rest);
        }

        // The later chunks are queued behind this one, so their wait starts over.
        for (_, asked) in pulling.on_way.range_mut(offset + expected as u64..).map(|(_, sent)| sent)
        {
            *asked = now;
        }

        self.chunk_gap = now.since(pulling.heard.max(pulling.busy_since));
        pulling.early.insert(offset, bytes);
        pulling.heard = now;
        self.write();
        self.pull(now);
    }

    /// Passes the next chunk to an idle store, or finishes the snapshot if it is complete.
    fn write(&mut self) {
        let State::Pulling(pulling) = &mut self.state else { return };
        if pulling.held < pulling.given {
            return;
        }

        if pulling.held >= pulling.meta.bytes {
            let from = pulling.from;
            let meta = pulling.meta.clone();
            self.acts.push(Act::Finish(meta.clone()));
            self.state = State::Finishing { from, meta };
            return;
        }

        if let Some(bytes) = pulling.early.remove(&pulling.given) {
            pulling.given += bytes.len() as u64;
            self.acts.push(Act::Write(bytes));
        }
    }

    /// Retries timed-out requests and requests further chunks.
    fn pull(&mut self, now: Time) {
        let patience = self.chunk_patience();
        let chunk_bytes_max = if self.streamed.is_some() { CHUNK_BYTES_MAX } else { usize::MAX };
        let chunk_bytes = self.chunk_bytes.min(chunk_bytes_max);
        let weight = if self.is_applying { WEIGHT_BESIDE_LOG } else { 1 };
        let State::Pulling(pulling) = &mut self.state else { return };

        let name = Name::of(&pulling.meta);
        let mut ask = |offset, len: usize| {
            let len = u32::try_from(len).expect("a chunk is far below 4 GiB");
            let read = SnapshotFrame::Read { name, offset, len };
            self.acts.push(Act::Send(pulling.from, read));
        };
        for (offset, (len, asked)) in &mut pulling.on_way {
            if now.since(*asked) >= patience {
                *asked = now;
                ask(*offset, *len);
            }
        }

        if self.pace.is_booked() && pulling.on_way.is_empty() {
            // The sender is silent only because other groups are using the rate.
            pulling.heard = now;
        }

        while pulling.asked < pulling.meta.bytes
            && pulling.on_way.len() + pulling.early.len() < CHUNKS_MAX
            && self.pace.is_free(now)
        {
            let left = pulling.meta.bytes - pulling.asked;
            let len = left.min(chunk_bytes as u64) as usize;
            if !self.pace.book(len * weight, now) {
                break;
            }
            if pulling.on_way.is_empty() {
                pulling.busy_since = now;
            }
            pulling.on_way.insert(pulling.asked, (len, now));
            ask(pulling.asked, len);
            pulling.asked += len as u64;
            self.pace.pass(len * weight, now);
        }
    }

    /// Handles the result of [`Act::Finish`]. After a failure the download cannot be resumed.
    pub(crate) fn finished(&mut self, name: Name, is_durable: bool, now: Time) {
        if let State::Finishing { from, meta } = &self.state
            && Name::of(meta) == name
        {
            let from = *from;
            let meta = meta.clone();
            self.part = None;
            self.state = State::Idle;

            if is_durable {
                self.retry.succeeded();
                self.acts.push(Act::Restore(meta.clone()));
                self.state = State::Restoring { from, meta };
            } else {
                self.retry.failed(now);
            }
        }
    }

    /// Handles a store failure by backing off. The next attempt may have to start from the
    /// beginning.
    pub(crate) fn failed(&mut self, name: Name, now: Time) {
        let (State::Holding { meta, .. } | State::Pulling(Pulling { meta, .. })) = &self.state
        else {
            return;
        };

        if Name::of(meta) == name {
            self.acts.push(Act::Abandon);
            self.state = State::Idle;
            self.retry.failed(now);
        }
    }

    /// Gives up the download, if there is one. Returns false if it is complete, and so will be
    /// installed.
    pub(crate) fn cancel(&mut self) -> bool {
        match self.state {
            State::Finishing { .. } | State::Restoring { .. } => return false,
            State::Holding { .. } | State::Pulling(_) => self.acts.push(Act::Abandon),
            State::Idle | State::Asking { .. } => {}
        }
        // The next download may have to come from another peer.
        self.preparer = None;
        self.state = State::Idle;
        true
    }

    /// Records that the snapshot was installed or was no longer needed.
    pub(crate) fn restored(&mut self) {
        if matches!(self.state, State::Restoring { .. }) {
            self.state = State::Idle;
        }
    }

    /// Runs the timers, and cancels the download if the replica has committed the snapshot's slot
    /// meanwhile. Otherwise the download could hang: the sender may never answer, and a replica
    /// that has caught up no longer asks for a snapshot from another peer.
    pub(crate) fn tend(&mut self, committed: Slot, applied: Slot, now: Time) {
        if self.streamed.is_some() {
            return self.tend_copy(now);
        }

        self.is_applying = applied < committed;
        if matches!(self.state, State::Idle) {
            return;
        }

        if let State::Holding { meta, .. } | State::Pulling(Pulling { meta, .. }) = &self.state
            && meta.slot <= committed
        {
            self.acts.push(Act::Abandon);
            self.state = State::Idle;
        }

        if let State::Holding { from, meta, said } = &mut self.state
            && now.since(*said) >= self.patience
        {
            // Keep the sender's session alive: checking a partial image can take the store minutes.
            *said = now;
            let wanted = Some(Name::of(meta));
            self.acts.push(Act::Send(*from, SnapshotFrame::Ask { above: committed, wanted }));
        }
        self.pull(now);
    }

    /// Returns when `tend` should next be called.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        if let State::Holding { said, .. } = &self.state {
            return Some(said.after(self.patience));
        }

        let State::Pulling(pulling) = &self.state else { return None };
        let patience = self.chunk_patience();
        let again = pulling.on_way.values().map(|(_, asked)| asked.after(patience)).min();
        let more = pulling.asked < pulling.meta.bytes
            && pulling.on_way.len() + pulling.early.len() < CHUNKS_MAX;
        let next = more.then(|| self.pace.free_at());
        again.into_iter().chain(next).min()
    }

    /// Returns whether a snapshot is being downloaded or installed, or an offer is expected.
    pub(crate) fn is_active(&self, now: Time) -> bool {
        matches!(self.state, State::Asking { until, .. } if now < until)
            || self.preparer(now).is_some()
            || self.status().is_some()
    }

    /// Returns whether the sender has stopped answering, and no other peer is making an image.
    pub(crate) fn is_stalled(&self, now: Time) -> bool {
        let State::Pulling(pulling) = &self.state else { return false };
        now.since(pulling.heard) >= self.chunk_patience() * SILENCES && self.preparer(now).is_none()
    }

    /// Returns the progress of the download, if there is one.
    pub(crate) fn status(&self) -> Option<Receiving> {
        let (from, meta, held) = match &self.state {
            State::Idle | State::Asking { .. } => return None,
            State::Holding { from, meta, .. } => (from, meta, 0),
            State::Pulling(pulling) => (&pulling.from, &pulling.meta, pulling.held),
            State::Finishing { from, meta } | State::Restoring { from, meta } => {
                (from, meta, meta.bytes)
            }
        };

        let from = *from;
        let slot = meta.slot;
        let estimate = self.streamed.as_ref().filter(|_| meta.bytes == u64::MAX);
        let bytes = estimate.map_or(meta.bytes, |streamed| streamed.state_bytes.max(held));
        Some(Receiving { from, slot, held_bytes: held, bytes })
    }
}

impl Pulling {
    /// Switches to `from` and marks all requests in flight for retry.
    fn begin_again(&mut self, from: ReplicaId, now: Time) {
        self.from = from;
        self.other = None;
        self.heard = now;
        for (_, asked) in self.on_way.values_mut() {
            *asked = Time::from_nanos(0);
        }
    }
}

#[cfg(test)]
mod tests;
