//! A deterministic simulator that runs real replicas in one thread, driven by one seed.
//!
//! The network, disks, clocks and clients are simulated. Two independent checkers, [`Check`] and
//! [`monitor`], verify every event. The simulator is public so that users can run it in their own
//! tests.
//!
//! - [`run_seed`] runs a random cluster under a random [`Plan`] of faults.
//! - [`Cluster`], [`Script`] and [`play`] run hand-written scenarios.
//! - [`linear`] checks client histories for linearizability.
//! - [`suite`] has conformance tests for storage adapters.
//!
//! # Examples
//!
//! ```
//! # use paxos_core::sim::{Limits, run_seed};
//! let outcome = run_seed(7, &Limits::default());
//! if let Some(violation) = outcome.violation {
//!     panic!("{violation}\n{}", outcome.trace);
//! }
//! ```

mod check;
mod cluster;
mod env;
mod fault;
pub mod linear;
pub mod monitor;
mod report;
mod schedule;
mod script;
pub mod suite;

pub use check::{Check, Invariant, Violation};
pub use cluster::Cluster;
pub use cluster::host::{
    ClientAction, ClockReadings, Effect, Fleet, Host, HostInit, HostInput, RequestCounts,
    StopReason,
};
pub use cluster::options::{Machine, Options, Workload};
pub use env::disk::{CrashStorage, DiskFault, FaultImpact, SimDisk};
pub use env::kind::Kind;
pub use env::network::{Flap, LinkQuality, Network, Rule, Shape};
pub use env::rng::Rng;
pub use fault::atlas::Atlas;
pub use fault::disk_failure::Failure;
pub use fault::hold::{Held, Survivors};
pub use fault::{Fault, FaultAction, FaultKind, Side, Target, Trigger, TriggeredFault, WriteKind};
pub use report::Totals;
pub use report::diagram::Diagram;
pub use report::marks::{Mark, Marks};
pub use report::trace::{Record, Trace};
pub use schedule::directed::Scenario;
pub use schedule::downtime::{
    Downtime, Measured, SERVE_WITHIN, STAY, run_preset_of_hosts, run_preset_on,
};
#[doc(hidden)]
pub use schedule::downtime::{preset_options, run_preset_of_groups};
#[doc(hidden)]
pub use schedule::groups::{GroupMonitor, run_groups};
pub use schedule::plan::{Plan, Profile, UnknownProfile};
pub use schedule::preset::{Case, Preset, UnknownPreset};
pub use schedule::run::{Limits, Outcome, run_plan_on, run_seed, run_seed_of_hosts, run_seed_on};
pub use script::Script;
pub use script::play::{PlayError, play, play_on};
pub use suite::batches::Batches;
