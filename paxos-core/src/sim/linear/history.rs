//! Histories of client operations: calls, replies and their timestamps.
//!
//! # Invariants
//!
//! - An operation ends at most once, and not before its invocation.

/// Identifies an operation within one [`History`]. Ids follow the order of invocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[doc(hidden)]
pub struct OperationId(usize);

impl OperationId {
    /// Returns the position of the operation in [`History::operations`].
    pub fn index(self) -> usize {
        self.0
    }

    pub(super) fn new(index: usize) -> Self {
        Self(index)
    }
}

/// The outcome of an operation, as far as its caller knows.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Outcome<R> {
    /// Unknown: the operation may take effect at any time after its invocation, or never.
    Pending,
    /// The operation got a reply.
    Returned {
        /// The reply.
        reply: R,
        /// The timestamp of the reply, not before the invocation.
        at: u64,
    },
    /// The operation definitely did not take effect and never will.
    Rejected,
}

/// One operation of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Operation<C, R> {
    /// The caller. Used only in failure reports, because real time is the only ordering constraint.
    pub client: u64,
    /// The call.
    pub call: C,
    /// The timestamp of the invocation.
    pub invoked: u64,
    /// The outcome.
    pub outcome: Outcome<R>,
}

/// The operations of any number of clients on any number of objects.
///
/// Timestamps come from one clock, in any unit. An operation precedes another only if its reply has
/// a *lower* timestamp than the other's invocation. Equal timestamps count as concurrent, which
/// never makes a linearizable history fail.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History<C, R> {
    operations: Vec<Operation<C, R>>,
}

impl<C, R> History<C, R> {
    /// Creates an empty history.
    pub fn new() -> Self {
        Self { operations: Vec::new() }
    }

    /// Records a call by `client` at time `at`. Its outcome starts as [`Outcome::Pending`].
    pub fn invoke(&mut self, client: u64, call: C, at: u64) -> OperationId {
        self.operations.push(Operation { client, call, invoked: at, outcome: Outcome::Pending });
        OperationId(self.operations.len() - 1)
    }

    /// Records the reply to `id` at time `at`.
    ///
    /// # Panics
    ///
    /// If the operation has already ended, or `at` is before its invocation.
    pub fn complete(&mut self, id: OperationId, reply: R, at: u64) {
        let operation = self.open(id);
        assert!(at >= operation.invoked, "an operation cannot end before its invocation");
        operation.outcome = Outcome::Returned { reply, at };
    }

    /// Records that `id` definitely did not take effect and never will.
    ///
    /// # Panics
    ///
    /// If the operation has already ended.
    pub fn reject(&mut self, id: OperationId) {
        self.open(id).outcome = Outcome::Rejected;
    }

    /// Returns all operations in the order of the calls to [`History::invoke`].
    pub fn operations(&self) -> &[Operation<C, R>] {
        &self.operations
    }

    /// Returns the number of operations that got a reply.
    pub fn returned(&self) -> usize {
        let answered = |o: &&Operation<C, R>| matches!(o.outcome, Outcome::Returned { .. });
        self.operations.iter().filter(answered).count()
    }

    fn open(&mut self, id: OperationId) -> &mut Operation<C, R> {
        let operation = self.operations.get_mut(id.0).expect("the id belongs to this history");
        assert!(matches!(operation.outcome, Outcome::Pending), "the operation has already ended");
        operation
    }
}
