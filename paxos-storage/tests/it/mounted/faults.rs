//! What power loss, a kill and an operator's commands leave on the disk.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::Path;

use paxos_env::fs::{self, File, Permissions, TryLockError};
use paxos_storage::StagedDir;
use paxos_storage::atomic::{Access, Fsync, write_atomically};
use paxos_storage::sim::SimFs;

use super::{on, read_tree};

const INITIAL: &str = "/a/f=1 /b/f=2";

fn disk() -> SimFs {
    let disk = SimFs::for_machine(7);
    disk.replace("/a/f", b"1".to_vec());
    disk.replace("/b/f", b"2".to_vec());
    disk
}

fn files(disk: &SimFs) -> String {
    let files = on(disk, || read_tree(Path::new("/"))).into_iter().filter_map(|(path, bytes)| {
        let path = crate::support::with_slashes(&path.to_string_lossy());
        Some(format!("{path}={}", String::from_utf8(bytes?).unwrap()))
    });
    files.collect::<Vec<_>>().join(" ")
}

/// Returns the disk after each possible outcome of a power loss.
fn crashes(disk: &SimFs) -> impl Iterator<Item = SimFs> {
    (0..1_u32 << disk.unsynced()).map(|kept| {
        let copy = disk.fork();
        copy.crash_keeping(|change| (kept >> change) & 1 == 1);
        copy
    })
}

#[track_caller]
fn assert_outcomes(expected: &[&str], action: impl FnOnce() -> io::Result<()>) {
    let disk = disk();
    on(&disk, action).unwrap();
    let outcomes: BTreeSet<_> = crashes(&disk).map(|disk| files(&disk)).collect();
    assert_eq!(outcomes, expected.iter().map(ToString::to_string).collect());
}

#[test]
fn renamed_directories_are_never_lost() {
    assert_outcomes(&[INITIAL, "/b/f=2 /c/f=1", "/a/f=2 /c/f=1"], || {
        fs::rename("/a", "/c")?;
        fs::rename("/b", "/a")?;
        // This covers the entries of the directory, not its name.
        fs::sync_dir("/a")
    });
}

#[test]
fn move_between_directories_is_atomic() {
    let move_file = || {
        fs::create_dir("/c")?;
        fs::rename("/a/f", "/c/f")?;
        fs::remove_dir("/a")
    };
    assert_outcomes(&[INITIAL, "/b/f=2 /c/f=1"], move_file);
    assert_outcomes(&["/b/f=2 /c/f=1"], || move_file().and_then(|()| fs::sync_dir("/c")));
}

#[test]
fn file_and_its_name_each_need_an_fsync() {
    let create_and_sync = |path| fs::write("/c", "3").and_then(|()| File::open(path)?.sync_all());
    let [empty, zeroed, whole] = ["", "\0", "3"].map(|text| format!("{INITIAL} /c={text}"));
    assert_outcomes(&[INITIAL, &whole], || create_and_sync("/c"));
    assert_outcomes(&[&empty, &zeroed, &whole], || create_and_sync("/"));
}

#[test]
fn file_that_is_rewritten_in_place_can_lose_both_versions() {
    let outcomes = [INITIAL, "/a/f= /b/f=2", "/a/f=\0 /b/f=2", "/a/f=3 /b/f=2"];
    assert_outcomes(&outcomes, || fs::write("/a/f", "3"));
}

#[test]
fn mode_and_owner_need_an_fsync() {
    let disk = disk();
    let _mounted = disk.attach().mount();
    let outcomes = || {
        let found = crashes(&disk).map(|disk| on(&disk, || fs::metadata("/a/f").unwrap()));
        found.map(|file| (file.mode() & 0o777, file.uid())).collect::<Vec<_>>()
    };

    fs::set_permissions("/a/f", Permissions::from_mode(0o640)).unwrap();
    fs::chown("/a/f", Some(5), None).unwrap();
    assert_eq!(outcomes(), [(0o600, 1000), (0o640, 5)]);

    File::open("/a/f").unwrap().sync_all().unwrap();
    assert_eq!(outcomes(), [(0o640, 5)]);
}

