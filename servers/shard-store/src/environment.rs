//! The interface between the store and its host, which the simulator also implements.

use core::time::Duration;

use futures::future::BoxFuture;
use paxos::sharding::clocks::{ClockFault, Interval};
use paxos::sharding::placement::{MapCommand, ShardMap};
use paxos::types::capacity::Shortage;
use paxos::types::cluster::GroupId;
use serde::{Deserialize, Serialize};

use crate::shard::{Command, Query, Reply, Shard};

/// A request to a group got no reply.
#[derive(Clone, Debug, Deserialize, Serialize, thiserror::Error)]
#[error("{reason}")]
pub struct Failure {
    /// Whether the request may take effect, now or later.
    pub is_unknown: bool,
    /// The cause.
    pub reason: String,
}

impl Failure {
    /// Returns the failure of a request that certainly has no effect.
    #[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
    pub fn rejected(reason: impl ToString) -> Self {
        Self { is_unknown: false, reason: reason.to_string() }
    }
}

/// One host's clocks, tasks and access to the groups. Every request ends within a bounded time.
pub trait Environment: Send + Sync + 'static {
    /// Reads the bounded clock.
    fn now(&self) -> Interval;

    /// Reads the bounded clock, unless it cannot be trusted.
    fn checked_now(&self) -> Result<Interval, ClockFault>;

    /// Returns how far the bounded clock runs ahead of the date, after [`crate::Store::skip_time`].
    fn skipped(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns the factor by which a slow network or disk lengthens the store's timeouts.
    fn timeout_factor(&self) -> u32 {
        1
    }

    /// Reads the monotonic clock.
    fn elapsed(&self) -> Duration;

    /// Waits for at least `span`.
    fn sleep(&self, span: Duration) -> impl Future<Output = ()> + Send;

    /// Like [`Environment::sleep`], for a wait whose end a client's reply follows.
    fn sleep_precisely(&self, span: Duration) -> impl Future<Output = ()> + Send {
        self.sleep(span)
    }

    /// Runs a task until it ends or the host stops.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Returns a number that no host has used before, with overwhelming probability.
    fn random(&self) -> u64;

    /// Applies a command to a shard, at most once.
    fn execute(
        &self,
        group: GroupId,
        command: Command,
    ) -> impl Future<Output = Result<Reply, Failure>> + Send;

    /// Asks any replica of a shard.
    fn query(
        &self,
        group: GroupId,
        query: &Query,
    ) -> impl Future<Output = Result<Reply, Failure>> + Send;

    /// Asks a replica that has applied every command that any replica had applied before the call.
    fn query_current(
        &self,
        group: GroupId,
        query: Query,
    ) -> impl Future<Output = Result<Reply, Failure>> + Send {
        async move {
            drop(query);
            Err(Failure::rejected(format!("{group} offers no current reads")))
        }
    }

    /// Returns whether [`Environment::query_current`] works, and no gateway of a release without
    /// it serves any more. Rule K10. Every other command and query of level 1 needs it too.
    fn allows_current_reads(&self) -> bool {
        false
    }

    /// Returns whether every host knows [`Command::LockSpan`], which is level 2.
    fn allows_span_locks(&self) -> bool {
        false
    }

    /// Applies `command`, if any, to the metadata group, and returns some replica's map.
    fn map(
        &self,
        command: Option<MapCommand>,
    ) -> impl Future<Output = Result<ShardMap, Failure>> + Send;

    /// Returns why this host refuses to add data, if it does.
    fn shortage(&self) -> Option<Shortage> {
        self.is_disk_low().then_some(Shortage::Disk)
    }

    /// Returns whether this host's data is close to its memory quota.
    fn is_memory_filling(&self) -> bool {
        false
    }

    /// Returns whether this host's disk has little space for more data.
    fn is_disk_low(&self) -> bool {
        false
    }

    /// Returns whether this host believes that it leads a group.
    fn leads(&self, group: GroupId) -> bool;

    /// Looks at this host's replica of a shard, if it has one.
    fn inspect<T>(&self, group: GroupId, look: impl FnOnce(&Shard) -> T) -> Option<T>;

    /// Creates a shard's group, unless it exists.
    fn create(&self, group: GroupId) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Deletes a shard's group for good, unless that is done.
    fn retire(&self, group: GroupId) -> impl Future<Output = Result<(), Failure>> + Send {
        async move { Err(Failure::rejected(format!("{group} cannot be retired"))) }
    }

    /// Starts moving replicas to hosts that have too few.
    fn rebalance(&self) -> impl Future<Output = Result<(), Failure>> + Send;
}
