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
#[doc(hidden)]
pub mod monitor;
mod report;
mod schedule;
mod script;
pub mod suite;

// These serve the project's own checkers. `paxos::sim` shows the few that a user needs.
#[doc(hidden)]
pub use self::{
    check::{Check, Invariant, Violation},
    cluster::Cluster,
    cluster::host::{
        ClientAction, ClockReadings, Effect, Fleet, Host, HostInit, HostInput, RequestCounts,
        StopReason,
    },
    cluster::options::{Machine, Options, Workload},
    env::disk::{CrashStorage, DiskFault, FaultImpact, SimDisk},
    env::kind::Kind,
    env::network::{Flap, LinkQuality, Network, Rule, Shape},
    env::rng::Rng,
    fault::atlas::Atlas,
    fault::disk_failure::Failure,
    fault::hold::{Held, Survivors},
    fault::{Fault, FaultAction, FaultKind, Side, Target, Trigger, TriggeredFault, WriteKind},
    report::Totals,
    report::diagram::Diagram,
    report::marks::{Mark, Marks},
    report::trace::{Record, Trace},
    schedule::directed::Scenario,
    schedule::downtime::{
        Downtime, Measured, SERVE_WITHIN, STAY, run_preset_of_hosts, run_preset_on,
    },
    schedule::downtime::{preset_options, run_preset_of_groups},
    schedule::groups::{GroupMonitor, run_groups},
    schedule::plan::{Plan, Profile, UnknownProfile},
    schedule::preset::{Case, Preset, UnknownPreset},
    schedule::run::{Limits, Outcome, run_plan_on, run_seed, run_seed_of_hosts, run_seed_on},
    script::Script,
    script::play::{PlayError, play, play_on},
    suite::batches::Batches,
};
