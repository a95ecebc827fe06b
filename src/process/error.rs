//! The errors of a process.

use std::io;
use std::path::PathBuf;

/// The reason why a part of the process did not start, or did not stop cleanly.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProcessError {
    /// The operating system refused a thread, a signal handler or a similar resource.
    #[error("cannot {action}: {source}")]
    System {
        /// What was attempted.
        action: &'static str,
        /// The system's error.
        source: io::Error,
    },
    /// Another `tracing` subscriber is installed.
    #[error("cannot start the log: the process has a tracing subscriber already")]
    SubscriberExists,
    /// The log's filter is malformed.
    #[error(
        "cannot start the log: {directive:?} in its filter is not LEVEL, TARGET or TARGET=LEVEL; \
         the levels are off, error, warn, info, debug and trace, as in \"info,paxos::requests=debug\""
    )]
    LogFilter {
        /// The part of the filter that is wrong.
        directive: String,
    },
    /// A log file cannot be opened.
    #[error("cannot write the log to {}: {source}", path.display())]
    LogFile {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// An address cannot be resolved or bound.
    #[error("cannot listen for {purpose} on {address}: {source}")]
    Listen {
        /// Whom the port is for.
        purpose: String,
        /// The address as it was given.
        address: String,
        /// The system's error.
        source: io::Error,
    },
    /// A certificate, a key or a revocation list is unreadable or invalid.
    #[error("cannot use {origin} for TLS: {reason}")]
    Tls {
        /// The file's path, or a description of what was given in its place.
        origin: String,
        /// What is wrong with it.
        reason: String,
    },
    /// A signal arrived during the stop. Holds `interrupted` or `terminated`.
    #[error("{0} again: exiting without a clean shutdown")]
    Forced(&'static str),
}

impl ProcessError {
    pub(super) fn system(action: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::System { action, source }
    }
}

/// Lets a program whose errors are messages use `?`.
impl From<ProcessError> for String {
    fn from(error: ProcessError) -> Self {
        error.to_string()
    }
}
