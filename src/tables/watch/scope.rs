//! Turns a range or a prefix into a [`WatchScope`], and tells a program what one includes.

use core::ops::{Bound, RangeBounds};

use serde::Serialize;

use crate::tables::api::key::{self, Key, PAST, Prefix, TEXT_END_BYTES, TextPrefix};
use crate::tables::api::order::KeyOrder;
use crate::tables::api::schema::{AnyTable as _, Table, Value};
use crate::types::error::Rejection;
use crate::types::machine::watch::WatchScope;

fn encode(key: &(impl Serialize + ?Sized)) -> Result<Vec<u8>, Rejection> {
    let mut bytes = Vec::new();
    key::append(key, &mut bytes).map_err(|error| Rejection::Codec(error.to_string()))?;
    Ok(bytes)
}

/// Returns the first bytes that sort after a key.
fn encode_next(key: &impl Serialize) -> Result<Vec<u8>, Rejection> {
    Ok([encode(key)?, vec![0]].concat())
}

/// Returns whether the keys in a range are those between the bytes of its ends.
pub(super) fn sorts_as_bytes<K: Key>() -> bool {
    KeyOrder::of::<K>().is_none()
}

impl WatchScope {
    /// Returns the keys whose bytes begin with `start`.
    pub(crate) fn starting_with(table: &str, start: Vec<u8>) -> Self {
        Self { table: table.to_owned(), end: [&start[..], &[PAST]].concat(), start }
    }

    /// Selects by the keys' bytes, whatever their `Ord` is.
    pub(super) fn of_range<K: Key>(
        table: &str,
        range: &impl RangeBounds<K>,
    ) -> Result<Self, Rejection> {
        let start = match range.start_bound() {
            Bound::Included(key) => encode(key)?,
            Bound::Excluded(key) => encode_next(key)?,
            Bound::Unbounded => Vec::new(),
        };
        let end = match range.end_bound() {
            Bound::Included(key) => encode_next(key)?,
            Bound::Excluded(key) => encode(key)?,
            Bound::Unbounded => vec![PAST],
        };
        Ok(Self { table: table.to_owned(), start, end })
    }

    pub(crate) fn of_prefix(
        table: &str,
        prefix: &(impl Serialize + ?Sized),
    ) -> Result<Self, Rejection> {
        Ok(Self::starting_with(table, encode(prefix)?))
    }

    pub(crate) fn of_text(
        table: &str,
        text: &(impl Serialize + ?Sized),
    ) -> Result<Self, Rejection> {
        let mut start = encode(text)?;
        start.truncate(start.len().saturating_sub(TEXT_END_BYTES));
        Ok(Self::starting_with(table, start))
    }

    fn is_part_of(&self, other: Result<Self, Rejection>) -> bool {
        other.is_ok_and(|Self { table, start, end }| {
            self.table == table && start <= self.start && self.end <= end
        })
    }

    /// Returns whether the watch asks only for rows of `table` with keys in `range`.
    ///
    /// If the key has a type of your own, this holds only for `..`, because a watch of any range of
    /// such keys receives the whole table.
    pub fn is_within<K: Key, V: Value>(
        &self,
        table: Table<K, V>,
        range: impl RangeBounds<K>,
    ) -> bool {
        let is_all =
            range.start_bound() == Bound::Unbounded && range.end_bound() == Bound::Unbounded;
        (is_all || sorts_as_bytes::<K>()) && self.is_part_of(Self::of_range(table.name(), &range))
    }

    /// Returns whether the watch asks only for rows of `table` whose keys start with the elements of `prefix`.
    pub fn is_within_prefix<K: Key, V: Value>(
        &self,
        table: Table<K, V>,
        prefix: &(impl Prefix<K> + ?Sized),
    ) -> bool {
        self.is_part_of(Self::of_prefix(table.name(), prefix))
    }

    /// Returns whether the watch asks only for rows of `table` whose keys start with `text`.
    pub fn is_within_text<K: Key, V: Value>(
        &self,
        table: Table<K, V>,
        text: &(impl TextPrefix<K> + ?Sized),
    ) -> bool {
        self.is_part_of(Self::of_text(table.name(), text))
    }
}
