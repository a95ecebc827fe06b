//! The key-value store under `paxos_storage::ordered`, which exports these items. They are defined
//! here so that the storage suite can check such a store.

use super::DiskSpace;

/// Any error of an [`OrderedStore`].
pub type StoreError = Box<dyn std::error::Error + Send + Sync>;

/// A key and its value.
pub type Entry = (Vec<u8>, Vec<u8>);

/// A key and its new value, or `None` to delete it.
pub type Change = (Vec<u8>, Option<Vec<u8>>);

/// A durable map from bytes to bytes, ordered as Rust orders `[u8]`, that nothing else writes to.
///
/// Calls never overlap. They come from several threads, and may block.
pub trait OrderedStore: Send {
    /// Makes all changes or none, also if the power fails. Returns `Ok` only when they, and all that
    /// the store held before, would survive a power loss.
    ///
    /// The keys are distinct and ascend. A key to delete may be absent.
    fn write(&mut self, changes: &[Change]) -> Result<(), StoreError>;

    /// Returns the first `limit` entries with `from <= key < to`, in ascending order.
    fn scan(&mut self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Entry>, StoreError>;

    /// Returns whether there is space for new commands, as [`Storage::room`](super::Storage::room) does. Called after each
    /// write to the log, and before each megabyte of a snapshot, which a full store gives up. With the default, a full disk stops the node.
    fn room(&mut self) -> DiskSpace {
        DiskSpace::Ample
    }
}
