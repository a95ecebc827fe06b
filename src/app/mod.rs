//! The [`App`] trait: a replicated state that needs only serde and one synchronous method.
//!
//! [`Replicated`] adapts an `App` to [`crate::StateMachine`], so everything that takes a state
//! machine takes an `App` too.

mod context;
pub(crate) mod feed;
mod footprint;
pub(crate) mod image;
pub(crate) mod inspect;
mod query;
mod read;
pub(crate) mod record;
mod replicated;
mod reply;
mod spare;
mod upkeep;

use std::time::SystemTime;

use serde::{Serialize, de::DeserializeOwned};

pub use self::context::Context;
pub(crate) use self::context::due_clock;
pub use self::read::{Answer, Query, Read};
pub(crate) use self::read::{QueryHandler, query_through, read_with};
pub use self::replicated::Replicated;
pub use self::reply::Reply;
use crate::types::codec::cbor;
use crate::types::machine::StateDigest;

/// A state that every replica keeps in memory and changes by applying the same commands in the same
/// order. Snapshots, restoring and log trimming come from its serde implementations.
///
/// ```
/// use std::collections::HashMap;
/// use std::time::{Duration, SystemTime};
///
/// use paxos::types::cluster::Slot;
/// use paxos::{App, Context};
/// use serde::{Deserialize, Serialize};
///
/// /// The time at which each lock expires.
/// #[derive(Default, Serialize, Deserialize)]
/// struct Locks(HashMap<String, SystemTime>);
///
/// impl App for Locks {
///     type Command = String;
///     type Reply = bool;
///
///     fn apply(&mut self, cx: &Context, name: String) -> bool {
///         let is_free = self.0.get(&name).is_none_or(|expiry| *expiry <= cx.now());
///         if is_free {
///             self.0.insert(name, cx.now() + Duration::from_secs(30));
///         }
///         is_free
///     }
/// }
///
/// // A unit test needs no cluster.
/// let at = |secs| Context::new(Slot::FIRST, SystemTime::UNIX_EPOCH + Duration::from_secs(secs));
/// let mut locks = Locks::default();
/// assert!(locks.apply(&at(0), "a".into()));
/// assert!(!locks.apply(&at(29), "a".into()));
/// assert!(locks.apply(&at(30), "a".into()));
/// ```
///
/// # Rules for the state
///
/// - **`apply` is deterministic.** It uses only the state, the command and the [`Context`]: no
///   local clock, randomness, environment or I/O. It runs on every replica, and again when a
///   restart replays the log.
/// - **`HashMap` and `HashSet` work, but `apply` must not depend on their order,** which differs
///   between replicas. Lookups, sums and `retain` are fine. To pick or list entries, sort them or
///   use a `BTreeMap`.
/// - **Everything that `apply` reads is serialized.** A `#[serde(skip)]` field is reset whenever a
///   replica restores a snapshot, so use it only for caches that are rebuilt on demand.
/// - **The initial state is the same on every replica and in every release,** because the log is
///   replayed on top of it until the first snapshot. Load configuration and seed data by commands.
///
/// `Simulation::for_app` (feature `sim`) tests the first three rules.
///
/// # Changing commands and state
///
/// Commands stay in the log and states in snapshots, so a new release must read the old ones.
/// [`crate::Cbor`] lists the changes that are compatible, such as new variants and new fields with
/// `#[serde(default)]`. An old command must also keep its effect. List a field that you remove
/// from the state or a command in [`App::REMOVED_FIELDS`].
///
/// During a rolling upgrade, a command that a reachable member would misread is rejected with the
/// retryable [`crate::Rejection::Unsupported`]. A new field passes while it holds its default. An
/// old replica that finds such a command in the log, because it was down or is rolled back, stops.
///
/// To change what a command does, or to add state that is derived from commands, increase
/// [`App::level`] and branch on [`Context::level`]. docs/releases.md covers each kind of change.
/// Without a level, a node whose replay changes the state that it had recorded refuses to serve.
///
/// # Snapshots
///
/// A snapshot serializes the whole state into memory. Commands and reads on that replica wait
/// meanwhile; heartbeats and voting continue. A large state should implement [`App::fork`]; see
/// docs/performance.md for the pause without it.
///
/// Before the log is trimmed, a background thread decodes the snapshot again, which briefly takes
/// the memory of a second state. If the state cannot be restored as it is, or is nested deeper than
/// 8,000 levels, the node reports the field in its health, keeps its log and retries.
///
/// Implement `TableApp` (feature `tables`) instead when that pause or memory is too much, and
/// [`crate::StateMachine`] for a database of your own, or when applying needs `async` or whole batches.
#[diagnostic::on_unimplemented(
    note = "if `{Self}` is a `TableApp`, name it as `Tables<{Self}>`, and start it with `open_tables`"
)]
pub trait App: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// A request that changes the state.
    type Command: Serialize + DeserializeOwned + Send + 'static;
    /// The result of a command.
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// The serialized names of the fields that were removed from the state or from commands on
    /// purpose, at any depth.
    ///
    /// A node refuses a snapshot or a command with data that it has no place for, because that is also
    /// what a forgotten `#[serde(alias)]` or a rollback looks like. Data in and below these fields
    /// is dropped instead. Keep a name for as long as a log, a snapshot, a backup or a client may hold it.
    const REMOVED_FIELDS: &'static [&'static str] = &[];

    /// Applies one command and returns its reply. It should return quickly, and must not block.
    ///
    /// Report an invalid command in the reply. A panic stops the node, and every other replica
    /// when it reaches the same command.
    fn apply(&mut self, cx: &Context, command: Self::Command) -> Self::Reply;

    /// Returns the time at which this state next wants a command, and that command. Use it for
    /// whatever expires. It runs after every batch, so it should be cheap and deterministic.
    ///
    /// Once the log's time has come, the leader proposes the command, which then is like any other.
    /// It is applied to exactly the state that named it, with [`Context::now`] at or after that time.
    /// So it takes effect once, and never after another command has cancelled or postponed it.
    ///
    /// The command must clear its timer. If the same time and command are returned again, they are
    /// repeated after pauses that double up to 30 s, and health warns of `timer_stuck`.
    fn next_timer(&self) -> Option<(SystemTime, Self::Command)> {
        None
    }

    /// Returns whether a command can make the state larger. While a node is low on memory or disk
    /// space, it rejects such commands with [`crate::Rejection::StorageFull`], so that it can still
    /// make snapshots, restart, and apply the commands that delete data.
    ///
    /// With the default, false, the node only warns in its health. It measures the state by itself.
    /// Releases that run together may answer differently. See docs/limits.md.
    fn adds_data(_command: &Self::Command) -> bool {
        false
    }

    /// Returns the highest command level that this release supports. Increase it by one when a
    /// release changes what a command does. New variants and fields need no level.
    ///
    /// A new cluster starts at the level that all of its founders support. After an upgrade, raise
    /// the cluster's level, [`Context::level`], with [`crate::Node::raise_level`].
    fn level(&self) -> u32 {
        0
    }

    /// Returns the level that a command needs. It is rejected while the cluster's level is lower.
    fn level_of(_command: &Self::Command) -> u32 {
        0
    }

    /// Returns a cheap copy of the state, which later commands do not affect.
    ///
    /// Snapshots and state comparison then read the copy in the background, while commands go on.
    /// Return `Some(self.clone())` if the state is copy-on-write, as the persistent collections of
    /// the crate `rpds` are. A deep clone gains nothing.
    ///
    /// With `None`, the default, the replicas pause for their snapshots one at a time, and all but
    /// one for a comparison. Health warns of a pause above 100 ms, as `state_pauses`.
    fn fork(&self) -> Option<Self> {
        None
    }

    /// Returns a digest that replaces the automatic comparison of states. Most apps need none.
    ///
    /// With `None`, the default, nodes of [`crate::open`] and [`crate::Opener`] compare their
    /// states field by field, also during an upgrade, and rebuild a replica that differs. See
    /// docs/state-comparison.md.
    ///
    /// Implement it if hashing the whole state pauses commands for too long, and keep the hash up
    /// to date in `apply`. All releases that run together must compute the same digest, or return
    /// `None`. A node whose digest differs from the majority's is not rebuilt: it stops answering,
    /// and stops with [`crate::StopReason::Diverged`] at the next multiple of
    /// [`crate::NodeOptions::digest_slots`]. Without a majority, one state is chosen for all.
    fn digest(&self) -> Option<StateDigest> {
        None
    }
}

/// Hashes everything that `state` serializes, for [`App::digest`]. Returns `None`, and logs why, if
/// serialization fails or exceeds [`crate::types::codec::DEFAULT_NESTING_MAX`] levels.
///
/// The order of struct fields, map entries and the elements of a `HashSet` (from `std` or
/// `hashbrown`) is ignored. The order of any other sequence counts.
///
/// Adding or renaming a field changes the digest, and replicas of two releases would take that for
/// divergence. Hash a tuple of the fields that both releases have, or return `None` in the release
/// that changes them.
pub fn digest(state: &impl Serialize) -> Option<StateDigest> {
    cbor::digest::of(state)
        .inspect_err(|error| tracing::warn!(%error, "cannot compute the state's digest"))
        .ok()
        .map(StateDigest)
}

#[cfg(test)]
mod tests;
