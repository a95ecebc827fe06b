//! Tests of the core's public API. Prefixes such as `p16` and `n10` name cases in
//! `tests/docs/coverage.toml` at the repository root, and those such as `a1` name rules in
//! `docs/protocol.md`.

#![allow(
    clippy::unwrap_used,
    reason = "a failed unwrap is a failed test, and its message says where"
)]

mod addresses;
mod agreement;
mod codec;
mod config;
mod counters;
mod damage;
mod directed_scenarios;
mod elections;
mod flow;
mod founding;
mod golden;
mod guards;
mod incarnations;
mod leases;
mod linearizability;
mod members;
mod membership;
mod monitor;
mod pages;
mod partitions;
mod presets;
mod protocol_rules;
mod quorum;
mod quorum_reads;
mod random;
mod reads;
mod recovery;
mod reference_model;
mod regressions;
mod rejoin;
mod retransmission;
mod salvage;
mod same_round;
mod scripts;
mod sessions;
mod shared_votes;
mod single;
mod snapshots;
mod support;
mod teaching_code_bugs;
mod traces;
mod transfer;
mod values;
mod walkthrough;
mod walkthrough_log;
