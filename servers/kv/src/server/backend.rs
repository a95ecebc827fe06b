//! The interface between client connections and the replicated map.

use std::future::Future;

pub use resp_server::failure::Failure;
use serde::{Deserialize, Serialize};

use crate::server::command::InfoSection;
use crate::store::{Command, Op, Outcome, Query, Read};

/// The result of a group of operations. `outcomes` covers a prefix. `rest` was not executed,
/// because the outcomes grew too large for one reply or, if there are none, could not be yet.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Executed<T> {
    pub outcomes: Vec<Outcome>,
    pub rest: Vec<T>,
}

impl<T> Executed<T> {
    pub(crate) fn none(rest: Vec<T>) -> Self {
        Self { outcomes: Vec::new(), rest }
    }
}

/// The replicated map, as seen by a connection.
pub trait Backend: Clone + Send + Sync + 'static {
    /// Applies a command, after raising the log's level if it needs that.
    fn execute(
        &self,
        command: Command,
    ) -> impl Future<Output = Result<Executed<Op>, Failure>> + Send;

    /// Returns whether a replica of an earlier release keeps the log below `level`. Otherwise it may
    /// raise the level.
    fn is_held_below(&self, _level: u32) -> impl Future<Output = bool> + Send {
        async { false }
    }

    /// Executes read-only operations. Unless `--reads` allows stale reads, they see every write
    /// acknowledged before the call.
    fn read(&self, query: Query) -> impl Future<Output = Result<Executed<Read>, Failure>> + Send;

    /// Like [`Backend::read`], on this replica's state, however old that is.
    fn read_stale(
        &self,
        query: Query,
    ) -> impl Future<Output = Result<Executed<Read>, Failure>> + Send {
        self.read(query)
    }

    /// Returns whether the replica has joined its cluster and loaded the map.
    fn has_data(&self) -> bool {
        true
    }

    /// Returns a section of `INFO`, from local state.
    fn info(&self, section: InfoSection) -> String;
}
