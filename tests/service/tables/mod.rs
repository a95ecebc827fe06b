//! The `TableApp` trait: its keys, its file, changes between releases, and whole clusters.

mod cluster;
mod hotel;
mod indexes;
mod inputs;
mod keys;
mod life;
mod map;
mod migrations;
mod model;
mod nearby_panics;
mod panic_rollouts;
mod panic_waits;
mod panics;
mod rare_rows;
mod recipes;
mod refusals;
mod releases;
mod replays;
mod shop;
mod simulation;
mod storage;
mod survivors;
mod timers;
mod totals;
mod trial;
mod unique;
