//! Runs the program as processes, and opens the tables of releases. Frozen, like the program.

mod accounts;
mod cluster;
mod lagging;
mod long_key;
mod nodes;
mod released_data;
mod restored;
