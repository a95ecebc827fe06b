//! [`Index`]: finds a table's rows by keys that a function derives from them.
//!
//! An index is a list of *entries* beside the rows: the derived key, and then the row's key. It is
//! local to a replica, and in neither its digest nor its image.

use core::any::{Any, TypeId};
use core::fmt;
use core::ops::{Bound, Range, RangeBounds};
use std::io;

use bytes::Bytes;

use super::duplicates::KeyRuns;
use super::key::{AsKey, Borrows, Key, PAST, Prefix, TextPrefix};
use super::order::KeyOrder;
use super::ranges::Rows;
use super::schema::{AnyTable, Declared, Table, Value, starting_with, unsupported};
use super::view::View;
use crate::tables::storage::rows::{Bounds, ENTRY, PREFIX_BYTES, Row};

/// The levels of an index that is not unique.
const NEVER: (u32, u32) = (u32::MAX, u32::MAX);

/// Finds the rows of a `Table<K, V>` by a key `I` that is derived from each. Declare it as a
/// constant, list it in [`TableApp::INDEXES`](crate::tables::TableApp::INDEXES), and read it with
/// [`View::index`]. Every write keeps it up to date.
///
/// Its function must depend only on its arguments. A panic in it fails the command, as one in `apply` does.
///
/// ```
/// use paxos::tables::{Index, Table, View};
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Order {
///     customer: String,
/// }
///
/// const ORDERS: Table<u64, Order> = Table::new("orders");
/// const BY_CUSTOMER: Index<String, u64, Order> =
///     Index::new("by_customer", ORDERS, |order| order.customer.clone());
///
/// fn newest_orders(view: &View, customer: &str) -> Vec<(u64, Order)> {
///     view.index(BY_CUSTOMER).get(customer).rev().take(10).collect()
/// }
/// ```
pub struct Index<I, K, V> {
    name: &'static str,
    table: Table<K, V>,
    derive: Derive<I, K, V>,
    /// The first level at which it is unique, and the first at which it no longer is.
    unique_levels: (u32, u32),
}

enum Derive<I, K, V> {
    One(fn(&V) -> I),
    Optional(fn(&V) -> Option<I>),
    Many(fn(&K, &V) -> Vec<I>),
}

impl<I, K, V> Index<I, K, V> {
    /// Declares an index in which each row has one key. Any number of rows may have the same.
    pub const fn new(name: &'static str, table: Table<K, V>, key: fn(&V) -> I) -> Self {
        Self { name, table, derive: Derive::One(key), unique_levels: NEVER }
    }

    /// Declares an index that leaves out the rows for which `key` returns `None`.
    pub const fn optional(
        name: &'static str,
        table: Table<K, V>,
        key: fn(&V) -> Option<I>,
    ) -> Self {
        Self { name, table, derive: Derive::Optional(key), unique_levels: NEVER }
    }

    /// Declares an index in which a row has any number of keys, which may also come from its own key.
    pub const fn many(name: &'static str, table: Table<K, V>, keys: fn(&K, &V) -> Vec<I>) -> Self {
        Self { name, table, derive: Derive::Many(keys), unique_levels: NEVER }
    }

    /// Refuses a write that would give a second row the same key. See
    /// [`Transaction::try_insert`](crate::tables::Transaction::try_insert).
    ///
    /// For a table that an earlier release has, use [`Index::unique_from`].
    #[must_use]
    pub const fn unique(self) -> Self {
        self.unique_from(0)
    }

    /// Like [`Index::unique`], from a level that is new in this release, so that all replicas
    /// refuse the same writes. Rows that already share a key stay, and health lists those keys.
    #[must_use]
    pub const fn unique_from(self, level: u32) -> Self {
        Self { unique_levels: (level, u32::MAX), ..self }
    }

    /// Lets a unique index have duplicates from this new level on. A later release can drop it once
    /// every node has trimmed its log past the raise, because a replay must refuse the same writes.
    #[must_use]
    pub const fn until(self, level: u32) -> Self {
        Self { unique_levels: (self.unique_levels.0, level), ..self }
    }
}

impl<I, K, V> Clone for Derive<I, K, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<I, K, V> Copy for Derive<I, K, V> {}

impl<I, K, V> Clone for Index<I, K, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<I, K, V> Copy for Index<I, K, V> {}

impl<I, K, V> fmt::Debug for Index<I, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Index").field(&self.name).finish()
    }
}

