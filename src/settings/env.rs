//! Turns `PAXOS_` environment variables into entries.

use std::ffi::OsString;
use std::path::Path;

use super::apply::Entry;
use super::error::{Origin, escaped_path, quoted, shown_name};
use super::value::Value;
use super::{SettingsError, file, keys};

const PREFIX: &str = "PAXOS_";
/// Names a TOML file that is read before the other variables.
const CONFIG: &str = "PAXOS_CONFIG";
/// Prefixes of the variables that control this project's simulator and tests.
const RESERVED: [&str; 3] = ["PAXOS_SIM_", "PAXOS_TEST_", "PAXOS_TRACE_CHILD"];

/// Returns the entries of the file that `PAXOS_CONFIG` names, and those of the other variables.
pub(super) fn entries(
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Result<(Vec<Entry>, Vec<Entry>), SettingsError> {
    let mut from_file = Vec::new();
    let mut from_variables = Vec::new();
    for (name, value) in variables {
        let name = name.to_string_lossy();
        let text = value.to_string_lossy();
        if !name.starts_with(PREFIX) || text.trim().is_empty() || is_foreign(&name, &text) {
            continue;
        }

        let key = keys::all().find(|key| keys::variable_of(key.name) == name);
        if key.is_none() && name != CONFIG {
            return Err(unknown(&name));
        }

        let origin = Origin::Variable(name.into_owned());
        let text = value.to_str().ok_or_else(|| origin.error("the value is not UTF-8"))?;
        match key {
            Some(key) => {
                from_variables.push(Entry { key, value: Value::Text(text.into()), origin });
            }
            None => from_file = config_entries(text.trim(), &origin)?,
        }
    }
    Ok((from_file, from_variables))
}

fn config_entries(name: &str, origin: &Origin) -> Result<Vec<Entry>, SettingsError> {
    let path = Path::new(name);
    let text = file::read(path).map_err(|why| {
        let is_toml = path.extension().is_some_and(|extension| extension == "toml");
        let shown = if is_toml { escaped_path(path) } else { quoted(name) };
        origin.error(format!("cannot read {shown} as a file: {why}"))
    })?;
    file::entries(&text, Some(path))
}

fn unknown(name: &str) -> SettingsError {
    let rest = &name[PREFIX.len()..];
    let hint = match keys::closest(rest) {
        _ if rest.starts_with("CONF") => format!("did you mean {CONFIG}?"),
        Some(key) => format!("did you mean {}?", keys::variable_of(key)),
        None => "unset it, or see docs/settings.md for the list".to_owned(),
    };
    SettingsError::new(format!("unknown environment variable {}; {hint}", shown_name(name)))
}

/// Returns whether a variable is reserved, or is one that Kubernetes sets for a Service named
/// `paxos` or `paxos-*`.
fn is_foreign(name: &str, value: &str) -> bool {
    let words: Vec<&str> = name.split('_').collect();
    let is_service_port = |words: &[&str]| matches!(words, ["PORT", port, "TCP" | "UDP" | "SCTP"] if port.parse::<u16>().is_ok());
    RESERVED.iter().any(|prefix| name.starts_with(prefix))
        || name.ends_with("_SERVICE_HOST")
        || words.windows(2).any(|pair| pair == ["SERVICE", "PORT"])
        || words.windows(3).any(is_service_port)
        // Kubernetes sets a URL. `PAXOS_PORT=7101` is a user's mistake.
        || (name.ends_with("_PORT") && value.contains("://"))
}