#[test]
fn killed_process_loses_its_locks_and_changes_nothing_more() {
    let disk = disk();
    let other = on(&disk, || File::open("/a")).unwrap();
    let process = disk.attach();
    let _mounted = process.mount();
    let own = File::open("/a").unwrap();
    own.try_lock().unwrap();
    assert!(matches!(other.try_lock(), Err(TryLockError::WouldBlock)));

    process.kill_after(1);
    assert!(fs::remove_dir_all("/b").is_err());
    process.cancel_kill();
    assert!(process.is_dead() && !disk.has_lost_power());
    assert!(fs::remove_file("/a/f").is_err());
    assert_eq!(files(&disk), "/a/f=1");

    other.try_lock().unwrap();
    drop(own);
    assert!(on(&disk, || File::open("/a")).unwrap().try_lock().is_err());
}

#[test]
fn process_stays_dead_when_the_power_returns() {
    let disk = disk();
    let process = disk.attach();
    let _mounted = process.mount();
    disk.cut_power_after(1);
    assert!(!process.is_dead());

    fs::remove_file("/a/f").unwrap();
    disk.cancel_power_cut();
    assert!(disk.has_lost_power() && process.is_dead());

    disk.crash_keeping(|_| false);
    assert!(fs::remove_file("/b/f").is_err());
    assert_eq!(files(&disk), INITIAL);
}

#[test]
fn copied_directory_is_durable_and_independent() {
    let disk = disk();
    on(&disk, || fs::write("/b/replaced", "3")).unwrap();
    disk.copy_tree("/a", &disk, "/b").unwrap();
    disk.copy_tree("/a/f", &disk, "/c/d/f").unwrap();
    disk.overwrite("/a/f", 0, b"4");
    disk.remove_tree("/a");

    for disk in crashes(&disk) {
        assert_eq!(files(&disk), "/b/f=1 /c/d/f=1");
    }
}

#[test]
fn deletions_are_recorded_with_the_state_before() {
    let disk = disk();
    disk.watch_deletions(|path| path.starts_with("/b"));
    let _mounted = disk.attach().mount();
    fs::rename("/a/f", "/b/f").unwrap();
    fs::remove_dir_all("/a").unwrap();
    fs::remove_dir_all("/b").unwrap();

    let deletions = disk.take_deletions().into_iter();
    let found: Vec<_> =
        deletions.map(|deletion| (deletion.path, files(&deletion.before))).collect();
    assert_eq!(found, [("/b/f".into(), INITIAL.into()), ("/b".into(), "/b/f=1".into())]);
}

#[test]
fn zeros_take_disk_space_but_no_memory() {
    let disk = SimFs::for_machine(1);
    let _mounted = disk.attach().mount();
    disk.set_total_bytes((1 << 40) + 1);
    let file = File::create("/large").unwrap();
    file.write_all_at(&[1], (1 << 40) - 1).unwrap();
    file.sync_all().unwrap();
    fs::hard_link("/large", "/link").unwrap();

    assert_eq!(fs::space("/").unwrap().free_bytes, 1);
    assert_eq!(fs::write("/small", "12").unwrap_err().kind(), ErrorKind::StorageFull);
}

fn fill_staged(dir: &str) -> io::Result<()> {
    let staged = StagedDir::begin(Path::new(dir))?;
    for path in ["f", "g"].map(|name| staged.path().join(name)) {
        write_atomically(
            &path,
            &path.with_extension("tmp"),
            &[b"3"],
            Access::Private,
            Fsync::File,
        )?;
    }
    staged.commit()
}

#[test]
fn repeat_completes_a_staged_directory_after_any_power_loss() {
    for dir in ["/empty", "/missing"] {
        for changes in 0.. {
            let disk = SimFs::for_machine(1);
            disk.make_dirs("/empty");
            disk.cut_power_after(changes);
            let has_succeeded = on(&disk, || fill_staged(dir)).is_ok();
            assert!(has_succeeded || disk.has_lost_power());

            for disk in crashes(&disk) {
                if !has_succeeded && let Err(error) = on(&disk, || fill_staged(dir)) {
                    assert_eq!(error.kind(), ErrorKind::AlreadyExists);
                }
                assert_eq!(files(&disk), format!("{dir}/f=3 {dir}/g=3"), "{changes} changes");
            }
            if has_succeeded {
                break;
            }
        }
    }
}
