//! Creating and listing directories.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use super::{FileType, Metadata};
use crate::platform::fs as system;

/// Like [`std::fs::DirBuilder`].
#[derive(Debug)]
pub struct DirBuilder {
    recursive: bool,
    mode: u32,
}

impl Default for DirBuilder {
    fn default() -> Self {
        Self { recursive: false, mode: 0o777 }
    }
}

impl DirBuilder {
    /// Creates a builder for a single directory with the default mode.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets whether missing parents are created, and an existing directory is accepted.
    pub fn recursive(&mut self, recursive: bool) -> &mut Self {
        self.recursive = recursive;
        self
    }

    /// Sets the mode of new directories. On Windows, it only decides whether they are private.
    pub fn mode(&mut self, mode: u32) -> &mut Self {
        self.mode = mode;
        self
    }

    /// Creates the directory.
    pub fn create(&self, path: impl AsRef<Path>) -> io::Result<()> {
        return_if_mounted!(disk => self.create_on(&*disk, path.as_ref()));
        system::create_dir(path.as_ref(), self.mode, self.recursive)
    }

    #[cfg(feature = "sim")]
    fn create_on(&self, disk: &dyn super::Disk, path: &Path) -> io::Result<()> {
        if self.recursive {
            if path.as_os_str().is_empty() || super::is_dir(path) {
                return Ok(());
            }
            if let Some(parent) = path.parent().filter(|parent| !super::is_present(parent)) {
                self.create_on(disk, parent)?;
            }
        }

        disk.create_dir(path, self.mode)
    }
}

/// Like [`std::fs::read_dir`].
pub fn read_dir(path: impl AsRef<Path>) -> io::Result<ReadDir> {
    let path = path.as_ref();
    return_if_mounted!(disk => {
        disk.list(path).map(|names| ReadDir(Listing::Mounted(path.to_owned(), names.into_iter())))
    });
    std::fs::read_dir(path).map(|entries| ReadDir(Listing::Real(entries)))
}

/// Like [`std::fs::ReadDir`].
#[derive(Debug)]
pub struct ReadDir(Listing);

#[derive(Debug)]
enum Listing {
    Real(std::fs::ReadDir),
    #[cfg(feature = "sim")]
    Mounted(PathBuf, std::vec::IntoIter<OsString>),
}

impl Iterator for ReadDir {
    type Item = io::Result<DirEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        let entry = match &mut self.0 {
            Listing::Real(entries) => entries.next()?.map(Entry::Real),
            #[cfg(feature = "sim")]
            Listing::Mounted(dir, names) => Ok(Entry::Mounted(dir.join(names.next()?))),
        };
        Some(entry.map(DirEntry))
    }
}

/// Like [`std::fs::DirEntry`].
#[derive(Debug)]
pub struct DirEntry(Entry);

#[derive(Debug)]
enum Entry {
    Real(std::fs::DirEntry),
    #[cfg(feature = "sim")]
    Mounted(PathBuf),
}

impl DirEntry {
    /// Returns the directory's path, joined with the entry's name.
    pub fn path(&self) -> PathBuf {
        match &self.0 {
            Entry::Real(entry) => entry.path(),
            #[cfg(feature = "sim")]
            Entry::Mounted(path) => path.clone(),
        }
    }

    /// Returns the entry's name.
    pub fn file_name(&self) -> OsString {
        match &self.0 {
            Entry::Real(entry) => entry.file_name(),
            #[cfg(feature = "sim")]
            Entry::Mounted(path) => path.file_name().unwrap_or_default().to_owned(),
        }
    }

    /// Returns the entry's metadata, without following a symbolic link.
    pub fn metadata(&self) -> io::Result<Metadata> {
        match &self.0 {
            Entry::Real(entry) => system::entry_metadata(entry),
            #[cfg(feature = "sim")]
            Entry::Mounted(path) => super::metadata(path),
        }
    }

    /// Returns the entry's type, without following a symbolic link.
    pub fn file_type(&self) -> io::Result<FileType> {
        match &self.0 {
            Entry::Real(entry) => entry.file_type().map(FileType::from),
            #[cfg(feature = "sim")]
            Entry::Mounted(path) => Ok(super::metadata(path)?.file_type()),
        }
    }
}
