//! The keys that `paxos::process` and the servers act on.

use std::path::Path;

use super::keys::{Key, Kind};
use super::value::Value;
use super::{Settings, address};

/// The form of a process's log lines.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum LogFormat {
    /// The time, the level, the message, and each field as `name=value`.
    #[default]
    Text,
    /// A JSON object with the keys `time`, `level` and `message`, and one for each field.
    Json,
}

pub(super) const KEYS: &[Key] = &[
    Key { name: "status", kind: Kind::Custom(set_status) },
    Key { name: "log_format", kind: Kind::Custom(set_log_format) },
    Key { name: "log_level", kind: Kind::Custom(set_log_level) },
    Key { name: "log_filter", kind: Kind::Custom(set_log_filter) },
];

fn set_status(settings: &mut Settings, value: &Value, _: &Path) -> Result<(), String> {
    address::parse(settings.status.insert(value.address()?)).map(drop)
}

fn set_log_format(settings: &mut Settings, value: &Value, _: &Path) -> Result<(), String> {
    settings.log_format = match value.text().map(str::to_ascii_lowercase).as_deref() {
        Some("text") => LogFormat::Text,
        Some("json") => LogFormat::Json,
        _ => return Err(value.expected("\"text\" or \"json\"")),
    };
    Ok(())
}

fn set_log_level(settings: &mut Settings, value: &Value, _: &Path) -> Result<(), String> {
    let level = value.text().and_then(|text| text.parse().ok());
    let level = level.ok_or_else(|| value.expected("error, warn, info, debug or trace"))?;
    settings.log_level = Some(level);
    Ok(())
}

fn set_log_filter(settings: &mut Settings, value: &Value, _: &Path) -> Result<(), String> {
    let filter = value.text().ok_or_else(|| value.expected("a filter such as \"paxos=debug\""))?;
    filter.clone_into(&mut settings.log_filter);
    Ok(())
}
