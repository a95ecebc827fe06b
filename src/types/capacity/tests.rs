//! Limits from copies of `/proc` and `/sys`, and the guard's decisions.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::sync::Arc;

use paxos_env::fs;

use super::guard::Policy;
use super::{MemoryAccount, MemoryGuard, MemoryLimit, system};

const MIB: u64 = 1 << 20;

/// Writes one file after the other, and checks the limit and its available part after each.
fn check_limits(steps: &[(&str, &str, u64, u64)]) {
    let root = tempfile::tempdir().unwrap();
    assert_eq!(system::limit_under(root.path()), None);

    let machine = [
        ("proc/meminfo", "MemTotal:  8 kB\n", 8192, 8192),
        ("proc/self/status", "VmRSS:\t3 kB\nRssAnon:\t1 kB\n", 8192, 8192),
    ];
    for (file, text, bytes, available_bytes) in machine.iter().chain(steps).copied() {
        let path = root.path().join(file);
        fs::create_dir_all(path.with_file_name("")).unwrap();
        fs::write(path, text).unwrap();

        let expected = MemoryLimit { bytes, available_bytes, machine_bytes: 8192 };
        assert_eq!(system::limit_under(root.path()), Some(expected), "{file}: {text}");
    }
}

#[test]
fn log_names_only_the_checks_whose_files_are_missing() {
    let root = tempfile::tempdir().unwrap();
    let effects = || system::effects_of_missing_files(root.path()).join("; ");
    assert!(effects().contains("memory guard"));

    fs::create_dir(root.path().join("proc")).unwrap();
    fs::write(root.path().join("proc/meminfo"), "").unwrap();
    assert!(!effects().contains("memory guard"));
    assert!(effects().contains("backup directory") && effects().contains("restart"));
}

#[test]
fn soft_resource_limits_count() {
    check_limits(&[
        ("proc/self/limits", "Max data size  unlimited  unlimited  bytes\n", 8192, 8192),
        ("proc/self/limits", "Max data size  5000  7000  bytes\n", 5000, 2500),
        ("proc/self/limits", "Max data size  5000\nMax address space  6000\n", 3000, 1500),
    ]);
}

#[test]
fn enclosing_cgroups_and_their_other_processes_count_but_the_page_cache_does_not() {
    check_limits(&[
        ("proc/self/cgroup", "0::/pods/one\n", 8192, 8192),
        ("sys/fs/cgroup/pods/one/memory.max", "max\n", 8192, 8192),
        ("sys/fs/cgroup/pods/memory.max", "7000\n", 7000, 7000),
        ("sys/fs/cgroup/pods/one/memory.high", "6000\n", 6000, 6000),
        ("sys/fs/cgroup/pods/memory.stat", "anon 1024\nfile 5900\n", 6000, 6000),
        ("sys/fs/cgroup/pods/memory.stat", "anon 3024\nfile 900\nshmem 500\n", 6000, 4500),
        ("sys/fs/cgroup/pods/memory.stat", "anon 7000\n", 6000, 1500),
    ]);
}

#[test]
fn version_1_cgroups_count_where_only_a_subtree_is_mounted() {
    let stat = "cache 3000\nhierarchical_memory_limit 5000\ntotal_rss 1124\n";
    check_limits(&[
        ("proc/self/cgroup", "5:cpu:/\n4:memory:/docker/1/inner\n0::/\n", 8192, 8192),
        ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n", 8192, 8192),
        ("sys/fs/cgroup/memory/inner/memory.limit_in_bytes", "6000\n", 6000, 6000),
        ("sys/fs/cgroup/memory/memory.stat", stat, 5000, 4900),
    ]);
}

/// Checks the decision after each sample of resident memory and data, in MiB. The quota is 320.
fn check_decisions(steps: &[(u64, u64, bool)]) {
    let bytes = 1024 * MIB;
    let mut policy = Policy::default();
    policy.limit = Some(MemoryLimit { bytes, available_bytes: bytes, machine_bytes: bytes });

    for (resident, data, is_low) in steps {
        policy.resident_bytes = Some(resident * MIB);
        assert_eq!(policy.decide(data * MIB).is_low, *is_low, "{resident}, {data}");
    }
}

#[test]
fn deletions_end_a_shortage_although_the_pages_stay_resident() {
    check_decisions(&[(700, 319, false), (700, 320, true), (700, 315, true), (700, 300, false)]);
}

#[test]
fn process_near_its_limit_keeps_the_states_at_their_size() {
    check_decisions(&[
        (890, 99, false),
        (900, 100, true),
        (900, 50, false),
        (910, 100, true),
        (910, 50, false),
        (940, 60, true),
        (800, 200, false),
    ]);
}

#[test]
fn states_share_a_quota_until_they_are_dropped() {
    let guard = MemoryGuard::new(10 * MIB);
    let mut first = MemoryAccount::new(Arc::clone(&guard));
    let mut second = MemoryAccount::new(Arc::clone(&guard));
    first.set(9 * MIB);
    assert!(guard.usage().is_filling() && !guard.is_low());

    first.set(6 * MIB);
    second.set(4 * MIB);
    assert!(guard.is_low());

    drop(first);
    assert!(!guard.is_low());
    assert_eq!(guard.usage().data_bytes, 4 * MIB);
}
