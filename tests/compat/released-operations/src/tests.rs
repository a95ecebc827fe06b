//! A program written against release 0.1.3 of `multi-paxos`.
//!
//! Frozen: if this crate stops compiling or passing, fix the library. `surface` names the items that
//! this release added, and the other modules use the main ones as an application would. They run
//! only one type of state machine, because each type compiles the driver again.

mod journal;
mod nodes;
mod released_data;
mod surface;
mod waiting;
