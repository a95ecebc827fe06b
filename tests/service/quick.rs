//! The share of the service layer's tests that `cargo test` runs: some for each feature.
//!
//! Each state machine in a test program adds seconds to its build, so this leaves out the modules
//! that define many. `--test service` has all of them.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]
#![allow(dead_code, reason = "the other modules use the rest of the fixtures")]

mod backups {
    mod destinations;
    mod exports;
    mod faults;
    mod history;
    mod instants;
    mod restores;
    mod schedule;
}

mod clients {
    mod feeds;
    mod queries;
    mod rights;
    mod tokens;
    mod waiting;
}

mod cluster {
    mod call_size;
    mod test_cluster;
}

mod leaders;

mod operations {
    mod adapters;
    mod panics;
    mod paxosctl;
    mod placement;
    mod scrub;
}

mod support;

mod tables {
    mod cluster;
    mod hotel;
    mod indexes;
    mod keys;
    mod map;
    mod migrations;
    mod storage;
    mod timers;
    mod trial;
    mod unique;
    mod watches;
}

mod upgrades {
    mod snapshots;
}
