//! Knows which tables and indexes have their keys stored in the order of `Ord`.
//!
//! Keys are stored in the order of their bytes, because redb compares without the user's types.
//! Nothing about a type shows whether its `Ord` agrees, so each new key is compared with its two
//! neighbours. A scan of any other table [sorts](super::sorting) what it reads.
//!
//! # Invariants
//!
//! - A state lists a table as sorted only if no key is greater by `Ord` than the next stored one.
//! - The list decides only how fast a scan is, so it may differ between replicas.

use core::any::{Any, type_name};
use core::cmp::Ordering;
use core::ops::Bound;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;

use super::key::{self, Key};
use super::schema::{Declared, Schema, starting_with};
use super::view::View;
use crate::base::long_work::LongWork;
use crate::tables::storage::database::End;
use crate::tables::storage::rows::{Bounds, PREFIX_BYTES, SortedKeys};
use crate::tables::storage::state::State;

/// The keys that a start compares if their types are unchanged. A fingerprint does not cover `Ord`,
/// and reading all keys at each release would delay the start of a large table by minutes.
const RECHECKED_KEYS: u64 = 1000;
/// The longest start of a key that a test compares with a prefix.
const CUT_BYTES_MAX: usize = 128;

/// The types, apart from primitives, whose bytes are known to sort as they do.
const SORTED_TYPES: [&str; 8] = [
    "alloc::string::String",
    "alloc::vec::Vec",
    "core::option::Option",
    "core::time::Duration",
    "std::time::SystemTime",
    "paxos::tables::api::key::amount::Amount",
    "paxos::tables::api::key::timestamp::Timestamp",
    "uuid::Uuid",
];

/// A key of any type, so that a user's crate does not compile the sorting for each.
trait AnyKey: Any {
    fn compare(&self, other: &dyn Any) -> Option<Ordering>;
}

impl<K: Key> AnyKey for K {
    fn compare(&self, other: &dyn Any) -> Option<Ordering> {
        let other = other.downcast_ref::<K>()?;
        catch_unwind(AssertUnwindSafe(|| self.cmp(other))).ok()
    }
}

/// Decodes keys whose `Ord` may differ from the order of their bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyOrder {
    decode: fn(&[u8]) -> Option<Box<dyn AnyKey>>,
    /// The number of bytes before each key.
    start: usize,
}

impl KeyOrder {
    /// Returns `None` for a type that always sorts as its bytes do.
    pub(crate) fn of<K: Key>() -> Option<Self> {
        let mut names = type_name::<K>().split(|c: char| !c.is_alphanumeric() && !"_:".contains(c));
        let is_sorted = names.all(|name| !name.contains("::") || SORTED_TYPES.contains(&name));

        (!is_sorted).then_some(Self {
            decode: |bytes| {
                let key = catch_unwind(|| key::decode_start::<K>(bytes).ok()).ok()??;
                Some(Box::new(key))
            },
            start: PREFIX_BYTES,
        })
    }

    pub(super) fn starting_at(self, start: usize) -> Self {
        Self { start, ..self }
    }

    pub(super) fn rank(self, bytes: Bytes) -> Ranked {
        Ranked { key: bytes.get(self.start..).and_then(self.decode), bytes }
    }
}

/// A key that sorts by its `Ord`. The bytes decide where that finds a tie, or its code fails.
pub(super) struct Ranked {
    key: Option<Box<dyn AnyKey>>,
    pub(super) bytes: Bytes,
}

impl Ranked {
    fn compare(&self, other: &Self) -> Option<Ordering> {
        let other: &dyn Any = other.key.as_deref()?;
        self.key.as_deref()?.compare(other)
    }

    /// Returns whether a range with this bound at `end` has the key, or the entry that starts with it.
    pub(super) fn is_within(&self, end: End, bound: &Bound<Self>) -> bool {
        let (Bound::Included(limit) | Bound::Excluded(limit)) = bound else { return true };
        let start = &self.bytes[..self.bytes.len().min(limit.bytes.len())];
        match self.compare(limit).unwrap_or_else(|| start.cmp(&limit.bytes[..])) {
            Ordering::Less => end == End::Back,
            Ordering::Equal => matches!(bound, Bound::Included(_)),
            Ordering::Greater => end == End::Front,
        }
    }

    /// Returns whether a scan from `end` meets this key after `other`.
    pub(super) fn follows(&self, end: End, other: &Self) -> bool {
        if end == End::Front { self > other } else { self < other }
    }
}

impl Ord for Ranked {
    fn cmp(&self, other: &Self) -> Ordering {
        self.compare(other).unwrap_or(Ordering::Equal).then_with(|| self.bytes.cmp(&other.bytes))
    }
}

