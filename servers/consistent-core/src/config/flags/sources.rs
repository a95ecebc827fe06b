//! Combines the command line, the `ETCD_*` variables and `--config-file` into the flags of `run`.
//!
//! Invariant: a setting that may restrict access takes effect, or the member does not start.

use crate::config::flags::{self, file, inert};
use crate::config::options::REQUEST_BYTES_MAX;

/// Variables that images and install scripts set, and that configure nothing.
const UNRELATED: [&str; 3] = ["ETCD_UNSUPPORTED_ARCH", "ETCD_VER", "ETCD_VERSION"];
/// Parts of the names of settings that may restrict access.
const ACCESS_WORDS: [&str; 15] = [
    "allow",
    "auth",
    "ca-file",
    "cert",
    "cipher",
    "cors",
    "crl",
    "gateway",
    "key",
    "password",
    "secur",
    "ssl",
    "tls",
    "trust",
    "whitelist",
];
/// Parts of the names of settings without which a member may start empty or elsewhere.
const PLACE_WORDS: [&str; 4] = ["cluster", "config", "data", "listen"];

/// One flag with its value.
#[derive(Clone, Debug)]
pub(crate) struct Setting {
    /// The flag's name, without dashes in front.
    pub(crate) flag: String,
    pub(super) value: String,
    /// Where the user wrote it.
    pub(super) origin: String,
}

impl Setting {
    /// Returns the setting of an `ETCD_*` variable. `None` for any other variable, an empty one, and
    /// those that Kubernetes sets for a Service named `etcd` or `etcd-*`.
    pub(crate) fn of_variable(name: &str, value: &str) -> Option<Self> {
        let flag = name.strip_prefix("ETCD_")?.to_ascii_lowercase().replace('_', "-");
        // An environment file may have been saved on Windows.
        let value = value.trim_end_matches('\r').to_owned();

        let words: Vec<_> = name.split('_').collect();
        let is_of_service = name.ends_with("_SERVICE_HOST")
            || name.contains("_SERVICE_PORT")
            || (name.ends_with("_PORT") && value.contains("://"))
            || words.windows(3).any(|words| matches!(words, ["PORT", _, "TCP" | "UDP" | "SCTP"]));

        let is_setting = !value.is_empty() && !is_of_service && !UNRELATED.contains(&name);
        is_setting.then(|| Self { flag, value, origin: format!("the variable {name}") })
    }

    fn of_argument(argument: &str) -> Option<Self> {
        let (flag, value) = argument.strip_prefix("--")?.split_once('=')?;
        flags::needs_value(flag)?;
        Some(Self { flag: flag.to_owned(), value: value.to_owned(), origin: format!("--{flag}") })
    }

    fn may_restrict_access(&self) -> bool {
        // The gateway is the only thing that `false` restricts.
        let is_off = inert::boolean(&self.value) == Some(self.flag.contains("gateway"));
        !is_off && ACCESS_WORDS.iter().any(|word| self.flag.contains(word))
    }
}

/// The command line of `run`.
#[derive(Debug, Default)]
pub(crate) struct Line {
    pub(crate) arguments: Vec<String>,
    /// Log lines about the settings that were left out or changed.
    pub(crate) notes: Vec<String>,
}

impl Line {
    /// Combines variables and normalized arguments. Of two values for a flag, the later one counts.
    pub(crate) fn new(mut settings: Vec<Setting>, arguments: Vec<String>) -> Result<Self, String> {
        let mut others = Vec::new();
        for argument in arguments {
            match Setting::of_argument(&argument) {
                // An unset shell variable must not move the member or open its ports.
                Some(setting) if setting.value.is_empty() && needs_text(&setting.flag) => {
                    return Err(format!("{} is empty: give a value, or omit it", setting.origin));
                }
                Some(setting) => {
                    settings.retain(|earlier| earlier.flag != setting.flag);
                    settings.push(setting);
                }
                None => others.push(argument),
            }
        }
        settings.retain(|setting| !setting.value.is_empty());

        let mut line = Self { arguments: vec!["run".to_owned()], notes: Vec::new() };
        if let Some(index) = settings.iter().position(|setting| setting.flag == "config-file") {
            let in_file = file::read(&settings.remove(index).value)?;
            line.set_aside(&settings, &in_file)?;
            settings = in_file;
        }

        for setting in settings.iter().filter(|setting| !setting.value.is_empty()) {
            line.add(setting)?;
        }
        line.arguments.extend(others);
        Ok(line)
    }

    /// As in etcd, a file replaces all flags and variables.
    fn set_aside(&mut self, settings: &[Setting], in_file: &[Setting]) -> Result<(), String> {
        for setting in settings {
            let Setting { flag, value, origin } = setting;
            if in_file.iter().any(|other| other.flag == *flag && other.value == *value) {
                continue;
            }

            let note = format!("{origin} has no effect beside --config-file");
            if setting.may_restrict_access() {
                return Err(format!("{note}, and may restrict access: move it into the file"));
            }
            self.notes.push(note);
        }
        Ok(())
    }

    fn add(&mut self, setting: &Setting) -> Result<(), String> {
        let Setting { flag, value, origin } = setting;
        let is_too_large = || value.parse().is_ok_and(|bytes: u64| bytes > REQUEST_BYTES_MAX);

        if let Some(verdict) = inert::judge(flag, value, origin) {
            self.notes.push(format!("--{flag} has no effect: {}", verdict?));
        } else if flag == "max-request-bytes" && is_too_large() {
            self.notes.push(format!("--{flag} is lowered to its maximum, {REQUEST_BYTES_MAX}"));
            self.arguments.push(format!("--{flag}={REQUEST_BYTES_MAX}"));
        } else if flags::needs_value(flag).is_some() && flag != "config-file" {
            self.arguments.push(format!("--{flag}={value}"));
        } else if setting.may_restrict_access()
            || PLACE_WORDS.iter().any(|word| flag.contains(word))
        {
            return Err(format!(
                "{origin} is not supported, and may be unsafe to ignore: correct or remove it; see \
                 consistent-core run --help"
            ));
        } else {
            self.notes.push(format!("{origin} has no effect: etcd has no such setting"));
        }
        Ok(())
    }
}

/// Returns whether an empty value on the command line is an error, and not the default.
fn needs_text(flag: &str) -> bool {
    matches!(flag, "name" | "data-dir" | "initial-cluster" | "initial-cluster-state")
        || flags::needs_value(flag) == Some(false)
}
