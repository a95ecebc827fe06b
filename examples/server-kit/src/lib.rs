//! The parts of a server process that depend neither on consensus nor on its clients' protocol.

pub mod acceptor;
pub mod console;
pub mod demo;
pub mod descriptors;
pub mod digest;
pub mod listen;
pub mod log;
pub mod node_flags;
pub mod program;
pub mod signals;
pub mod systemd;
pub mod tls;
pub mod usage;
