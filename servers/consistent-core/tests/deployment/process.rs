//! Runs commands, and repeats them until they succeed.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

pub(crate) const PATIENCE: Duration = Duration::from_secs(120);

/// Returns a command that inherits no configuration, such as a proxy or a kubeconfig.
pub(crate) fn command(program: impl AsRef<Path>, dir: &Path) -> Command {
    let mut command = testkit::command(program.as_ref());
    command.env("HOME", dir).current_dir(dir);
    command
}

/// Runs a command, and returns its standard output, or all its output if it fails.
pub(crate) fn output(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(text);
    }
    Err(text + &String::from_utf8_lossy(&output.stderr))
}

/// Repeats `probe` until it succeeds.
#[track_caller]
pub(crate) fn until<T>(what: &str, probe: impl FnMut() -> Result<T, String>) -> T {
    match testkit::retry_within(PATIENCE, probe) {
        Ok(value) => value,
        Err(last) => panic!("timed out until {what}: {last}"),
    }
}

/// Fails with `seen` unless `holds`.
pub(crate) fn ensure(holds: bool, seen: impl std::fmt::Debug) -> Result<(), String> {
    if holds { Ok(()) } else { Err(format!("{seen:?}")) }
}
