//! A program written against release 3a366149 of `multi-paxos`.
//!
//! Frozen: if this crate stops compiling or passing, fix the library. `surface` names the items that
//! this release added, and the other modules use the main ones as an application would.
#![cfg(test)]

mod bank;
mod hosts;
mod nodes;
mod released_data;
mod sharding;
mod site;
mod surface;
