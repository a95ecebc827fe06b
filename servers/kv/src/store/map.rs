//! A copy-on-write map that is cloned in constant time, for snapshots.
//!
//! A stable hash spreads the keys over 65,536 small sorted tables. Tables are held in groups, and
//! groups in a root, each behind an `Arc`. A clone shares the root. A write to shared data copies
//! the root (4,096 pointers), one group (16) and one table (16 entries at a million keys), each at
//! most once, which takes microseconds. Every copied pointer increments a reference count that is
//! unlikely to be cached, and these misses dominate the first writes after a clone. That is why
//! groups are small and each entry is a single pointer.
//!
//! # Invariants
//!
//! - Writes to a map never affect its clones.
//! - Iteration order depends only on the keys.

use std::sync::Arc;

use bytes::Bytes;
use server_kit::digest;

/// Groups in the root.
const GROUPS: usize = 4096;

/// Tables in a group.
const TABLES: usize = 16;

type Table<V> = Vec<Arc<(Bytes, V)>>;
type Group<V> = [Arc<Table<V>>; TABLES];

#[derive(Clone, Debug)]
pub struct Map<V = Bytes> {
    /// A group is created by its first write, because each script and transaction gets a new map.
    root: Arc<Vec<Option<Arc<Group<V>>>>>,
    len: usize,
}

impl<V> Default for Map<V> {
    fn default() -> Self {
        Self { root: Arc::new((0..GROUPS).map(|_| None).collect()), len: 0 }
    }
}

fn empty_group<V>() -> Arc<Group<V>> {
    let empty: Arc<Table<V>> = Arc::default();
    Arc::new(std::array::from_fn(|_| Arc::clone(&empty)))
}

pub(crate) fn hash(key: &[u8]) -> u64 {
    digest::entry(key, &[]) as u64
}

fn place(key: &[u8]) -> (usize, usize) {
    let hash = hash(key);
    (hash as usize % GROUPS, (hash >> 32) as usize % TABLES)
}

fn find<V>(table: &[Arc<(Bytes, V)>], key: &[u8]) -> Result<usize, usize> {
    table.binary_search_by(|entry| entry.0.as_ref().cmp(key))
}

impl<V: Clone + Send + Sync> Map<V> {
    /// Returns the number of keys.
    #[expect(clippy::len_without_is_empty, reason = "no caller needs it")]
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn get(&self, key: &[u8]) -> Option<&V> {
        let (group, table) = place(key);
        let table = self.table_at(group, table);
        find(table, key).ok().map(|at| &table[at].1)
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.get(key).is_some()
    }

    /// Iterates over the tables, from the one with this number. A key never changes its table.
    pub(crate) fn tables_from(&self, first: usize) -> impl Iterator<Item = &[Arc<(Bytes, V)>]> {
        (first..GROUPS * TABLES).map(|number| self.table_at(number / TABLES, number % TABLES))
    }

    fn table_at(&self, group: usize, table: usize) -> &[Arc<(Bytes, V)>] {
        self.root[group].as_ref().map_or(&[], |group| group[table].as_slice())
    }

    fn table(&mut self, key: &[u8]) -> &mut Table<V> {
        let (group, table) = place(key);
        let group = Arc::make_mut(&mut self.root)[group].get_or_insert_with(empty_group);
        Arc::make_mut(&mut Arc::make_mut(group)[table])
    }

    /// Sets a key and returns its previous value. An existing entry keeps its key allocation.
    pub fn insert(&mut self, key: &Bytes, value: V) -> Option<V> {
        let table = self.table(key);
        match find(table, key) {
            Ok(at) => {
                let entry = &mut table[at];
                if let Some((_, held)) = Arc::get_mut(entry) {
                    return Some(std::mem::replace(held, value));
                }
                let changed = Arc::new((entry.0.clone(), value));
                Some(std::mem::replace(entry, changed).1.clone())
            }
            Err(at) => {
                table.insert(at, Arc::new((key.clone(), value)));
                self.len += 1;
                None
            }
        }
    }

    /// Removes a key and returns its value.
    pub fn remove(&mut self, key: &[u8]) -> Option<V> {
        // Avoid copying shared tables for a missing key.
        if !self.contains(key) {
            return None;
        }

        let table = self.table(key);
        let at = find(table, key).ok()?;
        let entry = table.remove(at);
        self.len -= 1;
        Some(entry.1.clone())
    }

    /// Drops the map one group at a time, yielding the CPU after each.
    pub(crate) fn drop_gradually(self) {
        for group in Arc::unwrap_or_clone(self.root) {
            drop(group);
            std::thread::yield_now();
        }
    }

    /// Iterates over all entries in an unspecified but deterministic order. Tables are released as
    /// they are visited, so that their memory is not freed in one burst that competes with the
    /// writer.
    pub fn into_entries(self) -> impl Iterator<Item = (Bytes, V)> + Send {
        let groups = std::iter::once(self.root).flat_map(Arc::unwrap_or_clone).flatten();
        groups.flat_map(Arc::unwrap_or_clone).flat_map(|table: Arc<Table<V>>| {
            let entries = 0..table.len();
            entries.map(move |at| (*table[at]).clone())
        })
    }
}
