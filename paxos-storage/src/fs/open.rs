//! Opens the log's files on the simulated disk that is mounted on this thread, if there is one.
//!
//! [`super::RealFs`] cannot do that itself, because its public file type is [`std::fs::File`].

use std::io;
use std::path::Path;

use super::{FileSystem, LogFile};

/// Replaces [`FileSystem::open`] and [`FileSystem::create`] within this crate.
pub(crate) trait OpenExt: FileSystem {
    fn open_file(&self, path: &Path) -> io::Result<FileOf<Self>> {
        #[cfg(feature = "sim")]
        if let Some(file) = self.open_mounted(path) {
            return file.map(OpenFile::Mounted);
        }

        self.open(path).map(OpenFile::Native)
    }

    fn create_file(&self, path: &Path) -> io::Result<FileOf<Self>> {
        #[cfg(feature = "sim")]
        if let Some(file) = self.create_mounted(path) {
            return file.map(OpenFile::Mounted);
        }

        self.create(path).map(OpenFile::Native)
    }
}

impl<F: FileSystem> OpenExt for F {}

pub(crate) type FileOf<F> = OpenFile<<F as FileSystem>::File>;

#[derive(Debug)]
pub(crate) enum OpenFile<T> {
    Native(T),
    #[cfg(feature = "sim")]
    Mounted(paxos_env::fs::File),
}

impl<T: LogFile> LogFile for OpenFile<T> {
    fn size(&self) -> io::Result<u64> {
        match self {
            Self::Native(file) => file.size(),
            #[cfg(feature = "sim")]
            Self::Mounted(file) => file.metadata().map(|metadata| metadata.len()),
        }
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        match self {
            Self::Native(file) => file.read_at(buffer, offset),
            #[cfg(feature = "sim")]
            Self::Mounted(file) => file.read_at(buffer, offset),
        }
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        match self {
            Self::Native(file) => file.write_at(bytes, offset),
            #[cfg(feature = "sim")]
            Self::Mounted(file) => file.write_at(bytes, offset),
        }
    }

    fn sync_data(&mut self) -> io::Result<()> {
        match self {
            Self::Native(file) => file.sync_data(),
            #[cfg(feature = "sim")]
            Self::Mounted(file) => file.sync_data(),
        }
    }

    fn set_size(&mut self, size: u64) -> io::Result<()> {
        match self {
            Self::Native(file) => file.set_size(size),
            #[cfg(feature = "sim")]
            Self::Mounted(file) => file.set_len(size),
        }
    }
}
