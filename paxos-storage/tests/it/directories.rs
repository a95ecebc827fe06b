//! Real directories: fresh volumes, file modes and staged layouts.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use paxos_core::durable::Write;
use paxos_core::ids::Slot;
use paxos_env::fs::{self, Permissions};
use paxos_storage::{StagedDir, Wal};

use crate::support::images::{image, make, store_of};
use crate::support::{Open, format, small, value};

/// Returns every entry below `dir`, sorted.
fn tree(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    let below: Vec<_> =
        paths.iter().filter(|path| path.is_dir()).flat_map(|dir| tree(dir)).collect();
    paths.extend(below);
    paths.sort();
    paths
}

/// Runs the log through enough slots to roll and recycle segments, and makes a snapshot.
fn use_log(dir: &Path) {
    let mut log = Open::recover(Wal::open_or_format(dir, &format(), small()).unwrap()).unwrap();
    let last = log.recovered.committed.number() + 12;
    for slot in (last - 11..=last).map(Slot::new) {
        let chosen = Write::Chosen { slot, value: value(1, 20_000) };
        log.write(vec![chosen, Write::Committed(slot)]).unwrap();
    }
    make(&mut store_of(&mut log), last, &image(1, 100)).unwrap();
    log.write(vec![Write::Trimmed(Slot::new(last - 1))]).unwrap();
}

fn assert_private(dir: &Path) {
    for path in tree(dir) {
        let expected = if path.is_dir() { 0o700 } else { 0o600 };
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, expected, "{}", path.display());
    }
}

#[test]
fn format_accepts_a_volume_with_lost_and_found() {
    let scratch = tempfile::tempdir().unwrap();
    let lost = scratch.path().join("lost+found");
    fs::create_dir(&lost).unwrap();
    fs::set_permissions(&lost, Permissions::from_mode(0o000)).unwrap();
    use_log(scratch.path());
    use_log(scratch.path());
    fs::remove_dir(lost).unwrap();
}

#[test]
fn files_are_private_even_in_a_directory_written_with_wider_modes() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join("a/data");
    use_log(&dir);
    assert_private(scratch.path());
    let paths = tree(&dir);
    assert!(paths.iter().any(|path| path.to_str().unwrap().contains("spare-")), "{paths:?}");
    for path in paths {
        let mode = if path.is_dir() { 0o755 } else { 0o644 };
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }
    use_log(&dir);
    assert_private(scratch.path());
}

#[test]
#[cfg(unix)]
fn inherit_owner_changes_nothing_through_links() {
    use std::os::unix::fs::{MetadataExt, chown, symlink};

    use paxos_storage::private;

    let scratch = tempfile::tempdir().unwrap();
    let (service, outside) = (scratch.path().join("service"), scratch.path().join("outside"));
    fs::create_dir(&service).unwrap();
    fs::write(&outside, "x").unwrap();
    let own = fs::metadata(&outside).unwrap().uid();
    let owner = if chown(&service, Some(65534), None).is_ok() { 65534 } else { own };
    symlink(&outside, service.join("soft")).unwrap();
    private::inherit_owner(&service.join("soft")).unwrap();
    fs::hard_link(&outside, service.join("hard")).unwrap();
    private::inherit_owner(&service.join("hard")).unwrap();
    assert_eq!(fs::metadata(&outside).unwrap().uid(), own);
    let created = private::create_file(&service.join("new")).unwrap();
    assert_eq!(created.metadata().unwrap().uid(), owner);
}

#[test]
fn staging_excludes_a_second_attempt_and_discards_leftovers() {
    let scratch = tempfile::tempdir().unwrap();
    fs::create_dir(scratch.path().join("empty")).unwrap();
    for dir in ["missing", "empty"].map(|name| scratch.path().join(name)) {
        let before = tree(scratch.path());
        let staged = StagedDir::begin(&dir).unwrap();
        assert_eq!(StagedDir::begin(&dir).unwrap_err().kind(), ErrorKind::ResourceBusy);
        let staging = staged.path().to_owned();
        drop(staged);
        assert_eq!(tree(scratch.path()), before);
        // The state that a killed process leaves.
        fs::create_dir(&staging).unwrap();
        fs::write(staging.join("half"), "x").unwrap();
        let staged = StagedDir::begin(&dir).unwrap();
        fs::write(staged.path().join("whole"), "x").unwrap();
        staged.commit().unwrap();
        assert_eq!(StagedDir::begin(&dir).unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(tree(&dir), [dir.join("whole")]);
    }
}

#[test]
fn staging_completes_an_interrupted_commit() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    fs::create_dir(dir.join(".finished")).unwrap();
    fs::write(dir.join("1"), "moved").unwrap();
    fs::write(dir.join(".finished/2"), "not yet").unwrap();
    assert_eq!(StagedDir::begin(dir).unwrap_err().kind(), ErrorKind::AlreadyExists);
    assert_eq!(tree(dir), [dir.join("1"), dir.join("2")]);
}
