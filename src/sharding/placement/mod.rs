//! Maps keys to groups, splits groups as they grow and merges them as they shrink.
//!
//! Keys are byte strings. Each *shard* is a group that owns one [`Span`] of them. For key-range
//! partitions use the keys as they are. For fixed partitions put the key's [`hash_slot`] before it,
//! and split only between slots.
//!
//! The [`ShardMap`] is the state of a metadata group. Every host calls [`step`] about once a second,
//! which creates, splits and moves groups through your implementation of [`Shards`]. A host's copy
//! of the map may be stale, so **each shard must check that it owns a key when it applies a
//! command**. docs/sharding.md describes a complete store that is built this way.
//!
//! To merge shards too, implement [`Merges`] and also call [`merge_step`].

mod control;
mod map;
mod merge;
mod span;

pub use self::control::{Shards, step};
pub use self::map::{MAP_GROUP, MapCommand, Merge, Plan, ShardMap};
pub use self::merge::{Merges, merge_step};
pub use self::span::{SLOTS, Span, hash_slot};
