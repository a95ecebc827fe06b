//! The level, the filter and the format of a server's log.

use std::env;
use std::path::Path;

use paxos::Settings;
use paxos::process::log;
use paxos::settings::LogFormat;
use tracing::Level;

fn settings() -> Result<Settings, String> {
    // The node reads the settings again, so this must not consume a pipe that one of them names.
    let names = ["PAXOS_LOG_LEVEL", "PAXOS_LOG_FILTER", "PAXOS_LOG_FORMAT"];
    let variables = env::vars_os().filter(|(name, _)| names.iter().any(|known| name == known));
    let file = env::var_os("PAXOS_CONFIG").filter(|path| Path::new(path).is_file());
    let settings = file.and_then(|path| Settings::from_file(path).ok()).unwrap_or_default();
    settings.with_vars(variables).map_err(|error| error.to_string())
}

/// Starts the log as the settings in the environment say. The server's own `variable` overrides them
/// with a level or a filter.
pub fn start_configured(variable: &str, default: Level) -> Result<(), String> {
    start_with_flags(variable, default, None, None)
}

/// Like [`start_configured`], for a server whose flags override the level and the format.
pub fn start_with_flags(
    variable: &str,
    default: Level,
    level: Option<Level>,
    format: Option<LogFormat>,
) -> Result<(), String> {
    let settings = settings()?;
    let own = env::var(variable).unwrap_or_default();
    // The later directive holds.
    let filter =
        format!("{},{own},{}", settings.log_filter, level.map_or("", |level| level.as_str()));

    let level = settings.log_level.unwrap_or(default);
    Ok(log::start_filtered(level, &filter, format.unwrap_or(settings.log_format))?)
}
