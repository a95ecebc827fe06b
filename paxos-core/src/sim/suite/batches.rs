//! Creates write batches without a replica, for storage tests. Otherwise only the outbox creates
//! them.

use crate::durable::{Write, WriteBatch, WriteSequence};
use crate::message::Origin;

/// A source of consecutively numbered write batches, like those of one incarnation of a replica.
#[derive(Debug)]
pub struct Batches {
    origin: Origin,
    last: WriteSequence,
}

impl Batches {
    /// Starts a new sequence of batches from `origin`.
    pub fn new(origin: Origin) -> Self {
        Self { origin, last: WriteSequence::default() }
    }

    /// Returns the next batch.
    pub fn batch(&mut self, writes: Vec<Write>) -> WriteBatch {
        self.last = self.last.next();
        WriteBatch::new(self.origin, self.last, writes)
    }
}
