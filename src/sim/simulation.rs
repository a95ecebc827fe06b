//! Configures and runs a [`Simulation`] over a range of seeds.

use core::fmt;
use core::hash::Hash;
use core::ops::Range;
use std::sync::Arc;

use paxos_core::port::Format;
use paxos_core::sim::linear::{Budget, Specification, check};
use paxos_core::sim::{
    Case, CrashStorage, Invariant, Limits, Measured, Outcome, Rng, Totals, run_preset_of_hosts,
    run_seed_of_hosts,
};

#[cfg(feature = "service")]
use super::app::rollout::Invariants;
use super::failure::{Failure, show};
use super::fleet::SimFleet;
use super::ledger::{Ledger, Moment, ReplyDigest};
use super::self_spec::SelfSpec;
use super::turn::outside_runtime;
use super::witness::explains;
use super::{Answer, Digest, HistoryOf, Previous, Question, StateCheck};
use crate::types::codec::{CommandCodec, Postcard};
use crate::types::machine::StateMachine;

/// Number of final events shown when a failed seed is replayed.
const EVENTS_SHOWN: usize = 60;

/// Budget for finding another linearization when log order fails. None is expected to exist, so the
/// search is short.
const SEARCH: Budget = Budget { steps: 300_000, configurations: 50_000 };

type Make<M> = Arc<dyn Fn() -> M + Send + Sync>;
pub(super) type QuestionOf<M> = Question<<M as StateMachine>::Command, <M as StateMachine>::Query>;
type PreviousOf<'a, M> = Previous<'a, <M as StateMachine>::Reply, <M as StateMachine>::Answer>;
type Workload<M> = Arc<dyn Fn(&mut Rng) -> QuestionOf<M> + Send + Sync>;
/// One client's choice of requests, with its state.
pub(super) type Workflow<M> = Box<dyn FnMut(&mut Rng, PreviousOf<'_, M>) -> QuestionOf<M> + Send>;
type MakeWorkflow<M> = Arc<dyn Fn(u64) -> Workflow<M> + Send + Sync>;
/// A check that takes the final setting, a history, and the indexes and moments of its logged
/// operations in log order.
type HistoryCheck<M> = Arc<
    dyn Fn(&Setting<M>, &HistoryOf<M>, &[usize], &[Moment]) -> Result<(), String> + Send + Sync,
>;
type MakeStorage = Arc<dyn Fn(Format) -> Box<dyn CrashStorage> + Send + Sync>;

/// Runs a seed on a whole cluster, whose state may be on disk, and counts the operator's actions.
type Operator = Box<dyn Fn(u64, bool) -> Result<u64, Box<Failure>> + Send + Sync>;

/// Settings shared by all seeds.
pub(super) struct Setting<M: StateMachine> {
    pub(super) make: Make<M>,
    pub(super) workload: Workload<M>,
    /// Set if the clients keep state. It takes a client's id.
    pub(super) workflow: Option<MakeWorkflow<M>>,
    pub(super) invariants: Vec<StateCheck<M>>,
    #[cfg(feature = "service")]
    pub(super) rollout_invariants: Invariants,
    /// Whether a reply says that its command was undone.
    pub(super) is_error: fn(&M::Reply) -> bool,
    pub(super) show_reply: fn(&M::Reply) -> String,
    pub(super) codec: Arc<dyn CommandCodec<M::Command>>,
    pub(super) digest: Option<Digest<M>>,
    /// Set if equal states and replies may serialize in different orders.
    pub(super) unordered: Option<ReplyDigest<M>>,
    pub(super) checks: Vec<HistoryCheck<M>>,
    pub(super) limits: Limits,
    pub(super) storage: MakeStorage,
    /// The level to raise the log to, whether or not a command needs it.
    pub(super) level: u32,
    pub(super) is_on_disk: bool,
}

impl<M: StateMachine> Clone for Setting<M> {
    fn clone(&self) -> Self {
        Self {
            make: Arc::clone(&self.make),
            workload: Arc::clone(&self.workload),
            workflow: self.workflow.clone(),
            invariants: self.invariants.clone(),
            #[cfg(feature = "service")]
            rollout_invariants: self.rollout_invariants.clone(),
            is_error: self.is_error,
            show_reply: self.show_reply,
            codec: Arc::clone(&self.codec),
            digest: self.digest.clone(),
            unordered: self.unordered,
            checks: self.checks.clone(),
            limits: self.limits.clone(),
            storage: Arc::clone(&self.storage),
            level: self.level,
            is_on_disk: self.is_on_disk,
        }
    }
}

/// A test that runs a state machine on simulated clusters with faults and concurrent clients.
///
/// Create it with [`Simulation::new`] and run it with [`Simulation::run`].
pub struct Simulation<M: StateMachine> {
    pub(super) setting: Setting<M>,
    pub(super) operator: Option<Operator>,
    seeds: Range<u64>,
}

impl<M: StateMachine> fmt::Debug for Simulation<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Simulation")
            .field("seeds", &self.seeds)
            .field("limits", &self.setting.limits)
            .finish_non_exhaustive()
    }
}

