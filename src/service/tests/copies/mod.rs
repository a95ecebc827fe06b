//! Streamed copies of a state on disk, for replicas and backups.

mod ring;
mod transfer_tests;
