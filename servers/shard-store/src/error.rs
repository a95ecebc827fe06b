//! The error of a request to the store.

use crate::key::PREFIX_BYTES_MAX;
use crate::op::{COMMAND_BYTES_MAX, KEY_BYTES_MAX, RESULT_BYTES_MAX, TRANSACTION_BYTES_MAX};

/// A request failed. It had no effect and never will, unless the error is `Unknown`.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum StoreError {
    /// A watched key has changed.
    #[error("a watched key has changed")]
    Conflict,
    /// The transaction, or its results, exceed a limit.
    #[error(
        "a transaction may send {TRANSACTION_BYTES_MAX} bytes, keys and overhead included, and \
         {COMMAND_BYTES_MAX} to one shard; each shard may return {RESULT_BYTES_MAX}, and a key may \
         have {}: use smaller ones",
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

impl StoreError {
    /// Converts the error of a transaction that makes none of a client's writes.
    pub(crate) fn before_writing(self) -> Self {
        if let Self::Unknown(reason) = self { Self::Unavailable(reason) } else { self }
    }
}
