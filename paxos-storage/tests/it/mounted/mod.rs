//! Tests of the simulated disk as a process sees it, through `paxos_env::fs`.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod faults;
mod random_calls;
mod windows;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use paxos_env::fs;
use paxos_storage::sim::SimFs;

/// The contents of each file, and `None` for each directory.
type Tree = BTreeMap<PathBuf, Option<Vec<u8>>>;

fn read_tree(dir: &Path) -> Tree {
    let mut tree = Tree::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        if entry.file_type().unwrap().is_dir() {
            tree.insert(entry.path(), None);
            tree.append(&mut read_tree(&entry.path()));
        } else {
            tree.insert(entry.path(), Some(fs::read(entry.path()).unwrap()));
        }
    }
    tree
}

/// Runs `action` as a new process on `disk`.
fn on<T>(disk: &SimFs, action: impl FnOnce() -> T) -> T {
    let _mounted = disk.attach().mount();
    action()
}
