//! The standard streams.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;

/// Returns a file that writes to `stream` without its lock and its buffer.
pub fn duplicate(stream: &impl AsFd) -> io::Result<File> {
    stream.as_fd().try_clone_to_owned().map(File::from)
}
