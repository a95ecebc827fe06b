//! The names of backups and of their files.

use core::fmt;
use std::time::UNIX_EPOCH;

use paxos_core::ids::ClusterId;
use serde::{Deserialize, Serialize};

use super::ArchiveError;

pub(super) const MANIFEST: &str = "MANIFEST";
/// The form of a backup's name, in which 0 stands for a hexadecimal digit.
const NAME_PATTERN: &str = "00000000T000000.000Z-0000000000000000";
const FILE_NAME_BYTES_MAX: usize = 100;

/// Identifies one backup. Its text, `CLUSTER/TIME-RANDOM`, is its path in a destination.
#[derive(Clone, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(into = "String", try_from = "String")]
#[doc(hidden)]
pub struct BackupId {
    cluster: ClusterId,
    name: String,
}

impl BackupId {
    /// Returns an unused id for a backup that starts now.
    pub fn new(cluster: ClusterId) -> Self {
        let time = humantime::format_rfc3339_millis(paxos_env::time::system_now().max(UNIX_EPOCH));
        let time = time.to_string().replace(['-', ':'], "");
        let random = paxos_env::random::next_u64();
        Self { cluster, name: format!("{time}-{random:016x}") }
    }

    /// Returns the cluster that was backed up.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the start of its keys.
    pub(crate) fn prefix(&self) -> String {
        format!("{self}/")
    }
}

impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.cluster, self.name)
    }
}

impl From<BackupId> for String {
    fn from(id: BackupId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for BackupId {
    type Error = ArchiveError;

    fn try_from(text: String) -> Result<Self, ArchiveError> {
        let invalid = || ArchiveError::Invalid("a backup's id is CLUSTER/TIME-RANDOM".to_owned());
        let parts = text.split_once('/').filter(|(_, name)| is_backup_name(name));
        let (cluster, name) = parts.ok_or_else(invalid)?;
        Ok(Self { cluster: parse_cluster(cluster).ok_or_else(invalid)?, name: name.to_owned() })
    }
}

/// Returns the prefix of the backup that a key belongs to, or `None` for another program's object.
pub(super) fn backup_prefix(key: &str) -> Option<&str> {
    let file = match key.split('/').collect::<Vec<_>>()[..] {
        [file] => file,
        [name, file] if is_backup_name(name) => file,
        [cluster, name, file] if is_backup_name(name) && parse_cluster(cluster).is_some() => file,
        _ => return None,
    };

    // In a directory, an unfinished file is `NAME.ID~`.
    let unfinished = file.strip_suffix('~').and_then(|file| file.rsplit_once('.'));
    key.strip_suffix(file).filter(|_| is_plain_name(unfinished.map_or(file, |(name, _)| name)))
}

pub(super) fn parse_cluster(text: &str) -> Option<ClusterId> {
    let cluster = ClusterId::new(u128::from_str_radix(text, 16).ok()?);
    (cluster.to_string() == text).then_some(cluster)
}

pub(super) fn is_backup_name(text: &str) -> bool {
    let fits = |(byte, pattern): (u8, u8)| {
        byte == pattern || (pattern == b'0' && byte.is_ascii_hexdigit())
    };
    text.len() == NAME_PATTERN.len() && text.bytes().zip(NAME_PATTERN.bytes()).all(fits)
}

/// Returns whether a name is safe as one segment of a path or a URL.
pub(super) fn is_plain_name(name: &str) -> bool {
    name.len() <= FILE_NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}
