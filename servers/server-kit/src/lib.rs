//! The flags, messages and directories that the example servers share, on top of `paxos::process`.

pub mod allocators;
pub mod console;
pub mod demo;
pub mod descriptors;
pub mod digest;
pub mod listen;
pub mod log;
pub mod node_flags;
pub mod program;
pub mod signals;
pub mod tls;
pub mod usage;

pub use paxos::process::{acceptor, systemd};
