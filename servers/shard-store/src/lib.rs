//! A sharded key-value store with strictly serializable transactions. docs/sharding.md describes
//! the design.
//!
//! A [`Store`] takes requests on any host and coordinates them over the shards, each of which is a
//! replicated [`shard::Shard`]. It reaches them through an [`Environment`]: real hosts in
//! [`Hosted`], or simulated ones in the tests.

pub mod environment;
pub mod key;
pub mod op;
pub mod shard;
pub mod status;

mod error;
mod handover;
mod hosted;
mod merge;
mod meter;
mod overview;
mod store;
mod value;
mod vitals;

pub use self::environment::Environment;
pub use self::error::StoreError;
pub use self::handover::{Layout, Placer};
pub use self::hosted::{Hosted, Network, Options};
pub use self::overview::{HostRow, Overview, ShardRow, SplitRow};
pub use self::store::{Page, Scratch, Session, Snapshot, Store};
