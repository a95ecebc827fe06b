//! The queue of commands between `MULTI` and `EXEC`, with its limits.

use std::sync::Arc;

use bytes::Bytes;

use crate::budget::{Budget, Reservation};
use crate::failure::Failure;
use crate::limits::{TRANSACTION_ARGUMENTS_MAX, TRANSACTION_BYTES_MAX};
use crate::resp::Reply;

/// The memory that an argument takes besides its bytes, with its share of operation and reply.
const ARGUMENT_OVERHEAD_BYTES: usize = 256;

/// What a request that cannot be executed does to an open transaction.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ErrorEffect {
    /// It is queued, and its error is one item of the reply to `EXEC`.
    FailsAlone,
    /// It is refused, and `EXEC` applies nothing.
    Aborts,
    /// It is refused, and acts as `DISCARD`.
    Discards,
}

impl ErrorEffect {
    /// Classifies the error reply to a request of this many words.
    ///
    /// Before Redis queues a command, it checks only its name, its arity and the client's login. A
    /// request over one of this server's limits aborts too, because Redis would have applied it.
    pub fn of(error: &str, words: usize) -> Self {
        if let Some(command) = error.strip_prefix("ERR wrong number of arguments for ") {
            // The arity of these is a minimum, and they check the rest when they run.
            let is_variadic =
                ["'mset'", "'ping'", "'lpop'", "'rpop'"].iter().any(|it| command.starts_with(it));
            return if is_variadic && words > 2 { Self::FailsAlone } else { Self::Aborts };
        }

        let aborting = ["ERR unknown ", "ERR Protocol error", "NOAUTH", "TOOLARGE"];
        if aborting.iter().any(|start| error.starts_with(start)) {
            Self::Aborts
        } else if error.starts_with("EXECABORT") {
            Self::Discards
        } else {
            Self::FailsAlone
        }
    }
}

/// The commands queued since `MULTI`.
#[derive(Debug)]
pub struct Queue<T> {
    commands: Vec<T>,
    bytes: usize,
    arguments: usize,
    reservation: Reservation,
    /// Whether a command was refused, so that `EXEC` must apply nothing.
    aborted: bool,
}

impl<T> Queue<T> {
    /// Returns an empty queue that takes its memory from `budget`.
    pub fn new(budget: Arc<Budget>) -> Self {
        let reservation = Reservation::new(budget);
        Self { commands: Vec::new(), bytes: 0, arguments: 0, reservation, aborted: false }
    }

    /// Copies a request out of the receive buffer, which it would keep alive, and counts its size.
    pub fn retain(&mut self, arguments: &mut [Bytes]) {
        self.arguments += arguments.len();
        for argument in arguments {
            self.bytes += argument.len();
            *argument = Bytes::copy_from_slice(argument);
        }
    }

    /// Queues the command that was last retained, and returns the immediate reply.
    pub fn push(&mut self, command: T) -> Reply {
        if !self.aborted {
            if let Err(failure) = self.reserve() {
                self.abort();
                return Reply::Error(failure.to_string());
            }
            self.commands.push(command);
        }
        Reply::Simple("QUEUED")
    }

    /// Queues a command that [fails alone](ErrorEffect::FailsAlone), and returns the immediate reply.
    pub fn push_error(&mut self, error: String, command: impl FnOnce(Reply) -> T) -> Reply {
        // The request may not have been retained.
        self.arguments += 1;
        self.push(command(Reply::Error(error)))
    }

    fn reserve(&mut self) -> Result<(), Failure> {
        if self.bytes > TRANSACTION_BYTES_MAX || self.arguments > TRANSACTION_ARGUMENTS_MAX {
            return Err(Failure::TooLarge(format!(
                "a transaction has at most {TRANSACTION_BYTES_MAX} bytes in \
                 {TRANSACTION_ARGUMENTS_MAX} arguments: split it, or pipeline without MULTI"
            )));
        }

        if !self.reservation.resize(self.bytes + self.arguments * ARGUMENT_OVERHEAD_BYTES) {
            return Err(Failure::Busy("the buffers for clients' requests are full".into()));
        }
        Ok(())
    }

    /// Drops the commands and makes [`finish`](Self::finish) fail.
    pub fn abort(&mut self) {
        self.commands = Vec::new();
        self.aborted = true;
        let released = self.reservation.resize(0);
        debug_assert!(released, "shrinking a reservation cannot fail");
    }

    /// Returns the commands and the memory reserved for them. The error is the reply to `EXEC`.
    pub fn finish(self) -> Result<(Vec<T>, Reservation), String> {
        if self.aborted {
            return Err("EXECABORT Transaction discarded because of previous errors.".into());
        }
        Ok((self.commands, self.reservation))
    }
}
