//! Tests of the core's public API. Prefixes such as `p16` and `n10` name cases in
//! `tests/docs/coverage.toml` at the repository root, and those such as `a1` name rules in
//! `docs/protocol.md`.

#![allow(
    clippy::unwrap_used,
    reason = "a failed unwrap is a failed test, and its message says where"
)]

mod accounts;
mod addresses;
mod agreement;
mod athens;
mod athens_log;
mod bed;
mod changes;
mod codec;
mod config;
mod counters;
mod damage;
mod elections;
mod flow;
mod founding;
mod fuzz;
mod golden;
mod guards;
mod history;
mod leases;
mod linear;
mod lives;
mod members;
mod membership;
mod monitor;
mod pages;
mod paper;
mod partitions;
mod portfolio;
mod presets;
mod quorum;
mod quorum_reads;
mod random;
mod reads;
mod recovery;
mod regressions;
mod rejoin;
mod retransmission;
mod salvage;
mod same_round;
mod samples;
mod scripts;
mod sessions;
mod single;
mod snapshots;
mod traces;
mod transfer;
mod values;
