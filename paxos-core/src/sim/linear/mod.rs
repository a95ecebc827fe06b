//! A linearizability checker for client histories.
//!
//! It searches for an order of the operations that a sequential [`Specification`] accepts. It is
//! deterministic and independent of the protocol and the simulator. Timestamps can be any monotonic
//! numbers, such as nanoseconds or simulation ticks.
//!
//! The definition is from Herlihy and Wing, "Linearizability: a correctness condition for
//! concurrent objects" (TOPLAS 1990). The search is that of Wing and Gong (JPDC 1993), with the
//! linked list and the cache of visited configurations from Lowe, "Testing for linearizability"
//! (CPE 2017). It runs per key, because a history is linearizable exactly if each object's history
//! is.
//!
//! # Invariants
//!
//! - [`Verdict::Linearizable`] carries an order that was replayed through the specification.
//! - A search that exhausts its [`Budget`] never counts as a success.
//!
//! # Examples
//!
//! ```
//! use paxos_core::sim::linear::{Budget, History, Register, RegisterCall, RegisterReply, check};
//!
//! let mut history = History::new();
//! let write = history.invoke(1, RegisterCall::Write(7), 10);
//! let read = history.invoke(2, RegisterCall::Read, 30);
//! history.complete(write, RegisterReply::Written, 20);
//! history.complete(read, RegisterReply::Value(0), 40); // The write had ended: a stale read.
//! let verdict = check(&Register::new(0), &history, Budget::default());
//! assert!(verdict.into_result().is_err());
//! ```

mod history;
mod search;
mod specification;
mod verdict;

pub use history::{History, Operation, OperationId, Outcome};
pub use search::{Budget, check};
pub use specification::{
    CasCall, CasRegister, CasReply, Counter, CounterCall, CounterReply, KeyValue, KeyValueCall,
    KeyValueReply, Register, RegisterCall, RegisterReply, Specification,
};
pub use verdict::{Blocked, Failure, Verdict, Witness};
