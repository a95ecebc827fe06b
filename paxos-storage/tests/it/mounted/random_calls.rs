//! Random sequences of calls, compared with a real directory and interrupted by power loss.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use paxos_core::sim::Rng;
use paxos_env::fs::{self, DirBuilder, File, Metadata, Permissions};
use paxos_storage::sim::SimFs;

use super::{on, read_tree};

const SEEDS: u64 = 40;
const CALLS: usize = 400;
/// Lengths and offsets around the boundaries of sectors and pages.
const SIZES: [u64; 9] = [0, 1, 100, 511, 512, 4095, 4096, 4097, 9000];

fn show<T: Debug>(call: &str, result: io::Result<T>) -> String {
    format!("{call}: {:?}", result.map_err(|error| error.kind()))
}

/// Leaves out the size and the link count of a directory, in which real file systems differ.
fn show_metadata(result: io::Result<Metadata>) -> String {
    let portable = |found: Metadata| {
        (found.mode() & 0o777, found.is_file().then(|| (found.len(), found.nlink())))
    };
    show("metadata", result.map(portable))
}

struct Caller<'a> {
    root: &'a Path,
    rng: Rng,
    files: Vec<File>,
}

impl<'a> Caller<'a> {
    fn new(root: &'a Path, seed: u64) -> Self {
        Self { root, rng: Rng::new(seed), files: Vec::new() }
    }

    /// Makes one call, and describes its result.
    fn call(&mut self) -> String {
        if self.files.is_empty() || self.rng.chance(600) {
            self.call_by_path()
        } else {
            self.call_by_handle()
        }
    }

    fn path(&mut self) -> PathBuf {
        let depth = *self.rng.pick(&[1, 1, 2, 2, 3]);
        // As bytes, `a.b` sorts between `a` and `a/a`.
        let names = (0..depth).map(|_| *self.rng.pick(&["a", "a.b", "ab"]));
        self.root.join(names.collect::<PathBuf>())
    }

    fn call_by_path(&mut self) -> String {
        let path = &self.path();
        let other = &self.path();
        let result = match self.rng.below(16) {
            0 => show("create_dir", DirBuilder::new().mode(0o700).create(path)),
            1 => show("create_dir_all", DirBuilder::new().mode(0o700).recursive(true).create(path)),
            2..=4 => show("rename", fs::rename(path, other)),
            5 => show("hard_link", fs::hard_link(path, other)),
            6 => show("remove_file", fs::remove_file(path)),
            7 => show("remove_dir", fs::remove_dir(path)),
            8 => show("remove_dir_all", fs::remove_dir_all(path)),
            9 => show("read", fs::read(path)),
            10 => show("read_dir", fs::read_dir(path).map(Iterator::count)),
            11 => show("set_permissions", fs::set_permissions(path, Permissions::from_mode(0o750))),
            12 => show_metadata(fs::metadata(path)),
            _ => show("open", self.open(path)),
        };
        format!("{} {} {result}", path.display(), other.display())
    }

    fn open(&mut self, path: &Path) -> io::Result<()> {
        let mut options = File::options();
        options.read(true).write(true).mode(0o600);
        options.create(self.rng.chance(700)).create_new(self.rng.chance(200));
        self.files.push(options.truncate(self.rng.chance(200)).open(path)?);
        Ok(())
    }

    fn call_by_handle(&mut self) -> String {
        let index = self.rng.below(self.files.len() as u64) as usize;
        let mut file = &self.files[index];
        let offset = *self.rng.pick(&SIZES);
        let mut bytes = vec![self.rng.below(3) as u8; *self.rng.pick(&SIZES) as usize];
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(offset);

        match self.rng.below(10) {
            0 => show("write", file.write_all(&bytes)),
            1 => show("write_at", file.write_all_at(&bytes, offset)),
            2 => show("read", file.read(&mut bytes).map(|count| &bytes[..count])),
            3 => show("read_at", file.read_exact_at(&mut bytes, offset).map(|()| &bytes)),
            4 => show("seek", file.seek(SeekFrom::End(-100))),
            5 => show("set_len", file.set_len(offset)),
            6 => show("try_lock", file.try_lock().map_err(io::Error::from)),
            7 => {
                show("modified", file.set_modified(time).and_then(|()| file.metadata()?.modified()))
            }
            8 => show_metadata(file.metadata()),
            _ => {
                let file = self.files.swap_remove(index);
                // Another test's child process may briefly share the descriptor, and so its lock.
                show("close", file.into_std().map_or(Ok(()), |real| real.unlock()))
            }
        }
    }

    /// Makes calls, with an occasional fsync of a random path.
    fn run_with_fsyncs(&mut self) {
        for _ in 0..CALLS {
            self.call();
            if self.rng.chance(100)
                && let Ok(file) = File::open(self.path())
            {
                file.sync_all().unwrap();
            }
        }
    }
}

#[test]
#[cfg(target_os = "linux")]
fn results_equal_those_of_a_real_directory() {
    for seed in 0..SEEDS {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path();
        let disk = SimFs::for_machine(1);
        disk.make_dirs(root);

        let mut real = Caller::new(root, seed);
        let mut simulated = Caller::new(root, seed);
        for call in 0..CALLS {
            assert_eq!(on(&disk, || simulated.call()), real.call(), "seed {seed}, call {call}");
        }
        assert_eq!(on(&disk, || read_tree(root)), read_tree(root), "seed {seed}");
    }
}

#[test]
fn power_loss_keeps_all_that_was_fsynced_or_selected() {
    let root = Path::new("/");
    for seed in 0..SEEDS {
        let disk = SimFs::for_machine(1);
        on(&disk, || Caller::new(root, seed).run_with_fsyncs());
        let tree = on(&disk, || read_tree(root));

        let unsynced = disk.fork();
        unsynced.crash_keeping(|_| true);
        assert!(on(&unsynced, || read_tree(root)) == tree, "seed {seed}");

        for path in tree.keys().map(PathBuf::as_path).chain([root]) {
            on(&disk, || File::open(path)?.sync_all()).unwrap();
        }
        disk.crash(seed);
        assert!(on(&disk, || read_tree(root)) == tree, "seed {seed}");
    }
}

#[test]
fn power_loss_gives_no_directory_two_names() {
    let root = Path::new("/");
    let disk = SimFs::for_machine(1);
    for seed in 0..SEEDS {
        on(&disk, || Caller::new(root, seed).run_with_fsyncs());
        disk.crash(seed);

        let _mounted = disk.attach().mount();
        let mut inodes = BTreeSet::new();
        for dir in read_tree(root).keys().filter(|path| fs::is_dir(path)) {
            assert!(inodes.insert(fs::metadata(dir).unwrap().ino()), "seed {seed}");
        }
    }
}
