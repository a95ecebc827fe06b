//! The manifest, which completes a backup: a line with a version and a digest, then JSON.

use core::time::Duration;
use std::collections::BTreeMap;
use std::io;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use paxos_core::ids::GroupId;
use ring::digest::{Context, Digest, SHA256, digest};
use serde::{Deserialize, Serialize};

use super::backend::{Object, offload};
use super::error::failed;
use super::id::{MANIFEST, is_plain_name};
use super::store::Store;
use super::{ArchiveError, BackupId};

const MANIFEST_BYTES_MAX: u64 = 64 << 20;
/// The end of the year 9999, after which a time cannot be printed.
const TAKEN_MILLIS_MAX: u64 = 253_402_300_799_999;
const MAGIC: &str = "paxos-backup";
const VERSION: u32 = 1;

/// The description of a backup.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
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
    /// The groups whose state machine has a state directory. Release 0.1.3 listed none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub on_disk: Vec<GroupId>,
    /// The clusters that this one has replaced, which a restored one replaces too.
    #[serde(default, skip_serializing_if = "serde_json::Value::is_null")]
    pub lineage: serde_json::Value,
    /// Its place in its cluster's history. Release 0.1.3 wrote none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<Position>,
    /// When its last file was written, in milliseconds since 1970 by the clock of the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub taken_millis: Option<u64>,
    /// Whether an operator took it, so that retention leaves it alone.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub(crate) is_manual: bool,
    #[serde(default, skip_serializing_if = "Levels::is_empty")]
    pub(crate) levels: Levels,
}

/// The levels of a backup's data, each by what it applies to.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Levels(BTreeMap<String, u32>);

impl Levels {
    pub(crate) fn add_library(&mut self, level: u16) {
        self.add("library".to_owned(), level.into());
    }

    /// Adds the machine level of a created group. The highest of each kind counts.
    pub(crate) fn add_kind(&mut self, kind: &str, level: u32) {
        self.add(format!("kind {kind}"), level);
    }

    fn add(&mut self, name: String, level: u32) {
        let highest = self.0.entry(name).or_default();
        *highest = level.max(*highest);
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a level was raised between this backup and a later one.
    pub(super) fn is_below(&self, later: &Self) -> bool {
        self.0.iter().any(|(name, level)| later.0.get(name) > Some(level))
    }
}

/// Orders the backups of one cluster without a clock.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct Position {
    /// The slot that group 0 had reached, or the highest of an earlier backup in the destination.
    pub slot: u64,
    /// Orders the backups of one slot.
    pub sequence: u64,
    /// The names of earlier backups whose own position is unknown.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<String>,
}

/// One file of a backup.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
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

    /// Returns its position. For a main group alone, release 0.1.3 has the slot in the layout.
    pub(super) fn known_position(&self) -> Option<Position> {
        let layout = &self.layout;
        let is_only_main = layout["has_main"] == true
            && self.files.len() == 1
            && layout["retired"].as_array().is_some_and(Vec::is_empty);
        let slot = layout["position"].as_u64().filter(|_| is_only_main);
        self.position.clone().or_else(|| Some(Position { slot: slot?, ..Position::default() }))
    }

    /// Returns its levels, with that of group 0.
    pub(super) fn known_levels(&self) -> Levels {
        let mut levels = self.levels.clone();
        // Release 0.1.8 recorded none for the created groups, so any may have been raised since.
        if levels.is_empty() {
            let groups = self.layout["groups"].as_array().into_iter().flatten();
            for kind in groups.filter_map(|spec| spec["kind"].as_str()) {
                levels.add_kind(kind, 0);
            }
        }
        if let Some(level) = self.layout["level"].as_u64().and_then(|level| level.try_into().ok()) {
            levels.add("group 0".to_owned(), level);
        }
        levels
    }

    pub(super) fn taken(&self) -> Option<SystemTime> {
        Some(UNIX_EPOCH + Duration::from_millis(self.taken_millis?.min(TAKEN_MILLIS_MAX)))
    }

    /// Checks that all its files are among `objects`, which are ordered by key.
    pub(super) fn check_files(
        &self,
        store: &Store,
        prefix: &str,
        objects: &[Object],
    ) -> Result<(), ArchiveError> {
        for file in &self.files {
            let key = format!("{prefix}{}", file.name);
            let found = objects.binary_search_by(|object| object.key.cmp(&key));
            if !found.is_ok_and(|index| objects[index].bytes == file.bytes) {
                return Err(ArchiveError::damaged(
                    store.url_at(&key),
                    "it is missing or incomplete",
                ));
            }
        }
        Ok(())
    }

    pub(super) async fn write(&self, store: &Store, id: &BackupId) -> Result<(), ArchiveError> {
        let key = format!("{id}/{MANIFEST}");
        let text = self.encode(id);
        if text.len() as u64 > MANIFEST_BYTES_MAX {
            return Err(failed("write", &store.url_at(&key))(io::ErrorKind::FileTooLarge.into()));
        }
        store.put(&key, text.into()).await
    }

    pub(super) async fn read(
        store: &Store,
        prefix: &str,
    ) -> Result<(BackupId, Self), ArchiveError> {
        let key = format!("{prefix}{MANIFEST}");
        let url = store.url_at(&key);
        let size = store.size(&key).await?;
        if size > MANIFEST_BYTES_MAX {
            return Err(failed("read", &url)(io::ErrorKind::FileTooLarge.into()));
        }

        let mut bytes = Vec::new();
        while (bytes.len() as u64) < size {
            let piece = store.read(&key, bytes.len() as u64..size).await?;
            bytes.extend_from_slice(&piece);
        }
        Self::decode(&bytes, &url)
    }

    fn encode(&self, id: &BackupId) -> String {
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

/// Adds bytes to a digest, off the caller's runtime unless they are few. Cancel safe.
pub(super) async fn hash(digest: &mut Context, bytes: Bytes) -> io::Result<()> {
    const INLINE_BYTES_MAX: usize = 16 << 10;
    if bytes.len() <= INLINE_BYTES_MAX {
        digest.update(&bytes);
        return Ok(());
    }

    let mut updated = digest.clone();
    let hashing = offload(move || {
        updated.update(&bytes);
        Ok(updated)
    });
    *digest = hashing.await?;
    Ok(())
}

pub(super) fn hex(digest: Digest) -> String {
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}
