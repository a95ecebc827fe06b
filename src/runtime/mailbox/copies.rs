//! Messages between the driver and the apply task for streamed copies of a state on disk.

use bytes::Bytes;
use paxos_core::ids::Slot;
use paxos_core::snapshot::SnapshotMeta;
use tokio::sync::mpsc;

use super::Image;
use crate::equal_states::visibility::Refusal;
use crate::runtime::snapshot::image::Head;
use crate::runtime::snapshot::view::Total;
use crate::types::machine::SnapshotError;

/// Work for the apply task.
#[derive(Debug)]
pub(crate) enum CopyJob {
    /// Opens `count` views of the applied slot.
    OpenViews {
        id: u64,
        count: usize,
        holdings: Bytes,
    },
    /// Opens `count` views of `slot` for a backup's cut, just before a later slot is applied.
    Keep {
        cut: u64,
        slot: Slot,
        count: usize,
    },
    /// Opens those views now, unless that has been done.
    OpenKept {
        cut: u64,
    },
    DropKept {
        cut: u64,
    },
    ListHoldings,
    /// Replaces the state that had the holdings of `discards`. A channel that closes without
    /// [`Piece::End`] interrupts the copy.
    Receive {
        meta: SnapshotMeta,
        discards: Slot,
        pieces_rx: mpsc::UnboundedReceiver<Piece>,
    },
}

#[derive(Debug)]
pub(crate) enum Piece {
    Bytes(Bytes),
    End(Total),
}

/// What a replica has before a copy.
#[derive(Debug)]
pub(crate) struct Holdings {
    /// The slot of the state that a copy would discard, or zero if it is empty or incomplete.
    pub(crate) discards: Slot,
    pub(crate) state_bytes: u64,
    pub(crate) list: Bytes,
}

#[derive(Debug)]
pub(crate) struct OpenedViews {
    pub(crate) head: Head,
    pub(crate) state_bytes: u64,
    pub(crate) images: Vec<Image>,
}

/// The apply task's progress with a [`CopyJob`].
#[derive(Debug)]
pub(crate) enum CopyEvent {
    Opened(u64, Result<OpenedViews, NoViews>),
    /// The views of the cut with this number.
    Kept(u64, Result<OpenedViews, NoViews>),
    Holdings(Holdings),
    /// The state machine has taken this many bytes of the copy.
    Consumed(u64),
    /// The copy is verified, and the state is durable through the slot of this head.
    Synced {
        head: Head,
        state_bytes: u64,
    },
    Failed(CopyFailure),
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum CopyFailure {
    /// The state has changed since its holdings were listed. It is untouched.
    Outdated,
    Interrupted,
    /// The bytes are invalid, or do not match the sender's digest.
    Corrupt,
}

/// Why the apply task has opened no views.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoViews {
    #[error("the state is incomplete, or ahead of the log")]
    Incomplete,
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Machine(#[from] SnapshotError),
    #[error(transparent)]
    Failed(#[from] std::io::Error),
}
