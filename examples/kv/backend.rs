//! The interface between client connections and the replicated map.

use std::fmt;
use std::future::Future;

use serde::{Deserialize, Serialize};

use crate::command::InfoSection;
use crate::store::{Op, Outcome, Read};

/// The result of a group of operations. `outcomes` covers a prefix, non-empty unless the group was
/// empty. `rest` was not executed because the outcomes grew too large for one reply.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Executed<T> {
    pub(crate) outcomes: Vec<Outcome>,
    pub(crate) rest: Vec<T>,
}

/// The reason why a group has no outcomes, and the first word of the error reply. Every variant
/// except `Unknown` guarantees that the operations were not applied and never will be.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Failure {
    /// `BUSY`: too many requests are in flight, or the disk is full. Retry later.
    Busy(String),
    /// `NOLEADER`: there is no leader. Retry later or on another replica.
    NoLeader(String),
    /// `TOOLARGE`: over a size limit. Retrying will not help.
    TooLarge(String),
    /// `UNKNOWN`: the operations may have been applied, or may still be.
    Unknown(String),
    /// `ERR`: an internal error.
    Fault(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Busy(why) => write!(f, "BUSY {why}; nothing was done"),
            Self::NoLeader(why) => write!(f, "NOLEADER {why}; nothing was done"),
            Self::TooLarge(why) => write!(f, "TOOLARGE {why}; nothing was done"),
            Self::Unknown(why) => write!(f, "UNKNOWN {why}; it may be applied, now or later"),
            Self::Fault(why) => write!(f, "ERR {why}; nothing was done"),
        }
    }
}

/// The replicated map, as seen by a connection.
pub(crate) trait Backend: Clone + Send + Sync + 'static {
    /// Executes operations in order, without interleaving others.
    fn execute(&self, ops: Vec<Op>) -> impl Future<Output = Result<Executed<Op>, Failure>> + Send;

    /// Executes read-only operations. Unless `--reads` allows stale reads, they see every write
    /// acknowledged before the call.
    fn read(
        &self,
        reads: Vec<Read>,
    ) -> impl Future<Output = Result<Executed<Read>, Failure>> + Send;

    /// Returns a section of `INFO`, from local state.
    fn info(&self, section: InfoSection) -> String;
}
