//! The Redis protocol front end that `kv` and `shard-store` share.
//!
//! A server implements [`connection::Handler`] for its own commands, leaves the rest to
//! [`builtin::parse`], and calls [`server::serve`].

pub mod access;
pub mod arguments;
pub mod budget;
pub mod builtin;
pub mod connection;
pub mod expiry;
pub mod failure;
pub mod glob;
pub mod info;
pub mod jobs;
pub mod listen;
pub mod multi;
mod read_ahead;
pub mod scan;
pub mod script;
pub mod server;
pub mod session;

pub use resp_wire::{limits, resp};

/// The reply to a command that was not started, because the server is stopping.
pub const STOPPING: &str = "BUSY the server is stopping";
