//! Runs an [`App`] in the simulator.

pub(super) mod rollout;

use core::any::type_name;
use core::fmt::Debug;
use core::marker::PhantomData;
use std::sync::Arc;

use paxos_core::ids::Slot;
use paxos_core::sim::Rng;
use paxos_core::sim::linear::Specification;
use serde::{Serialize, de::DeserializeOwned};

use self::rollout::{AnyApp, Logged, Release, Rollout};
use super::cluster::{ClusterSimulation, Options};
use super::failure::show;
use super::ledger::Moment;
use super::witness::explains;
use super::{Answer, HistoryOf, Question, Simulation, digest_of};
use crate::app::{self, App, Context, Read, Replicated, Reply};
use crate::types::codec::{Cbor, CodecError, DEFAULT_NESTING_MAX, cbor};
use crate::types::machine::StateMachine;

/// The releases that all replicas are restarted with, in order.
pub(super) const UPGRADE: &[Release] = &[Release::New];
pub(super) const UPGRADE_AND_ROLLBACK: &[Release] = &[Release::New, Release::Old, Release::New];

impl<A: App<Command: Clone>> Simulation<Replicated<A>> {
    /// Creates a simulation of an [`App`] with the [`Cbor`] codec. `make` must return identical
    /// states, and `workload` draws each client request.
    ///
    /// After every slot and every restored snapshot, each replica's state and replies are compared
    /// by [`app::digest`], so hash maps and hash sets may differ in order. A seed also fails if
    /// the state cannot be saved in a snapshot. The run panics if the state has no digest. The
    /// cluster is raised to [`App::level`] at a random point. Timers fire on simulated time, of which a
    /// seed has a few seconds. Later ones are fired after its end, and one that is stuck fails it.
    ///
    /// ```
    /// use std::collections::HashSet;
    ///
    /// use paxos::app::Read;
    /// use paxos::sim::{Question, Simulation};
    /// use paxos::{App, Context};
    ///
    /// #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// struct Seen(HashSet<u64>);
    ///
    /// impl App for Seen {
    ///     type Command = u64;
    ///     type Reply = bool;
    ///
    ///     fn apply(&mut self, _: &Context, id: u64) -> bool {
    ///         self.0.insert(id)
    ///     }
    /// }
    ///
    /// let simulation = Simulation::for_app(Seen::default, |rng| {
    ///     if rng.chance(300) {
    ///         Question::Query(Read::new(|seen: &Seen| seen.0.len()))
    ///     } else {
    ///         Question::Command(rng.between(1, 50))
    ///     }
    /// });
    /// simulation.linearizable_as_app().seeds(0..3).run()?;
    /// # Ok::<(), Box<paxos::sim::Failure>>(())
    /// ```
    pub fn for_app(
        make: impl Fn() -> A + Send + Sync + 'static,
        workload: impl Fn(&mut Rng) -> Question<A::Command, Read<A>> + Send + Sync + 'static,
    ) -> Self {
        let level = make().level();
        let mut simulation = Self::new(move || Replicated::new(make()), workload)
            .codec(Cbor)
            .raise_level(level)
            .digest(|machine| {
                digest(&(state_digest(&*machine.state()), machine.clock().millis())) as u64
            });
        simulation.setting.unordered = Some(|reply| digest(reply.as_ref()).to_le_bytes().into());
        simulation.setting.show_reply = |reply| show(reply.as_ref());
        simulation
    }

    /// Adds an invariant of the state. Every replica checks it after each slot with commands, and
    /// after it has restored a snapshot. The runs of `with_operator` do not.
    ///
    /// In a rollout it also checks the new release's state, as far as this release can decode that,
    /// unless the new release has [its own](Self::invariant_after_upgrade).
    #[must_use]
    pub fn invariant(
        mut self,
        check: impl Fn(&A) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        let check = Arc::new(check);
        let in_rollout = Arc::clone(&check);
        self.setting.invariants.push(Arc::new(move |machine| check(&machine.state())));
        self.setting.rollout_invariants.old.push(Arc::new(move |state| {
            match state.as_any().downcast_ref() {
                Some(own) => in_rollout(own),
                None => cbor::decode::<A>(&state.encode(), DEFAULT_NESTING_MAX)
                    .map_or(Ok(()), |copy| in_rollout(&copy)),
            }
        }));
        self
    }

