//! The ranges of a [`View`], and [`Rows`], which iterates over one.

use core::fmt;
use core::marker::PhantomData;
use core::ops::{Bound, RangeBounds};
use std::io;

use bytes::Bytes;
use serde::Serialize;

use super::key::{self, Borrows, Key, Prefix, TextPrefix};
use super::order::KeyOrder;
use super::schema::{Declared, Table, Value, starting_with};
use super::sorting::Sorting;
use super::view::View;
use crate::tables::storage::database::End;
use crate::tables::storage::rows::{Bounds, PREFIX_BYTES};
use crate::tables::storage::scan::{FoundKey, Scan};
use crate::tables::storage::state::Source;

impl View {
    /// Returns the rows with keys in `range`, in order. `..` gives all of them, and a range that
    /// ends before its start gives none.
    ///
    /// It reads all keys of the table if they are not stored in the order of their `Ord`. See [`Key`].
    pub fn range<K: Key, V: Value>(
        &self,
        table: Table<K, V>,
        range: impl RangeBounds<K>,
    ) -> Rows<'_, K, V> {
        let table = self.declared(table);
        self.rows_in(table, self.encode_range(table, &range), None)
    }

    /// Like [`View::range`], with [borrowed](Borrows) bounds: `"a".."n"` or `("ada", 1)..("ada", 9)`.
    pub fn between<K: Key, V: Value, Q: Borrows<K>>(
        &self,
        table: Table<K, V>,
        range: impl RangeBounds<Q>,
    ) -> Rows<'_, K, V> {
        let table = self.declared(table);
        self.rows_in(table, self.encode_range(table, &range), None)
    }

    /// Returns the rows whose keys, which are tuples, start with the elements of `prefix`, in order.
    pub fn prefix<K: Key, V: Value>(
        &self,
        table: Table<K, V>,
        prefix: &(impl Prefix<K> + ?Sized),
    ) -> Rows<'_, K, V> {
        self.rows_with_prefix(self.declared(table), prefix)
    }

    /// Returns the rows whose keys are strings that start with `text`, in order. For a tuple, pass the
    /// start of its first element, or that element and the start of the second.
    pub fn starting_with<K: Key, V: Value>(
        &self,
        table: Table<K, V>,
        text: &(impl TextPrefix<K> + ?Sized),
    ) -> Rows<'_, K, V> {
        self.rows_with_text(self.declared(table), text)
    }

    pub(crate) fn encode_bound(&self, keys: &Declared, key: &(impl Serialize + ?Sized)) -> Vec<u8> {
        self.or_refuse(keys.encode_key(key)).map_or_else(|| keys.prefix.to_vec(), |(key, _)| key)
    }

    pub(crate) fn encode_range<Q: Serialize>(
        &self,
        keys: &Declared,
        range: &impl RangeBounds<Q>,
    ) -> Bounds {
        let encode = |bound: Bound<&Q>| bound.map(|key| self.encode_bound(keys, key).into());
        (encode(range.start_bound()), encode(range.end_bound()))
    }

    /// `stored` selects by bytes. An index also passes the `range` of derived keys that this stands for.
    pub(crate) fn rows_in<'a, K, V>(
        &'a self,
        keys: &'a Declared,
        stored: Bounds,
        range: Option<Bounds>,
    ) -> Rows<'a, K, V> {
        if let Some((order, bound_order)) = keys.order.zip(keys.bound_order) {
            let range = range.unwrap_or_else(|| stored.clone());
            if !self.is_sorted(keys) || !self.selects_range(keys, &stored, &range) {
                let sorting = Some(Sorting::new(order, Some((bound_order, range))));
                return Rows { sorting, ..self.rows(keys, keys.bounds()) };
            }
        }

        let or = |bound, outermost| if bound == Bound::Unbounded { outermost } else { bound };
        let (first, last) = keys.bounds();
        self.rows(keys, (or(stored.0, first), or(stored.1, last)))
    }

    pub(crate) fn rows_with_prefix<'a, K, V>(
        &'a self,
        keys: &'a Declared,
        prefix: &(impl Serialize + ?Sized),
    ) -> Rows<'a, K, V> {
        let prefix = self.encode_bound(keys, prefix);
        self.check_prefix(keys, &prefix);
        self.rows(keys, starting_with(prefix))
    }

    pub(crate) fn rows_with_text<'a, K, V>(
        &'a self,
        keys: &'a Declared,
        text: &(impl Serialize + ?Sized),
    ) -> Rows<'a, K, V> {
        let mut start = self.encode_bound(keys, text);
        start.truncate((start.len() - key::TEXT_END_BYTES).max(PREFIX_BYTES));
        self.rows(keys, starting_with(start))
    }

    /// Returns `None` if these keys, whose order this is, need no sorting.
    fn sorting(&self, keys: &Declared, order: Option<KeyOrder>) -> Option<Box<Sorting>> {
        order.filter(|_| !self.is_sorted(keys)).map(|order| Sorting::new(order, None))
    }

    pub(crate) fn rows<'a, K, V>(&'a self, keys: &'a Declared, bounds: Bounds) -> Rows<'a, K, V> {
        Rows {
            view: self,
            keys,
            indexed: None,
            start: None,
            scan: self.state.scan(bounds),
            order: keys.order,
            sorting: self.sorting(keys, keys.order),
            types: PhantomData,
        }
    }
}

