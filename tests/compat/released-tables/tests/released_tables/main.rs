//! Runs the program as processes. Frozen, like the program.

mod cluster;
mod long_key;
mod nodes;
mod released_data;
