//! Tests of settings through their public API.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod errors;
mod literals;
mod reference;
mod secrets;
mod sources;

use std::path::{Path, PathBuf};

use super::{Settings, SettingsError};

const SECRET: &str = "c1f09b7e42d8a6350e97fb2418cd63a5b08e2f71d94c6a3b5e07f18d92c4ab63";

fn vars(variables: &[(&str, &str)]) -> Result<Settings, SettingsError> {
    Settings::default().with_vars(variables.iter().copied())
}

fn write(dir: &Path, name: &str, bytes: impl AsRef<[u8]>) -> PathBuf {
    let path = dir.join(name);
    std::fs::write(&path, bytes).unwrap();
    path
}

/// Returns the message of the error from reading or checking settings.
#[track_caller]
fn message(settings: Result<Settings, SettingsError>) -> String {
    let error = settings.and_then(|settings| settings.check()).unwrap_err();
    assert_eq!(format!("{error:?}"), error.to_string());
    assert!(!error.to_string().contains(char::is_control), "{error}");
    error.to_string()
}
