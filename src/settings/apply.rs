//! Applies the entries of one source, such as a file or the environment, to settings.

use core::fmt;
use std::path::{Path, PathBuf};

use paxos_core::config::Config;
use paxos_transport_quic::Limits;

use super::error::{Origin, shown_name};
use super::keys::{self, Field, Key, Kind};
use super::value::Value;
use super::{Credentials, Secret, Settings, SettingsError, address, file, literal};
use crate::types::options::timeouts::{Fixed, WAN_REQUEST_TIMEOUT};

/// A known key with its value.
pub(super) struct Entry {
    pub(super) key: &'static Key,
    pub(super) value: Value,
    pub(super) origin: Origin,
}

impl Entry {
    /// Looks up a key by its name in a file.
    pub(super) fn named(name: &str, value: Value, origin: Origin) -> Result<Self, SettingsError> {
        if let Some(key) = keys::find(name) {
            return Ok(Self { key, value, origin });
        }
        if keys::is_table(name) {
            return Err(origin.error(format!("{name} must be a table, as in [{name}]")));
        }

        let hint = match keys::closest(name) {
            Some(key) if name.contains('.') && !key.contains('.') => {
                format!("did you mean `{key}`, above the first table?")
            }
            Some(key) => format!("did you mean `{key}`?"),
            None => "docs/settings.md lists the keys".to_owned(),
        };
        Err(origin.error(format!("unknown key `{}`; {hint}", shown_name(name))))
    }

    /// Returns the key's name in the entry's source.
    fn name(&self) -> &str {
        if let Origin::Variable(name) = &self.origin { name } else { self.key.name }
    }

    /// Returns the key's table, or the key itself if it is in none.
    fn way(&self) -> &'static str {
        self.key.name.split_once('.').map_or(self.key.name, |(table, _)| table)
    }

    /// Returns whether a line of an env file has probably passed its comment on. In TOML and in code,
    /// quotes show where a value ends, and the name of a file that exists is right too.
    fn has_comment(&self) -> bool {
        let is_comment = |text| literal::has_comment(text) && !paxos_env::fs::is_present(text);
        matches!(self.origin, Origin::Variable(_)) && self.value.text().is_some_and(is_comment)
    }

    fn error(&self, why: &str) -> SettingsError {
        match self.origin {
            Origin::Variable(_) => self.origin.error(why),
            Origin::Line(..) | Origin::Table => {
                self.origin.error(format!("{}: {why}", self.name()))
            }
        }
    }
}

