//! What an app declares and calls: tables, keys, indexes, migrations, views and transactions.

pub(crate) mod app;
pub(crate) mod collision;
pub(crate) mod duplicates;
pub(crate) mod fingerprint;
pub(crate) mod index;
pub(crate) mod key;
pub(crate) mod migration;
pub(crate) mod order;
pub(crate) mod panics;
pub(crate) mod progress;
pub(crate) mod ranges;
pub(crate) mod schema;
mod sorting;
pub(crate) mod transaction;
pub(crate) mod view;
pub(crate) mod watchers;
