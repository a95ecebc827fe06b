//! A file system of the program's own under the log, with only the required methods.

use std::io;
use std::path::Path;
use std::time::Duration;

use paxos::core::port::{Start, Storage};
use paxos::storage::fs::{FileSystem, LogFile};
use paxos::storage::sim::{SimFile, SimFs, SimLock};
use paxos::storage::{SEGMENT_BYTES_MIN, Wal, WalOptions};

use crate::machine::{IDS, format};

#[derive(Clone, Debug)]
struct OwnFs(SimFs);

#[derive(Debug)]
struct OwnFile(SimFile);

impl FileSystem for OwnFs {
    type File = OwnFile;
    type Lock = SimLock;

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.exists(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.0.list(path)
    }

    fn open(&self, path: &Path) -> io::Result<OwnFile> {
        self.0.open(path).map(OwnFile)
    }

    fn create(&self, path: &Path) -> io::Result<OwnFile> {
        self.0.create(path).map(OwnFile)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.0.sync_dir(path)
    }

    fn try_lock(&self, path: &Path) -> io::Result<Option<SimLock>> {
        self.0.try_lock(path)
    }

    fn wait(&self, duration: Duration) {
        self.0.wait(duration);
    }

    fn free_bytes(&self, dir: &Path) -> Option<u64> {
        self.0.free_bytes(dir)
    }

    fn background(&self, job: Box<dyn FnOnce() + Send>) {
        self.0.background(job);
    }
}

impl LogFile for OwnFile {
    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.read_at(buffer, offset)
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.0.write_at(bytes, offset)
    }

    fn sync_data(&mut self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn set_size(&mut self, size: u64) -> io::Result<()> {
        self.0.set_size(size)
    }
}

#[test]
fn the_log_opens_again_on_its_own_file_system() {
    let (fs, format) = (OwnFs(SimFs::new()), format(IDS[0], &IDS));
    let options = WalOptions { segment_bytes: SEGMENT_BYTES_MIN, ..WalOptions::default() };
    for start in [Start::First, Start::Again] {
        let mut wal =
            Wal::open_or_format_on(fs.clone(), "/data", &format, options.clone()).unwrap();
        assert_eq!(wal.recover(1).unwrap()[0].start, start);
    }
}
