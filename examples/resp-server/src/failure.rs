//! Error replies whose first word tells the client whether its command was applied.

use std::fmt;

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
