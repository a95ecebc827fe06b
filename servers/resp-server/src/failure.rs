//! Error replies whose first word tells the client whether its command was applied.

use std::fmt;

use crate::limits::{LONG_REPLY_BYTES_MAX, WORKSPACE_BYTES_MAX};

/// The reason why a group has no outcomes, and the first word of the error reply. Every variant
/// except `Unknown` guarantees that the operations were not applied and never will be.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Failure {
    /// `BUSY`: too many requests are in flight, or the disk is full. Retry later.
    Busy(String),
    /// `NOLEADER`: there is no leader. Retry later or on another replica.
    NoLeader(String),
    /// `TOOLARGE`: over a size limit. Retrying will not help.
    TooLarge(String),
    /// `UNKNOWN`: the operations may have been applied, or may still be.
    Unknown(String),
    /// `ERR`: an internal error.
    Fault(String),
}

impl Failure {
    /// Returns the failure of a reply over [`LONG_REPLY_BYTES_MAX`].
    pub fn long_reply() -> Self {
        Self::TooLarge(format!("a reply has at most {LONG_REPLY_BYTES_MAX} bytes: ask for less"))
    }

    /// Returns the failure of a script over [`WORKSPACE_BYTES_MAX`].
    pub fn large_workspace() -> Self {
        Self::TooLarge(format!(
            "a script uses at most {WORKSPACE_BYTES_MAX} bytes of keys and values"
        ))
    }

    /// Converts the failure of a step that changes no key, whatever its outcome.
    #[must_use]
    pub fn before_writing(self) -> Self {
        if let Self::Unknown(why) = self { Self::Busy(why) } else { self }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Busy(why) => write!(f, "BUSY {why}; nothing was done"),
            Self::NoLeader(why) => write!(f, "NOLEADER {why}; nothing was done"),
            Self::TooLarge(why) => write!(f, "TOOLARGE {why}; nothing was done"),
            Self::Unknown(why) => write!(f, "UNKNOWN {why}; it may be applied, now or later"),
            Self::Fault(why) => write!(f, "ERR {why}; nothing was done"),
        }
    }
}
