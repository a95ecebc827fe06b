//! A consistent core: a small linearizable store with leases and watches that etcd's tools and
//! clients can use unchanged. See `consistent-core --help` for usage and README.md
//! for the design.
//!
//! ```text
//! clients --gRPC--> server -> api -> member -> the library's Client -> log -> machine -> store
//!                              ^                                                 |
//!                              +------------ watch events <- hub <---------------+
//! ```
//!
//! The state machine (`member::machine` and `store`) is independent of the front end (`api`). The
//! front end makes no decision that must be the same on all members.

mod api;
mod backup;
mod config;
mod gateway;
mod hub;
mod member;
mod memory;
mod metrics;
mod program;
mod server;
mod store;
#[cfg(test)]
mod tests;

use std::process::ExitCode;

/// Threads here often free memory that other threads allocated; see
/// docs/adr/servers.md.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    server_kit::allocators::fit_to_limits();
    program::main()
}
