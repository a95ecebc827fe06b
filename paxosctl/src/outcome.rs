//! Output, errors and exit codes. Scripts rely on the exit codes.

use std::fmt;
use std::io::{self, Write as _};

/// The reason for a nonzero exit code.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// The request was refused or failed.
    Failed(String),
    /// The command line is invalid.
    Usage(String),
    /// No node answered.
    NoAnswer(String),
}

impl Failure {
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::Failed(_) => 1,
            Self::Usage(_) => 2,
            Self::NoAnswer(_) => 3,
        }
    }

    pub(crate) fn text(&self) -> &str {
        match self {
            Self::Failed(text) | Self::Usage(text) | Self::NoAnswer(text) => text,
        }
    }
}

/// Prints a line, ignoring errors such as a closed pipe.
pub(crate) fn print_line(text: impl fmt::Display) {
    let _written = try_print_line(text);
}

/// Prints a line. Fails if standard output is closed.
pub(crate) fn try_print_line(text: impl fmt::Display) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{text}").and_then(|()| out.flush())
}

/// Prints `text` as a single line on standard error.
pub(crate) fn print_error(text: &str) {
    let _written = writeln!(io::stderr().lock(), "paxosctl: {}", text.replace('\n', " "));
}
