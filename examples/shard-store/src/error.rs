//! The error of a request to the store.

use crate::key::PREFIX_BYTES_MAX;
use crate::op::{KEY_BYTES_MAX, RESULT_BYTES_MAX, TRANSACTION_BYTES_MAX};

/// A request failed. It had no effect and never will, unless the error is `Unknown`.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum StoreError {
    /// A watched key has changed.
    #[error("a watched key has changed")]
    Conflict,
    /// The transaction, or its results, exceed a limit.
    #[error(
        "a transaction may send {TRANSACTION_BYTES_MAX} bytes, keys and overhead included, and \
         return {RESULT_BYTES_MAX} from each shard, and a key may have {}: use smaller ones",
KEY_BYTES_MAX - PREFIX_BYTES_MAX
    )]
    TooLarge,
    /// The request could not be done in time. Retrying is safe. Holds the reason.
    #[error("{0}")]
    Unavailable(String),
    /// The transaction may have committed, or may still commit, as a whole. Holds the reason.
    #[error("{0}")]
    Unknown(String),
}
