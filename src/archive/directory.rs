//! Objects as files in a directory, which only their owner can read.

use core::ops::Range;
use std::fs::{self, DirBuilder, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::backend::{Backend, Object, Writer, add_object, runtime};
use super::id::{is_backup_name, parse_cluster};

/// One large fsync at the end would stall a log on the same disk.
const UNSYNCED_BYTES_MAX: usize = 8 << 20;

/// Holds an absolute path.
pub(super) struct Directory(pub(super) PathBuf);

impl Directory {
    fn walk(&self, prefix: &str, objects: &mut Vec<Object>) -> io::Result<()> {
        for entry in if_found(fs::read_dir(self.0.join(prefix)))?.into_iter().flatten() {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            let Some(metadata) = if_found(fs::metadata(entry.path()))? else { continue };

            let key = format!("{prefix}{name}");
            let is_own = is_backup_name(&name) || parse_cluster(&name).is_some();
            if metadata.is_file() {
                let object = Object { key, bytes: metadata.len(), modified: metadata.modified()? };
                add_object(objects, object)?;
            } else if metadata.is_dir() && is_own && prefix.matches('/').count() < 2 {
                self.walk(&format!("{key}/"), objects)?;
            }
        }
        Ok(())
    }
}

impl Backend for Directory {
    fn create(&self, key: &str, _: u64) -> io::Result<Box<dyn Writer>> {
        create_file(&self.0.join(key))
    }

    fn size(&self, key: &str) -> io::Result<u64> {
        Ok(fs::metadata(self.0.join(key))?.len())
    }

    fn read(&self, key: &str, range: Range<u64>) -> io::Result<Bytes> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        File::open(self.0.join(key))?.read_exact_at(&mut bytes, range.start)?;
        Ok(bytes.into())
    }

    fn list(&self, prefix: &str) -> io::Result<Vec<Object>> {
        let mut objects = Vec::new();
        self.walk(prefix, &mut objects)?;
        Ok(objects)
    }

    fn delete(&self, key: &str) -> io::Result<()> {
        let path = self.0.join(key);
        if if_found(fs::remove_file(&path))?.is_some() {
            if_found(sync_parent(&path))?;
        }

        // Succeeds once the backup's last file is gone.
        let _removed = path.parent().map(fs::remove_dir);
        Ok(())
    }
}

struct FileWriter {
    file: File,
    path: PathBuf,
    /// The file's path until it is finished.
    partial: Option<PathBuf>,
    unsynced_bytes: usize,
}

pub(super) fn create_file(path: &Path) -> io::Result<Box<dyn Writer>> {
    let path = std::path::absolute(path)?;
    create_parents(&path)?;

    // Unique, because a dropped writer of the same path deletes its file in the background.
    let mut partial = path.clone().into_os_string();
    partial.push(format!(".{:016x}~", RandomState::new().hash_one(0_u8)));
    let file = File::options().write(true).create_new(true).mode(0o600).open(&partial)?;
    Ok(Box::new(FileWriter { file, path, partial: Some(partial.into()), unsynced_bytes: 0 }))
}

impl Writer for FileWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;

        self.unsynced_bytes += bytes.len();
        if self.unsynced_bytes >= UNSYNCED_BYTES_MAX {
            self.file.sync_data()?;
            self.unsynced_bytes = 0;
        }
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(self.partial.as_ref().expect("it is finished only once"), &self.path)?;
        self.partial = None;
        sync_parent(&self.path)
    }
}

impl Drop for FileWriter {
    fn drop(&mut self) {
        if let Some(partial) = self.partial.take()
            && let Ok(runtime) = runtime()
        {
            runtime.spawn_blocking(move || fs::remove_file(partial));
        }
    }
}

fn create_parents(path: &Path) -> io::Result<()> {
    let missing: Vec<_> = path.ancestors().skip(1).take_while(|dir| !dir.is_dir()).collect();
    for dir in missing.into_iter().rev() {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        sync_parent(dir)?;
    }
    Ok(())
}

fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
