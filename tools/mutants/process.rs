//! Runs a child process with a time limit and captures its output.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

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
    let failed = |error| format!("cannot create the output file {}: {error}", log.display());
    let out = File::create(log).map_err(failed)?;
    let both = out.try_clone().map_err(failed)?;
    let mut end = Instant::now() + limit;
    let (mut length, mut found) = (0, false);
    let mut child = command
        .stdin(Stdio::null())
        .stdout(out)
        .stderr(both)
        .spawn()
        .map_err(|error| format!("cannot start the process: {error}"))?;
    let success = loop {
        match child.try_wait() {
            Ok(Some(status)) => break Some(status.success()),
            Ok(None) if Instant::now() < end => {
                thread::sleep(POLL_INTERVAL);
                let now = fs::metadata(log).map_or(0, |data| data.len());
                if !found && now != length {
                    length = now;
                    found = is_finding(&read(log)?);
                    end = if found { end.min(Instant::now() + GRACE) } else { end };
                }
            }
            Ok(None) => {
                // The process may have just exited, which is fine.
                let _ = child.kill();
                let _ = child.wait();
                break None;
            }
            Err(error) => return Err(format!("cannot wait for the process: {error}")),
        }
    };
    Ok(Ended { success, output: read(log)? })
}

fn read(log: &Path) -> Result<String, String> {
    let output =
        fs::read(log).map_err(|error| format!("cannot read {}: {error}", log.display()))?;
    Ok(String::from_utf8_lossy(&output).into_owned())
}
