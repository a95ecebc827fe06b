//! Deterministic simulation of whole nodes, for testing your state machine.
//!
//! The driver, apply task, forwarding, clients and log are the real ones. They run on the simulated
//! network, disks and clocks of [`paxos_core::sim`], on one thread, from one seed.
//!
//! Each seed picks a cluster and a fault schedule. The simulator checks the protocol's invariants,
//! and also that:
//!
//! - a command is applied in at most one slot, and a rejected command is never applied;
//! - every replica's replies and state match those of a reference machine that applies the chosen
//!   batches without faults.
//!
//! A nondeterministic state machine, such as one that reads a local clock or iterates over a hash
//! map, fails the second check. Client histories can also be passed to your own checks and to a
//! linearizability checker, and histories of transactions to the checkers in [`transactions`].
//!
//! State machines are rebuilt after every restart; storage that they manage themselves is not
//! simulated. There is no async runtime, so their futures must not depend on one.
//!
//! ```
//! use paxos::sim::{Question, Simulation, digest_of};
//! use paxos::types::machine::Batch;
//! use paxos::{StateMachine, async_trait};
//!
//! #[derive(Default)]
//! struct Counter(u64);
//!
//! #[async_trait]
//! impl StateMachine for Counter {
//!     type Command = u64;
//!     type Reply = u64;
//!     type Query = ();
//!     type Answer = u64;
//!
//!     async fn apply(&mut self, batch: Batch<u64>) -> Vec<u64> {
//!         let add = |more| {
//!             self.0 += more;
//!             self.0
//!         };
//!         batch.commands.into_iter().map(add).collect()
//!     }
//!
//!     async fn query(&self, (): ()) -> u64 {
//!         self.0
//!     }
//! }
//!
//! let simulation = Simulation::new(Counter::default, |rng| {
//!     if rng.chance(300) { Question::Query(()) } else { Question::Command(rng.between(1, 9)) }
//! });
//! simulation.digest(|counter| digest_of(&counter.0)).seeds(0..3).run()?;
//! # Ok::<(), Box<paxos::sim::Failure>>(())
//! ```

#[cfg(feature = "service")]
mod app;
mod clock;
#[cfg(feature = "service")]
pub mod cluster;
mod failure;
mod fleet;
#[cfg(feature = "wal")]
mod groups;
mod host;
mod ledger;
mod raiser;
#[cfg(feature = "service")]
mod script;
mod self_spec;
mod session_client;
mod session_model;
mod settings;
mod simulation;
mod state_disks;
pub mod suite;
#[cfg(feature = "tables")]
mod tables;
mod timer_watch;
pub mod transactions;
mod turn;
mod watched;
mod wire;
mod witness;

use core::hash::{Hash, Hasher};
use std::sync::Arc;

#[doc(no_inline)]
pub use paxos_core::sim::linear::{self, History};
pub use paxos_core::sim::{
    Case, CrashStorage, Downtime, Limits, Measured, Outcome, Preset, Rng, SimDisk, Totals, Trace,
    Violation,
};
#[cfg(feature = "wal")]
pub use paxos_storage::sim::SimWal;

pub use self::failure::Failure;
pub use self::simulation::{Report, Simulation};
#[cfg(feature = "tables")]
pub use self::tables::TablesInMemory;
#[cfg(feature = "service")]
#[doc(hidden)]
pub use self::{cluster::operator::connection::ask_node, script::run_script, script::simulate};
use crate::types::machine::StateMachine;

type Digest<M> = Arc<dyn Fn(&M) -> u64 + Send + Sync>;
type StateCheck<M> = Arc<dyn Fn(&M) -> Result<(), String> + Send + Sync>;

/// A client request.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum Question<C, Q> {
    /// A command, sent with [`crate::Client::execute`].
    Command(C),
    /// A query, sent with [`crate::Client::query`].
    Query(Q),
}

/// The response to a [`Question`].
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum Answer<R, A> {
    /// The reply to a command.
    Reply(R),
    /// The answer to a query.
    Answer(A),
}

/// How the previous request of one of [`Simulation::clients`] ended.
#[derive(Debug)]
pub enum Previous<'a, R, A> {
    /// The client has sent nothing yet.
    Nothing,
    /// The command got this reply.
    Reply(&'a R),
    /// The query got this answer.
    Answer(&'a A),
    /// The request had no effect.
    Rejected,
    /// The command got no reply. It may have been applied, or may be later, even after the next one.
    Unknown,
}

/// The requests and responses of all clients, timestamped in nanoseconds of simulated time.
pub type HistoryOf<M> = History<
    Question<<M as StateMachine>::Command, <M as StateMachine>::Query>,
    Answer<<M as StateMachine>::Reply, <M as StateMachine>::Answer>,
>;

/// Makes the calling code take `duration`, as a long computation would.
///
/// Call it in a test's `apply`, query, serde implementation, index or migration. In a simulation it
/// returns at once, and the node waits for that much simulated time before it uses the result.
/// Whatever the work would hold up in a real node waits too. Elsewhere, it blocks the thread.
pub fn spend(duration: core::time::Duration) {
    paxos_env::cost::spend(duration);
}

/// Hashes `value`. Equal values have equal digests in every build for the same platform.
#[doc(hidden)]
pub fn digest_of(value: &impl Hash) -> u64 {
    let mut digest = paxos_core::trace::Digest::new();
    value.hash(&mut digest);
    digest.finish()
}