/// The tunables that a source has set: each one's key, value and origin.
#[derive(Clone, Default)]
pub(crate) struct Origins(Vec<(&'static str, String, Origin)>);

impl fmt::Debug for Origins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

impl Settings {
    /// Overrides these settings with the entries of one source.
    pub(super) fn apply(mut self, entries: Vec<Entry>) -> Result<Self, SettingsError> {
        check_alternatives(&entries)?;
        self.check_same_kind(&entries)?;
        for entry in entries {
            let has_comment = entry.has_comment();
            let hint = if has_comment { "; a comment after a value is part of it" } else { "" };
            self.set(&entry).map_err(|why| entry.error(&format!("{why}{hint}")))?;

            self.commented.retain(|name| *name != entry.key.name);
            // The paths are checked whatever their source. A previous secret must stay as it was.
            if has_comment && !["dir", "admin", "previous_secret"].contains(&entry.key.name) {
                self.commented.push(entry.key.name);
            }
        }
        Ok(self)
    }

    /// Refuses a source that has a secret where an earlier one has certificates, or the reverse. A
    /// forgotten variable would otherwise decide who is admitted.
    fn check_same_kind(&self, entries: &[Entry]) -> Result<(), SettingsError> {
        let (earlier, rivals) = match self.credentials {
            None => return Ok(()),
            Some(Credentials::Secret(_)) => ("a secret", &["tls"][..]),
            Some(Credentials::Certificates { .. }) => {
                ("certificates", &["secret", "secret_file"][..])
            }
        };

        let rival = entries.iter().find(|entry| rivals.contains(&entry.way()));
        rival.map_or(Ok(()), |entry| {
            Err(entry.error(&format!(
                "the program or a settings file already gives {earlier}; keep either the secret or \
                 the `tls` keys"
            )))
        })
    }

    /// Returns a tunable's current value, or `None` for any other key.
    pub(super) fn tunable(&self, key: &Key) -> Option<String> {
        let Kind::Tunable(field) = key.kind else { return None };
        Some(field(&mut self.clone()).text())
    }

    /// Returns the place where a tunable was set, unless code has changed it since.
    pub(super) fn origin(&self, key: &Key) -> Option<&Origin> {
        let (_, value, origin) = self.origins.0.iter().rfind(|(name, ..)| *name == key.name)?;
        (self.tunable(key).as_ref() == Some(value)).then_some(origin)
    }

    /// Returns the timeouts that a source has set, even to their default.
    pub(crate) fn fixed_timeouts(&self) -> Fixed {
        let is_set = |name| keys::find(name).is_some_and(|key| self.origin(key).is_some());
        Fixed {
            election_timeout: is_set("election_timeout"),
            election_jitter: is_set("election_jitter"),
            disk_stall: is_set("disk_stall"),
            retransmit_interval: is_set("retransmit_interval"),
            fetch_timeout: is_set("fetch_timeout"),
            quorum_read_timeout: is_set("quorum_read_timeout"),
            request_timeout: is_set("request_timeout"),
        }
    }

    fn set(&mut self, Entry { key, value, origin }: &Entry) -> Result<(), String> {
        let base = origin.base();
        match key.kind {
            Kind::Dir => self.dir = Some(value.path(base)?),
            Kind::Peers => {
                self.peers = value.addresses()?;
                address::check_peers(&self.peers)?;
            }
            Kind::Secret => self.credentials = Some(secret(value)?.into()),
            Kind::SecretFile => self.credentials = Some(secret_file(value, base)?.into()),
            Kind::PreviousSecret => self.previous_secret = Some(secret(value)?),
            Kind::PreviousSecretFile => self.previous_secret = Some(secret_file(value, base)?),
            Kind::Authority => self.set_tls_path(0, value.path(base)?),
            Kind::Certificate => self.set_tls_path(1, value.path(base)?),
            Kind::PrivateKey => self.set_tls_path(2, value.path(base)?),
            Kind::MemberNames => self.member_names = names(value)?,
            Kind::ClientNames => self.client_names = names(value)?,
            Kind::Listen => {
                address::parse(self.listen.insert(value.address()?))?;
            }
            Kind::Advertise => {
                address::reachable(self.advertise.insert(value.address()?))?;
            }
            Kind::Transport => self.transport = value.carriers()?,
            Kind::ClusterName => self.cluster_name = Some(value.name()?),
            Kind::Zone => self.zone = Some(value.name()?),
            Kind::Application => self.application = Some(value.name()?),
            Kind::Codec => self.codec = value.codec()?,
            Kind::DropFields => self.drop_fields = value.field_names()?,
            Kind::Admin => self.admin = value.admin(base)?,
            Kind::Preset => self.set_preset(value.is_wan()?)?,
            Kind::Custom(set) => set(self, value, base)?,
            Kind::Tunable(field) => {
                set_field(field(self), value)?;
                let text = field(self).text();
                self.origins.0.push((key.name, text, origin.clone()));
            }
        }
        Ok(())
    }

    /// Sets the authority (0), certificate (1) or key (2). The others stay empty until they are
    /// set, possibly by a later source.
    fn set_tls_path(&mut self, index: usize, path: PathBuf) {
        let mut paths = match self.credentials.take() {
            Some(Credentials::Certificates { authority, certificate, key }) => {
                [authority, certificate, key]
            }
            Some(Credentials::Secret(_)) | None => Default::default(),
        };
        paths[index] = path;

        let [authority, certificate, key] = paths;
        self.credentials = Some(Credentials::Certificates { authority, certificate, key });
    }

    /// Changes the defaults. A tunable that a source or code has set keeps its value.
    fn set_preset(&mut self, is_wan: bool) -> Result<(), String> {
        let lan = Self::default();
        let mut wan = Self { config: Config::wan(), network: Limits::wan(), ..Self::default() };
        wan.node.request_timeout = WAN_REQUEST_TIMEOUT;

        let (old, mut new) = if is_wan { (lan, wan) } else { (wan, lan) };
        for key in keys::all() {
            if let Kind::Tunable(field) = key.kind
                && self.origin(key).is_none()
                && self.tunable(key) == old.tunable(key)
            {
                set_field(field(self), &Value::Text(field(&mut new).text()))?;
            }
        }
        Ok(())
    }
}

fn set_field(field: Field<'_>, value: &Value) -> Result<(), String> {
    match field {
        Field::Time(field) => *field = value.duration()?,
        Field::OptionalTime(field) if value.is_one_of(&["off"]) => *field = None,
        Field::OptionalTime(field) => *field = Some(value.duration()?),
        Field::Size(field) => field.set(value.size(field.limit())?),
        Field::Count(field) => field.set(value.count(field.limit())?),
        Field::Flag(field) => *field = value.flag()?,
    }
    Ok(())
}

/// Refuses a source that gives the credentials, or the previous secret, in two ways.
fn check_alternatives(entries: &[Entry]) -> Result<(), SettingsError> {
    for ways in
        [&["secret", "secret_file", "tls"][..], &["previous_secret", "previous_secret_file"]]
    {
        let mut given =
            ways.iter().filter_map(|way| entries.iter().find(|entry| entry.way() == *way));
        if let (Some(first), Some(second)) = (given.next(), given.next()) {
            return Err(second.error(&format!("{} is also set; remove one of them", first.name())));
        }
    }
    Ok(())
}

/// Converts an allow-list. An empty one is refused, because it would allow every name.
fn names(value: &Value) -> Result<Vec<String>, String> {
    let names = value.addresses().ok().filter(|names| !names.is_empty());
    let names = names.ok_or("expected a list of at least one DNS name or IP address")?;
    address::check_names(&names).map(|()| names)
}

fn secret(value: &Value) -> Result<Secret, String> {
    parse_secret(value.text().ok_or("expected a string in quotes")?)
}

fn secret_file(value: &Value, base: &Path) -> Result<Secret, String> {
    let text = file::read(&value.path(base)?).map_err(|why| {
        format!(
            "cannot read the file: {why}. This setting takes a path, which is not shown in case \
             it is the secret itself"
        )
    })?;
    parse_secret(&text)
}

fn parse_secret(text: &str) -> Result<Secret, String> {
    text.parse().map_err(|error: SettingsError| error.to_string())
}
