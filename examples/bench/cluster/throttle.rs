//! A disk that can be slowed down.
//!
//! Owns: [`Brake`], and [`Braked`], a storage that has one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Instant;

use paxos::core::durable::{Durable, WriteBatch};
use paxos::core::port::{
    Blocking, LoadRange, Loaded, Recovered, Room, SnapshotStore, Storage, StorageError,
};

/// Whether a disk runs at a hundredth of its speed. Clones are of one disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct Brake(Arc<AtomicBool>);

impl Brake {
    pub(crate) fn set(&self, is_slow: bool) {
        self.0.store(is_slow, Ordering::Relaxed);
    }
}

pub(crate) struct Braked<S>(pub(crate) S, pub(crate) Brake);

impl<S: Storage> Braked<S> {
    /// Takes ninety-nine times as long again.
    fn drag<T>(&mut self, work: impl FnOnce(&mut S) -> T) -> T {
        let begin = Instant::now();
        let done = work(&mut self.0);
        if self.1.0.load(Ordering::Relaxed) {
            thread::sleep(begin.elapsed() * 99);
        }
        done
    }
}

impl<S: Storage> Storage for Braked<S> {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        self.0.recover(nonce)
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        self.drag(|storage| storage.persist(batches))
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        self.drag(|storage| storage.load(range))
    }

    fn room(&self) -> Room {
        self.0.room()
    }

    /// A thread of its own, in memory too, or the node would be slow and not its disk.
    fn blocking(&self) -> Blocking {
        Blocking::Device
    }

    fn snapshots(&mut self) -> Option<Box<dyn SnapshotStore>> {
        self.0.snapshots()
    }
}
