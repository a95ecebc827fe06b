//! What the tests and tools share: server processes, polling, ports, test data and a UDP proxy.
//!
//! Signals, the browser and shell commands need Unix. A function that returns no `Result`
//! panics on failure, which fails the calling test.

#[cfg(unix)]
pub mod browser;
mod data;
pub mod http;
mod minio;
mod poll;
mod ports;
mod process;
mod programs;
pub mod proxy;
pub mod recordings;
mod rng;
mod servers;
mod suite;

pub use crate::data::{erase_parity, should_regenerate, unpack};
pub use crate::minio::Minio;
pub use crate::poll::{
    PATIENCE, eventually, eventually_within, retry_within, until_within, wait_for, wait_for_within,
};
pub use crate::ports::{PEER_PORT_OFFSET, free_address, free_ports};
#[cfg(unix)]
pub use crate::process::full_stream;
pub use crate::process::{Process, send_signal};
pub use crate::programs::{built, cargo_build, command, find_program, in_child_process, profile};
pub use crate::rng::Rng;
pub use crate::servers::Servers;
pub use crate::suite::few_or_all;
