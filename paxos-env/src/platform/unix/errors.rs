//! Errors that have no [`io::ErrorKind`].

use std::io;

use rustix::io::Errno;

/// Returns whether the process or the system can open no more files.
#[inline]
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Returns whether a device failed to read or write.
#[inline]
pub fn is_device_failure(error: &io::Error) -> bool {
    error.raw_os_error() == Some(Errno::IO.raw_os_error())
}
