//! The durable record that a state on disk is incomplete, because a copy is replacing it.

use core::fmt;
use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use paxos_core::ids::Slot;

type Write = dyn Fn(Option<Slot>) -> BoxFuture<'static, io::Result<()>> + Send + Sync;

/// A mark of slot `m` says that the state is incomplete, unless a snapshot above `m` is stored.
#[derive(Clone)]
pub(crate) struct Mark {
    /// The mark that the node starts with. `Slot::MAX` stands for the newest stored snapshot.
    pub(crate) found: Option<Slot>,
    /// The newest snapshot at startup, even if the node cannot use it. No mark is lower.
    pub(crate) floor: Slot,
    /// Replaces or removes the mark, atomically and durably.
    pub(crate) write: Arc<Write>,
}

impl fmt::Debug for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mark").field("found", &self.found).finish_non_exhaustive()
    }
}
