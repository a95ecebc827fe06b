//! Errors that have no [`io::ErrorKind`].

use std::io;
use std::time::Duration;

const TOO_MANY_OPEN_FILES: i32 = 4;
pub(super) const ACCESS_DENIED: i32 = 5;
const CRC: i32 = 23;
pub(super) const SHARING_VIOLATION: i32 = 32;
pub(super) const PIPE_BUSY: i32 = 231;
const IO_DEVICE: i32 = 1117;
const FILE_CORRUPT: i32 = 1392;

/// The pauses double from 1 ms, so they add up to a second.
const RETRIES: u32 = 10;

/// Returns whether the process or the system can open no more files.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    is_among(&[TOO_MANY_OPEN_FILES], error)
}

/// Returns whether a device failed to read or write.
pub fn is_device_failure(error: &io::Error) -> bool {
    is_among(&[CRC, IO_DEVICE, FILE_CORRUPT], error)
}

pub(super) fn is_among(numbers: &[i32], error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|number| numbers.contains(&number))
}

/// Repeats a call while it fails with one of `numbers`. Virus scanners briefly open new files.
pub(super) fn retry<T>(numbers: &[i32], call: impl Fn() -> io::Result<T>) -> io::Result<T> {
    for attempt in 0..RETRIES {
        match call() {
            Err(error) if is_among(numbers, &error) => {
                std::thread::sleep(Duration::from_millis(1 << attempt));
            }
            result => return result,
        }
    }
    call()
}
