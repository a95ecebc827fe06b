//! Opens the data of release 0.1.3: states on disk, groups and stored backups.
//!
//! The fixtures were written with these types, so do not change what they store.

mod journal;
mod nodes;
mod released_data;
mod waiting;
