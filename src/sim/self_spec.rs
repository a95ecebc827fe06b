//! Uses a state machine as its own sequential specification.

use core::fmt::Debug;
use core::hash::Hash;
use std::sync::Arc;

use paxos_core::ids::{LogClock, Slot};
use paxos_core::sim::linear::Specification;

use super::turn::poll_to_end;
use super::{Answer, Question};
use crate::types::machine::{Batch, StateMachine};

/// Applies one command per batch. Valid for machines that ignore the batch's slot and clock.
pub(super) struct SelfSpec<M> {
    pub(super) make: Arc<dyn Fn() -> M + Send + Sync>,
}

impl<M> Specification for SelfSpec<M>
where
    M: StateMachine + Clone + Eq + Hash + Debug,
    M::Command: Clone + Debug,
    M::Query: Clone + Debug,
    M::Reply: PartialEq + Debug,
    M::Answer: PartialEq + Debug,
{
    /// The machine, and the level that it was raised to.
    type State = (M, u32);
    type Call = Question<M::Command, M::Query>;
    type Reply = Answer<M::Reply, M::Answer>;
    type Key = ();

    fn key(&self, _: &Self::Call) {}

    fn initial(&self, (): &()) -> Self::State {
        ((self.make)(), 0)
    }

    fn step(
        &self,
        state: &Self::State,
        call: &Self::Call,
        told: Option<&Self::Reply>,
    ) -> Option<Self::State> {
        let (mut next, mut level) = state.clone();
        let given = match call {
            Question::Command(command) => {
                if M::level_of(command) > level {
                    level = M::level_of(command);
                    next.raised(level);
                }
                let commands = vec![command.clone()];
                let batch = Batch { slot: Slot::FIRST, clock: LogClock::default(), commands };
                Answer::Reply(poll_to_end(next.apply(batch))?.pop()?)
            }
            Question::Query(query) => Answer::Answer(poll_to_end(next.query(query.clone()))?),
        };
        told.is_none_or(|told| *told == given).then_some((next, level))
    }
}
