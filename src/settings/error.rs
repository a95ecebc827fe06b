//! The error type of settings, and the quoting of users' text in its messages.

use core::fmt;
use std::path::{Path, PathBuf};

use super::keys::variable_of;
use super::secret::{CHARACTERS_MIN, HOW_TO_GENERATE};

/// A missing, unknown or invalid setting.
///
/// The message names the file and line, or the environment variable, and never contains a secret.
/// `Debug` prints the same message, so it reads well when `main` returns it.
#[derive(Clone, Eq, PartialEq)]
pub struct SettingsError {
    message: String,
}

impl SettingsError {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self { message: message.into() }
    }

    /// Creates the error for a required setting that is not set. `key` is its name in a file, such
    /// as `dir` or `peers`, or else `credentials`.
    pub fn missing(key: &str) -> Self {
        if matches!(key, "credentials" | "secret") {
            return Self::new(format!(
                "no credentials are set: set PAXOS_SECRET or PAXOS_SECRET_FILE, or `secret` or \
                 `secret_file` in the settings; {HOW_TO_GENERATE}. To use certificates instead, \
                 set `tls.authority`, `tls.certificate` and `tls.key`"
            ));
        }

        let expected = match key {
            "dir" => ", to the directory for this node's data",
            "peers" => ", to the nodes' addresses, such as db1:7101,db2:7101,db3:7101",
            _ => "",
        };
        let variable = variable_of(key);
        Self::new(format!("{key} is not set: set {variable}, or `{key}` in the settings{expected}"))
    }
}

impl fmt::Display for SettingsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl fmt::Debug for SettingsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for SettingsError {}

/// The place where a setting was written.
#[derive(Clone)]
pub(super) enum Origin {
    /// A line of TOML, in a file or in a string.
    Line(Option<PathBuf>, usize),
    /// An environment variable.
    Variable(String),
    /// A table that the application deserialized.
    Table,
}

impl Origin {
    pub(super) fn error(&self, message: impl fmt::Display) -> SettingsError {
        SettingsError::new(match self {
            Self::Line(Some(path), line) => format!("{}:{line}: {message}", escaped_path(path)),
            Self::Line(None, line) => format!("line {line}: {message}"),
            Self::Variable(name) => format!("{name}: {message}"),
            Self::Table => message.to_string(),
        })
    }

    /// Returns the directory to which paths written here are relative.
    pub(super) fn base(&self) -> &Path {
        match self {
            Self::Line(Some(path), _) => path.parent().unwrap_or(Path::new("")),
            Self::Line(None, _) | Self::Variable(_) | Self::Table => Path::new(""),
        }
    }
}

/// Quotes a value, unless it is long enough to be a misplaced secret.
pub(super) fn quoted(text: &str) -> String {
    match text.chars().count() {
        0..CHARACTERS_MIN => format!("{text:?}"),
        count => format!("a text of {count} characters"),
    }
}

/// Returns an unknown name for a message, unless it looks more like a secret than like words.
pub(super) fn shown_name(name: &str) -> String {
    if name.len() < CHARACTERS_MIN || name.split(['_', '.']).all(is_word) {
        escaped(name)
    } else {
        format!("({} characters, not shown)", name.chars().count())
    }
}

fn is_word(text: &str) -> bool {
    text.len() < 16 && text.bytes().all(|byte| byte.is_ascii_alphabetic())
}

pub(super) fn escaped_path(path: &Path) -> String {
    escaped(&path.to_string_lossy())
}

/// Escapes control characters, so that a message stays on one line.
fn escaped(text: &str) -> String {
    let escape = |c: char| if c.is_control() { c.escape_debug().to_string() } else { c.into() };
    text.chars().map(escape).collect()
}
