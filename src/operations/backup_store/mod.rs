//! Keeps backups in a directory or an S3 bucket.
//!
//! A backup is the files under `URL/CLUSTER/TIME-RANDOM/`, and a manifest with their sizes and
//! digests. A [`Destination`] writes, lists and deletes backups, and a [`StoredBackup`] reads one.
//! docs/backup.md covers their use, and docs/formats/manifest.md their format.
//!
//! # Invariants
//!
//! - A backup exists only while its manifest does, which is written last and deleted first.
//! - A file is read to its end only if it has the manifest's size and digest.
//! - Retention deletes only one cluster's backups, and never its newest intact one.
//! - No disk or network call, and no hashing of a large file, runs on the caller's runtime.

mod backend;
#[cfg(feature = "s3")]
mod bucket;
mod cleanup;
#[cfg(any(feature = "s3", feature = "sim"))]
mod credentials;
mod destination;
mod directory;
mod download;
mod error;
mod id;
mod inventory;
mod listing;
mod manifest;
mod options;
mod retention;
#[cfg(feature = "sim")]
mod sim_bucket;
mod store;
mod stored;
mod time;
mod upload;

pub(crate) use self::backend::offload;
pub(crate) use self::cleanup::Leftover;
pub use self::destination::Destination;
pub use self::download::Download;
pub use self::error::ArchiveError;
pub use self::id::BackupId;
pub(crate) use self::inventory::{Inventory, Unreadable};
pub use self::listing::ListedBackup;
pub(crate) use self::listing::{is_in_future, next_position};
pub(crate) use self::manifest::Levels;
pub use self::manifest::{FileEntry, Manifest, Position};
pub use self::options::{BackupOptions, SecretText};
#[cfg(feature = "sim")]
pub use self::sim_bucket::{BucketFault, BucketRequest, FaultEffect, SimBucket};
pub use self::stored::StoredBackup;
pub use self::time::parse_time;
pub use self::upload::Upload;
