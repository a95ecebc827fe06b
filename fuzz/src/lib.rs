//! The fuzz targets of Multi-Paxos as functions: `./run` has the fuzzer call them, and tests/corpora
//! of the workspace calls them over the committed corpora without one.

#[path = "../../examples/kv/limits.rs"]
#[allow(dead_code, reason = "only the parser is fuzzed")]
mod limits;
#[path = "../../examples/kv/resp.rs"]
#[allow(dead_code, reason = "only the parser is fuzzed")]
mod resp;
mod targets;

/// Runs a target on these bytes. Panics if it fails, or if there is none of this name.
pub fn run(name: &str, data: &[u8]) {
    let target = targets::named(name).unwrap_or_else(|| panic!("no target is called {name}"));
    target(data);
}
