//! The `TableApp` trait: its keys, its file, changes between releases, and whole clusters.

mod cluster;
mod inputs;
mod keys;
mod map;
mod model;
mod rare_rows;
mod releases;
mod replays;
mod simulation;
mod storage;
mod survivors;
