//! Downloads a peer's view. Its length is known only at its end, and no other peer can continue it.

use paxos_core::ids::{ReplicaId, Time};
use paxos_core::snapshot::SnapshotMeta;

use super::{Act, CHUNKS_MAX, Receiver, State};
use crate::runtime::snapshot::frame::{Name, SnapshotFrame};
use crate::runtime::snapshot::view::WINDOW_BYTES;

/// Keeps all requests in flight within the sender's window.
pub(super) const CHUNK_BYTES_MAX: usize = WINDOW_BYTES / CHUNKS_MAX;
/// Either end gives a copy up after this many request timeouts without a frame of the other.
pub(crate) const COPY_SILENCES: u32 = 20;

#[derive(Debug)]
pub(super) struct Streamed {
    /// The sender's estimate of the whole state.
    pub(super) state_bytes: u64,
    /// The last time at which the sender was reminded of this receiver.
    reminded_at: Time,
}

impl Receiver {
    /// Returns whether an offer of `peer` is expected, and nothing is being downloaded.
    pub(crate) fn is_asking(&self, peer: ReplicaId) -> bool {
        matches!(self.state, State::Asking { from, .. } if from == peer)
    }

    /// Starts reading the view that a peer has offered.
    pub(crate) fn begin_copy(&mut self, from: ReplicaId, meta: &SnapshotMeta, now: Time) {
        self.streamed = Some(Streamed { state_bytes: meta.bytes, reminded_at: now });
        self.preparer = None;

        let endless = SnapshotMeta { bytes: u64::MAX, ..meta.clone() };
        self.state = State::Holding { from, meta: endless, said: now };
        self.began(Name::of(meta), 0, now);
    }

    /// Records the length of the view.
    pub(crate) fn copy_ends_at(&mut self, bytes: u64) {
        let State::Pulling(pulling) = &mut self.state else { return };
        pulling.meta.bytes = bytes;
        pulling.on_way.retain(|offset, _| *offset < bytes);
        self.write();
    }

    /// Records that the sender is still reading its view.
    pub(crate) fn copy_is_delayed(&mut self, now: Time) {
        if let State::Pulling(pulling) = &mut self.state {
            pulling.heard = now;
        }
    }

    /// Becomes ready for another download, after a backoff if the copy has failed.
    pub(crate) fn end_copy(&mut self, has_failed: bool, now: Time) {
        self.streamed = None;
        self.state = State::Idle;
        self.acts.clear();

        if has_failed {
            self.retry.failed(now);
        } else {
            self.part = None;
            self.retry.succeeded();
        }
    }

    pub(super) fn tend_copy(&mut self, now: Time) {
        self.is_applying = false;
        let State::Pulling(pulling) = &mut self.state else { return };
        let Some(streamed) = &mut self.streamed else { return };

        if pulling.on_way.is_empty() {
            // The state machine or the rate holds the copy up, and not the sender.
            pulling.heard = now;
            if now.since(streamed.reminded_at) >= self.patience {
                streamed.reminded_at = now;
                let read = SnapshotFrame::Read { name: Name::of(&pulling.meta), offset: 0, len: 0 };
                self.acts.push(Act::Send(pulling.from, read));
            }
        } else if now.since(pulling.heard) >= self.patience * COPY_SILENCES {
            self.cancel();
        }
        self.pull(now);
    }
}