/// The keys and values of a range, which are read one by one. `rev` gives them in descending order.
#[must_use = "it reads nothing until it is iterated"]
pub struct Rows<'a, K, V> {
    view: &'a View,
    /// The table or the index that is scanned.
    keys: &'a Declared,
    /// The table of that index.
    indexed: Option<&'a Declared>,
    /// What precedes each `K`, if that is more than the prefix of `keys`.
    start: Option<Bytes>,
    scan: Scan<'a>,
    /// The order of `K`, unless it is always that of its bytes.
    order: Option<KeyOrder>,
    /// Present if the stored order is of no use. The scan then stays where it is.
    sorting: Option<Box<Sorting>>,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K, V> fmt::Debug for Rows<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Rows").field(&self.keys.name).finish()
    }
}

impl<'a, K: Key, V: Value> Rows<'a, K, V> {
    /// Leaves out the rows up to and including `key`, which need not exist. For the next page, pass
    /// the last key of the previous one, or `None` for the first: `rows.after(last.as_ref()).take(20)`.
    pub fn after<'k>(self, key: impl Into<Option<&'k K>>) -> Self {
        self.beyond(End::Front, key.into())
    }

    /// Like [`Rows::after`], for pages in descending order: `rows.before(last.as_ref()).rev().take(20)`.
    pub fn before<'k>(self, key: impl Into<Option<&'k K>>) -> Self {
        self.beyond(End::Back, key.into())
    }

    fn beyond(mut self, end: End, key: Option<&K>) -> Self {
        let Some(key) = key else { return self };
        let encoded = self.view.encode_bound(self.keys, key);
        let key = Bytes::from([self.start(), &encoded[PREFIX_BYTES..]].concat());

        if let Some(order) = self.order
            && self.sorting.is_none()
            && !self.view.fits(order, starting_with(self.start().to_vec()), &key)
        {
            self.sorting = Some(Sorting::new(order, None));
        }
        match &mut self.sorting {
            Some(sorting) => sorting.skip_through(end, key),
            None => self.scan.skip_through(end, &key),
        }
        self
    }

    /// Reads the entries of an index as the rows of `table`.
    pub(crate) fn of_index(self, table: &'a Declared) -> Self {
        Self { indexed: Some(table), ..self }
    }

    /// For entries that differ only in the keys of `table`, which follow `start`.
    pub(crate) fn with_derived_key(self, table: &Declared, start: Bytes) -> Self {
        let order = table.order.map(|order| order.starting_at(start.len()));
        Self { start: Some(start), order, sorting: self.view.sorting(table, order), ..self }
    }

    /// For a caller that reads all rows in any order.
    pub(crate) fn unordered(self) -> Self {
        Self { sorting: None, ..self }
    }

    pub(crate) fn next_encoded_key(&mut self, end: End) -> Option<Bytes> {
        let view = self.view;
        let start = self.start.as_deref();
        let next =
            |scan: &mut Scan<'a>, end| Some(next_match(view, scan, start, end)?.0.to_shared());
        let Some(sorting) = &mut self.sorting else { return next(&mut self.scan, end) };

        sorting.next(end, || {
            let mut scan = self.scan.rest();
            core::iter::from_fn(move || next(&mut scan, End::Front))
        })
    }

    fn start(&self) -> &[u8] {
        self.start.as_deref().unwrap_or(&self.keys.prefix)
    }

    fn read(&mut self, end: End) -> Option<(K, V)> {
        let view = self.view;
        if self.sorting.is_none() {
            let (key, source) = next_match(view, &mut self.scan, self.start.as_deref(), end)?;
            return Some(self.decode(key.bytes(), &source));
        }

        let key = self.next_encoded_key(end)?;
        let source = view.or_unwind(view.state.find(&key)).expect("a view keeps its keys");
        Some(self.decode(&key, &source))
    }

    fn decode(&self, key: &[u8], source: &Source<'_>) -> (K, V) {
        let view = self.view;
        let decode_key = || self.keys.decode_key::<K>(&key[self.start().len() - PREFIX_BYTES..]);
        let Some(table) = self.indexed else {
            return (view.or_unwind(decode_key()), view.decode(self.keys, key, source));
        };

        let row_key = [&table.prefix[..], &key[source.head().hash as usize..]].concat();
        let row = view.or_fail(row_of_entry(view, self.keys, &row_key));
        // No check at the start covers the keys of an index.
        (view.or_fail(decode_key()), view.decode(table, &row_key, &row))
    }
}

/// The bytes of an untagged enum's variant can begin with those of another, so a lookup in an index
/// passes over the entries whose derived key has another length than `start`.
#[inline]
fn next_match<'a>(
    view: &View,
    scan: &mut Scan<'a>,
    start: Option<&[u8]>,
    end: End,
) -> Option<(FoundKey<'a>, Source<'a>)> {
    loop {
        let (key, source) = view.or_unwind(scan.advance(end))?;
        if start.is_none_or(|start| start.len() as u64 == source.head().hash) {
            return Some((key, source));
        }
    }
}

fn row_of_entry<'a>(view: &'a View, index: &Declared, key: &[u8]) -> io::Result<Source<'a>> {
    view.state.find(key)?.ok_or_else(|| {
        index.error("it lists a removed row; its function must depend only on its arguments")
    })
}

impl<K: Key, V: Value> Iterator for Rows<'_, K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<(K, V)> {
        self.read(End::Front)
    }

    fn last(mut self) -> Option<(K, V)> {
        self.next_back()
    }
}

impl<K: Key, V: Value> DoubleEndedIterator for Rows<'_, K, V> {
    fn next_back(&mut self) -> Option<(K, V)> {
        self.read(End::Back)
    }
}
