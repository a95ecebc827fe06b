//! Runs an [`App`] in the simulator.

use core::fmt::Debug;
use std::sync::Arc;

use paxos_core::sim::Rng;
use paxos_core::sim::linear::Specification;
use serde::Serialize;

use super::ledger::Moment;
use super::witness::explains;
use super::{Answer, HistoryOf, Question, Simulation};
use crate::app::{self, App, Context, Read, Replicated, Reply};
use crate::codec::{Cbor, CodecError, DEFAULT_NESTING_MAX, cbor};

impl<A: App<Command: Clone>> Simulation<Replicated<A>> {
    /// Creates a simulation of an [`App`] with the [`Cbor`] codec. `make` must return identical
    /// states, and `workload` draws each client request.
    ///
    /// After every slot and every restored snapshot, each replica's state and replies are compared
    /// by [`app::digest`], so hash maps and hash sets may differ in order. A seed also fails if
    /// the state cannot be saved in a snapshot. The run panics if the state has no digest.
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
        let mut simulation = Self::new(move || Replicated::new(make()), workload)
            .codec(Cbor)
            .digest(|machine| digest(&(&*machine.state(), machine.clock().millis())) as u64);
        simulation.setting.unordered = Some(|reply| digest(reply.as_ref()).to_le_bytes().into());
        simulation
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
        self.setting.checks.push(Arc::new(move |history, log, moments| {
            let replay = Replay::of(&*make().state(), history, log, moments);
            explains(&replay.map_err(|error| error.0)?, history, log)
        }));
        self
    }
}

fn digest(value: &impl Serialize) -> u128 {
    cbor::digest::of(value).unwrap_or_else(|error| panic!("cannot compare replicas: {error}"))
}

/// The initial state and the state after each command of one log. As a specification it is valid
/// only for that log's order. It accepts any reply, because the ledger has checked them all.
struct Replay<A>(Vec<A>);

impl<A: App<Command: Clone>> Replay<A> {
    fn of(
        initial: &A,
        history: &HistoryOf<Replicated<A>>,
        log: &[usize],
        moments: &[Moment],
    ) -> Result<Self, CodecError> {
        assert_eq!(log.len(), moments.len(), "every applied command is in the history");
        let copy =
            |state: &A| cbor::decode::<A>(&cbor::encode_one_way(state)?, DEFAULT_NESTING_MAX);
        let mut states = vec![copy(initial)?];
        for (index, moment) in log.iter().zip(moments) {
            let Question::Command(command) = &history.operations()[*index].call else {
                unreachable!("only commands are logged")
            };
            let cx = Context::at_millis(moment.slot, moment.clock.millis());
            let mut state = copy(&states[states.len() - 1])?;
            state.apply(&cx.with_level(moment.level), command.clone());
            states.push(state);
        }
        Ok(Self(states))
    }
}

impl<A: App<Command: Debug, Reply: Debug>> Specification for Replay<A> {
    /// The number of commands applied.
    type State = usize;
    type Call = Question<A::Command, Read<A>>;
    type Reply = Answer<Reply<A::Reply>, app::Answer>;
    type Key = ();

    fn key(&self, _: &Self::Call) {}

    fn initial(&self, (): &()) -> usize {
        0
    }

    fn step(&self, &at: &usize, call: &Self::Call, told: Option<&Self::Reply>) -> Option<usize> {
        let Question::Query(read) = call else { return Some(at + 1) };
        let answer = read.answer(self.0.get(at)?, &app::QueryHandler::new());
        told.is_none_or(|told| matches!(told, Answer::Answer(told) if *told == answer))
            .then_some(at)
    }
}

#[cfg(test)]
mod tests;
