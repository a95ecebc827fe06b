//! The counterpart of `paxos_env::platform` for what needs tokio.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
use self::unix as system;
#[cfg(windows)]
use self::windows as system;

#[cfg(feature = "process")]
pub(crate) use self::system::signals;
pub(crate) use self::system::socket;
