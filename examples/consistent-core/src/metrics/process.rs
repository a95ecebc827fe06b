//! The process's use of resources. A figure is `None` if the system does not report it.

use std::fs;

use crate::memory::number;

pub(crate) fn resident_bytes() -> Option<u64> {
    number("/proc/self/status", "VmRSS:").map(|kibibytes| kibibytes * 1024)
}

pub(super) fn open_files() -> Option<u64> {
    fs::read_dir("/proc/self/fd").ok().map(|entries| entries.count() as u64)
}

pub(super) fn open_files_max() -> Option<u64> {
    number("/proc/self/limits", "Max open files")
}
