//! What a host measures about itself and gossips for the status page.

use std::path::Path;

use paxos::operations::status::Problem;
use serde::{Deserialize, Serialize};

use crate::meter::Traffic;

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Disk {
    pub(crate) free_bytes: u64,
    pub(crate) total_bytes: u64,
}

/// Its encoding is a wire format.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Vitals {
    pub(crate) version: String,
    /// The highest level that the host supports.
    pub(crate) level: u32,
    /// The resident memory of its process.
    pub(crate) memory_bytes: Option<u64>,
    /// The file system of its directory.
    pub(crate) disk: Option<Disk>,
    pub(crate) traffic: Traffic,
    /// Without the causes that may quote data, because anyone may read the status page.
    pub(crate) problems: Vec<Problem>,
    /// Its replicas whose clocks are far ahead of its own: the group, and by how many seconds.
    pub(crate) shards_ahead: Vec<(u64, u64)>,
}

pub(crate) fn disk(dir: &Path) -> Option<Disk> {
    let stats = rustix::fs::statvfs(dir).ok().filter(|stats| stats.f_blocks > 0)?;
    Some(Disk {
        free_bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
        total_bytes: stats.f_blocks.saturating_mul(stats.f_frsize),
    })
}
