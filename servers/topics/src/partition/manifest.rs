//! The manifest, which says what a partition's files held at one slot.
//!
//! Every byte and every file name is durable before a manifest refers to it.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use paxos::storage::atomic::{Access, Fsync, write_atomically};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::checksum;
use super::files::{Directory, damage, is_loss};
use super::log::{Layout, Log};
use super::producers::Producers;
use crate::timeline::Timelines;

const VERSION: u8 = 1;
const NAME: &str = "manifest";
const TEMPORARY_NAME: &str = "manifest.new";

/// A partition without its records. It is equal on all replicas at the same slot.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct State {
    pub(super) layout: Layout,
    pub(super) producers: Producers,
    pub(super) timelines: Timelines,
    pub(super) clock: u64,
    pub(super) records_hash: u128,
}

#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct Manifest {
    pub(super) slot: u64,
    pub(super) generation: u64,
    pub(super) state: State,
}

impl Manifest {
    /// Reads the manifest, or creates that of an empty partition.
    pub(super) fn load(directory: &Arc<Directory>) -> io::Result<Self> {
        let path = path(directory);
        directory.path.require(&path);
        match fs::read(&path) {
            Ok(bytes) => {
                // The last process may have died between renaming it and syncing the directory.
                directory.sync()?;
                directory.manifest.lock().clone_from(&bytes);
                decode(&bytes, &path)
            }
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            Err(error) if !directory.segment_paths()?.is_empty() => Err(damage(&path, error)),
            Err(_) => Self::default().replace(directory).map(|()| Self::default()),
        }
    }

    /// Makes `log` durable, and then this manifest of it.
    pub(super) fn store(&self, log: &Log) -> io::Result<()> {
        let has_new_files = log.segments().any(|segment| segment.file.synced_bytes() == 0);
        for segment in log.segments() {
            segment.file.sync(segment.file_bytes())?;
        }
        if has_new_files {
            log.directory.sync()?;
        }

        log.directory.change(|| {
            self.replace(&log.directory)?;

            let files = log.segments().map(|segment| (&*segment.file.path, segment.file_bytes()));
            log.directory.path.record_checksums(files);
            Ok(())
        })
    }

    fn replace(&self, directory: &Directory) -> io::Result<()> {
        let mut bytes = directory.manifest.lock();
        *bytes = encode(self);
        write(directory, &bytes)
    }
}

pub(super) fn path(directory: &Directory) -> PathBuf {
    directory.path.join(NAME)
}

fn write(directory: &Directory, bytes: &[u8]) -> io::Result<()> {
    let path = path(directory);
    let temporary = directory.path.join(TEMPORARY_NAME);
    write_atomically(&path, &temporary, &[bytes], Access::Mode(0o666), Fsync::FileAndDirectory)
}

/// Returns whether the file still has the bytes that were last written to it.
pub(super) fn is_intact(directory: &Directory) -> io::Result<bool> {
    let expected = directory.manifest.lock();
    match fs::read(path(directory)) {
        Err(error) if is_loss(&error) => Ok(false),
        found => Ok(found? == *expected),
    }
}

/// Writes those bytes again.
pub(super) fn repair(directory: &Directory) -> io::Result<()> {
    directory.change(|| write(directory, &directory.manifest.lock()))
}

/// Removes all that was written after the manifest from which `log` was made. Reads no records.
pub(super) fn discard_unlisted(log: &Log) -> io::Result<()> {
    let mut unlisted = BTreeSet::from_iter(log.directory.segment_paths()?);
    for segment in log.segments() {
        segment.file.recover(segment.file_bytes())?;
        unlisted.remove(&segment.file.path);
    }
    unlisted.into_iter().try_for_each(fs::remove_file)
}

/// Encodes a manifest or a state, between a version and a checksum.
pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    postcard::to_extend(value, &mut bytes).expect("a vector has room");
    checksum::append(bytes)
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8], source: &Path) -> io::Result<T> {
    match checksum::strip(bytes) {
        Some([VERSION, body @ ..]) => {
            postcard::from_bytes(body).map_err(|error| damage(source, error))
        }
        Some([version, ..]) => Err(io::Error::new(
            ErrorKind::Unsupported,
            format!("{} has format version {version}; run a newer release", source.display()),
        )),
        _ => Err(damage(source, "it does not match its checksum")),
    }
}
