//! Audits: automatic comparisons of the replicas' states, which end in a repair if they differ.
//! See "Audits and repair" in protocol.md.
//!
//! The leader proposes a [`Marker`] that asks for a check. Each replica answers with a [`Report`]
//! of its state at that slot. The leader then proposes a verdict, if it changes anything.
//! [`rules`] makes every decision. The other modules connect it to a node.

mod pauses;
mod rules;
mod shared;

use core::any::Any;
use core::fmt;
use core::time::Duration;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use paxos_core::ids::Slot;

pub(crate) use self::pauses::Pauses;
pub(crate) use self::rules::*;
pub(crate) use self::shared::SharedAudit;
pub(crate) use crate::equal_states::audit_dir::{AuditDir, Durability};
use crate::equal_states::skips::SharedSkips;

/// The settings of a node that audits depend on.
#[derive(Clone, Debug)]
pub(crate) struct AuditOptions {
    pub(crate) data_dir: PathBuf,
    pub(crate) accept_changed_replay: bool,
    pub(crate) repair_without_evidence: bool,
}

/// The result of hashing a state.
#[derive(Debug)]
pub(crate) struct Inspection {
    pub(crate) fingerprint: Fingerprint,
    /// The path of each of the fingerprint's fields.
    pub(crate) paths: Vec<String>,
    /// The CPU time that it took.
    pub(crate) cost: Duration,
}

/// Reads a state machine's state between two batches.
pub(crate) trait Inspect: Send + Sync {
    /// `strings` counts only in a quick check of an app.
    fn inspect(
        &self,
        depth: Depth,
        strings: StringHash,
    ) -> BoxFuture<'static, io::Result<Inspection>>;
    /// Returns a copy that later batches do not affect, if that is cheap.
    fn fork(&self) -> Option<Box<dyn Inspect>>;
    /// Serializes the state, for diagnosis.
    fn dump(&self) -> BoxFuture<'static, io::Result<Vec<u8>>>;
}

/// A state in the form in which it is recorded.
#[derive(Debug)]
pub(crate) struct Capture {
    pub(crate) slot: Slot,
    /// The first part of the record.
    pub(crate) digests: Vec<u8>,
    /// The rest. Tables record no state.
    pub(crate) state: Bytes,
    /// The CPU time that it took.
    pub(crate) cost: Duration,
}

impl Capture {
    pub(crate) fn record_len(&self) -> usize {
        self.digests.len() + self.state.len()
    }
}

/// The estimated memory of a state and its image.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Measurement {
    pub(crate) bytes: u64,
    /// The CPU time that it took.
    pub(crate) cost: Duration,
}

/// Copies a state machine's state, to check a replay or to start one. The fallible methods block,
/// and need a large stack.
pub(crate) trait Replayable: Send + Sync {
    /// Returns the slot of the last command since a restore, or zero.
    fn slot(&self) -> Slot;
    /// Identifies the executable and the state's type. Zero if that is unknown.
    fn program(&self) -> u64;
    /// Returns a copy that later batches do not affect, if that is cheap.
    fn fork(&self) -> Option<Box<dyn Replayable>>;
    fn capture(&self) -> io::Result<Capture>;
    /// Returns `None` if the state has more than `values_max` values. Any stack is enough.
    fn measure(&self, values_max: u64) -> Option<Measurement>;
    /// Returns the path of a field in which the state differs from a record.
    fn changed_field(&self, record: &[u8]) -> io::Result<Option<String>>;
    /// Returns the image of a state that has applied nothing.
    fn image(&self) -> io::Result<Vec<u8>>;
    /// Returns a second state machine, with the state of an image.
    fn machine(&self, image: &[u8]) -> io::Result<Box<dyn Any + Send>>;
    /// Returns the CPU time of the last snapshot, or zero if that is unknown.
    fn snapshot_cost(&self) -> Duration {
        Duration::ZERO
    }
    /// Gives the audit to a state that stores itself when it is closed. Rule H20.
    fn observe(&self, _audit: &Arc<SharedAudit>) {}
    /// Gives tables the rules that say which commands they skip.
    fn observe_skips(&self, _skips: &Arc<SharedSkips>) {}
    /// Identifies all code of tables. It may read the whole executable.
    fn build(&self) -> Option<u64> {
        None
    }
    /// Returns the last slot in which a command of this state has panicked, or zero. Rule H22.
    fn last_panic(&self) -> Slot {
        Slot::ZERO
    }
}

/// An audit's access to the state of an app, or to its tables.
pub struct StateAccess {
    pub(crate) subject: Subject,
    pub(crate) inspector: Box<dyn Inspect>,
    pub(crate) replayable: Arc<dyn Replayable>,
    pub(crate) pauses: Arc<Pauses>,
}

impl fmt::Debug for StateAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StateAccess")
    }
}
