//! Backups: where they are stored, and how clusters are restored from them.

mod destinations;
mod exports;
mod faults;
mod history;
mod instants;
mod numbers;
mod restores;
mod schedule;
