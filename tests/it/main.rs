//! Integration tests of the public API, mostly over the in-memory transport.

#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod adapter_catalogue;
mod admin;
mod backpressure;
#[cfg(feature = "s3")]
mod buckets;
mod codec;
mod command_stream;
mod commit_delay;
mod errors;
mod machine_checks;
mod multi_group;
mod node;
mod released_data;
mod remote_ports;
mod remote_sessions;
mod shutdown;
mod sim_levels;
mod sim_machines;
mod support;
mod three_machines;
mod traces;
mod transports;
