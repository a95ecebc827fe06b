//! The messages and exit codes at the start and the end of a server.

use std::process::ExitCode;

use clap::Parser;
use paxos::operations::admin::Probes;
use paxos::process::console::{self, say};
use paxos::process::{self, Ended, Process, ProcessError, Signals};
use paxos::{HostService, ServiceError, Settings};
use tokio::sync::watch;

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

/// Runs the node of a `run` command as [`process::run_with`] does, with the servers' messages.
/// `stopped` precedes the cause if the node stops by itself.
pub async fn serve(
    name: &str,
    stopped: &str,
    settings: Settings,
    start: impl AsyncFnOnce(&mut Process) -> Result<HostService, String>,
) -> Result<(), String> {
    let serving = process::serve(Some(name), settings, async |process| Ok(start(process).await?));
    // The errors of `start` are plain text, so these types come only from the library's own steps.
    Box::pin(serving).await.map_err(|error| {
        if error.is::<ServiceError>() {
            format!("{stopped}: {error}")
        } else if matches!(error.downcast_ref::<ProcessError>(), Some(ProcessError::Listen { .. }))
        {
            format!("{error}; choose another with --status")
        } else {
            error.to_string()
        }
    })?;
    say_stopped(name);
    Ok(())
}

/// Runs the server of a client port. Its receiver becomes true when `until` has ended, which must
/// not happen before the [stop](Process::stopping) has begun.
pub fn spawn_until<F: Future<Output = ()> + Send + 'static>(
    process: &mut Process,
    until: impl Future<Output = ()> + Send + 'static,
    server: impl FnOnce(watch::Receiver<bool>) -> F,
) {
    let (closing, closed) = watch::channel(false);
    // In a task of its own, a busy `until` cannot delay new clients.
    tokio::spawn(async move {
        until.await;
        closing.send_replace(true);
    });

    let server = server(closed);
    process.spawn(async move {
        server.await;
        Ok(())
    });
}

/// Prints `banner` when `host` is first ready.
pub fn say_when_ready(host: HostService, banner: &'static str) {
    tokio::spawn(async move {
        if host.ready().await.is_ok() {
            say(banner);
        }
    });
}

fn say_stopped(name: &str) {
    say(format_args!("{name}: stopped; all acknowledged writes are on disk"));
}

/// The [`Signals`] of the modes that [`serve`] cannot run: those with several nodes in one process,
/// or without the service layer.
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
        say_stopped(&self.name);
        Ok(())
    }
}
