//! An open file or directory that behaves as on Unix.
//!
//! # Invariants
//!
//! - A read or write at an offset does not affect the position of the others.
//! - A lock excludes only other locks, and follows its file through a rename.

use std::fs::{self, TryLockError};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::windows::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::SystemTime;

use super::errors::{SHARING_VIOLATION, retry};
use super::lock::Lock;

// Access rights. On a directory, the first two allow adding a file and a subdirectory.
const WRITE_DATA: u32 = 0x2;
const APPEND_DATA: u32 = 0x4;
const READ_ATTRIBUTES: u32 = 0x80;
const WRITE_ATTRIBUTES: u32 = 0x100;
pub(super) const READ_CONTROL: u32 = 0x2_0000;
pub(super) const WRITE_DAC: u32 = 0x4_0000;
pub(super) const GENERIC_READ: u32 = 0x8000_0000;

/// The flag without which a directory cannot be opened.
pub(super) const BACKUP_SEMANTICS: u32 = 0x200_0000;
/// The flag that opens a link instead of its target.
pub(super) const OPEN_REPARSE_POINT: u32 = 0x20_0000;

/// Opens an existing file or directory with the given rights.
pub(super) fn open_with(path: &Path, rights: u32, flags: u32) -> io::Result<fs::File> {
    let mut options = fs::File::options();
    options.access_mode(rights | READ_ATTRIBUTES).custom_flags(flags | BACKUP_SEMANTICS);
    retry(&[SHARING_VIOLATION], || options.open(path))
}

/// Returns the volume's serial number and the file's index.
pub(super) fn identity(file: &fs::File) -> io::Result<(u64, u64)> {
    let information = winapi_util::file::information(file)?;
    Ok((information.volume_serial_number(), information.file_index()))
}

/// Fails unless `file` has the `expected` identity.
pub(super) fn check_identity(file: fs::File, expected: (u64, u64)) -> io::Result<fs::File> {
    let is_same = identity(&file)? == expected;
    is_same.then_some(file).ok_or_else(|| io::Error::other("the file was replaced while in use"))
}

#[derive(Debug)]
pub(crate) struct File {
    /// Declared first, so that it is released before another file can get the same index.
    lock: OnceLock<Lock>,
    pub(super) real: fs::File,
    path: Option<PathBuf>,
    /// The position, if a call with an offset has moved the system's.
    position: Mutex<Option<u64>>,
}

impl File {
    pub(super) fn new(real: fs::File, path: Option<&Path>) -> Self {
        let path = path.map(Path::to_owned);
        Self { lock: OnceLock::new(), real, path, position: Mutex::default() }
    }

    pub(crate) fn sync_all(&self) -> io::Result<()> {
        // Either right suffices, and users have only the first on the root of a drive.
        self.with_one_of(&[APPEND_DATA, WRITE_DATA], fs::File::sync_all)
    }

    pub(crate) fn sync_data(&self) -> io::Result<()> {
        self.sync_all()
    }

    pub(crate) fn set_len(&self, len: u64) -> io::Result<()> {
        self.real.set_len(len)
    }

    pub(crate) fn set_modified(&self, time: SystemTime) -> io::Result<()> {
        self.with_one_of(&[WRITE_ATTRIBUTES], |file| file.set_modified(time))
    }

    pub(crate) fn try_lock(&self) -> Result<(), TryLockError> {
        if self.lock.get().is_none() {
            let (volume, index) = identity(&self.real).map_err(TryLockError::Error)?;
            let lock = Lock::take(&format!("file-{volume:x}-{index:x}"))?;
            self.lock.get_or_init(|| lock);
        }
        Ok(())
    }

    /// Opens the file again with other rights. Fails if it has been renamed.
    pub(super) fn reopen(&self, rights: u32) -> io::Result<fs::File> {
        let path = self.path.as_ref().ok_or(ErrorKind::PermissionDenied)?;
        check_identity(open_with(path, rights, 0)?, identity(&self.real)?)
    }

    /// Makes a call that Unix allows on any descriptor, but that needs one of `rights` here.
    fn with_one_of(
        &self,
        rights: &[u32],
        call: impl Fn(&fs::File) -> io::Result<()>,
    ) -> io::Result<()> {
        rights.iter().fold(call(&self.real), |result, right| match result {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                call(&self.reopen(*right)?)
            }
            result => result,
        })
    }

    fn at_offset<T>(&self, call: impl FnOnce(&fs::File) -> io::Result<T>) -> io::Result<T> {
        let mut position = self.position.lock().unwrap_or_else(PoisonError::into_inner);
        if position.is_none() {
            *position = Some((&self.real).stream_position()?);
        }
        call(&self.real)
    }

    pub(super) fn at_position<T>(
        &self,
        call: impl FnOnce(&fs::File) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut position = self.position.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(offset) = *position {
            (&self.real).seek(SeekFrom::Start(offset))?;
            *position = None;
        }
        call(&self.real)
    }
}

impl Read for &File {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.at_position(|mut file| file.read(buffer))
    }
}

impl Write for &File {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.at_position(|mut file| file.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for &File {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.at_position(|mut file| file.seek(to))
    }
}

/// Reads and writes at an offset, like the Unix trait of this name.
pub trait FileExt {
    /// Returns the number of bytes read, which is zero at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Returns the number of bytes written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize>;

    /// Fills the buffer.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        transfer_all(buffer.len(), ErrorKind::UnexpectedEof, |done| {
            self.read_at(&mut buffer[done..], offset + done as u64)
        })
    }

    /// Writes all of the bytes.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        transfer_all(bytes.len(), ErrorKind::WriteZero, |done| {
            self.write_at(&bytes[done..], offset + done as u64)
        })
    }
}

fn transfer_all(
    len: usize,
    if_short: ErrorKind,
    mut step: impl FnMut(usize) -> io::Result<usize>,
) -> io::Result<()> {
    let mut done = 0;
    while done < len {
        match step(done) {
            Ok(0) => return Err(if_short.into()),
            Ok(count) => done += count,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Moves the position, so it suits only files that are always accessed by offset.
impl FileExt for fs::File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.seek_read(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.seek_write(bytes, offset)
    }
}

impl FileExt for File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.at_offset(|file| file.seek_read(buffer, offset))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.at_offset(|file| file.seek_write(bytes, offset))
    }
}
