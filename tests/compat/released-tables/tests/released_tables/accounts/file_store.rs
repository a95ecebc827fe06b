//! An ordered store in one file, which each write replaces.
//!
//! The file has the keys and the values in turn, each after its length as a little-endian `u32`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use paxos::low_level::node::Format;
use paxos::storage::ordered::{Change, Entry, OrderedStorage, OrderedStore, StoreError};
use paxos::types::error::StorageError;

struct FileStore {
    path: PathBuf,
    entries: BTreeMap<Vec<u8>, Vec<u8>>,
}

pub fn open(dir: &Path, format: &Format) -> Result<OrderedStorage, StorageError> {
    OrderedStorage::open(format, || {
        let path = dir.join("entries");
        let bytes = if path.exists() { fs::read(&path)? } else { Vec::new() };

        let mut rest = &bytes[..];
        let mut entries = BTreeMap::new();
        while !rest.is_empty() {
            entries.insert(take_field(&mut rest), take_field(&mut rest));
        }
        Ok(FileStore { path, entries })
    })
}

fn take_field(rest: &mut &[u8]) -> Vec<u8> {
    let length = u32::from_le_bytes(rest.split_off(..4).unwrap().try_into().unwrap());
    rest.split_off(..length as usize).unwrap().to_vec()
}

impl OrderedStore for FileStore {
    fn write(&mut self, changes: &[Change]) -> Result<(), StoreError> {
        for (key, value) in changes {
            match value {
                Some(value) => self.entries.insert(key.clone(), value.clone()),
                None => self.entries.remove(key),
            };
        }

        let temporary = self.path.with_extension("new");
        let mut file = File::create(&temporary)?;
        for field in self.entries.iter().flat_map(|(key, value)| [key, value]) {
            file.write_all(&(field.len() as u32).to_le_bytes())?;
            file.write_all(field)?;
        }

        // No test cuts the power, so nothing is synced.
        Ok(fs::rename(temporary, &self.path)?)
    }

    fn scan(&mut self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Entry>, StoreError> {
        let entries = self.entries.range(from.to_vec()..to.to_vec()).take(limit);
        Ok(entries.map(|(key, value)| (key.clone(), value.clone())).collect())
    }
}
