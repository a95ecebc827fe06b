//! The calls that begin a [`Watch`], on each handle of tables.

use core::ops::RangeBounds;

use crate::service::{AppClient, AppNode, Group};
use crate::tables::{
    AnyTable as _, Key, Prefix, Table, TableApp, Tables, TextPrefix, Value, Watch,
};
use crate::types::machine::watch::WatchScope;

/// `$group` turns the handle into its [`Group`].
macro_rules! watch_calls {
    ($handle:ident, $group:ident) => {
        impl<A: TableApp> $handle<Tables<A>> {
            /// Watches the rows with keys in `range`, of a table in [`TableApp::WATCHED`]. `..` gives
            /// all of them.
            ///
            /// If the key has a type of your own, the watch receives the whole table, and keeps the
            /// rows in the range. A prefix does not have that cost.
            pub fn watch<K: Key + Clone, V: Value>(
                &self,
                table: Table<K, V>,
                range: impl RangeBounds<K>,
            ) -> Watch<K, V> {
                Watch::of_range(self.$group().watch_pages(), table.name(), &range)
            }

            /// Like [`watch`](Self::watch), for the keys that start with the elements of `prefix`.
            pub fn watch_prefix<K: Key, V: Value>(
                &self,
                table: Table<K, V>,
                prefix: &(impl Prefix<K> + ?Sized),
            ) -> Watch<K, V> {
                Watch::new(self.$group().watch_pages(), WatchScope::of_prefix(table.name(), prefix))
            }

            /// Like [`watch`](Self::watch), for the keys that start with `text`.
            pub fn watch_starting_with<K: Key, V: Value>(
                &self,
                table: Table<K, V>,
                text: &(impl TextPrefix<K> + ?Sized),
            ) -> Watch<K, V> {
                Watch::new(self.$group().watch_pages(), WatchScope::of_text(table.name(), text))
            }
        }
    };
}

watch_calls!(Group, clone);
watch_calls!(AppNode, group);
watch_calls!(AppClient, group);
