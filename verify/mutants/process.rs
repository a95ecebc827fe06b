//! Runs a child process with a time limit and captures its output.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use testkit::Process;

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time a process may keep running after it reports a failure.
const GRACE: Duration = Duration::from_millis(100);

/// The result of a process.
pub(crate) struct Ended {
    /// Whether the process exited successfully, or `None` if it was killed.
    pub(crate) success: Option<bool>,
    /// Stdout and stderr, interleaved.
    pub(crate) output: String,
}

/// Runs `command` until it exits, `limit` elapses, or its output satisfies `is_finding`. The output
/// goes to the file `log`, so that no pipe can fill up.
pub(crate) fn run(
    command: &mut Command,
    log: &Path,
    limit: Duration,
    is_finding: impl Fn(&str) -> bool,
) -> Result<Ended, String> {
    File::create(log)
        .map_err(|error| format!("cannot create the output file {}: {error}", log.display()))?;
    let mut process = Process::spawn_logged(command.stdin(Stdio::null()), log)
        .map_err(|error| format!("cannot start the process: {error}"))?;

    let mut deadline = Instant::now() + limit;
    let mut checked_length = 0;
    while !process.has_exited() && Instant::now() < deadline {
        thread::sleep(POLL_INTERVAL);
        let length = fs::metadata(log).map_or(0, |metadata| metadata.len());
        if length != checked_length && is_finding(&process.output()) {
            deadline = deadline.min(Instant::now() + GRACE);
        }
        checked_length = length;
    }

    let success = process.exit_status().map(|status| status.success());
    process.kill();
    Ok(Ended { success, output: process.output() })
}
