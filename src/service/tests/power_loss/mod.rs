//! Kills and power losses between any two file operations on a node's directory.

mod adapter_tests;
mod directory_tests;
mod procedure_tests;

use std::path::{Path, PathBuf};

use paxos_storage::sim::{SimFs, SimOp};

const DIR: &str = "/var/node";

fn path(relative: &str) -> PathBuf {
    Path::new(DIR).join(relative)
}

/// Runs `action` as a new process on `disk`.
fn on<T>(disk: &SimFs, action: impl FnOnce() -> T) -> T {
    let _mounted = disk.attach().mount();
    action()
}

fn lose_unsynced(disk: &SimFs) {
    disk.crash_keeping(|_| false);
}

/// Stops `command` before each of its changes to a copy of `disk`, and passes `check` the disk as
/// a kill leaves it, and as a power loss does.
fn interrupt_everywhere(disk: &SimFs, command: impl Fn(), check: impl Fn(&SimFs, &str)) {
    let traced = disk.fork();
    traced.trace();
    on(&traced, &command);
    let mut changes = traced.trace();
    changes.retain(|(op, _)| *op != SimOp::Read);
    assert!(!changes.is_empty());

    for (index, change) in changes.iter().enumerate() {
        // Filling a segment with zeros takes many equal writes. The first two stand for the rest.
        let is_segment = change.1.to_string_lossy().contains("making-");
        if is_segment && changes[..index].ends_with(&[change.clone(), change.clone()]) {
            continue;
        }

        let killed = disk.fork();
        killed.cut_power_after(index as u64);
        on(&killed, &command);
        killed.kill();
        killed.clear_faults();
        let crashed = killed.fork();
        crashed.crash(index as u64);

        check(&killed, &format!("kill before change {index}, {change:?}"));
        check(&crashed, &format!("power loss before change {index}, {change:?}"));
    }
}
