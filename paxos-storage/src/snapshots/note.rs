//! The file that holds a group's note: a few bytes that the node keeps beside its snapshots.
//!
//! The file is replaced atomically. Its contents, checksum included, are the node's concern.

use std::io;
use std::path::Path;

use bytes::Bytes;
use paxos_core::ids::GroupId;
use paxos_core::port::{NOTE_BYTES_MAX, StorageError};

use crate::error::failed;
use crate::fs::{FileSystem, OpenExt as _, read_up_to, sync, write_all};

/// Returns the names of a group's note and of its unfinished replacement.
pub(super) fn names(group: GroupId) -> [String; 2] {
    ["note", "note.new"].map(|suffix| format!("{:016x}.{suffix}", group.number()))
}

/// Returns the group that a file belongs to, if it is one of [`names`].
pub(super) fn group_of(name: &str) -> Option<GroupId> {
    let group = GroupId::new(u64::from_str_radix(name.get(..16)?, 16).ok()?);
    names(group).iter().any(|own| own == name).then_some(group)
}

pub(super) fn load(
    fs: &impl FileSystem,
    dir: &Path,
    group: GroupId,
) -> Result<Option<Bytes>, StorageError> {
    let [path, _] = names(group).map(|name| dir.join(name));
    if !fs.exists(&path).map_err(failed("cannot access", &path))? {
        return Ok(None);
    }
    let file = fs.open_file(&path).map_err(failed("cannot open", &path))?;
    let note = read_up_to(&file, 0, NOTE_BYTES_MAX).map_err(failed("cannot read", &path))?;
    Ok(Some(note.into()))
}

pub(super) fn save(
    fs: &impl FileSystem,
    dir: &Path,
    group: GroupId,
    note: &[u8],
    rename: impl FnOnce(&Path, &Path) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let [path, temporary] = names(group).map(|name| dir.join(name));
    match fs.remove(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(failed("cannot remove", &temporary)(error));
        }
        Ok(()) | Err(_) => {}
    }

    let mut file = fs.create_file(&temporary).map_err(failed("cannot create", &temporary))?;
    write_all(&mut file, note, 0).map_err(failed("cannot write", &temporary))?;
    sync(&mut file).map_err(failed("cannot sync", &temporary))?;
    drop(file);
    rename(&temporary, &path)?;
    fs.sync_dir(dir).map_err(failed("cannot sync", dir))
}
