//! An in-memory testbed over [`SimDisk`]. It serves as an example and shows that the suite can be
//! passed.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use super::Testbed;
use crate::durable::{Durable, WriteBatch};
use crate::port::{
    Blocking, DiskSpace, Format, LoadRange, Loaded, Recovered, SnapshotStore, Storage, StorageError,
};
use crate::sim::{CrashStorage as _, DiskFault, Rng, SimDisk};

/// A simulated disk with fault injection. Clones share the same disk.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct MemoryTestbed {
    shared: Arc<Mutex<Shared>>,
}

#[derive(Debug, Default)]
struct Shared {
    disk: Option<SimDisk>,
    /// Number of power failures, used to invalidate handles from before the last one.
    generation: u64,
    /// Number of writes left before the power fails.
    power: Option<u64>,
    is_full: bool,
    /// The disk space state that the storage reports.
    told: Option<DiskSpace>,
}

impl MemoryTestbed {
    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().expect("no call panics while it holds the lock")
    }
}

impl Testbed for MemoryTestbed {
    fn open(&mut self, format: &Format) -> Result<Box<dyn Storage>, StorageError> {
        let mut shared = self.shared();
        shared.disk.get_or_insert_with(|| SimDisk::new(format.clone()));
        Ok(Box::new(Handle { testbed: self.clone(), generation: shared.generation }))
    }

    fn crash(&mut self, seed: u64) {
        let mut shared = self.shared();
        shared.generation += 1;
        shared.power = None;
        if let Some(disk) = &mut shared.disk {
            disk.crash(Vec::new(), &mut Rng::new(seed));
        }
    }

    fn cut_power_after(&mut self, changes: u64) -> bool {
        self.shared().power = Some(changes);
        true
    }

    fn fail_once(&mut self) -> bool {
        let disk = &mut self.shared().disk;
        disk.as_mut().is_some_and(|disk| disk.inject(DiskFault::WriteError, &mut Rng::new(1)))
    }

    fn fill(&mut self) -> bool {
        self.shared().is_full = true;
        true
    }

    fn make_space(&mut self) {
        self.shared().is_full = false;
    }
}

/// The storage of one incarnation.
#[derive(Debug)]
struct Handle {
    testbed: MemoryTestbed,
    generation: u64,
}

fn no_power() -> StorageError {
    let source = io::Error::other("there is no power");
    StorageError::Io { what: "cannot reach the disk".to_owned(), source }
}

impl Handle {
    fn with<T>(
        &self,
        call: impl FnOnce(&mut SimDisk, &mut Option<u64>) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let shared = &mut *self.testbed.shared();
        let Some(disk) = shared.disk.as_mut().filter(|_| self.generation == shared.generation)
        else {
            return Err(StorageError::Poisoned);
        };
        if shared.power == Some(0) {
            return Err(no_power());
        }
        call(disk, &mut shared.power)
    }
}

/// Persists the first `facts` writes and then fails with a power cut.
fn write_part(disk: &mut SimDisk, batches: &[WriteBatch], facts: u64) -> Result<(), StorageError> {
    let writes = batches.iter().flat_map(WriteBatch::writes).take(facts as usize).cloned();
    if let Some(first) = batches.first() {
        let part = WriteBatch::new(first.origin(), first.sequence(), writes.collect());
        drop(disk.persist(vec![part])?);
    }
    Err(no_power())
}

impl Storage for Handle {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        self.with(|disk, _| disk.recover(nonce))
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        let facts = batches.iter().map(|batch| batch.writes().len() as u64).sum();
        let proofs = self.with(|disk, power| match power {
            Some(left) if *left < facts => {
                write_part(disk, &batches, std::mem::take(left)).map(|()| Vec::new())
            }
            Some(left) => {
                *left -= facts;
                disk.persist(batches)
            }
            None => disk.persist(batches),
        })?;

        let mut shared = self.testbed.shared();
        shared.told = shared.is_full.then_some(DiskSpace::Full);
        Ok(proofs)
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        self.with(|disk, _| disk.load(range))
    }

    fn room(&self) -> DiskSpace {
        self.testbed.shared().told.unwrap_or(DiskSpace::Ample)
    }

    fn blocking(&self) -> Blocking {
        Blocking::Never
    }

    fn snapshots(&mut self) -> Option<Box<dyn SnapshotStore>> {
        self.with(|disk, _| Ok(disk.snapshots())).ok().flatten()
    }
}