/// An [`Index`] of any types.
pub trait AnyIndex: Sync + fmt::Debug {
    /// Returns the index's name.
    fn name(&self) -> &'static str;

    /// Returns the codec of its keys, and its table.
    #[doc(hidden)]
    fn declare(&self) -> (Declared, &dyn AnyTable);

    /// Returns the levels at which it is unique.
    #[doc(hidden)]
    fn unique_levels(&self) -> Range<u32> {
        0..0
    }

    /// Encodes the keys of `row`, which is a pair of its table's types.
    #[doc(hidden)]
    fn encode_keys(&self, keys: &Declared, row: &dyn Any) -> io::Result<Vec<Vec<u8>>>;
}

impl<I: Key, K: Key, V: Value> AnyIndex for Index<I, K, V> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn declare(&self) -> (Declared, &dyn AnyTable) {
        let mut keys = Table::<I, ()>::new(self.name).declare(&[]);
        keys.prefix[0] = ENTRY;
        keys.types = TypeId::of::<Self>();
        keys.order = KeyOrder::of::<(I, K)>();
        (keys, &self.table)
    }

    fn unique_levels(&self) -> Range<u32> {
        self.unique_levels.0..self.unique_levels.1
    }

    fn encode_keys(&self, keys: &Declared, row: &dyn Any) -> io::Result<Vec<Vec<u8>>> {
        let (key, value) = row.downcast_ref::<(K, V)>().expect("the schema has checked the types");
        let derived = match self.derive {
            Derive::One(derive) => vec![derive(value)],
            Derive::Optional(derive) => derive(value).into_iter().collect(),
            Derive::Many(derive) => derive(key, value),
        };
        derived.iter().map(|derived| Ok(keys.encode_key(derived)?.0)).collect()
    }
}

#[derive(Debug)]
pub(crate) struct DeclaredIndex {
    pub(crate) keys: Declared,
    /// The position of its table in the schema.
    pub(crate) table: usize,
    pub(crate) index: &'static dyn AnyIndex,
}

impl DeclaredIndex {
    /// Returns a row's entries, in order. Each has no value, and for a hash the offset of the row's key.
    pub(crate) fn entries(&self, key: &[u8], row: &dyn Any) -> io::Result<Vec<(Bytes, Row)>> {
        let encode = || self.index.encode_keys(&self.keys, row);
        let mut derived = self.keys.catching("cannot derive a row's keys", encode)?;
        derived.sort_unstable();
        derived.dedup();

        let entry = |mut bytes: Vec<u8>| {
            let row = Row { value: Bytes::new(), hash: bytes.len() as u64 };
            bytes.extend_from_slice(&key[PREFIX_BYTES..]);
            (bytes.into(), row)
        };
        Ok(derived.into_iter().map(entry).collect())
    }
}

/// One [`Index`] of a [`View`]. Rows come in the order of their derived keys, and then of their own.
pub struct IndexView<'a, I, K, V> {
    view: &'a View,
    keys: &'a Declared,
    table: &'a Declared,
    index: Index<I, K, V>,
}

impl<I, K, V> fmt::Debug for IndexView<'_, I, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.index.fmt(f)
    }
}

