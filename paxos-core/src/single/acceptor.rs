//! The acceptor of a single value.
//!
//! It uses the same rules A1 to A3 as the log's acceptor (`crate::acceptor::rule`). See protocol.md
//! §1 and §7.

use super::gate::Writer;
use super::{Accept, Accepted, Gated, Prepare, Promise, Reject, Write};
use crate::acceptor::{AcceptAnswer, PrepareAnswer, rule};
use crate::ballot::Ballot;
use crate::ids::ReplicaId;

/// The acceptor state that must survive a crash.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub struct Remembered<V> {
    /// The highest ballot promised.
    pub promised: Option<Ballot>,
    /// The last vote.
    pub accepted: Option<(Ballot, V)>,
}

/// An acceptor for one value. It holds a promise and a vote.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub struct Acceptor<V> {
    writer: Writer,
    state: Remembered<V>,
}

/// An acceptor's answer.
#[derive(Debug)]
#[doc(hidden)]
pub enum Answer<M, V> {
    /// A write to persist, and the message that may be sent once it is durable.
    Written(Write<Remembered<V>>, Gated<M>),
    /// A refusal, which needs no write and may be sent immediately.
    Refused(Reject),
}

impl<V: Clone + PartialEq> Acceptor<V> {
    /// Creates an acceptor with no promise. For an id that was used before, call
    /// [`Acceptor::recover`] instead, or its promises are lost.
    pub fn new(id: ReplicaId) -> Self {
        Self::recover(id, Remembered { promised: None, accepted: None })
    }

    /// Restores an acceptor from its stored state.
    pub fn recover(id: ReplicaId, mut state: Remembered<V>) -> Self {
        let voted = state.accepted.as_ref().map(|(ballot, _)| *ballot);
        state.promised = state.promised.max(voted);
        Self { writer: Writer::new(id), state }
    }

    /// Returns the current state, which may not be durable yet.
    pub fn remembered(&self) -> &Remembered<V> {
        &self.state
    }

    /// Phase 1b. Rules A1 and A4.
    pub fn prepare(&mut self, prepare: Prepare) -> Answer<Promise<V>, V> {
        let ballot = prepare.ballot;
        match rule::prepare(&mut self.state.promised, ballot) {
            PrepareAnswer::Promised | PrepareAnswer::PromisedBefore => {
                let promise = Promise { ballot, accepted: self.state.accepted.clone() };
                let (write, gated) = self.writer.gate(self.state.clone(), promise);
                Answer::Written(write, gated)
            }
            PrepareAnswer::Rejected(promised) => {
                Answer::Refused(Reject { refused: ballot, promised })
            }
        }
    }

    /// Phase 2b. Rules A2 and A3.
    pub fn accept(&mut self, accept: Accept<V>) -> Answer<Accepted, V> {
        let Accept { ballot, value } = accept;
        let vote = self.state.accepted.as_ref().map(|(ballot, value)| (*ballot, value));
        match rule::accept(&mut self.state.promised, vote, ballot, &value) {
            AcceptAnswer::Accepted | AcceptAnswer::AcceptedBefore => {
                self.state.accepted = Some((ballot, value));
                let (write, gated) = self.writer.gate(self.state.clone(), Accepted { ballot });
                Answer::Written(write, gated)
            }
            AcceptAnswer::Rejected(promised) => {
                Answer::Refused(Reject { refused: ballot, promised })
            }
            AcceptAnswer::Conflict => Answer::Refused(Reject { refused: ballot, promised: ballot }),
        }
    }
}
