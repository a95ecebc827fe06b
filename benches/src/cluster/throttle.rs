//! A storage wrapper that simulates a slow disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Instant;

use paxos::core::durable::{Durable, WriteBatch};
use paxos::core::port::{
    Blocking, DiskSpace, LoadRange, Loaded, Recovered, SnapshotStore, Storage, StorageError,
};

/// A switch that slows a disk to 1 % of its speed. Clones control the same disk.
#[derive(Clone, Debug, Default)]
pub struct Throttle(Arc<AtomicBool>);

impl Throttle {
    /// Slows the disk, or restores its speed.
    pub fn set(&self, is_slow: bool) {
        self.0.store(is_slow, Ordering::Relaxed);
    }
}

pub(super) struct Throttled<S>(pub(super) S, pub(super) Throttle);

impl<S: Storage> Throttled<S> {
    /// Runs `work` and, if throttled, sleeps for 99 times its duration.
    fn drag<T>(&mut self, work: impl FnOnce(&mut S) -> T) -> T {
        let begin = Instant::now();
        let done = work(&mut self.0);
        if self.1.0.load(Ordering::Relaxed) {
            thread::sleep(begin.elapsed() * 99);
        }
        done
    }
}

impl<S: Storage> Storage for Throttled<S> {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        self.0.recover(nonce)
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        self.drag(|storage| storage.persist(batches))
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        self.drag(|storage| storage.load(range))
    }

    fn room(&self) -> DiskSpace {
        self.0.room()
    }

    /// Requests a storage thread even for memory, so that sleeping does not block the whole node.
    fn blocking(&self) -> Blocking {
        Blocking::Device
    }

    fn snapshots(&mut self) -> Option<Box<dyn SnapshotStore>> {
        self.0.snapshots()
    }
}
