//! The messages and exit codes at the start and the end of a server.

use std::process::ExitCode;

use clap::Parser;
use paxos::operations::admin::Probes;
use paxos::process::console::{self, say};
use paxos::process::{Ended, Signals};

use crate::usage::{self, Parsed};

/// Exit code for an invalid command line.
const EXIT_USAGE: u8 = 2;

/// Parses the command line and calls `start`. Prints any error on one line.
pub fn run<T: Parser>(name: &str, start: impl FnOnce(T) -> Result<(), String>) -> ExitCode {
    run_with_parser(name, usage::parse, |parsed| match parsed {
        Parsed::Run(cli) => start(cli),
        Parsed::Print(text) => {
            say(text);
            Ok(())
        }
    })
}

/// Like [`run`], with a parser for the arguments that follow the program's name.
pub fn run_with_parser<T>(
    name: &str,
    parse: impl FnOnce(Vec<String>) -> Result<T, String>,
    start: impl FnOnce(T) -> Result<(), String>,
) -> ExitCode {
    let arguments = std::env::args_os()
        .skip(1)
        .map(|argument| argument.into_string().map_err(|_| "an argument is not UTF-8".to_owned()));
    let (outcome, failure) = match arguments.collect::<Result<_, _>>().and_then(parse) {
        Ok(parsed) => (start(parsed), ExitCode::FAILURE),
        Err(error) => (Err(error), ExitCode::from(EXIT_USAGE)),
    };

    if let Err(error) = &outcome {
        console::error_line(&format!("{name}: {}", error.replace('\n', " ")));
    }
    console::finish();
    outcome.map_or(failure, |()| ExitCode::SUCCESS)
}

/// The [`Signals`] of a server, which announces them on standard output.
#[derive(Debug)]
pub struct Supervisor {
    name: String,
    signals: Signals,
}

impl Supervisor {
    /// Installs the signal handlers.
    pub fn new(name: &str) -> Result<Self, String> {
        Ok(Self { name: name.to_owned(), signals: Signals::install()? })
    }

    /// Polls `running` until it ends. Returns `None` if a signal arrives first.
    pub async fn run<T>(&mut self, running: impl Future<Output = T>) -> Option<T> {
        match self.signals.supervise(running).await {
            Ended::Finished(value) => Some(value),
            Ended::Signal(signal) => {
                say(format_args!("{}: {signal}, stopping", self.name));
                None
            }
        }
    }

    /// Makes `nodes` unready, and polls `stopping` until it ends or a further signal arrives.
    pub async fn stop(
        self,
        nodes: &[Probes],
        stopping: impl Future<Output = Result<(), String>>,
    ) -> Result<(), String> {
        self.signals.drain(nodes, stopping).await??;
        say(format_args!("{}: stopped; all acknowledged writes are on disk", self.name));
        Ok(())
    }
}