impl View {
    /// Returns an index, for reading. In a command, it includes that command's writes.
    pub fn index<I: Key, K: Key, V: Value>(&self, index: Index<I, K, V>) -> IndexView<'_, I, K, V> {
        let keys = self.or_fail(self.find_index(index.name, TypeId::of::<Index<I, K, V>>()));
        IndexView { view: self, keys, table: self.declared(index.table), index }
    }

    pub(crate) fn find_index(&self, name: &str, types: TypeId) -> io::Result<&Declared> {
        let mut declared = self.schema.indexes.iter().map(|index| &index.keys);
        let Some(keys) = declared.find(|keys| keys.name == name && keys.types == types) else {
            return Err(unsupported(format!(
                "`TableApp::INDEXES` lists no index {name:?} of these types; add it"
            )));
        };

        match self.state.summary.indexes.get(name) {
            Some(summary) if summary.is_usable() => Ok(keys),
            Some(_) => {
                Err(keys.error("it does not match its rows; the warning `index_unusable` says why"))
            }
            None => Err(unsupported(format!(
                "the index {name:?} has not been built; start the node with this release"
            ))),
        }
    }
}

impl<'a, I: Key, K: Key, V: Value> IndexView<'a, I, K, V> {
    /// Returns the rows that have this key in the index.
    pub fn get(&self, key: &(impl AsKey<I> + ?Sized)) -> Rows<'a, K, V> {
        let start = self.view.encode_bound(self.keys, key);
        let rows = self.view.rows(self.keys, starting_with(start.clone()));
        rows.of_index(self.table).with_derived_key(self.table, start.into())
    }

    /// Returns the rows whose keys in the index are in `range`, each with that key and its own.
    pub fn range(&self, range: impl RangeBounds<I>) -> Rows<'a, (I, K), V> {
        self.rows_in(self.view.encode_range(self.keys, &range))
    }

    /// Like [`IndexView::range`], with [borrowed](Borrows) bounds.
    pub fn between<Q: Borrows<I>>(&self, range: impl RangeBounds<Q>) -> Rows<'a, (I, K), V> {
        self.rows_in(self.view.encode_range(self.keys, &range))
    }

    /// Returns the keys that several rows have, in order. It reads the whole index.
    pub fn duplicates(&self) -> impl Iterator<Item = I> + use<'a, I, K, V> {
        let Self { view, keys, .. } = *self;
        let mut runs = KeyRuns::new(&view.state, keys.bounds());
        let entries = core::iter::from_fn(move || view.or_unwind(runs.advance()));
        let seconds = entries.filter(|(_, count)| *count == 2);
        let mut stored = seconds.map(move |(key, _)| view.or_fail(keys.decode_key::<I>(&key)));

        let mut sorted = if view.is_sorted(keys) { Vec::new() } else { stored.by_ref().collect() };
        sorted.sort_by(I::cmp);
        sorted.into_iter().chain(stored)
    }

    fn rows_in(&self, range: Bounds) -> Rows<'a, (I, K), V> {
        // An entry continues with its row's key, so it sorts after the bound that it equals.
        let past = |key: Bytes| Bytes::from([&key[..], &[PAST]].concat());
        let start = match range.0.clone() {
            Bound::Excluded(start) => Bound::Included(past(start)),
            start @ (Bound::Included(_) | Bound::Unbounded) => start,
        };
        let end = match range.1.clone() {
            Bound::Included(end) => Bound::Excluded(past(end)),
            end @ (Bound::Excluded(_) | Bound::Unbounded) => end,
        };
        self.view.rows_in(self.keys, (start, end), Some(range)).of_index(self.table)
    }

    /// Like [`View::prefix`], for the keys in the index.
    pub fn prefix(&self, prefix: &(impl Prefix<I> + ?Sized)) -> Rows<'a, (I, K), V> {
        self.view.rows_with_prefix(self.keys, prefix).of_index(self.table)
    }

    /// Like [`View::starting_with`], for the keys in the index.
    pub fn starting_with(&self, text: &(impl TextPrefix<I> + ?Sized)) -> Rows<'a, (I, K), V> {
        self.view.rows_with_text(self.keys, text).of_index(self.table)
    }
}
