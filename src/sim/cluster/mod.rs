//! Simulation of whole clusters of [`crate::open`], with faults and a careless operator.
//!
//! The real code for founding, joining, groups, backups, restores and recoveries runs on simulated
//! machines, from one seed. [`Action`] lists what happens to them, and [`Check`] what must hold.
//!
//! Most tests need only [`super::Simulation::with_operator`]. Use [`ClusterSimulation`] to choose the
//! steps, or to see the nodes' logs.

mod app;
mod checks;
mod clients;
mod follower;
mod monitor;
mod node;
pub(crate) mod operator;
mod outcome;
mod plan;
mod run;
mod site;
mod steps;
mod surroundings;
mod uneven_links;
#[cfg(feature = "tables")]
mod watcher;
pub(crate) mod world;

use core::fmt;
use std::sync::Arc;

use self::app::{AppProgram, Program};
pub use self::outcome::{Broken, Check, Coverage, Ends, Outcome};
pub use self::plan::Action;
use super::Rng;
use crate::app::App;

/// Whether a seed always gives the same run. That needs `RUSTFLAGS='--cfg tokio_unstable'`.
#[doc(hidden)]
pub const IS_REPEATABLE: bool = world::World::IS_REPEATABLE;

/// The most runs that shrinking one failure takes.
const SHRINK_RUNS_MAX: usize = 24;

/// What a seed may do.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The kinds of steps, of which each seed enables a random subset. Default all.
    pub actions: Vec<Action>,
    /// The numbers of the steps to run. Default `None`: all that the seed draws.
    pub steps: Option<Vec<usize>>,
    /// Whether some seeds keep an [`App`]'s state in a [`crate::StateDir`]. Default false.
    pub has_state_on_disk: bool,
    /// Whether some seeds have round trips of up to 400 ms, links of 10 Mbit/s, or fsyncs of 1 s,
    /// and some end with single slow nodes and links, for [`Check::Speed`]. Default true.
    pub has_slow_spells: bool,
    /// The level from which the nodes' logs are printed to standard error. Default none.
    pub log: Option<tracing::Level>,
    /// Whether to fill in [`Outcome::events`]. Default false.
    pub keeps_events: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            actions: Action::all().collect(),
            steps: None,
            has_state_on_disk: false,
            has_slow_spells: true,
            log: None,
            keeps_events: false,
        }
    }
}

/// Runs an [`App`] or a `TableApp` on simulated clusters.
#[derive(Clone)]
pub struct ClusterSimulation(Arc<dyn Program>);

impl fmt::Debug for ClusterSimulation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterSimulation").finish_non_exhaustive()
    }
}

impl ClusterSimulation {
    /// Creates a simulation. `make` must return identical states. `workload` draws a command, or
    /// `None` for a read of the whole state.
    pub fn new<A: App>(
        make: impl Fn() -> A + Send + Sync + 'static,
        workload: impl Fn(&mut Rng) -> Option<A::Command> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(AppProgram { make: Arc::new(make), workload: Box::new(workload) }))
    }

    /// Like [`ClusterSimulation::new`], for an app whose state is in tables (feature `tables`). Its
    /// seeds have short logs and a frequent scrub, and draw the steps that need tables.
    #[cfg(feature = "tables")]
    pub fn for_tables<A: crate::tables::TableApp>(
        workload: impl Fn(&mut Rng) -> Option<A::Command> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(app::TableProgram::<A> { workload: Box::new(workload) }))
    }

    /// Runs one seed.
    pub fn run_seed(&self, seed: u64, options: &Options) -> Outcome {
        run::run(&self.0, seed, options)
    }

    /// Drops steps from a failed seed for as long as it fails in the same way, in up to 24 runs.
    pub fn shrink(&self, mut outcome: Outcome, options: &Options) -> Outcome {
        let Some(Broken { class, .. }) = outcome.broken.clone() else { return outcome };

        let mut untried = outcome.steps.clone();
        for _ in 0..SHRINK_RUNS_MAX {
            let Some(dropped) = untried.pop() else { break };
            let mut steps = outcome.steps.clone();
            steps.retain(|number| *number != dropped);

            let shorter = self.run_seed(
                outcome.seed,
                &Options { steps: Some(steps), log: None, ..options.clone() },
            );
            if shorter.broken.as_ref().is_some_and(|broken| broken.class == class) {
                outcome = shorter;
                // The steps that have been tried may be needless now. Their turn comes last.
                untried.clone_from(&outcome.steps);
                untried.sort_by_key(|number| *number < dropped);
            }
        }
        outcome
    }
}
