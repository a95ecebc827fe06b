//! The level and the format of a server's log.

use std::env;
use std::path::Path;

use paxos::Settings;
use paxos::process::log;
use paxos::settings::LogFormat;
use tracing::Level;

/// Returns the level and the format that the environment asks for. The server's own `variable`
/// overrides the setting `log_level`.
pub fn configured(variable: &str, default: Level) -> Result<(Level, LogFormat), String> {
    // The node reads the settings again, so this must not consume a pipe that one of them names.
    let variables =
        env::vars_os().filter(|(name, _)| name == "PAXOS_LOG_LEVEL" || name == "PAXOS_LOG_FORMAT");
    let file = env::var_os("PAXOS_CONFIG").filter(|path| Path::new(path).is_file());
    let settings = file.and_then(|path| Settings::from_file(path).ok()).unwrap_or_default();
    let settings = settings.with_vars(variables).map_err(|error| error.to_string())?;

    let level = env::var(variable).ok().and_then(|level| level.parse().ok());
    Ok((level.or(settings.log_level).unwrap_or(default), settings.log_format))
}

/// Starts the log as it is [`configured`].
pub fn start_configured(variable: &str, default: Level) -> Result<(), String> {
    let (level, format) = configured(variable, default)?;
    Ok(log::start(level, format)?)
}

/// Starts the log.
#[deprecated = "use `start_configured`"]
pub fn start(_program: &str, variable: &str, default: Level) -> Result<(), String> {
    start_configured(variable, default)
}
