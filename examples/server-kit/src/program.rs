//! The start and the end of a server process.

use std::process::ExitCode;

use clap::Parser;

use crate::console::{self, say};
use crate::signals::interrupted;
use crate::usage::{self, Parsed};

/// Exit code for an invalid command line.
const EXIT_USAGE: u8 = 2;

/// Parses the command line and calls `start`. Prints any error on one line.
pub fn run<T: Parser>(name: &str, start: impl FnOnce(T) -> Result<(), String>) -> ExitCode {
    let ended = match usage::parse(std::env::args().skip(1).collect()) {
        Ok(Parsed::Run(cli)) => start(cli).map_err(|error| (error, ExitCode::FAILURE)),
        Ok(Parsed::Print(text)) => {
            say(text);
            Ok(())
        }
        Err(error) => Err((error, ExitCode::from(EXIT_USAGE))),
    };

    let (Ok(code) | Err(code)) = ended.map(|()| ExitCode::SUCCESS).map_err(|(error, code)| {
        console::error_line(&format!("{name}: {}", error.replace('\n', " ")));
        code
    });
    console::finish();
    code
}

/// Polls `running` until it ends or the signal arrives, and then `stopping` until a further signal.
pub async fn supervise(
    name: &str,
    signal: impl Future<Output = &'static str>,
    running: impl Future,
    stopping: impl Future<Output = Result<(), String>>,
) -> Result<(), String> {
    tokio::select! {
        signal = signal => say(format_args!("{name}: {signal}, stopping")),
        _ = running => {}
    }

    tokio::select! {
        stopped = stopping => stopped?,
        signal = interrupted()? => {
            return Err(format!("{signal} again: exiting without a clean shutdown"));
        }
    }
    say(format_args!("{name}: stopped; all acknowledged writes are on disk"));
    Ok(())
}
