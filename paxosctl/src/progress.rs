//! Shows the progress of long operations on standard error.

use std::io::{self, Write as _};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Instant;

use paxos::operations::admin::{Answer, Request};
use paxos::operations::backup::Progress;

use crate::args::OneHost;
use crate::outcome::Failure;
use crate::{ask, nodes};

/// Prints each line that differs from the one before.
#[derive(Default)]
struct Lines(String);

impl Lines {
    fn show(&mut self, line: String) {
        if line != self.0 {
            let _written = writeln!(io::stderr().lock(), "{line}");
            self.0 = line;
        }
    }
}

/// Runs an operation of this process.
pub(crate) fn run<T>(operation: impl FnOnce(&Progress) -> T) -> T {
    let progress = &Progress::default();
    thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            let mut lines = Lines::default();
            while ended.recv_timeout(Progress::INTERVAL) == Err(RecvTimeoutError::Timeout) {
                lines.show(progress.to_string());
            }
        });
        operation(progress)
    })
}

/// Runs an operation on a node. Each report of its progress renews the timeout.
pub(crate) fn ask<T>(
    target: &OneHost,
    request: Request,
    expected: impl FnOnce(Answer) -> Option<T>,
) -> Result<T, Failure> {
    let socket = nodes::one(request.verb(), &target.host)?;
    let answers = ask::send(&socket, request);
    let mut lines = Lines::default();
    loop {
        let answer = answers.next(Some(Instant::now() + Progress::INTERVAL + target.timeout))?;
        let Answer::Progress(line) = answer else {
            return expected(answer).ok_or_else(|| ask::unexpected(&socket).into());
        };
        lines.show(line);
    }
}
