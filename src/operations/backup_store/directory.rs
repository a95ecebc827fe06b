//! Objects as files in a directory, which only their owner can read.

use core::ops::Range;
use core::time::Duration;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use async_trait::async_trait;
use bytes::Bytes;
use paxos_env::fs::{self, File, OpenOptions};
use paxos_storage::private;

use super::backend::{Backend, Object, ObjectPage, Part, PartialUpload, if_found, offload};
use super::id::{MANIFEST, is_backup_name, parse_cluster};

/// Each part is synced, because one large fsync at the end would stall a log on the same disk.
const PART_BYTES: usize = 4 << 20;

/// Holds an absolute path.
pub(super) struct Directory(pub(super) PathBuf);

impl Directory {
    fn partial_path(&self, key: &str, id: &str) -> PathBuf {
        self.0.join(format!("{key}.{id}~"))
    }
}

#[async_trait]
impl Backend for Directory {
    /// A call that hangs cannot be cancelled, and a second one would only block another thread.
    fn timeout(&self, _: u64) -> Duration {
        Duration::MAX
    }

    fn part_bytes(&self, _: u64) -> usize {
        PART_BYTES
    }

    async fn list(&self, prefix: &str, _: Option<String>) -> io::Result<ObjectPage> {
        let root = self.0.clone();
        let prefix = prefix.to_owned();
        Ok(ObjectPage { objects: offload(move || walk(&root, &prefix)).await?, next: None })
    }

    async fn size(&self, key: &str) -> io::Result<u64> {
        let path = self.0.join(key);
        offload(move || Ok(fs::metadata(path)?.len())).await
    }

    async fn read(&self, key: &str, range: Range<u64>) -> io::Result<Bytes> {
        let path = self.0.join(key);
        offload(move || {
            let mut bytes = vec![0; (range.end - range.start) as usize];
            File::open(path)?.read_exact_at(&mut bytes, range.start)?;
            Ok(bytes.into())
        })
        .await
    }

    async fn put(&self, key: &str, bytes: Bytes) -> io::Result<()> {
        let path = self.0.join(key);
        let partial = self.partial_path(key, &new_upload_id());
        offload(move || {
            let file = create_file(&partial)?;
            let written = file.write_all_at(&bytes, 0).and_then(|()| file.sync_all());
            written.and_then(|()| rename(&partial, &path)).inspect_err(|_| {
                let _removed = remove(&partial);
            })
        })
        .await
    }

    async fn delete(&self, key: &str) -> io::Result<()> {
        let path = self.0.join(key);
        offload(move || remove(&path)).await
    }

    async fn start_upload(&self, key: &str) -> io::Result<String> {
        let id = new_upload_id();
        let partial = self.partial_path(key, &id);
        offload(move || create_file(&partial).map(drop)).await?;
        Ok(id)
    }

    async fn put_part(&self, key: &str, id: &str, part: Part) -> io::Result<String> {
        let partial = self.partial_path(key, id);
        let writing = offload(move || {
            let file = reopen(&partial)?;
            file.write_all_at(&part.bytes, (part.index * part.full_bytes) as u64)?;
            file.sync_all()
        });
        writing.await.map(|()| String::new())
    }

    async fn finish_upload(&self, key: &str, id: &str, _: Vec<String>) -> io::Result<()> {
        let path = self.0.join(key);
        let partial = self.partial_path(key, id);
        offload(move || rename(&partial, &path)).await
    }

    async fn abort_upload(&self, key: &str, id: &str) -> io::Result<()> {
        let partial = self.partial_path(key, id);
        offload(move || if_found(fs::remove_file(partial)).map(drop)).await
    }

    async fn list_uploads(&self) -> io::Result<Vec<PartialUpload>> {
        Ok(Vec::new())
    }
}

fn new_upload_id() -> String {
    format!("{:016x}", paxos_env::random::next_u64())
}

fn walk(root: &Path, prefix: &str) -> io::Result<Vec<Object>> {
    let mut objects = Vec::new();
    for entry in if_found(fs::read_dir(root.join(prefix)))?.into_iter().flatten() {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        let key = format!("{prefix}{name}");
        let metadata = fs::metadata(entry.path());

        let is_own = is_backup_name(&name) || parse_cluster(&name).is_some();
        let may_be_folder = metadata.as_ref().map_or(true, fs::Metadata::is_dir);
        if is_own && may_be_folder && prefix.matches('/').count() < 2 {
            match walk(root, &format!("{key}/")) {
                Ok(mut inner) => objects.append(&mut inner),
                // It may be the newest backup, so it is listed as one that cannot be read.
                Err(_) if is_backup_name(&name) => objects.push(Object {
                    key: format!("{key}/{MANIFEST}"),
                    bytes: 0,
                    modified: metadata.and_then(|folder| folder.modified()).unwrap_or(UNIX_EPOCH),
                }),
                Err(error) => {
                    return Err(io::Error::new(error.kind(), format!("{error} in {key}")));
                }
            }
            continue;
        }

        let metadata = if name == MANIFEST { if_found(metadata)? } else { metadata.ok() };
        if let Some(metadata) = metadata.filter(fs::Metadata::is_file) {
            objects.push(Object { key, bytes: metadata.len(), modified: metadata.modified()? });
        }
    }
    Ok(objects)
}

/// Creates a file and its missing parents. If root does, they belong to the directory's owner.
pub(super) fn create_file(path: &Path) -> io::Result<File> {
    let missing: Vec<_> = path.ancestors().skip(1).take_while(|dir| !fs::is_dir(dir)).collect();
    for dir in missing.into_iter().rev() {
        match private::create_dir(dir) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            created => created?,
        }
        sync_parent(dir)?;
    }
    private::create_env_file(path)
}

/// Opens an unfinished file. It refuses a link, through which root could be made to write elsewhere.
pub(super) fn reopen(path: &Path) -> io::Result<File> {
    let named = fs::symlink_metadata(path)?;
    if named.is_file() && named.nlink() <= 1 {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        if file.metadata()?.ino() == named.ino() {
            return Ok(file);
        }
    }
    Err(io::Error::other(format!("{} is not a plain file", path.display())))
}

pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to)
}

fn remove(path: &Path) -> io::Result<()> {
    if if_found(fs::remove_file(path))?.is_some() {
        if_found(sync_parent(path))?;
    }

    // Succeeds once the backup's last file is gone.
    let _removed = path.parent().map(fs::remove_dir);
    Ok(())
}

fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::sync_dir)
}
