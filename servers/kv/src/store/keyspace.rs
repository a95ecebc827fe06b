//! The keys with their values, deadlines and versions.
//!
//! # Invariants
//!
//! - A key is gone once the clock is past its deadline, and the clock never goes back.
//! - `digest` is the sum of the entries' hashes.
//! - Until the first command of level 1, state and hash are those of the releases without it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use server_kit::digest;

use crate::store::claims::Claims;
use crate::store::map::{Map, hash};
use crate::store::op::Moment;

/// The deadline of a key that does not expire.
pub(crate) const NEVER: u64 = u64::MAX;
/// The number of deletions that are remembered for `WATCH`.
const DELETIONS_MAX: usize = 1 << 16;
/// A flush of more keys replaces the map, and forgets which keys it deleted.
const SMALL_FLUSH_KEYS: usize = 1024;

/// What is stored under a key.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Entry {
    pub(crate) value: Bytes,
    /// In milliseconds of log time.
    pub(crate) deadline: u64,
    /// The write count at its last change, or zero if that was below level 1.
    pub(crate) version: u64,
}

impl Entry {
    pub(crate) fn plain(value: Bytes) -> Self {
        Self { value, deadline: NEVER, version: 0 }
    }

    pub(crate) fn expiry(&self) -> Option<u64> {
        Some(self.deadline).filter(|deadline| *deadline != NEVER)
    }

    fn digest(&self, key: &[u8]) -> u128 {
        let plain = digest::entry(key, &self.value);
        self.expiry().map_or(plain, |deadline| digest::combine([plain, deadline.into()]))
    }
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
struct Deletion {
    key_hash: u64,
    version: u64,
    deadline: u64,
}

/// The state that level 1 adds, besides that in the entries.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Metadata {
    /// Whether a command of level 1 has been applied.
    pub(crate) is_upgraded: bool,
    /// The highest log time so far.
    pub(crate) clock: u64,
    /// How far log time is ahead of the date.
    pub(crate) ahead: u64,
    pub(crate) claims: Claims,
    /// The latest deletions, oldest first.
    deletions: VecDeque<Deletion>,
    /// No other deletion has a higher version than this.
    forgotten: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Keyspace {
    /// Includes expired keys until they are swept.
    pub(crate) entries: Map<Entry>,
    pub(crate) deadlines: BTreeSet<(u64, Bytes)>,
    /// Total size of keys and values.
    pub(crate) bytes: u64,
    pub(crate) digest: u128,
    /// Number of writes executed. It is part of the hash, so that a duplicated write is detected.
    pub(crate) writes: u64,
    pub(crate) metadata: Metadata,
}

/// The keys at one moment. It shares its memory with the store, so taking one does not hold up writes.
#[derive(Clone, Debug)]
pub struct Listing {
    entries: Map<Entry>,
    writes: u64,
    clock: u64,
}

impl Listing {
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> + Send {
        let pairs = self.entries.tables_from(0).flat_map(|table| table.iter().map(|pair| &**pair));
        pairs.filter(|(_, entry)| self.clock <= entry.deadline).map(|(key, _)| key)
    }

    pub(crate) fn deadline(&self, key: &[u8]) -> Option<u64> {
        self.entries.get(key)?.expiry()
    }
}

/// A store has one state at each moment.
impl PartialEq for Listing {
    fn eq(&self, other: &Self) -> bool {
        (self.writes, self.clock) == (other.writes, other.clock)
    }
}

impl Eq for Listing {}

impl Keyspace {
    pub(crate) fn listing(&self) -> Listing {
        Listing { entries: self.entries.clone(), writes: self.writes, clock: self.metadata.clock }
    }

