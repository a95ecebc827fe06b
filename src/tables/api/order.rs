//! Refuses ranges whose result is not the one that the key's `Ord` gives.
//!
//! Rows are in the order of their keys' bytes, and must stay so, because replicas and releases have
//! to agree on every range. Each bound is compared with its neighbours, and each returned key with
//! the one before. That would miss a wrong first row, so more keys are read if made-up keys of the
//! type do not all sort as their bytes do.
//!
//! # Invariants
//!
//! - A refusal depends only on the build, the rows and the range. It can therefore count as a panic,
//!   which the log skips only if no other build has answered the command. Rule H26.

use core::any::type_name;
use core::cmp::Ordering;
use core::ops::{Bound, RangeBounds as _};
use std::panic::catch_unwind;

use bytes::Bytes;

use super::key::{self, Key};
use super::schema::{Declared, starting_with, unsupported};
use super::view::View;
use crate::tables::storage::database::End;
use crate::tables::storage::rows::{Bounds, PREFIX_BYTES};

/// The most keys that one check reads from each end, outside tests.
const CHECKED_KEYS_MAX: usize = 256;
/// The longest start of a key that is compared with a prefix.
const CUT_BYTES_MAX: usize = 128;

/// The types, apart from primitives, whose bytes are known to sort as they do.
const SORTED_TYPES: [&str; 7] = [
    "alloc::string::String",
    "alloc::vec::Vec",
    "core::option::Option",
    "core::time::Duration",
    "std::time::SystemTime",
    "paxos::tables::api::key::amount::Amount",
    "paxos::tables::api::key::timestamp::Timestamp",
];

/// What is known about the order of one table's keys.
#[derive(Debug)]
pub(crate) struct KeyOrder {
    compare: fn(&[u8], &[u8]) -> Option<Ordering>,
    /// The number of keys from each end that are checked before a range is read.
    checked_keys: usize,
}

/// Compares two keys by `Ord`, unless the type cannot read or compare them.
fn compare<K: Key>(a: &[u8], b: &[u8]) -> Option<Ordering> {
    let decode = |bytes: &[u8]| key::decode::<K>(&bytes[PREFIX_BYTES..]).ok();
    catch_unwind(|| Some(decode(a)?.cmp(&decode(b)?))).ok().flatten()
}

/// Compares the derived keys of two entries. Equal ones say nothing about the order.
fn compare_entries<I: Key>(a: &[u8], b: &[u8]) -> Option<Ordering> {
    let decode = |bytes: &[u8]| key::decode_start::<I>(&bytes[PREFIX_BYTES..]).ok();
    catch_unwind(|| Some(decode(a)?.cmp(&decode(b)?))).ok().flatten().filter(|order| order.is_ne())
}

/// Compares two entries by their derived keys, and then by those of their rows.
fn compare_whole_entries<I: Key, K: Key>(a: &[u8], b: &[u8]) -> Option<Ordering> {
    compare_entries::<I>(a, b).or_else(|| compare::<(I, K)>(a, b))
}

fn key_of(bound: &Bound<Bytes>) -> Option<&Bytes> {
    match bound {
        Bound::Included(key) | Bound::Excluded(key) => Some(key),
        Bound::Unbounded => None,
    }
}

impl KeyOrder {
    /// Returns `None` for a type that needs no checks.
    pub(crate) fn of<K: Key>() -> Option<Self> {
        let mut names = type_name::<K>().split(|c: char| !c.is_alphanumeric() && !"_:".contains(c));
        let is_sorted = names.all(|name| !name.contains("::") || SORTED_TYPES.contains(&name));

        if is_sorted {
            return None;
        }

        // The type's code may panic on a made-up key.
        let is_safe = cfg!(panic = "unwind");
        let mut samples = if is_safe { key::samples::<K>(&[0; PREFIX_BYTES]) } else { Vec::new() };
        samples.sort_unstable();
        samples.dedup();

        let mut order = Self { compare: compare::<K>, checked_keys: 0 };
        if samples.len() < 2 {
            order.checked_keys = 2;
        } else if !order.are_sorted(&samples) {
            order.checked_keys = CHECKED_KEYS_MAX;
        }
        Some(order)
    }

    pub(crate) fn of_index<I: Key, K: Key>() -> Option<Self> {
        let own = Self::of::<I>().map(|order| order.checked_keys);
        match Self::of::<K>().map_or(0, |order| order.checked_keys) {
            0 => Some(Self { compare: compare_entries::<I>, checked_keys: own? }),
            of_rows => Some(Self {
                compare: compare_whole_entries::<I, K>,
                checked_keys: of_rows.max(own.unwrap_or(0)),
            }),
        }
    }

    /// Returns whether two keys sort alike by their bytes and by `Ord`.
    fn agrees(&self, a: &[u8], b: &[u8]) -> bool {
        (self.compare)(a, b).is_none_or(|order| order == a.cmp(b))
    }

    fn are_sorted(&self, keys: &[impl AsRef<[u8]>]) -> bool {
        keys.is_sorted_by(|a, b| self.agrees(a.as_ref(), b.as_ref()))
    }

    /// Returns whether `key` stays equal when `prefix` replaces its start, as 1.5 may replace 1.50.
    fn starts_with_equal(&self, key: &[u8], prefix: &[u8]) -> bool {
        let with_prefix = |cut: usize| [prefix, &key[cut..]].concat();
        let mut cuts = PREFIX_BYTES..=key.len().min(CUT_BYTES_MAX);
        cuts.any(|cut| (self.compare)(&with_prefix(cut), key) == Some(Ordering::Equal))
    }

