//! Opens the data of release 0.1.5: tables with indexes, timers and migrations.
//!
//! The fixtures were written with these types, so do not change what they store.

mod released_data;
mod stock;
