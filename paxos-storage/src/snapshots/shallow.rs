//! Writes shallow snapshots, whose few bytes are part of their manifest.
//!
//! A host writes many of them, so each takes two fsyncs, neither under the store's lock.

use std::path::Path;

use bytes::Bytes;
use paxos_core::port::StorageError;
use paxos_core::snapshot::{ImageHasher, SnapshotMeta};

use super::footer::Footer;
use super::manifest::{Manifest, Name, State};
use super::{Snapshots, StoreState, WriterId, no_snapshots};
use crate::error::failed;
use crate::fs::{FileSystem, OpenExt as _, sync, write_all};

impl<F: FileSystem> Snapshots<F> {
    pub(super) fn write_shallow(
        &self,
        meta: &SnapshotMeta,
        head: Bytes,
    ) -> Result<(), StorageError> {
        let mut kept = self.kept();
        kept.make_ready()?;
        let writer = kept.group(meta.group)?.identity(meta.group);
        let manifest = Manifest {
            owner: kept.owner,
            number: kept.number(),
            block_bytes: kept.block_bytes,
            meta: meta.clone(),
            head: Some(head),
        };
        let fs = kept.fs.clone();
        let dir = kept.dir.clone();
        drop(kept);

        let written = write_files(&fs, &dir, &manifest).and_then(|()| {
            let from = dir.join(manifest.name(State::Making).to_string());
            let to = dir.join(manifest.name(State::Finished).to_string());
            self.rename_for(writer, &from, &to)?;
            fs.sync_dir(&dir).map_err(failed("cannot sync", &dir))
        });

        let mut kept = self.kept();
        let written = written.and_then(|()| kept.check_identity(writer));
        if written.is_ok() {
            kept.take_shallow(manifest);
        } else {
            kept.suspect(meta.group, manifest.name(State::Making));
            kept.suspect(meta.group, manifest.name(State::Finished));
            kept.suspect(meta.group, Name::Image(manifest.number));
            // A failed cleanup is retried later.
            let _ = kept.clear();
        }
        written
    }

    /// Commits a file that was written without the lock, unless its replica was retired meanwhile.
    pub(super) fn rename_for(
        &self,
        writer: WriterId,
        from: &Path,
        to: &Path,
    ) -> Result<(), StorageError> {
        let kept = self.kept();
        kept.check_identity(writer)?;
        kept.fs.rename(from, to).map_err(failed("cannot rename a file to", to))
    }
}

impl<F: FileSystem> StoreState<F> {
    fn check_identity(&self, writer: WriterId) -> Result<(), StorageError> {
        let is_same = self.group(writer.group)?.identity(writer.group) == writer;
        if is_same { Ok(()) } else { Err(no_snapshots(writer.group, &self.dir)) }
    }

    /// Registers a durable shallow snapshot, and removes the earlier ones.
    fn take_shallow(&mut self, manifest: Manifest) {
        let Ok(group) = self.group_state(manifest.meta.group) else { return };
        group.has_state_on_disk = true;
        let is_replaced = |old: &mut Manifest| old.head.is_some() && old.at() < manifest.at();
        let replaced: Vec<_> = group.finished.extract_if(.., is_replaced).collect();

        for old in replaced {
            // It needs no other file, so it may reappear after a crash. The cleanup retries a failure.
            let _ = self.fs.remove(&self.path(old.name(State::Finished)));
        }
        self.take_finished(manifest);
    }
}

/// Writes and fsyncs the uncommitted manifest. Its copy only guards against later damage, and is
/// not fsynced.
fn write_files(fs: &impl FileSystem, dir: &Path, manifest: &Manifest) -> Result<(), StorageError> {
    let meta = &manifest.meta;
    let mut hasher = ImageHasher::new();
    hasher.update(manifest.head.as_deref().unwrap_or_default());
    let is_described = (hasher.len(), hasher.finish()) == (meta.bytes, meta.digest);
    let Some(bytes) = manifest.encode().filter(|_| is_described) else {
        let what = format!("the shallow snapshot of {} is invalid or too large", meta.slot);
        return Err(StorageError::Mismatch { what });
    };

    let write = |path: &Path, bytes: &[u8]| {
        let mut file = fs.create_file(path).map_err(failed("cannot create", path))?;
        write_all(&mut file, bytes, 0).map_err(failed("cannot write", path)).map(|()| file)
    };
    if fs.needs_parity() {
        let path = dir.join(Name::Image(manifest.number).to_string());
        write(&path, &Footer::default().encode(0, &bytes))?;
    }

    let path = dir.join(manifest.name(State::Making).to_string());
    sync(&mut write(&path, &bytes)?).map_err(failed("cannot sync", &path))
}