    /// Adds an invariant of the new release of a rollout, whose state is a `B`. It is checked once the
    /// upgrade is final and the level is raised. The old release's invariants then apply only to that.
    #[must_use]
    pub fn invariant_after_upgrade<B: App>(
        mut self,
        check: impl Fn(&B) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.setting.rollout_invariants.new.push(Arc::new(move |state| {
            let other = || format!("the new release is not a `{}`", type_name::<B>());
            check(state.as_any().downcast_ref().ok_or_else(other)?)
        }));
        self
    }

    /// Checks that each history is linearizable, using the app itself as the specification: every
    /// read must return a state that the log passed through while the read was in progress.
    ///
    /// Commands are replayed with their own [`Context`], so the app may depend on slots, time and
    /// levels.
    #[must_use]
    pub fn linearizable_as_app(mut self) -> Self
    where
        A::Command: Debug,
        A::Reply: Debug,
    {
        let make = Arc::clone(&self.setting.make);
        self.setting.checks.push(Arc::new(move |_, history, log, moments| {
            let commands = logged_commands::<Replicated<A>>(history, log, moments);
            let states = states_after(&*make().state(), commands).map_err(|error| error.0)?;
            explains(&Replay::new(states), history, log)
        }));
        self
    }

    /// Also runs each seed on a [whole cluster](super::cluster) of [`crate::open`], which an operator
    /// grows, moves, backs up, restores and recovers, with mistakes and under faults.
    ///
    /// A reference copy of the app judges every reply, and each of the workload's queries compares
    /// the whole state with it. A failure lists the operator's steps. A seed replays exactly only in
    /// a build with `RUSTFLAGS='--cfg tokio_unstable'`.
    #[must_use]
    pub fn with_operator(self) -> Self {
        let make = Arc::clone(&self.setting.make);
        let simulation =
            ClusterSimulation::new(move || make().into_state(), self.command_workload());
        self.with_cluster(simulation)
    }

    /// Also tests a rolling upgrade to another release. `make` returns its initial state, and
    /// `workload` draws its commands.
    ///
    /// Three replicas apply the log that each seed chose, take snapshots at random slots, and restart
    /// one at a time as the new release. New commands are mixed in: at first those that the old
    /// release reads whole, and after the upgrade, at the new level, all of them.
    ///
    /// A seed fails if a release cannot read a command, a reply or a snapshot, if it would drop a
    /// snapshot's data, if its replay of the log changes the state, or if replies or states differ.
    /// It also fails if an invariant is broken, or if a timer of the new release is stuck.
    /// The failure names the step and the field.
    #[must_use]
    pub fn upgrade_to<B: App>(
        self,
        make: impl Fn() -> B + Send + Sync + 'static,
        workload: impl Fn(&mut Rng) -> B::Command + Send + Sync + 'static,
    ) -> Self {
        self.roll_out_app(UPGRADE, make, workload)
    }

    /// Like [`Simulation::upgrade_to`], but rolls all replicas back and upgrades them again before
    /// anything is sent that only the new release reads.
    #[must_use]
    pub fn upgrade_and_roll_back<B: App>(
        self,
        make: impl Fn() -> B + Send + Sync + 'static,
        workload: impl Fn(&mut Rng) -> B::Command + Send + Sync + 'static,
    ) -> Self {
        self.roll_out_app(UPGRADE_AND_ROLLBACK, make, workload)
    }

    fn roll_out_app<B: App>(
        self,
        plan: &'static [Release],
        make_new: impl Fn() -> B + Send + Sync + 'static,
        workload: impl Fn(&mut Rng) -> B::Command + Send + Sync + 'static,
    ) -> Self {
        let make_old = Arc::clone(&self.setting.make);
        let make = move |release| -> Box<dyn AnyApp> {
            match release {
                Release::Old => Box::new(make_old().into_state()),
                Release::New => Box::new(make_new()),
            }
        };
        self.roll_out(plan, make, workload, B::level_of)
    }
}

