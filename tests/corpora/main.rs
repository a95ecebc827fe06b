//! Replays the fuzz corpora without a fuzzer, on any toolchain, and tests the CBOR codec on generated
//! values.
//!
//! To pin a fuzzer finding, add its input to verify/fuzz/corpus under a descriptive name. To run a subset,
//! use `CORPUS=<target>/<file> cargo test -p corpora-tests --test corpora`; a prefix also works.

#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]

mod cbor;
mod replay;
mod seeds;
