//! Replays the fuzz corpora without a fuzzer, on any toolchain, and tests the CBOR codec on generated
//! values.
//!
//! To pin a fuzzer finding, add its input to fuzz/corpus under a descriptive name. To run a subset,
//! use `CORPUS=<target>/<file> cargo test --test corpora`; a prefix also works.

#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]

#[path = "../../fuzz/src/targets/mod.rs"]
mod targets;

// The fuzz targets import these from the crate root.
use resp_server::{limits, resp};
// A dependency on `topics` would make every test of this package wait for the whole broker.
#[path = "../../examples/topics/src/kafka/mod.rs"]
pub mod kafka;
#[path = "../../examples/topics/src/records/mod.rs"]
pub mod records;

mod cbor;
mod replay;
mod seeds;
