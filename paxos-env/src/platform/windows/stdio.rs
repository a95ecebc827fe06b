//! The standard streams.

use std::fs::File;
use std::io;
use std::os::windows::io::AsHandle;

/// Returns a file that writes to `stream` without its lock and its buffer.
pub fn duplicate(stream: &impl AsHandle) -> io::Result<File> {
    stream.as_handle().try_clone_to_owned().map(File::from)
}
