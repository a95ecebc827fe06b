//! The rules of Windows, which apply only on request.

use std::io::{self, ErrorKind, Write as _};

use paxos_env::fs::{self, File};
use paxos_storage::sim::SimFs;

use super::on;

const FILE: &str = "/dir/inner/file";

fn new_disk() -> SimFs {
    let disk = SimFs::for_machine(1);
    disk.replace(FILE, vec![1]);
    disk
}

fn strict_disk() -> SimFs {
    let disk = new_disk();
    disk.enforce_windows_rules();
    disk
}

fn open_writable() -> io::Result<File> {
    File::options().write(true).open(FILE)
}

#[track_caller]
fn assert_refused(reason: &str, action: impl Fn() -> io::Result<()>) {
    let lenient = new_disk();
    on(&lenient, &action).unwrap();
    assert_eq!(lenient.take_violation(), None);

    let disk = strict_disk();
    assert_eq!(on(&disk, &action).unwrap_err().kind(), ErrorKind::PermissionDenied);
    assert_eq!(disk.changes(), 0);
    assert!(disk.take_violation().unwrap().contains(reason));
    assert_eq!(disk.take_violation(), None);
}

#[track_caller]
fn assert_allowed(action: impl FnOnce() -> io::Result<()>) {
    let disk = strict_disk();
    on(&disk, action).unwrap();
    assert_eq!(disk.take_violation(), None);
}

#[test]
fn directory_is_renamed_only_when_all_below_it_is_closed() {
    let rename_holding = |path| File::open(path).and_then(|_open| fs::rename("/dir", "/moved"));

    assert_refused("is open", || rename_holding(FILE));
    assert_refused("is open", || rename_holding("/dir/inner"));
    assert_allowed(|| rename_holding("/dir"));
    assert_allowed(|| rename_holding(FILE).or_else(|_| fs::rename("/dir", "/moved")));
}

#[test]
fn dead_process_keeps_no_file_open() {
    for loses_power in [false, true] {
        let disk = strict_disk();
        let process = disk.attach();
        let mounted = process.mount();
        let _open = File::open(FILE).unwrap();
        drop(mounted);

        if loses_power {
            disk.crash(1);
        } else {
            process.kill();
        }
        on(&disk, || fs::rename("/dir", "/moved")).unwrap();
    }
}

#[test]
fn open_file_can_be_renamed_replaced_and_deleted() {
    assert_allowed(|| {
        fs::write("/new", "new")?;
        let _open = [File::open(FILE)?, File::open("/new")?];
        fs::rename("/new", FILE)?;
        fs::remove_file(FILE)?;
        fs::write(FILE, "again")
    });
}

#[test]
fn lock_keeps_other_handles_from_reading_and_writing() {
    let lock = || open_writable().inspect(|file| file.try_lock().unwrap());

    assert_refused("locked", || lock().and_then(|_lock| fs::read(FILE).map(drop)));
    assert_refused("locked", || lock().and_then(|_lock| open_writable()?.write_all(b"x")));
    assert_allowed(|| {
        lock()?.write_all(b"x")?;
        fs::read(FILE).map(drop)
    });
}

#[test]
fn fsync_of_a_file_needs_write_access() {
    assert_refused("for writing", || File::open(FILE)?.sync_all());
    assert_allowed(|| open_writable()?.sync_all());
    assert_allowed(|| fs::sync_dir("/dir"));
}

#[test]
fn reserved_names_are_refused() {
    for path in ["/12:00", "/why?", "/a\tb", "/end.", "/end ", "/nul", "/Com1.tar.gz"] {
        assert_refused("reserved", || fs::write(path, "x"));
        assert_refused("reserved", || fs::create_dir(path));
        assert_refused("reserved", || fs::rename(FILE, path));
        assert_refused("reserved", || fs::hard_link(FILE, path));
    }
    for path in ["/.hidden", "/conflict", "/com10", "/a b.aux"] {
        assert_allowed(|| fs::write(path, "x"));
    }
}

#[test]
fn names_in_a_directory_differ_in_more_than_case() {
    assert_refused("case", || fs::write("/DIR", "x"));
    assert_allowed(|| fs::write("/dir/DIR", "x"));
    assert_allowed(|| fs::rename("/dir", "/DIR"));
}
