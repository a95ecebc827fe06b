//! The [`TableApp`] trait: a replicated state in typed tables on disk, which may be larger than
//! memory (feature `tables`). docs/tables.md is the guide.
//!
//! [`open_tables`] runs one. The library stores the applied slot, syncs, makes images, keeps a
//! digest, and verifies every page that it reads.

pub(crate) mod api;
pub(crate) mod copies;
mod indexes;
mod machine;
mod migration_access;
mod migrations;
mod open;
mod replica;
#[cfg(feature = "sim")]
mod simulated;
mod storage;
mod watch;
mod watch_access;
mod watch_calls;

pub use self::api::app::{AppState, TableApp};
pub use self::api::duplicates::Duplicate;
pub use self::api::index::{AnyIndex, Index, IndexView};
pub use self::api::key::{
    Amount, AsKey, Borrowed, Borrows, Element, Key, ParseAmountError, Prefix, TextPrefix, Timestamp,
};
pub use self::api::migration::{ForEachRow, Migration, MoveRows, Retired};
pub use self::api::ranges::Rows;
pub use self::api::schema::{AnyTable, Table, Value};
pub use self::api::transaction::Transaction;
pub use self::api::view::View;
pub use self::copies::inspect::StoppedTables;
pub use self::machine::Tables;
pub use self::open::open_tables;
pub use self::watch::consumer::{Update, Watch};
pub use crate::types::machine::watch::WatchScope;
