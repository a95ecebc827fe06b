//! Replays the fuzz corpora without a fuzzer, on any toolchain, and tests the CBOR codec on generated
//! values.
//!
//! To pin a fuzzer finding, add its input to verify/fuzz/corpus under a descriptive name. To run a subset,
//! use `CORPUS=<target>/<file> cargo test --test corpora`; a prefix also works.

#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]

// A dependency on its package would also compile the fuzzer's runtime.
#[path = "../../verify/fuzz/src/lib.rs"]
pub mod fuzz;

mod cbor;
mod replay;
mod seeds;

// The fuzz targets import the parsers from the crate root.
use crate::fuzz::{kafka, limits, records, resp, targets};
