//! The `kv` server: a replicated map that speaks the Redis protocol.
//!
//! `server` turns requests into commands, `replica` replicates them, and `store` applies them.
//! `program` assembles these from the command line and a `directory`.
#![allow(missing_docs, reason = "only the program and its tests use this library")]

mod directory;
pub mod limits;
mod program;
mod replica;
mod server;
pub mod store;

pub use crate::program::{cli, main};
pub use crate::server::{backend, command, handler};
pub use crate::store::{image, map};
