//! Advisory locks. `LockFileEx` would block every other reader of a file, and takes no directory.

use std::fs::TryLockError;

use miow::pipe::{NamedPipe, NamedPipeBuilder};

use super::errors::{ACCESS_DENIED, PIPE_BUSY, is_among};

/// A name that has one holder on this machine, until it is dropped or its process ends.
#[derive(Debug)]
pub struct Lock {
    /// The only instance of a pipe, which carries no data.
    _pipe: NamedPipe,
}

impl Lock {
    pub(super) fn take(name: &str) -> Result<Self, TryLockError> {
        let mut builder = NamedPipeBuilder::new(format!(r"\\.\pipe\multi-paxos-{name}"));
        // Other users may open a pipe only for reading, so this one has nothing to read.
        builder.first(true).max_instances(1).outbound(false).accept_remote(false);

        match builder.create() {
            Ok(pipe) => Ok(Self { _pipe: pipe }),
            Err(error) if is_among(&[ACCESS_DENIED, PIPE_BUSY], &error) => {
                Err(TryLockError::WouldBlock)
            }
            Err(error) => Err(TryLockError::Error(error)),
        }
    }
}
