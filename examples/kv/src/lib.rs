//! The parts of `kv` that work without a replica: its command line, commands, store and connections.
//!
//! `main.rs` replicates them, and `tests/kv` also runs them over a plain map.
#![allow(missing_docs, reason = "only the program and its tests use this library")]

pub mod backend;
mod claims;
pub mod cli;
pub mod command;
mod gateway;
mod group;
pub mod handler;
pub mod image;
mod keyspace;
pub mod limits;
pub mod map;
mod op;
pub mod store;
mod transaction;
mod watch;
mod workspace;
