//! The released names of [`paxos::process::console`].

use paxos::process::console;
pub use paxos::process::console::{LogWriter, Queue, error_line, finish, say, timestamp};
use paxos::settings::LogFormat;

/// Makes all later output non-blocking.
#[deprecated = "use `paxos::process::console::start`"]
pub fn start() -> Result<(), String> {
    Ok(console::start(LogFormat::Text)?)
}

/// Sends the log to each of `outputs`.
#[deprecated = "use `paxos::process::console::log_to`"]
pub fn log_to<'a>(outputs: impl Iterator<Item = &'a str>) -> Result<(), String> {
    Ok(console::log_to(outputs)?)
}