    pub(crate) fn is_live(&self, entry: &Entry) -> bool {
        self.metadata.clock <= entry.deadline
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&Entry> {
        self.entries.get(key).filter(|entry| self.is_live(entry))
    }

    /// Writes a key and returns its previous value.
    pub(crate) fn put(&mut self, key: &Bytes, value: Bytes, deadline: u64) -> Option<Bytes> {
        let version = if self.metadata.is_upgraded { self.writes } else { 0 };
        self.insert(key, Entry { value, deadline, version })
    }

    /// Stores an entry as it is, and returns the previous value.
    pub(crate) fn insert(&mut self, key: &Bytes, entry: Entry) -> Option<Bytes> {
        self.digest = self.digest.wrapping_add(entry.digest(key));
        self.bytes += (key.len() + entry.value.len()) as u64;

        let deadline = entry.expiry();
        let old = self.entries.insert(key, entry).and_then(|old| self.subtract(key, old));
        self.deadlines.extend(deadline.map(|deadline| (deadline, key.clone())));
        old
    }

    /// Deletes a key and returns its value.
    pub(crate) fn remove(&mut self, key: &Bytes) -> Option<Bytes> {
        let old = self.entries.remove(key)?;
        let Metadata { is_upgraded, deletions, forgotten, .. } = &mut self.metadata;
        if *is_upgraded {
            if deletions.len() == DELETIONS_MAX
                && let Some(oldest) = deletions.pop_front()
            {
                *forgotten = oldest.version.max(*forgotten);
            }
            deletions.push_back(Deletion {
                key_hash: hash(key),
                version: self.writes,
                deadline: old.deadline,
            });
        }
        self.subtract(key, old)
    }

    /// Takes a replaced entry out of the totals, and returns its value unless it had expired.
    fn subtract(&mut self, key: &Bytes, old: Entry) -> Option<Bytes> {
        self.digest = self.digest.wrapping_sub(old.digest(key));
        self.bytes -= (key.len() + old.value.len()) as u64;
        if let Some(deadline) = old.expiry() {
            self.deadlines.remove(&(deadline, key.clone()));
        }
        self.is_live(&old).then_some(old.value)
    }

    /// Frees up to `limit` expired keys.
    pub(crate) fn sweep(&mut self, limit: usize) {
        for _ in 0..limit {
            let first =
                self.deadlines.first().filter(|(deadline, _)| *deadline < self.metadata.clock);
            let Some((_, key)) = first.cloned() else { break };
            self.writes += 1;
            self.remove(&key);
        }
    }

    pub(crate) fn clear(&mut self) {
        if self.entries.len() <= SMALL_FLUSH_KEYS {
            let entries = self.entries.tables_from(0).flatten().take(self.entries.len());
            for key in entries.map(|entry| entry.0.clone()).collect::<Vec<_>>() {
                self.remove(&key);
            }
            return;
        }

        let metadata = Metadata { forgotten: self.writes, ..mem::take(&mut self.metadata) };
        let old = mem::replace(self, Self { writes: self.writes, metadata, ..Self::default() });
        std::thread::spawn(move || old.drop_gradually());
    }

    pub(crate) fn drop_gradually(self) {
        self.entries.drop_gradually();
    }

    /// Returns whether any of the keys may have been written, or has expired, since its moment.
    pub(crate) fn has_changed(&self, watched: &[(Bytes, Moment)]) -> bool {
        let Metadata { clock, deletions, forgotten, .. } = &self.metadata;
        let mut absent = BTreeMap::new();
        for (key, since) in watched {
            if let Some(entry) = self.entries.get(key) {
                if entry.version > since.version || (since.clock..*clock).contains(&entry.deadline)
                {
                    return true;
                }
            } else {
                let earliest = absent.entry(hash(key)).or_insert(since);
                *earliest = since.min(earliest);
            }
        }

        let Some(oldest) = absent.values().map(|since| since.version).min() else { return false };
        let mut recent = deletions.iter().rev().take_while(|deletion| deletion.version > oldest);
        *forgotten > oldest
            || recent.any(|deletion| {
                // Sweeping a key that had expired before the moment changes nothing.
                absent.get(&deletion.key_hash).is_some_and(|since| {
                    deletion.version > since.version && deletion.deadline >= since.clock
                })
            })
    }
}
