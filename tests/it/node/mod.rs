//! Tests of nodes that `Node::builder` assembles.

mod applied;
mod backup;
mod cluster;
mod config;
mod disk;
mod divergence;
mod faults;
mod flow;
mod groups;
mod invalid_forwarding;
mod membership;
mod memory;
mod on_disk;
mod quic;
mod reads;
mod remote;
mod sessions;
mod silence;
mod snapshots;
mod stale_read_index;
mod stall;
mod stops;
mod transfer;
mod upgrade;
