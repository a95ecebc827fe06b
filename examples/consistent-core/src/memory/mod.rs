//! Finds the process's memory limit, and divides it among the data, the replies and the requests.

pub(crate) mod calls;

use std::fs;
use std::path::Path;

use crate::store::entry::KeyValue;

/// The program, its threads, and the buffers of the log and the transport.
const BASE_BYTES: u64 = 96 << 20;

/// The memory that one member may use.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Limit {
    /// What is left of the limit after [`BASE_BYTES`].
    usable: u64,
    /// Whether the process has a limit of its own, and not only the machine's memory.
    pub(crate) is_own: bool,
}

impl Limit {
    pub(crate) fn new(bytes: u64, is_own: bool) -> Self {
        Self { usable: bytes.saturating_sub(BASE_BYTES).max(bytes / 4), is_own }
    }

    /// Returns the share of each of this process's members, if the system reports a limit.
    pub(crate) fn detect(members: usize) -> Option<Self> {
        let (bytes, is_own) = lowest(Path::new("/"))?;
        Some(Self::new(bytes / members as u64, is_own))
    }

    /// Returns the limit on `dbSize`. Installing a snapshot needs a second copy of the data.
    pub(crate) fn quota(self) -> u64 {
        self.usable / 3
    }

    /// Returns the memory that large replies share.
    fn replies(self) -> u64 {
        self.usable / 6
    }

    /// Returns the memory for a reply that is sent alone, beside `db_bytes` of data.
    fn one_reply(self, db_bytes: u64) -> u64 {
        (self.usable / 4 * 3).saturating_sub(db_bytes).max(self.replies())
    }

    /// Returns the most entries in one reply.
    pub(crate) fn entries_max(self) -> usize {
        self.queue() as usize / size_of::<KeyValue>()
    }

    /// Returns the size of the requests in progress, and of each queue of the node. A write is
    /// copied several times on its way to the store.
    pub(crate) fn queue(self) -> u64 {
        self.usable / 24
    }
}

/// Returns the first number after `label` in a file.
pub(crate) fn number(path: impl AsRef<Path>, label: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    let rest = text.lines().find_map(|line| line.strip_prefix(label))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// Returns the lowest limit, and whether it is below the machine's memory.
fn lowest(root: &Path) -> Option<(u64, bool)> {
    let machine = number(root.join("proc/meminfo"), "MemTotal:")? * 1024;
    let rlimits = root.join("proc/self/limits");
    let mut limits = vec![
        number(&rlimits, "Max data size"),
        // Allocators reserve much address space that they never use.
        number(&rlimits, "Max address space").map(|bytes| bytes / 2),
    ];

    let cgroups = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    for (controllers, path) in
        cgroups.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"))
    {
        let mount = root.join("sys/fs/cgroup").join(controllers);
        // In a container, the path may not exist, and the mount itself is the process's group.
        for group in Path::new(path).ancestors() {
            let files = ["memory.max", "memory.high", "memory.limit_in_bytes"];
            limits.extend(files.map(|file| number(mount.join(group).join(file), "")));
        }
    }

    let bytes = limits.into_iter().flatten().fold(machine, u64::min);
    Some((bytes, bytes < machine))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_of_the_machine_the_rlimits_and_all_enclosing_cgroups_counts() -> std::io::Result<()> {
        let root = tempfile::tempdir()?;
        for (file, text, expected) in [
            ("proc/meminfo", "MemTotal:  8 kB\n", 8192),
            ("proc/self/cgroup", "4:memory:/docker/1\n0::/pods/etcd\n", 8192),
            ("sys/fs/cgroup/pods/etcd/memory.max", "max\n", 8192),
            ("sys/fs/cgroup/pods/memory.max", "7000\n", 7000),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "6000\n", 6000),
            ("proc/self/limits", "Max data size  unlimited  unlimited  bytes\n", 6000),
            ("proc/self/limits", "Max data size  5000  unlimited  bytes\n", 5000),
        ] {
            let path = root.path().join(file);
            fs::create_dir_all(path.with_file_name(""))?;
            fs::write(path, text)?;
            assert_eq!(lowest(root.path()), Some((expected, expected < 8192)), "{file}");
        }
        Ok(())
    }
}
