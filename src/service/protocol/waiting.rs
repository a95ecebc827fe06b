//! The reason why a node has not started its replica.

/// A reason to wait.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Waiting {
    /// A stable name for scripts. docs/monitoring.md lists them.
    pub(crate) name: &'static str,
    /// The cause, and what an operator can do.
    pub(crate) text: String,
}

impl Waiting {
    pub(crate) fn new(name: &'static str, text: impl Into<String>) -> Self {
        Self { name, text: text.into() }
    }
}
