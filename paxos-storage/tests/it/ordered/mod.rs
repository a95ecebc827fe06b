//! The storage over an ordered key-value store, on a map that can fail.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod catalogue;
mod damage;
mod model;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use paxos_core::port::{DiskSpace, Format, Storage, StorageError};
use paxos_core::sim::suite::storage::Testbed;
use paxos_storage::ordered::{Change, Entry, OrderedStorage, OrderedStore, StoreError};

use crate::suite::{check_rules, rules};
use crate::support::images::{fill, image, make, meta};
use crate::support::{GROUP, format};

/// The size of an image's chunks, and the first byte of their keys.
const CHUNK_BYTES: usize = 250_000;
const CHUNK: u8 = 13;

type Entries = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Default)]
struct Device {
    entries: Entries,
    /// If set, the next batch fails, and this says whether it takes effect all the same.
    failure: Option<bool>,
    /// The number of batches until the power fails.
    power: Option<u64>,
    is_full: bool,
    /// If set, it is full when its values take this many bytes.
    bytes_max: Option<usize>,
    peak_bytes: usize,
}

impl Device {
    fn bytes(&self) -> usize {
        self.entries.values().map(Vec::len).sum()
    }
}

#[derive(Clone, Default)]
struct Map(Arc<Mutex<Device>>);

impl Map {
    fn device(&self) -> MutexGuard<'_, Device> {
        self.0.lock().unwrap()
    }

    fn storage(&self, format: &Format) -> OrderedStorage {
        OrderedStorage::open(format, || Ok(self.clone())).unwrap()
    }
}

impl OrderedStore for Map {
    fn write(&mut self, changes: &[Change]) -> Result<(), StoreError> {
        assert!(changes.is_sorted_by(|left, right| left.0 < right.0));
        let mut device = self.device();
        if let Some(left) = &mut device.power {
            *left = left.checked_sub(1).ok_or("no power")?;
        }

        let failure = device.failure.take();
        for (key, value) in changes.iter().filter(|_| failure != Some(false)) {
            match value {
                Some(value) => device.entries.insert(key.clone(), value.clone()),
                None => device.entries.remove(key),
            };
        }
        if device.bytes_max.is_some() {
            device.peak_bytes = device.peak_bytes.max(device.bytes());
        }
        failure.map_or(Ok(()), |_| Err("injected failure".into()))
    }

    fn scan(&mut self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Entry>, StoreError> {
        let device = self.device();
        let entries = device.entries.range(from.to_vec()..to.to_vec()).take(limit);
        Ok(entries.map(|(key, value)| (key.clone(), value.clone())).collect())
    }

    fn room(&mut self) -> DiskSpace {
        let device = self.device();
        let is_at_limit = device.bytes_max.is_some_and(|max| device.bytes() >= max);
        if device.is_full || is_at_limit { DiskSpace::Full } else { DiskSpace::Ample }
    }
}

impl Testbed for Map {
    fn open(&mut self, format: &Format) -> Result<Box<dyn Storage>, StorageError> {
        Ok(Box::new(self.storage(format)))
    }

    fn crash(&mut self, _seed: u64) {
        self.device().power = None;
        self.device().failure = None;
    }

    fn cut_power_after(&mut self, changes: u64) -> bool {
        self.device().power = Some(changes);
        true
    }

    fn fail_once(&mut self) -> bool {
        self.device().failure = Some(false);
        true
    }

    fn fill(&mut self) -> bool {
        self.device().is_full = true;
        true
    }

    fn make_space(&mut self) {
        self.device().is_full = false;
    }

    fn damage(&mut self, bytes: &[u8]) -> bool {
        let mut is_found = false;
        for value in self.device().entries.values_mut() {
            if let Some(at) = value.windows(bytes.len()).position(|window| window == bytes) {
                value[at] ^= 1;
                is_found = true;
            }
        }
        is_found
    }
}

#[test]
fn ordered_storage_passes_the_conformance_suite() {
    let passed = check_rules(Map::default);
    assert_eq!(passed.kept, rules(), "{passed}");
}

#[test]
fn snapshot_that_fills_the_store_is_given_up_within_a_megabyte_and_a_small_one_still_fits() {
    let map = Map::default();
    let mut storage = map.storage(&format());
    storage.recover(1).unwrap();
    let mut store = storage.snapshots().unwrap();
    let large = image(1, 14 * CHUNK_BYTES);
    map.device().bytes_max = Some(CHUNK_BYTES);

    for writer in [store.create(GROUP), store.receive(&meta(5, &large))] {
        let error = fill(writer.unwrap(), &meta(5, &large), &large).unwrap_err();
        assert!(error.to_string().contains("no room for a snapshot"), "{error}");
        assert!(map.device().bytes() < CHUNK_BYTES, "the image was kept");
    }
    assert!(map.device().peak_bytes < 5 * CHUNK_BYTES);

    map.device().bytes_max = Some(0);
    make(&mut store, 6, &large[..CHUNK_BYTES]).unwrap();
    map.device().bytes_max = None;
    make(&mut store, 7, &large).unwrap();
}
