//! Results of a linearizability check. Anything but [`Verdict::Linearizable`] is a failure.

use std::fmt;

use super::OperationId;

/// The result of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Verdict {
    /// The history is linearizable.
    Linearizable {
        /// A valid order of the operations, object by object. Pending operations that need not have
        /// taken effect may be omitted.
        order: Vec<OperationId>,
    },
    /// The history of one object is not linearizable.
    Violation(Box<Witness>),
    /// The budget ran out before the search finished.
    Undecided {
        /// The object being checked when it ran out.
        key: String,
        /// Number of steps taken, over all objects.
        steps: u64,
    },
}

impl Verdict {
    /// Returns the linearization order. An undecided search counts as a failure.
    pub fn into_result(self) -> Result<Vec<OperationId>, Failure> {
        match self {
            Self::Linearizable { order } => Ok(order),
            Self::Violation(witness) => Err(Failure::Violation(witness)),
            Self::Undecided { key, steps } => Err(Failure::Undecided { key, steps }),
        }
    }

    /// Returns whether a valid order was found.
    pub fn is_linearizable(&self) -> bool {
        matches!(self, Self::Linearizable { .. })
    }
}

/// The reason why a history was not shown to be linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Failure {
    /// No valid order exists.
    Violation(Box<Witness>),
    /// The budget ran out.
    Undecided {
        /// The object being checked when it ran out.
        key: String,
        /// Number of steps taken, over all objects.
        steps: u64,
    },
}

/// A counterexample: the longest linearizable prefix and the operations that cannot extend it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Witness {
    /// The key of the object.
    pub key: String,
    /// The longest linearizable prefix found, in order.
    pub prefix: Vec<OperationId>,
    /// The state of the object after that prefix.
    pub state: String,
    /// The operation that cannot be linearized. All candidates other than those in `blocked` were
    /// invoked after its reply.
    pub stuck: OperationId,
    /// Every operation that real time allows next, with the reason why it fails.
    pub blocked: Vec<Blocked>,
    /// The report that [`fmt::Display`] prints: the end of the prefix and the blocked operations,
    /// with their replies.
    pub lines: Vec<String>,
}

/// An operation that real time allows next but that leads to no valid order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Blocked {
    /// The operation.
    pub operation: OperationId,
    /// True if the specification rejects its reply in this state. Otherwise it is allowed here, but
    /// every continuation fails without reaching a longer prefix.
    pub refused: bool,
}

impl fmt::Display for Witness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "not linearizable: object {}", self.key)?;
        writeln!(f, "the longest explanation has {} operations", self.prefix.len())?;
        for line in &self.lines {
            writeln!(f, "  {line}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Violation(witness) => witness.fmt(f),
            Self::Undecided { key, steps } => {
                write!(f, "undecided after {steps} steps: object {key}; nothing was shown")
            }
        }
    }
}

impl std::error::Error for Failure {}
