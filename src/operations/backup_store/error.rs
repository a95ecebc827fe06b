//! The errors of a backup's destination.

use std::io;

/// The kind of error with which a bucket refuses to change an object that it still protects.
pub(super) const LOCKED: io::ErrorKind = io::ErrorKind::WouldBlock;

/// An error in storing, finding or reading a backup. It never contains a secret key.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[doc(hidden)]
pub enum ArchiveError {
    /// The URL, an option or a file's name is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The file system or the bucket failed.
    #[error("{error}: cannot {action} {url}")]
    Io {
        /// What was tried, such as `read`.
        action: &'static str,
        /// The file or prefix.
        url: String,
        /// The cause.
        #[source]
        error: io::Error,
    },
    /// No complete backup is at this URL.
    #[error("{0} holds no complete backup: check the URL, and the warnings in `paxosctl health`")]
    NoBackup(String),
    /// Every backup at this URL is later than the time that was asked for.
    #[error("{0} holds no backup from before that time: see `paxosctl backups`")]
    NoEarlierBackup(String),
    /// It is not certain which backup is the newest.
    #[error(
        "{url} {reason}: give the URL of one backup or of its cluster's folder; `paxosctl backups` lists them"
    )]
    Ambiguous {
        /// The URL that was searched.
        url: String,
        /// What makes it uncertain.
        reason: &'static str,
    },
    /// A file differs from what was written.
    #[error("{url} is damaged: {reason}; use another backup")]
    Damaged {
        /// The file.
        url: String,
        /// The difference.
        reason: String,
    },
}

impl ArchiveError {
    pub(super) fn is_not_found(&self) -> bool {
        matches!(self, Self::Io { error, .. } if error.kind() == io::ErrorKind::NotFound)
    }

    pub(super) fn is_locked(&self) -> bool {
        matches!(self, Self::Io { error, .. } if error.kind() == LOCKED)
    }

    pub(super) fn damaged(url: impl Into<String>, reason: impl Into<String>) -> Self {
        Self::Damaged { url: url.into(), reason: reason.into() }
    }
}

pub(super) fn failed(action: &'static str, url: &str) -> impl FnOnce(io::Error) -> ArchiveError {
    move |error| ArchiveError::Io { action, url: url.to_owned(), error }
}
