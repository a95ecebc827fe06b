//! Options and startup errors of the admin endpoint.

use core::time::Duration;
use std::io;
use std::path::PathBuf;

/// The path and limits of an admin endpoint. Start from [`AdminOptions::socket`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct AdminOptions {
    /// The socket's path, on Linux at most 103 bytes long. Its directory must exist. An existing
    /// socket with no listener is replaced.
    pub socket: PathBuf,
    /// The maximum number of open connections. Further ones get a `busy` error. Default 16.
    pub connections_max: usize,
    /// How long a connection may go without a request before it is closed. Default 60 s.
    pub idle_timeout: Duration,
    /// How long writing an answer may block before the connection is closed. Default 5 s.
    pub write_timeout: Duration,
}

impl AdminOptions {
    /// Returns the default options for a socket at `path`.
    pub fn socket(path: impl Into<PathBuf>) -> Self {
        Self {
            socket: path.into(),
            connections_max: 16,
            idle_timeout: Duration::from_secs(60),
            write_timeout: Duration::from_secs(5),
        }
    }

    pub(crate) fn check(&self) -> Result<(), AdminError> {
        let rules = [
            (self.connections_max > 0, "connections_max"),
            (!self.idle_timeout.is_zero(), "idle_timeout"),
            (!self.write_timeout.is_zero(), "write_timeout"),
        ];
        match rules.into_iter().find(|(holds, _)| !holds) {
            Some((_, field)) => Err(AdminError::Options(field)),
            None => Ok(()),
        }
    }
}

/// An error opening the admin endpoint.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The named field of [`AdminOptions`] is zero.
    #[error("admin option {0} must be above zero")]
    Options(&'static str),
    /// The path is too long for a Unix socket.
    #[error(
        "socket path {path} is too long: it and its temporary name must fit in {PATH_BYTES_MAX} \
         bytes; choose a shorter path"
    )]
    PathTooLong {
        /// The socket's path.
        path: PathBuf,
    },
    /// Another endpoint is listening on the path.
    #[error("socket {path} is in use: stop the process that listens on it, or choose another path")]
    InUse {
        /// The socket's path.
        path: PathBuf,
    },
    /// The path exists and is not a socket. It was left unchanged.
    #[error("{path} exists and is not a socket: move it away, or choose another path")]
    NotASocket {
        /// The socket's path.
        path: PathBuf,
    },
    /// A system call failed.
    #[error("cannot listen on {path}: {error}")]
    Socket {
        /// The socket's path.
        path: PathBuf,
        /// The underlying error.
        #[source]
        error: io::Error,
    },
}

impl AdminError {
    /// Returns whether the same call may succeed later, once the socket's current owner has exited.
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Self::InUse { .. })
    }
}

/// The longest socket path that every Unix accepts, in bytes.
pub(crate) const PATH_BYTES_MAX: usize = 103;
