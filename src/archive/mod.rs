//! Keeps backups in a directory or an S3 bucket.
//!
//! A backup is the files under `URL/CLUSTER/TIME-RANDOM/`, and a manifest with their sizes and
//! digests. A [`Destination`] writes, lists and deletes backups, and a [`StoredBackup`] reads one.
//! docs/scheduled-backups.md covers their use, and docs/formats/manifest.md their format.
//!
//! # Invariants
//!
//! - A backup exists only while its manifest does, which is written last and deleted first.
//! - A file is read to its end only if it has the manifest's size and digest.
//! - Retention deletes only backups of the cluster that has just completed one.
//! - No disk or network call, and no hashing of a file, runs on the caller's runtime.

mod backend;
#[cfg(feature = "s3")]
mod bucket;
mod destination;
mod directory;
mod error;
mod id;
mod listing;
mod manifest;
mod options;
mod stored;
mod transfer;

pub use self::destination::Destination;
pub use self::error::ArchiveError;
pub use self::id::BackupId;
pub use self::listing::ListedBackup;
pub use self::manifest::{FileEntry, Manifest};
pub use self::options::{BackupOptions, SecretText};
pub use self::stored::StoredBackup;
pub use self::transfer::{Download, Upload};
