//! Replays the fuzz corpora without a fuzzer, on any toolchain, and tests the CBOR codec on generated
//! values.
//!
//! To pin a fuzzer finding, add its input to fuzz/corpus under a descriptive name. To run a subset,
//! use `CORPUS=<target>/<file> cargo test --test corpora`; a prefix also works.

#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]

#[path = "../../fuzz/src/targets/mod.rs"]
mod targets;

// The fuzz targets import these from the crate root. A dependency on their packages would make
// every test and example of this one wait for Lua and the whole broker.
#[path = "../../examples/topics/src/kafka/mod.rs"]
pub mod kafka;
#[path = "../../examples/resp-server/src/limits.rs"]
pub mod limits;
#[path = "../../examples/topics/src/records/mod.rs"]
pub mod records;
#[path = "../../examples/resp-server/src/resp.rs"]
pub mod resp;

mod cbor;
mod replay;
mod seeds;
