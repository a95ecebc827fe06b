//! Reaches a socket whose path does not fit into a socket address.

use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Whether a socket's path may be of any length. On macOS, `$TMPDIR` takes half of an address.
pub const ALLOWS_LONG_PATHS: bool = !cfg!(target_os = "linux");

/// The longest path in a socket address of macOS.
const ADDRESS_BYTES_MAX: usize = 103;

/// A path that fits into a socket address, and is valid until it is dropped.
#[derive(Debug)]
pub struct ShortPath {
    path: PathBuf,
    /// The private directory that holds a symbolic link, if one is needed.
    dir: Option<PathBuf>,
}

impl ShortPath {
    /// Returns another name for `path`. Unless the file exists, its own name must be short.
    pub fn to(path: &Path) -> io::Result<Self> {
        if !ALLOWS_LONG_PATHS || path.as_os_str().len() <= ADDRESS_BYTES_MAX {
            return Ok(Self { path: path.to_owned(), dir: None });
        }

        let target = std::path::absolute(path)?;
        // Not in `$TMPDIR`, which may itself be too long.
        let dir = PathBuf::from(format!("/tmp/paxos-{:016x}", crate::random::next_u64()));
        fs::DirBuilder::new().mode(0o700).create(&dir)?;
        let mut short = Self { path: dir.join("link"), dir: Some(dir) };

        match target.parent().zip(target.file_name()) {
            Some((parent, name)) if !target.exists() => {
                symlink(parent, &short.path)?;
                short.path.push(name);
            }
            _ => symlink(&target, &short.path)?,
        }
        Ok(short)
    }
}

impl AsRef<Path> for ShortPath {
    fn as_ref(&self) -> &Path {
        &self.path
    }
}

impl Drop for ShortPath {
    fn drop(&mut self) {
        if let Some(dir) = &self.dir {
            // This does not follow the link.
            let _removed = fs::remove_dir_all(dir);
        }
    }
}
