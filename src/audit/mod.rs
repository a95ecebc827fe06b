//! Audits: automatic comparisons of the replicas' states, which end in a repair if they differ.
//! See "Audits and repair" in protocol.md.
//!
//! The leader proposes a [`Marker`] that asks for a check. Each replica answers with a [`Report`]
//! of its state at that slot. The leader then proposes the [`Verdict`], if it changes anything.

mod budget;
mod marker;
mod report;
mod standing;
mod verdict;

use core::fmt;
use core::time::Duration;
use std::io;

use futures::future::BoxFuture;

pub(crate) use self::budget::Budget;
pub(crate) use self::marker::{Action, Marker};
pub(crate) use self::report::{
    AuditFrame, FIELDS_MAX, FieldDigest, Fingerprint, Provenance, Report, TurnFrame,
};
pub(crate) use self::standing::Standing;
pub(crate) use self::verdict::{Loser, Verdict};

/// What a check hashes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Depth {
    /// The state in memory. This can show a difference between equal states.
    Quick,
    /// The state as a snapshot would restore it.
    Thorough,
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
    fn inspect(&self, depth: Depth) -> BoxFuture<'static, io::Result<Inspection>>;
    /// Returns a copy that later batches do not affect, if that is cheap.
    fn fork(&self) -> Option<Box<dyn Inspect>>;
    /// Serializes the state, for diagnosis.
    fn dump(&self) -> BoxFuture<'static, io::Result<Vec<u8>>>;
}

/// An audit's access to the state of an app.
pub struct StateAccess(pub(crate) Box<dyn Inspect>);

impl fmt::Debug for StateAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StateAccess")
    }
}
