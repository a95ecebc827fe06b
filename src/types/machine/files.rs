//! The hook through which a service verifies a state machine's files, and repairs parts of them.

use std::io;
use std::path::Path;

use bytes::Bytes;

/// The files of a state machine, as [`crate::StateMachine::files`] hands them to the library. See
/// docs/damage.md.
///
/// Every method may block, and runs beside `apply`. With only [`StateFiles::scrub`], a whole image
/// replaces a damaged state. The other methods repair single parts, whose bytes must be equal on all
/// replicas, while the replica keeps running.
pub trait StateFiles: Send + Sync + 'static {
    /// Verifies about 1 MiB, from `cursor` on. An empty cursor begins a pass.
    ///
    /// # Errors
    ///
    /// A panic, or an error that means damage, counts as a `StateDir::report`. For a part that can be
    /// repaired alone, call `StateDir::request_repair` instead, and continue after it.
    fn scrub(&self, cursor: &[u8]) -> io::Result<Scrubbed>;

    /// Lists the parts that are known to be damaged. Called after `StateDir::request_repair`, and
    /// then until none is left.
    fn damaged(&self) -> Vec<DamagedPart> {
        Vec::new()
    }

    /// Advances the repair of a part by about 1 MiB. `reply` is a peer's answer to the last
    /// [`RepairStep::Fetch`], or empty. Verify it before it replaces anything, and if it is of no
    /// use, return the same request, which then goes to the next peer.
    ///
    /// # Errors
    ///
    /// An error that means damage counts as a `StateDir::report`. After any other, the repair is
    /// tried again later.
    fn repair(&self, _part: u64, _reply: &[u8]) -> io::Result<RepairStep> {
        Ok(RepairStep::Done)
    }

    /// Answers another replica's [`RepairStep::Fetch`] with verified bytes, or with none if this one
    /// lacks them. The answer must not be longer than the longest command, or than 2 MiB.
    fn serve(&self, _request: &[u8]) -> Bytes {
        Bytes::new()
    }

    /// Reports that a file given to `StateDir::require` has been deleted. Returns whether it is
    /// repaired as a part. Otherwise the whole state counts as damaged.
    fn deleted(&self, _file: &Path) -> bool {
        false
    }
}

/// The result of [`StateFiles::scrub`].
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Scrubbed {
    /// The bytes that were read, which decide the pause before the next call.
    pub bytes: u64,
    /// The cursor for the next call, or `None` at the end of the pass.
    pub next: Option<Vec<u8>>,
}

/// A part of a state machine's files that needs repair.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct DamagedPart {
    /// The state machine's number for it.
    pub id: u64,
    /// What is wrong with it, for the operator.
    pub cause: String,
}

/// What a repair needs next.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum RepairStep {
    /// Another call.
    Continue,
    /// A peer's answer to this request.
    Fetch(Bytes),
    /// Nothing: the part is intact and durable, or no longer needed.
    Done,
}
