//! Reads the process's memory and its limits from Linux's `/proc` and `/sys`.
//!
//! Invariant: no figure includes the page cache, and a simulated process reads nothing.

use std::path::{Path, PathBuf};
use std::sync::{LazyLock, Once};

/// The stacks and the allocator's spare pages, which only resource limits count.
const UNTOUCHED_BYTES: u64 = 96 << 20;

/// The files that a node's checks read, and what happens without each.
const WITHOUT_FILE: [(&str, &str); 3] = [
    ("proc/meminfo", "the memory guard is off unless `host.memory_quota_bytes` is set"),
    ("proc/self/mountinfo", "a backup directory is not checked against /etc/fstab"),
    ("proc/sys/kernel/random/boot_id", "each restart asks the peers whether the node already runs"),
];

/// The most memory that a process may use.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
#[doc(hidden)]
pub struct MemoryLimit {
    /// The lowest of the machine's memory, the limits of all enclosing cgroups, `RLIMIT_DATA` and
    /// half of `RLIMIT_AS`.
    pub bytes: u64,
    /// What other processes in those cgroups, or untouched pages under a resource limit, leave of
    /// that. At least a quarter.
    pub available_bytes: u64,
    /// The machine's memory.
    pub machine_bytes: u64,
}

/// Reads this process's memory limit. Only Linux reports one.
#[doc(hidden)]
pub fn memory_limit() -> Option<MemoryLimit> {
    limit_under(root()?)
}

/// Reads this process's resident set size. Only Linux reports it.
#[doc(hidden)]
pub fn resident_bytes() -> Option<u64> {
    kibibytes(&read(&root()?.join("proc/self/status")), "VmRSS:")
}

/// Returns the lower of `RLIMIT_DATA` and half of `RLIMIT_AS`, as of the first call. Unlike a
/// cgroup's limit, these count untouched pages too, such as those of a large stack.
#[doc(hidden)]
pub fn mapping_limit() -> Option<u64> {
    static LIMIT: LazyLock<Option<u64>> = LazyLock::new(|| resource_limit(Path::new("/")));
    root().and_then(|_| *LIMIT)
}

/// Returns the directory that holds `proc` and `sys`, unless the process is simulated.
pub(super) fn root() -> Option<&'static Path> {
    (!paxos_env::is_simulated()).then(|| Path::new("/"))
}

/// Logs, once in a process, what a node does differently for lack of `/proc`.
pub(super) fn log_missing_files() {
    static LOGGED: Once = Once::new();

    let Some(root) = root() else { return };
    LOGGED.call_once(|| {
        let effects = effects_of_missing_files(root);
        if !effects.is_empty() {
            tracing::info!("/proc is missing or incomplete: {}", effects.join("; "));
        }
    });
}

pub(super) fn effects_of_missing_files(root: &Path) -> Vec<&'static str> {
    let is_missing = |file| !paxos_env::fs::is_present(root.join(file));
    WITHOUT_FILE
        .into_iter()
        .filter_map(|(file, effect)| is_missing(file).then_some(effect))
        .collect()
}

/// Reads the resident memory that no file backs.
pub(super) fn anonymous_bytes(root: &Path) -> Option<u64> {
    let status = read(&root.join("proc/self/status"));
    kibibytes(&status, "RssAnon:").or_else(|| kibibytes(&status, "VmRSS:"))
}

pub(super) fn limit_under(root: &Path) -> Option<MemoryLimit> {
    let machine_bytes = kibibytes(&read(&root.join("proc/meminfo")), "MemTotal:")?;
    let mappable = resource_limit(root).unwrap_or(u64::MAX);
    let mut bytes = mappable.min(machine_bytes);
    let mut available_bytes = bytes.min(mappable - UNTOUCHED_BYTES.min(mappable / 2));

    for cgroup in cgroups(root) {
        let stat = read(&cgroup.join("memory.stat"));
        let limit = ["memory.max", "memory.high", "memory.limit_in_bytes"]
            .into_iter()
            .filter_map(|file| number(&read(&cgroup.join(file)), ""))
            // In version 1, this also covers the ancestors that a container cannot see.
            .chain(number(&stat, "hierarchical_memory_limit "))
            .min();
        let Some(limit) = limit.filter(|limit| *limit < machine_bytes) else { continue };

        let others = unreclaimable_bytes(&stat).saturating_sub(anonymous_bytes(root)?);
        bytes = bytes.min(limit);
        available_bytes = available_bytes.min(limit.saturating_sub(others));
    }

    Some(MemoryLimit { bytes, available_bytes: available_bytes.max(bytes / 4), machine_bytes })
}

fn resource_limit(root: &Path) -> Option<u64> {
    let limits = read(&root.join("proc/self/limits"));
    // Allocators reserve much address space that they never use.
    let address_space = number(&limits, "Max address space").map(|bytes| bytes / 2);
    number(&limits, "Max data size").into_iter().chain(address_space).min()
}

/// Returns the directories of the process's memory cgroups and of their ancestors.
fn cgroups(root: &Path) -> Vec<PathBuf> {
    let listed = read(&root.join("proc/self/cgroup"));
    let hierarchies = listed.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));

    let mut dirs = Vec::new();
    for (controllers, mut path) in hierarchies {
        // Version 2 lists no controllers.
        if !controllers.split(',').any(|name| matches!(name, "" | "memory")) {
            continue;
        }

        // A container may have only a subtree mounted, so that the path's start does not exist.
        let mount = root.join("sys/fs/cgroup").join(controllers);
        while !path.is_empty() && !paxos_env::fs::is_dir(mount.join(path)) {
            path = path.split_once('/').map_or("", |(_, rest)| rest);
        }
        dirs.extend(Path::new(path).ancestors().map(|group| mount.join(group)));
    }
    dirs
}

/// Returns the anonymous and shared memory in a `memory.stat` of either version.
fn unreclaimable_bytes(stat: &str) -> u64 {
    let either = |first, second| number(stat, first).or_else(|| number(stat, second)).unwrap_or(0);
    either("total_rss ", "anon ").saturating_add(either("total_shmem ", "shmem "))
}

/// Returns a file's text, or nothing if the system does not provide it.
fn read(path: &Path) -> String {
    paxos_env::fs::read_to_string(path).unwrap_or_default()
}

/// Returns the number that follows `label` at the start of a line.
fn number(text: &str, label: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(label))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// Like [`number`], and converts KiB to bytes.
fn kibibytes(text: &str, label: &str) -> Option<u64> {
    number(text, label)?.checked_mul(1024)
}
