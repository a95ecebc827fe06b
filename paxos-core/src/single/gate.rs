//! The write barrier for single-decree Paxos: a message is held until its write is durable.
//!
//! The log's equivalents are in [`crate::durable`].
//!
//! # Invariants
//!
//! - A proof can only be made by consuming its write.
//! - A message is released by a proof of its own write or of a later one by the same writer,
//!   because each write holds the writer's entire state.

use crate::ids::ReplicaId;

/// A writer's entire state, to be stored in place of the previous one.
#[derive(Debug)]
pub struct Write<S> {
    writer: ReplicaId,
    number: u64,
    state: S,
}

impl<S> Write<S> {
    /// Returns the state to store.
    pub fn state(&self) -> &S {
        &self.state
    }

    /// Declares that the state is on stable storage. If the write fails, the writer must stop
    /// instead, because the disk's contents are unknown.
    pub fn into_durable(self) -> Durable {
        Durable { writer: self.writer, number: self.number }
    }
}

/// Proof that a write, and every earlier one of its writer, is on stable storage.
#[derive(Debug)]
pub struct Durable {
    writer: ReplicaId,
    number: u64,
}

/// A message that may be sent once its write is durable.
#[derive(Debug)]
pub struct Gated<M> {
    writer: ReplicaId,
    number: u64,
    message: M,
}

impl<M> Gated<M> {
    /// Returns the message, or `Err(self)` if the proof is for another writer or an earlier write.
    pub fn open(self, proof: &Durable) -> Result<M, Self> {
        if proof.writer == self.writer && proof.number >= self.number {
            Ok(self.message)
        } else {
            Err(self)
        }
    }
}

/// Numbers the writes of one incarnation of a writer.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) struct Writer {
    pub(super) id: ReplicaId,
    last: u64,
}

impl Writer {
    pub(super) fn new(id: ReplicaId) -> Self {
        Self { id, last: 0 }
    }

    /// Returns a write of `state`, and `message` gated on that write.
    pub(super) fn gate<S, M>(&mut self, state: S, message: M) -> (Write<S>, Gated<M>) {
        self.last += 1;
        let writer = self.id;
        let number = self.last;
        (Write { writer, number, state }, Gated { writer, number, message })
    }
}
