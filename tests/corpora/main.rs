//! Replays the fuzz corpora without a fuzzer, on any toolchain.
//!
//! To pin a fuzzer finding, add its input to fuzz/corpus under a descriptive name. To run a subset,
//! use `CORPUS=<target>/<file> cargo test --test corpora`; a prefix also works.

#[path = "../../fuzz/src/targets/mod.rs"]
mod targets;

// The fuzz targets import these from the crate root.
use resp_server::{limits, resp};

mod replay;
mod seeds;
