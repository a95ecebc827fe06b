//! Maps keys to groups, and splits groups as they grow.
//!
//! Keys are byte strings. Each *shard* is a group that owns one [`Span`] of them. For key-range
//! partitions use the keys as they are. For fixed partitions put the key's [`hash_slot`] before it,
//! and split only between slots.
//!
//! The [`ShardMap`] is the state of a metadata group. Every host calls [`step`] about once a second,
//! which creates, splits and moves groups through your implementation of [`Shards`]. A host's copy
//! of the map may be stale, so **each shard must check that it owns a key when it applies a
//! command**. docs/sharding.md describes a complete store that is built this way.

mod control;
mod map;
mod span;

pub use self::control::{Shards, step};
pub use self::map::{MAP_GROUP, MapCommand, Plan, ShardMap};
pub use self::span::{SLOTS, Span, hash_slot};
