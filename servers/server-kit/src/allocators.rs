//! Keeps the allocators' reservations within `RLIMIT_AS` and `RLIMIT_DATA`.
//!
//! glibc reserves 64 MiB for each thread, although the servers allocate through mimalloc, which
//! reserves 1 GiB at a time. Both read their settings from the environment before `main` runs.

use std::env;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use paxos::process::console;
use paxos::types::capacity::mapping_limit;

const SETTINGS: [(&str, &str); 2] =
    [("MALLOC_ARENA_MAX", "1"), ("MIMALLOC_ARENA_RESERVE", "128MiB")];

/// Under one of these limits, executes the program again in the same process, with the settings
/// that its environment lacks. Call it first in `main`.
pub fn fit_to_limits() {
    let missing: Vec<_> =
        SETTINGS.into_iter().filter(|(name, _)| env::var_os(name).is_none()).collect();
    if missing.is_empty() || mapping_limit().is_none() {
        return;
    }

    let mut arguments = env::args_os();
    let name = arguments.next().unwrap_or_default();
    let error = match env::current_exe() {
        Ok(program) => Command::new(program).arg0(name).args(arguments).envs(missing).exec(),
        Err(error) => error,
    };
    console::error_line(&format!(
        "cannot fit the allocators to the memory limit: {error}; set these variables: {SETTINGS:?}"
    ));
}