    /// Returns whether `key` is within `range` by `Ord`, if that can be told.
    fn is_within(&self, key: &[u8], range: &Bounds) -> Option<bool> {
        let passes = |bound: &Bound<Bytes>, inward: Ordering| match bound {
            Bound::Included(bound) => Some((self.compare)(key, bound)? != inward.reverse()),
            Bound::Excluded(bound) => Some((self.compare)(key, bound)? == inward),
            Bound::Unbounded => Some(true),
        };
        Some(passes(&range.0, Ordering::Greater)? && passes(&range.1, Ordering::Less)?)
    }
}

impl View {
    /// Checks a range of the keys `within`. Its own bounds are whole keys or open.
    pub(crate) fn check_range(&self, table: &Declared, range: &Bounds, within: &Bounds) {
        let Some(order) = &table.order else { return };

        let (first, last) = table.bounds();
        let bounds = || [&range.0, &range.1].into_iter().filter_map(key_of);
        let mut keys = Vec::new();
        for bound in bounds() {
            keys.extend(self.next_key((first.clone(), Bound::Excluded(bound.clone())), End::Back));
            keys.extend(self.next_key((Bound::Included(bound.clone()), last.clone()), End::Front));
        }
        let bounds_fit = keys.iter().all(|key| bounds().all(|bound| order.agrees(key, bound)));
        let count = if bounds_fit { order.checked_keys } else { CHECKED_KEYS_MAX };

        if count > 0 && bounds().next().is_some() {
            keys.extend(self.ends(table.bounds(), count));
            if keys.iter().any(|key| order.is_within(key, range) == Some(!range.contains(key))) {
                self.refuse_order(table);
            }
        }
        self.check_ends(table, within, count);
    }

    /// Checks the order of the keys with a prefix, and that no key outside starts with an equal one.
    pub(crate) fn check_prefix(&self, table: &Declared, prefix: &[u8]) {
        let Some(order) = &table.order else { return };

        let bounds = starting_with(prefix.to_vec());
        if order.checked_keys == CHECKED_KEYS_MAX || self.schema.is_under_test {
            let (first, last) = table.bounds();
            let end = key_of(&bounds.1).map_or(last.clone(), |end| Bound::Included(end.clone()));
            let below = self.next_key((first, Bound::Excluded(prefix.to_vec().into())), End::Back);
            let above = self.next_key((end, last), End::Front);
            if below.iter().chain(&above).any(|key| order.starts_with_equal(key, prefix)) {
                self.refuse_order(table);
            }
        }
        self.check_ends(table, &bounds, order.checked_keys);
    }

    /// Checks the order of some keys of a table or an index, which differ only in keys of `varying`.
    pub(crate) fn check_order(&self, table: &Declared, within: &Bounds, varying: &Declared) {
        if let Some(order) = &varying.order {
            self.check_ends(table, within, order.checked_keys);
        }
    }

    /// Checks two keys that a scan has returned one after the other.
    pub(crate) fn check_successive(&self, table: &Declared, previous: &[u8], key: &[u8]) {
        if table.order.as_ref().is_some_and(|order| !order.agrees(previous, key)) {
            self.refuse_order(table);
        }
    }

    fn check_ends(&self, table: &Declared, within: &Bounds, count: usize) {
        if let Some(order) = table.order.as_ref().filter(|_| count > 0)
            && !order.are_sorted(&self.ends(within.clone(), count))
        {
            self.refuse_order(table);
        }
    }

    fn next_key(&self, bounds: Bounds, end: End) -> Option<Bytes> {
        self.or_unwind(self.state.scan(bounds).next_key(end))
    }

    /// Returns this many keys from each end, in order. A test gets all keys.
    fn ends(&self, bounds: Bounds, count: usize) -> Vec<Bytes> {
        let count = if self.schema.is_under_test { usize::MAX } else { count };
        let mut scan = self.state.scan(bounds);
        let [mut front, back] = [End::Front, End::Back].map(|end| {
            let keys = core::iter::from_fn(|| self.or_unwind(scan.next_key(end)));
            keys.take(count).collect::<Vec<_>>()
        });
        front.extend(back.into_iter().rev());
        front
    }

    #[cold]
    fn refuse_order(&self, table: &Declared) {
        let cause = format!(
            "ranges of {:?} can miss rows or return them out of order, because keys are stored as they \
             serialize, and these do not sort as their `Ord` does; use `rev` for a descending order, \
             `Timestamp` for times, `Amount` for decimals and `#[derive(Ord)]` for structs, and move \
             stored rows to a new table (docs/tables.md, \"Keys\")",
            table.name
        );
        assert!(!self.schema.is_under_test, "{cause}");
        self.or_fail::<()>(Err(unsupported(cause)));
    }
}

#[cfg(test)]
mod tests {
    use core::cmp::Reverse;
    use std::net::IpAddr;

    use rust_decimal::Decimal;

    use super::key::{Amount, Key, Timestamp};
    use super::{CHECKED_KEYS_MAX, KeyOrder};

    fn checked_keys<K: Key>() -> Option<usize> {
        KeyOrder::of::<K>().map(|order| order.checked_keys)
    }

    #[test]
    fn only_types_that_sort_otherwise_pay_for_further_keys() {
        assert_eq!(checked_keys::<(Amount, Timestamp)>(), None);
        assert_eq!(checked_keys::<(IpAddr, Result<Vec<u8>, char>, Amount)>(), Some(0));
        assert_eq!(checked_keys::<(Timestamp, Option<Reverse<u8>>)>(), Some(CHECKED_KEYS_MAX));
        assert_eq!(checked_keys::<(Decimal, String)>(), Some(CHECKED_KEYS_MAX));
    }
}
