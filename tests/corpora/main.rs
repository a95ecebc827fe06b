//! The committed corpora of the fuzz targets, run without a fuzzer on any toolchain.
//!
//! A finding of the fuzzer is pinned by putting its input into fuzz/corpus under a name that tells
//! its story. To run some alone: `CORPUS=<target>/<file> cargo test --test corpora`, or
//! the beginning of such a name.

#[path = "../../examples/kv/limits.rs"]
#[allow(dead_code, reason = "only the parser is fuzzed")]
mod limits;
#[path = "../../examples/kv/resp.rs"]
#[allow(dead_code, reason = "only the parser is fuzzed")]
mod resp;
#[path = "../../fuzz/src/targets/mod.rs"]
mod targets;

mod replay;
mod seeds;
