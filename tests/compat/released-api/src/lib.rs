//! A program written against release 89ed4fc of `multi-paxos`.
//!
//! Frozen: if this crate stops compiling or passing, fix the library. `surface` names the released
//! items, and the other modules use the main ones as an application would.
#![cfg(test)]

mod adapters;
mod file_system;
mod machine;
mod nodes;
mod operations;
mod sans_io;
mod simulation;
mod surface;