#[cfg(feature = "wal")]
fn usual_storage(format: Format) -> Box<dyn CrashStorage> {
    Box::new(paxos_storage::sim::SimWal::new(format))
}

#[cfg(not(feature = "wal"))]
fn usual_storage(format: Format) -> Box<dyn CrashStorage> {
    Box::new(paxos_core::sim::SimDisk::new(format))
}

impl<M> Simulation<M>
where
    M: StateMachine,
    M::Command: Clone,
    M::Query: Clone,
{
    /// Creates a simulation. `make` must return identical machines, and `workload` draws each
    /// client request.
    ///
    /// The defaults are ten seeds, each with up to five replicas and a hundred requests from three
    /// clients. With the `wal` feature, nodes use the real write-ahead log.
    pub fn new(
        make: impl Fn() -> M + Send + Sync + 'static,
        workload: impl Fn(&mut Rng) -> Question<M::Command, M::Query> + Send + Sync + 'static,
    ) -> Self {
        let setting = Setting {
            make: Arc::new(make),
            workload: Arc::new(workload),
            workflow: None,
            invariants: Vec::new(),
            #[cfg(feature = "service")]
            rollout_invariants: Invariants::default(),
            is_error: |_| false,
            show_reply: show,
            codec: Arc::new(Postcard),
            digest: None,
            unordered: None,
            checks: Vec::new(),
            limits: Limits::default(),
            storage: Arc::new(usual_storage),
            level: 0,
            is_on_disk: false,
        };
        Self { setting, operator: None, seeds: 0..10 }
    }

    /// Gives each client a state of its own, such as a lease that it holds. `make` creates that from
    /// the client's id, from 1 up. `next` learns how the client's previous request ended, and returns
    /// its next one. A panic in it fails the seed, so it can assert what the client may rely on.
    ///
    /// A client has one request in flight. A seed has up to eight times [`Limits::clients`], which
    /// share [`Limits::commands`]. The workload then only supplies the commands that test for
    /// progress after the faults, and the requests of `with_operator`.
    #[must_use]
    pub fn clients<S: Send + 'static>(
        mut self,
        make: impl Fn(u64) -> S + Send + Sync + 'static,
        next: impl Fn(
            &mut S,
            &mut Rng,
            Previous<'_, M::Reply, M::Answer>,
        ) -> Question<M::Command, M::Query>
        + Send
        + Sync
        + 'static,
    ) -> Self {
        let next = Arc::new(next);
        self.setting.workflow = Some(Arc::new(move |id| -> Workflow<M> {
            let mut state = make(id);
            let next = Arc::clone(&next);
            Box::new(move |rng, previous| next(&mut state, rng, previous))
        }));
        self
    }

    /// Runs the machine as if its state were on disk: nodes make shallow snapshots, and a crash
    /// loses what was not synced. The simulated files are written with [`StateMachine::snapshot`];
    /// the machine's own [`StateMachine::sync_state`] is never called in a simulation.
    #[must_use]
    pub fn on_disk(mut self) -> Self {
        self.setting.is_on_disk = true;
        self
    }

    /// Sets the seeds to run.
    #[must_use]
    pub fn seeds(mut self, seeds: Range<u64>) -> Self {
        self.seeds = seeds;
        self
    }

    /// Sets the size of each seed's run.
    #[must_use]
    pub fn limits(mut self, limits: Limits) -> Self {
        self.setting.limits = limits;
        self
    }

    /// Sets the command codec. The default is [`Postcard`].
    #[must_use]
    pub fn codec(mut self, codec: impl CommandCodec<M::Command>) -> Self {
        self.setting.codec = Arc::new(codec);
        self
    }

    /// Enables `level` at a random point in each run, as [`crate::Node::raise_level`] does.
    ///
    /// Use it for a level that changes what existing commands do. New commands do not need it: when
    /// one is rejected for its [`StateMachine::level_of`], the simulation raises the level
    /// automatically.
    #[must_use]
    pub fn raise_level(mut self, level: u32) -> Self {
        self.setting.level = level;
        self
    }

    /// Sets the simulated storage on which nodes run.
    #[must_use]
    pub fn storage(
        mut self,
        make: impl Fn(Format) -> Box<dyn CrashStorage> + Send + Sync + 'static,
    ) -> Self {
        self.setting.storage = Arc::new(make);
        self
    }

    /// Compares all replicas' states by `digest` after each slot that holds commands.
    /// [`super::digest_of`] computes a digest of any hashable value.
    #[must_use]
    pub fn digest(mut self, digest: impl Fn(&M) -> u64 + Send + Sync + 'static) -> Self {
        self.setting.digest = Some(Arc::new(digest));
        self
    }

    /// Adds a check that runs on each seed's history after the last request.
    #[must_use]
    pub fn check(
        mut self,
        check: impl Fn(&HistoryOf<M>) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.setting.checks.push(Arc::new(move |_: &_, history: &_, _: &_, _: &_| check(history)));
        self
    }

    /// Checks that each history is linearizable with respect to `specification`.
    #[must_use]
    pub fn linearizable<S>(mut self, specification: S) -> Self
    where
        S: Specification<
                Call = Question<M::Command, M::Query>,
                Reply = Answer<M::Reply, M::Answer>,
            > + Send
            + Sync
            + 'static,
    {
        let judge = move |_: &Setting<M>, history: &HistoryOf<M>, log: &[usize], _: &[Moment]| {
            // Try log order first. Searching for another order takes time exponential in the number
            // of requests with unknown outcome.
            let Err(why) = explains(&specification, history, log) else {
                return Ok(());
            };
            let verdict = check(&specification, history, SEARCH);
            verdict.into_result().map(drop).map_err(|failure| format!("{why}; {failure}"))
        };
        self.setting.checks.push(Arc::new(judge));
        self
    }

    /// Checks that each history is linearizable, using the machine itself as the specification, one
    /// command per batch. The machine must ignore a batch's slot and clock, and its replies must
    /// not depend on when the level is raised.
    #[must_use]
    pub fn linearizable_as_itself(self) -> Self
    where
        M: Clone + fmt::Debug + Eq + Hash,
        M::Command: fmt::Debug,
        M::Query: fmt::Debug,
        M::Reply: fmt::Debug + PartialEq,
        M::Answer: fmt::Debug + PartialEq,
    {
        let make = Arc::clone(&self.setting.make);
        self.linearizable(SelfSpec { make })
    }

    /// Runs one seed. The same seed always produces the same events and outcome.
    pub fn run_seed(&self, seed: u64, limits: &Limits) -> Outcome {
        self.run_with_ledger(seed, limits).0
    }

    fn run_with_ledger(&self, seed: u64, limits: &Limits) -> (Outcome, Arc<Ledger<M>>) {
        let setting = Arc::new(Setting { limits: limits.clone(), ..self.setting.clone() });
        let storage = Arc::clone(&setting.storage);
        outside_runtime(|| {
            let mut ledger = None;
            let outcome = run_seed_of_hosts(
                seed,
                limits,
                |format| storage(format),
                |options| {
                    // Keep the default size limits, since user commands can be large.
                    let usual = paxos_core::config::Config::default();
                    options.config.batch_bytes_max = usual.batch_bytes_max;
                    options.config.window_bytes_max = usual.window_bytes_max;

                    let fleet =
                        SimFleet::new(Arc::clone(&setting), options, limits.commands, false);
                    ledger = Some(fleet.ledger());
                    Box::new(fleet)
                },
            );
            (outcome, ledger.expect("every run has a fleet"))
        })
    }

    /// Measures downtime and leader stability under the link failures of `case`.
    pub fn run_preset(&self, seed: u64, case: Case, limits: &Limits) -> Measured {
        let setting = Arc::new(Setting { limits: limits.clone(), ..self.setting.clone() });
        let storage = Arc::clone(&setting.storage);
        outside_runtime(|| {
            run_preset_of_hosts(
                seed,
                case,
                limits,
                |format| storage(format),
                |options| Box::new(SimFleet::new(Arc::clone(&setting), options, 0, true)),
            )
        })
    }

    /// Runs one seed on [hosts](crate::low_level::host) of up to five groups, each with its own state machine
    /// and clients. Groups are created and retired, and become quiescent between the faults. The
    /// storage is always the write-ahead log.
    #[cfg(feature = "wal")]
    pub fn run_seed_on_hosts(&self, seed: u64, limits: &Limits) -> Outcome {
        super::groups::run_seed(Setting { limits: limits.clone(), ..self.setting.clone() }, seed)
    }

    /// Like [`Simulation::run_preset`], on hosts whose groups are all quiescent when the links
    /// fail. One group is measured. The others get no request for three election timeouts, and must
    /// serve within the fourth.
    #[cfg(feature = "wal")]
    pub fn run_preset_on_hosts(&self, seed: u64, case: Case, limits: &Limits) -> Measured {
        let setting = Setting { limits: limits.clone(), ..self.setting.clone() };
        super::groups::run_preset(setting, seed, case)
    }

    /// Runs the seeds in order.
    ///
    /// # Errors
    ///
    /// Stops at the first seed that fails, and replays it to capture its last events.
    pub fn run(&self) -> Result<Report, Box<Failure>> {
        let mut totals = Totals::default();
        let mut operator_actions = 0;
        for seed in self.seeds.clone() {
            if let Some(operator) = &self.operator {
                operator_actions += operator(seed, self.setting.is_on_disk)?;
            }

            let (outcome, ledger) = self.run_with_ledger(seed, &self.setting.limits);
            totals.add(&outcome.totals);
            if let Some(violation) = outcome.violation {
                // These cover users' checks and assertions, which their details describe better.
                let is_finding =
                    matches!(violation.invariant, Invariant::Answers | Invariant::NoPanic);
                let cause =
                    if is_finding { violation.detail.clone() } else { violation.to_string() };
                // The steps are from this run: a nondeterministic machine may not repeat it.
                let steps = ledger.steps();
                let mut failure = Failure::new(seed, violation, &cause, &steps);

                let limits =
                    Limits { trace_capacity: Some(EVENTS_SHOWN), ..self.setting.limits.clone() };
                failure.trace = self.run_seed(seed, &limits).trace;
                return Err(Box::new(failure));
            }
        }
        Ok(Report { totals, operator_actions })
    }
}

/// The result of a simulation in which every seed passed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Report {
    /// Counts of faults and request outcomes, summed over all seeds.
    pub totals: Totals,
    /// The procedures that the operator of `with_operator` went through.
    pub operator_actions: u64,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.operator_actions > 0 {
            writeln!(f, "{} operator actions", self.operator_actions)?;
        }
        self.totals.fmt(f)
    }
}
