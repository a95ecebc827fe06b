//! The keys of the `backup` table, and their check.

use core::time::Duration;
use std::ffi::OsString;
use std::path::{Path, PathBuf, absolute};

use super::keys::{Field, Key, Kind};
use super::value::Value;
use super::{Settings, SettingsError, file, literal};
use crate::operations::backup_store::{BackupOptions, Destination, SecretText};

const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Declares the key of an optional text.
macro_rules! text_key {
    ($field:ident) => {
        Key {
            name: concat!("backup.", stringify!($field)),
            kind: Kind::Custom(|all, value, _| {
                all.backup.$field = Some(value.text().ok_or("expected a string in quotes")?.into());
                Ok(())
            }),
        }
    };
}

pub(super) const KEYS: &[Key] = &[
    text_key!(url),
    Key {
        name: "backup.interval",
        kind: Kind::Tunable(|all| Field::OptionalTime(&mut all.backup.interval)),
    },
    Key { name: "backup.keep", kind: Kind::Tunable(|all| Field::Count(&mut all.backup.keep)) },
    Key {
        name: "backup.keep_daily",
        kind: Kind::Tunable(|all| Field::Count(&mut all.backup.keep_daily)),
    },
    Key {
        name: "backup.keep_weekly",
        kind: Kind::Tunable(|all| Field::Count(&mut all.backup.keep_weekly)),
    },
    Key {
        name: "backup.verify_interval",
        kind: Kind::Tunable(|all| Field::OptionalTime(&mut all.backup.verify_interval)),
    },
    Key {
        name: "backup.restore_retry",
        kind: Kind::Tunable(|all| Field::Time(&mut all.backup.restore_retry)),
    },
    text_key!(endpoint),
    Key {
        name: "backup.virtual_hosted",
        kind: Kind::Tunable(|all| Field::Flag(&mut all.backup.virtual_hosted)),
    },
    Key { name: "backup.ca_file", kind: Kind::Custom(set_ca_file) },
    text_key!(region),
    Key { name: "backup.access_key_id", kind: Kind::Custom(set_access_key_id) },
    Key { name: "backup.access_key_id_file", kind: Kind::Custom(read_access_key_id) },
    text_key!(secret_access_key),
    Key { name: "backup.secret_access_key_file", kind: Kind::Custom(read_secret_access_key) },
    text_key!(session_token),
    Key { name: "backup.session_token_file", kind: Kind::Custom(read_session_token) },
    Key {
        name: "backup.instance_credentials",
        kind: Kind::Tunable(|all| Field::Flag(&mut all.backup.instance_credentials)),
    },
    text_key!(encryption),
    text_key!(kms_key_id),
];

fn set_ca_file(all: &mut Settings, value: &Value, base: &Path) -> Result<(), String> {
    all.backup.ca_file = Some(value.path(base)?);
    Ok(())
}

fn set_access_key_id(all: &mut Settings, value: &Value, _: &Path) -> Result<(), String> {
    all.backup.access_key_id = Some(value.text().ok_or("expected a string in quotes")?.into());
    all.backup.access_key_id_file = None;
    Ok(())
}

fn read_access_key_id(all: &mut Settings, value: &Value, base: &Path) -> Result<(), String> {
    let (path, text) = read_file(value, base)?;
    all.backup.access_key_id = Some(text.trim().to_owned());
    all.backup.access_key_id_file = Some(path);
    Ok(())
}

fn read_secret_access_key(all: &mut Settings, value: &Value, base: &Path) -> Result<(), String> {
    let (path, text) = read_file(value, base)?;
    all.backup.secret_access_key = Some(SecretText::from(text).reloaded_from(path));
    Ok(())
}

fn read_session_token(all: &mut Settings, value: &Value, base: &Path) -> Result<(), String> {
    let (path, text) = read_file(value, base)?;
    all.backup.session_token = Some(SecretText::from(text).reloaded_from(path));
    Ok(())
}

fn read_file(value: &Value, base: &Path) -> Result<(PathBuf, String), String> {
    let path = value.path(base)?;
    let text = file::read(&path).map_err(|why| format!("cannot read the file: {why}"))?;
    Ok((path, text))
}

impl Settings {
    /// Reads only the `backup` table from the environment and from the file that `PAXOS_CONFIG`
    /// names, for a tool that runs no node.
    pub fn backup_from_env() -> Result<BackupOptions, SettingsError> {
        let is_wanted = |name: &str| {
            name == "PAXOS_CONFIG" || name.starts_with("PAXOS_BACKUP_") || name.starts_with("AWS_")
        };
        let variables: Vec<_> =
            std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_wanted)).collect();

        let (mut from_file, from_variables) = super::env::entries(variables.iter().cloned())?;
        from_file.retain(|entry| entry.key.name.starts_with("backup."));
        let settings = Self::default().apply(from_file)?.apply(from_variables)?;
        Ok(settings.with_aws_defaults(&variables).backup)
    }

    /// Takes what the `backup` table leaves unset from the variables that other S3 clients read.
    pub(super) fn with_aws_defaults(mut self, variables: &[(OsString, OsString)]) -> Self {
        let read = |wanted: &str| {
            let (_, value) = variables.iter().find(|(name, _)| name == wanted)?;
            Some(value.to_str()?.trim().to_owned()).filter(|value| !value.is_empty())
        };
        let backup = &mut self.backup;

        let endpoint = read("AWS_ENDPOINT_URL_S3").or_else(|| read("AWS_ENDPOINT_URL"));
        backup.endpoint = backup.endpoint.take().or(endpoint);
        let region = read("AWS_REGION").or_else(|| read("AWS_DEFAULT_REGION"));
        backup.region = backup.region.take().or(region);
        backup.ca_file = backup.ca_file.take().or_else(|| read("AWS_CA_BUNDLE").map(Into::into));

        // The parts of a key never come from two places.
        if backup.access_key_id.is_none() && backup.secret_access_key.is_none() {
            backup.access_key_id = read("AWS_ACCESS_KEY_ID");
            backup.secret_access_key = read("AWS_SECRET_ACCESS_KEY").map(Into::into);
            backup.session_token = read("AWS_SESSION_TOKEN").map(Into::into);
        }
        self
    }

    /// Returns the rule that the `backup` table breaks, if any.
    pub(super) fn check_backup(&self) -> Result<(), String> {
        let backup = &self.backup;
        if backup.keep == 0 {
            return Err("backup.keep must be above zero".to_owned());
        }
        for (name, interval) in
            [("interval", backup.interval), ("verify_interval", backup.verify_interval)]
        {
            if interval.is_some_and(|interval| interval < INTERVAL_MIN) {
                return Err(format!("backup.{name} must be off, or at least {INTERVAL_MIN:?}"));
            }
        }

        let Some(url) = &backup.url else {
            if backup.interval.is_some() && backup.interval != BackupOptions::default().interval {
                return Err("backup.interval needs backup.url, or no backup is taken".to_owned());
            }
            return Ok(());
        };
        if let Some(why) = literal::of_path(Path::new(url)) {
            return Err(format!("backup.url {why}"));
        }
        if !url.contains("://") && !Path::new(url).has_root() {
            return Err("backup.url must be s3://BUCKET/PREFIX or file:///DIRECTORY".to_owned());
        }

        let destination = Destination::open(url, backup).map_err(|error| error.to_string())?;
        let data_dir = self.dir.as_ref().and_then(|dir| absolute(dir).ok());
        if destination.dir().zip(data_dir).is_some_and(|(dir, data_dir)| dir.starts_with(data_dir))
        {
            return Err("backup.url must be outside the data directory".to_owned());
        }
        Ok(())
    }
}