impl PartialOrd for Ranked {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Ranked {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for Ranked {}

/// Lists the sorted tables and indexes of a state that this release has not written. Blocks on the disk.
pub(crate) fn list_sorted(schema: &Schema, state: &mut State) -> io::Result<()> {
    let tables = schema.tables.iter().map(|table| (table, table.fingerprint));
    let indexes = schema.indexes.iter().map(|index| {
        let both = index.keys.fingerprint.zip(schema.tables[index.table].fingerprint);
        (&index.keys, both.map(|(own, of_rows)| own.wrapping_add(of_rows)))
    });

    let mut sorted = SortedKeys::new();
    for (keys, types) in tables.chain(indexes) {
        let is_known = types.is_some() && state.summary.sorted.get(&keys.prefix) == Some(&types);
        if let Some(order) = keys.order
            && are_sorted(keys, order, state, if is_known { RECHECKED_KEYS } else { u64::MAX })?
        {
            sorted.insert(keys.prefix, types);
        }
    }
    Arc::make_mut(&mut state.summary).sorted = sorted;
    Ok(())
}

fn are_sorted(keys: &Declared, order: KeyOrder, state: &State, count: u64) -> io::Result<bool> {
    let mut scan = state.scan(keys.bounds());
    let mut work = LongWork::begin();
    let mut previous = None;
    for done in 0..count {
        if work.is_report_due() {
            tracing::info!(table = keys.name, done, "checking the order of the keys");
        }
        let Some(key) = scan.next_key(End::Front)? else { break };
        let key = Some(order.rank(key));
        if key < previous {
            warn_of_sorting(keys);
            return Ok(false);
        }
        previous = key;
    }
    Ok(true)
}

fn warn_of_sorting(keys: &Declared) {
    tracing::warn!(
        "each scan of {:?} now reads and sorts keys, because they serialize in another order than \
         their `Ord` gives; if that is too slow, change the key (docs/tables.md, \"Keys\")",
        keys.name
    );
}

impl View {
    pub(super) fn is_sorted(&self, keys: &Declared) -> bool {
        keys.order.is_none() || self.state.summary.sorted.contains_key(&keys.prefix)
    }

    /// Keeps the list true for a key that is about to be added. An undone key leaves its table unlisted.
    pub(super) fn note_new_key(&mut self, key: &Bytes) {
        if !self.state.summary.sorted.contains_key(&key[..PREFIX_BYTES]) {
            return;
        }

        let has_key = |keys: &&Declared| key.starts_with(&keys.prefix);
        // Entries with plain derived keys are sorted while their rows are.
        let indexes = self.schema.indexes.iter().filter(|index| {
            index.keys.bound_order.is_some() || !self.is_sorted(&self.schema.tables[index.table])
        });
        let mut checked = self.schema.tables.iter().chain(indexes.map(|index| &index.keys));
        let Some(keys) = checked.find(has_key) else { return };
        let Some(order) = keys.order else { return };

        if !self.fits(order, keys.bounds(), key) {
            warn_of_sorting(keys);
            Arc::make_mut(&mut self.state.summary).sorted.remove(&keys.prefix);
        }
    }

    /// Returns whether `Ord` puts `key` where its bytes do, among sorted keys.
    pub(super) fn fits(&self, order: KeyOrder, among: Bounds, key: &Bytes) -> bool {
        let cut = || Bound::Excluded(key.clone());
        let below = self.outermost((among.0, cut()), End::Back);
        let above = self.outermost((cut(), among.1), End::Front);

        let own = order.rank(key.clone());
        below.is_none_or(|below| order.rank(below) < own)
            && above.is_none_or(|above| own < order.rank(above))
    }

    /// Returns whether the sorted keys within `stored` are those that `Ord` puts into `range`.
    pub(super) fn selects_range(&self, keys: &Declared, stored: &Bounds, range: &Bounds) -> bool {
        let Some(order) = keys.bound_order else { return true };
        let (first, last) = keys.bounds();

        let sides = [(End::Front, &range.0, &stored.0), (End::Back, &range.1, &stored.1)];
        sides.into_iter().all(|(end, bound, cut)| {
            let beyond = match cut.clone() {
                Bound::Included(key) => Bound::Excluded(key),
                Bound::Excluded(key) => Bound::Included(key),
                Bound::Unbounded => return true,
            };
            let (upper, lower) =
                if end == End::Front { (beyond, cut.clone()) } else { (cut.clone(), beyond) };
            let below = self.outermost((first.clone(), upper), End::Back);
            let above = self.outermost((lower, last.clone()), End::Front);

            let bound = bound.clone().map(|key| order.rank(key));
            let is_within = |key| order.rank(key).is_within(end, &bound);
            below.is_none_or(|key| is_within(key) == (end == End::Back))
                && above.is_none_or(|key| is_within(key) == (end == End::Front))
        })
    }

    /// Fails a test whose prefix misses a key that starts with an equal one, as 1.5 misses 1.50.
    pub(super) fn check_prefix(&self, keys: &Declared, prefix: &[u8]) {
        let Some(order) = keys.order.filter(|_| self.schema.is_under_test) else { return };
        let (first, last) = keys.bounds();
        let (_, Bound::Excluded(end)) = starting_with(prefix.to_vec()) else { return };
        let below = self.outermost((first, Bound::Excluded(prefix.to_vec().into())), End::Back);
        let above = self.outermost((Bound::Included(end), last), End::Front);

        for key in below.into_iter().chain(above).map(|key| order.rank(key)) {
            let with_prefix = |cut: usize| order.rank([prefix, &key.bytes[cut..]].concat().into());
            let mut cuts = PREFIX_BYTES..=key.bytes.len().min(CUT_BYTES_MAX);
            assert!(
                !cuts.any(|cut| with_prefix(cut).compare(&key) == Some(Ordering::Equal)),
                "a prefix of {:?} can miss rows, because equal keys serialize differently; \
                 normalize them, or use `Amount` for decimals (docs/tables.md, \"Keys\")",
                keys.name
            );
        }
    }

    fn outermost(&self, bounds: Bounds, end: End) -> Option<Bytes> {
        self.or_unwind(self.state.scan(bounds).next_key(end))
    }
}

#[cfg(test)]
mod tests {
    use super::KeyOrder;
    use super::key::{Amount, Timestamp};

    #[test]
    fn own_types_of_keys_need_no_checks() {
        assert!(KeyOrder::of::<(Amount, Timestamp, Option<Vec<String>>)>().is_none());
    }
}
