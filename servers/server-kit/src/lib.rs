//! The flags, messages and directories that the servers share, on top of `paxos::process`.

pub mod allocators;
pub mod demo;
pub mod digest;
pub mod listen;
pub mod log;
pub mod node_flags;
pub mod program;
pub mod tls;
pub mod usage;