impl<M: StateMachine> Simulation<M> {
    /// Adds the check of a rollout. `workload` and `level_of` are those of the new release.
    pub(super) fn roll_out<C: Serialize + DeserializeOwned + 'static>(
        mut self,
        plan: &'static [Release],
        make: impl Fn(Release) -> Box<dyn AnyApp> + Send + Sync + 'static,
        workload: impl Fn(&mut Rng) -> C + Send + Sync + 'static,
        level_of: fn(&C) -> u32,
    ) -> Self {
        let draw = move |rng: &mut Rng| {
            let command = workload(rng);
            Ok((level_of(&command), cbor::encode(&command).map_err(|error| error.0)?))
        };

        self.setting.checks.push(Arc::new(move |setting, history, log, moments| {
            let encode = |(cx, command)| Ok((cx, cbor::encode(command)?));
            let commands: Result<Vec<Logged>, CodecError> =
                logged_commands::<M>(history, log, moments).map(encode).collect();
            let rng = Rng::new(digest_of(&(log, moments.last().map(|last| last.clock))));
            let rollout = Rollout::new(&make, &draw, &setting.rollout_invariants, rng);
            rollout.run(plan, &commands.map_err(|error| error.0)?)
        }));
        self
    }

    /// Returns the workload as a cluster simulation takes it.
    pub(super) fn command_workload(
        &self,
    ) -> impl Fn(&mut Rng) -> Option<M::Command> + Send + Sync + use<M> {
        let workload = Arc::clone(&self.setting.workload);
        move |rng| match workload(rng) {
            Question::Command(command) => Some(command),
            Question::Query(_) => None,
        }
    }

    pub(super) fn with_cluster(mut self, simulation: ClusterSimulation) -> Self {
        self.operator = Some(Box::new(move |seed, has_state_on_disk| {
            let options = Options { has_state_on_disk, ..Options::default() };
            let outcome = simulation.shrink(simulation.run_seed(seed, &options), &options);
            outcome.failure().map_or(Ok(outcome.coverage.operator_actions()), Err)
        }));
        self
    }
}

/// Returns the applied commands in log order, each with its context.
pub(super) fn logged_commands<'a, M: StateMachine>(
    history: &'a HistoryOf<M>,
    log: &'a [usize],
    moments: &'a [Moment],
) -> impl Iterator<Item = (Context, &'a M::Command)> {
    assert_eq!(log.len(), moments.len(), "every applied command is in the history");
    log.iter().zip(moments).map(|(index, moment)| {
        let Question::Command(command) = &history.operations()[*index].call else {
            unreachable!("only commands are logged")
        };
        (Context::at_millis(moment.slot, moment.clock.millis()).with_level(moment.level), command)
    })
}

fn copy<A: App>(state: &A) -> Result<A, CodecError> {
    cbor::decode(&cbor::encode_one_way(state)?, DEFAULT_NESTING_MAX)
}

/// Hashes the state as a snapshot would restore it, so that normalized values are alike.
pub(super) fn state_digest<A: App>(state: &A) -> u128 {
    digest(copy(state).as_ref().unwrap_or(state))
}

pub(super) fn digest(value: &impl Serialize) -> u128 {
    cbor::digest::of(value).unwrap_or_else(|error| panic!("cannot compare replicas: {error}"))
}

/// Returns the initial state and the state after each command.
fn states_after<'a, A: App<Command: Clone>>(
    initial: &A,
    commands: impl Iterator<Item = (Context, &'a A::Command)>,
) -> Result<Vec<A>, CodecError> {
    let mut states = vec![copy(initial)?];
    for (cx, command) in commands {
        let mut state = copy(&states[states.len() - 1])?;
        state.apply(&cx, command.clone());
        states.push(state);
    }
    Ok(states)
}

/// The initial state and the state after each command of one log. As a specification it is valid
/// only for that log's order. It accepts any reply, because the ledger has checked them all.
pub(super) struct Replay<S, C, R>(Vec<S>, PhantomData<(C, R)>);

impl<S, C, R> Replay<S, C, R> {
    pub(super) fn new(states: Vec<S>) -> Self {
        Self(states, PhantomData)
    }
}

impl<S, C: Debug, R: Debug> Specification for Replay<S, C, R> {
    /// The number of commands applied.
    type State = usize;
    type Call = Question<C, Read<S>>;
    type Reply = Answer<Reply<R>, app::Answer>;
    type Key = ();

    fn key(&self, _: &Self::Call) {}

    fn initial(&self, (): &()) -> usize {
        0
    }

    fn step(&self, &at: &usize, call: &Self::Call, told: Option<&Self::Reply>) -> Option<usize> {
        let Question::Query(read) = call else { return Some(at + 1) };
        let answer = read.answer(self.0.get(at)?, Slot::ZERO, &app::QueryHandler::new());
        told.is_none_or(|told| matches!(told, Answer::Answer(told) if *told == answer))
            .then_some(at)
    }
}

#[cfg(test)]
mod tests;
