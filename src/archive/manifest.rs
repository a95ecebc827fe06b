//! The manifest, which completes a backup: a line with a version and a digest, then JSON.

use ring::digest::{Digest, SHA256, digest};
use serde::{Deserialize, Serialize};

use super::id::is_plain_name;
use super::{ArchiveError, BackupId};

pub(super) const MANIFEST: &str = "MANIFEST";
pub(super) const MANIFEST_BYTES_MAX: u64 = 64 << 20;
const MAGIC: &str = "paxos-backup";
const VERSION: u32 = 1;

/// The description of a backup.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Manifest {
    /// The application that wrote the data.
    pub application: Option<String>,
    /// The name of the cluster.
    pub cluster_name: Option<String>,
    /// The codec of commands and snapshots.
    pub codec: String,
    /// The other files of the backup.
    pub files: Vec<FileEntry>,
    /// The groups that a restore creates from those files.
    pub layout: serde_json::Value,
    /// The clusters that this one has replaced, which a restored one replaces too.
    #[serde(default, skip_serializing_if = "serde_json::Value::is_null")]
    pub lineage: serde_json::Value,
}

/// One file of a backup.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct FileEntry {
    /// Its name: letters, digits, `.`, `_` and `-`.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// Its SHA-256 digest, in hexadecimal.
    pub sha256: String,
}

#[derive(Deserialize, Serialize)]
struct Body {
    id: BackupId,
    #[serde(flatten)]
    manifest: Manifest,
}

impl Manifest {
    /// Returns the total size of the files.
    pub fn bytes(&self) -> u64 {
        self.files.iter().fold(0, |total, file| total.saturating_add(file.bytes))
    }

    /// Returns a digest of the contents of all files.
    pub(crate) fn files_digest(&self) -> String {
        let digests: String = self.files.iter().map(|file| file.sha256.as_str()).collect();
        hex(digest(&SHA256, digests.as_bytes()))
    }

    pub(super) fn encode(&self, id: &BackupId) -> String {
        let body = Body { id: id.clone(), manifest: self.clone() };
        let body = serde_json::to_string(&body).expect("all keys are strings") + "\n";
        format!("{MAGIC} {VERSION} {}\n{body}", hex(digest(&SHA256, body.as_bytes())))
    }

    pub(super) fn decode(bytes: &[u8], url: &str) -> Result<(BackupId, Self), ArchiveError> {
        let damaged = |reason: &str| ArchiveError::damaged(url, reason);
        let text = str::from_utf8(bytes).unwrap_or_default();
        let (header, body) = text.split_once('\n').unwrap_or_default();
        let [MAGIC, version, sha256] = header.splitn(3, ' ').collect::<Vec<_>>()[..] else {
            return Err(damaged("it is not a manifest"));
        };

        let version: u32 = version.parse().map_err(|_| damaged("it has no version"))?;
        if version != VERSION {
            return Err(ArchiveError::Invalid(format!(
                "{url} has version {version}, but this release reads version {VERSION}: use the \
                 release that wrote it"
            )));
        }
        if sha256 != hex(digest(&SHA256, body.as_bytes())) {
            return Err(damaged("its digest does not match"));
        }

        let Body { id, manifest } =
            serde_json::from_str(body).map_err(|error| damaged(&error.to_string()))?;
        if !manifest.files.iter().all(|file| is_file_name(&file.name)) {
            return Err(damaged("it lists an invalid file name"));
        }
        Ok((id, manifest))
    }
}

pub(super) fn is_file_name(name: &str) -> bool {
    is_plain_name(name) && !name.eq_ignore_ascii_case(MANIFEST)
}

pub(super) fn hex(digest: Digest) -> String {
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}
