//! The interface between client connections and the replicated map.

use std::future::Future;

pub use resp_server::failure::Failure;
use serde::{Deserialize, Serialize};

use crate::command::InfoSection;
use crate::store::{Op, Outcome, Read};

/// The result of a group of operations. `outcomes` covers a prefix, non-empty unless the group was
/// empty. `rest` was not executed because the outcomes grew too large for one reply.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Executed<T> {
    pub outcomes: Vec<Outcome>,
    pub rest: Vec<T>,
}

/// The replicated map, as seen by a connection.
pub trait Backend: Clone + Send + Sync + 'static {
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
