//! Backups: where they are stored, and how clusters are restored from them.

mod destinations;
mod exports;
mod faults;
mod history;
#[cfg(feature = "s3")]
mod https;
#[cfg(feature = "s3")]
mod locked;
mod lost_voters;
mod numbers;
mod restores;
mod schedule;
