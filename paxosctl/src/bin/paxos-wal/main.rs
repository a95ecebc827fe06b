//! Inspects, verifies and exports the data directory of a stopped replica.
//!
//! The reports come from `paxos_storage::report`. The directory is never changed, and an error is
//! one line on standard error.

#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]

mod cli;

use std::fmt;
use std::io::{self, BufWriter, ErrorKind, Write as _};
use std::ops::ControlFlow;
use std::path::Path;
use std::process::ExitCode;

use paxos_core::port::StorageError;
use paxos_storage::inspect::Inspection;
use paxos_storage::report::{self, Entry, directory};

use crate::cli::{Args, Verb};

/// The exit code for a damaged directory.
const DAMAGED: u8 = 3;

fn main() -> ExitCode {
    let args = match cli::parse(std::env::args()) {
        Ok(args) => args,
        Err(error) if error.use_stderr() => return fail(&cli::one_line(&error), 2),
        Err(help) => {
            print(help.to_string().trim_end());
            return ExitCode::SUCCESS;
        }
    };

    let dir = directory::data(&args.dir);
    let done = match args.verb {
        Verb::Inspect => inspect(&dir, &args),
        Verb::Verify => verify(&dir, &args),
        Verb::Export => export(&dir, &args),
    };
    done.unwrap_or_else(|error| {
        let code = if matches!(error, StorageError::Corrupt { .. }) { DAMAGED } else { 1 };
        fail(&explain(&dir, &error, args.verb), code)
    })
}

/// Prints a line, ignoring a closed pipe.
fn print(text: impl fmt::Display) {
    let mut out = io::stdout().lock();
    let _written = writeln!(out, "{text}").and_then(|()| out.flush());
}

fn fail(text: &str, code: u8) -> ExitCode {
    let _written = writeln!(io::stderr().lock(), "paxos-wal: {}", text.replace('\n', " "));
    ExitCode::from(code)
}

/// Rewords an error for this tool's user. The original advice is about starting a replica.
fn explain(dir: &Path, error: &StorageError, verb: Verb) -> String {
    let dir = dir.display();
    if let StorageError::AlreadyOpen { .. } = error {
        return format!(
            "a replica runs in {dir}, so nothing was read: stop it first, or query it with \
             `paxosctl status` (it verified its log at startup)"
        );
    }

    if let StorageError::NotFormatted { .. } = error {
        return format!(
            "{dir} is not a data directory: it has no META; check that its disk is mounted"
        );
    }

    if let StorageError::Io { what, source } = error
        && source.kind() == ErrorKind::PermissionDenied
    {
        let what = what.split(" (").next().unwrap_or(what);
        return format!("{what}: {source}: run this as the user that the replica runs as");
    }

    match verb {
        Verb::Inspect if matches!(error, StorageError::Corrupt { .. }) => {
            format!("{error}; `paxos-wal verify {dir}` lists all the damage")
        }
        Verb::Inspect | Verb::Verify | Verb::Export => error.to_string(),
    }
}

fn inspect(dir: &Path, args: &Args) -> Result<ExitCode, StorageError> {
    let mut inspection = Inspection::open(dir)?;
    if args.json {
        print(report::inspection_json(&mut inspection)?);
    } else {
        print(report::inspection(&mut inspection)?);
    }
    Ok(ExitCode::SUCCESS)
}

fn verify(dir: &Path, args: &Args) -> Result<ExitCode, StorageError> {
    let found = report::verify(dir)?;
    if args.json {
        print(found.as_json());
    } else {
        print(&found);
    }

    let refused = match found.start {
        Ok(()) | Err(StorageError::Corrupt { .. }) => false,
        Err(_) => true,
    };
    Ok(match (found.is_whole(), found.damage.is_empty() && refused) {
        (true, _) => ExitCode::SUCCESS,
        (false, true) => ExitCode::from(1),
        (false, false) => ExitCode::from(DAMAGED),
    })
}

fn export(dir: &Path, args: &Args) -> Result<ExitCode, StorageError> {
    let mut out = BufWriter::new(io::stdout().lock());
    let mut written = if args.json { Ok(()) } else { writeln!(out, "{}", Entry::HEADING) };
    let listing = report::list(dir, args.slots().as_ref(), |entry| {
        written =
            if args.json { writeln!(out, "{}", entry.as_json()) } else { writeln!(out, "{entry}") };
        // Stop once the pipe is closed.
        if written.is_err() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;

    let _written = written.and_then(|()| out.flush());
    if listing.damaged == 0 {
        return Ok(ExitCode::SUCCESS);
    }

    let text = format!(
        "damaged locations: {}; `paxos-wal verify {}` explains them",
        listing.damaged,
        dir.display()
    );
    Ok(fail(&text, DAMAGED))
}
