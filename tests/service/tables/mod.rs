//! The `TableApp` trait: its keys, its file, changes between releases, and whole clusters.

mod cluster;
mod keys;
mod map;
mod releases;
mod storage;
