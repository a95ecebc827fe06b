//! The fuzz targets as functions. `./run` calls them through the fuzzer, and `tests/corpora` calls
//! them directly on the committed corpora.

// A dependency on the packages of these parsers would also compile Lua and the whole broker.
#[path = "../../../servers/topics/src/kafka/mod.rs"]
pub mod kafka;
#[path = "../../../servers/resp-server/src/limits.rs"]
pub mod limits;
#[path = "../../../servers/topics/src/records/mod.rs"]
pub mod records;
#[path = "../../../servers/resp-server/src/resp.rs"]
pub mod resp;
pub(crate) mod targets;

/// Runs a target on `data`. Panics if the target fails or does not exist.
pub fn run(name: &str, data: &[u8]) {
    let target = targets::named(name).unwrap_or_else(|| panic!("unknown fuzz target {name}"));
    target(data);
}
