//! Integration tests of the public API, mostly over the in-memory transport.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod admin;
mod backpressure;
mod codec;
mod command_stream;
mod commit_delay;
mod errors;
mod host_applied;
mod host_backup;
mod host_cluster;
mod host_config;
mod host_disk;
mod host_divergence;
mod host_echo;
mod host_faults;
mod host_flow;
mod host_groups;
mod host_guest;
mod host_membership;
mod host_memory;
mod host_quic;
mod host_reads;
mod host_remote;
mod host_sessions;
mod host_silence;
mod host_snapshots;
mod host_stall;
mod host_stops;
mod host_transfer;
mod host_upgrade;
mod machine_checks;
mod multi_group;
#[path = "../programs/examples.rs"]
#[allow(dead_code, reason = "other programs are waited for; this one ends")]
mod programs;
mod released_data;
mod remote_link;
mod remote_ports;
mod remote_sessions;
mod shutdown;
mod sim_levels;
mod sim_machines;
mod support;
mod three_machines;
mod traces;
mod transports;
#[path = "../../examples/udp_transport/transport.rs"]
mod udp;
