//! Replays the fuzz corpora without a fuzzer, on any toolchain.
//!
//! To pin a fuzzer finding, add its input to fuzz/corpus under a descriptive name. To run a subset,
//! use `CORPUS=<target>/<file> cargo test --test corpora`; a prefix also works.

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
