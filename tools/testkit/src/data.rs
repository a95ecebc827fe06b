//! Test data that is kept in the repository.

use std::env;
use std::path::Path;

use tempfile::TempDir;

use crate::programs::command;

/// Returns whether a test should rewrite its expected data, because `REGENERATE` or the test's own
/// variable `alias` is `1` or `write`.
pub fn should_regenerate(alias: &str) -> bool {
    let is_set = |name| matches!(env::var(name).as_deref(), Ok("1" | "write"));
    is_set("REGENERATE") || is_set(alias)
}

/// Extracts a `.tar.gz` file into a new temporary directory.
pub fn unpack(archive: impl AsRef<Path>) -> TempDir {
    let dir = TempDir::new().expect("a temporary directory");

    let mut tar = command("tar");
    tar.args(["--no-same-owner", "-xzmf"]).arg(archive.as_ref()).arg("-C").arg(dir.path());
    assert!(tar.status().expect("tar is installed").success(), "{tar:?}");
    dir
}

/// Destroys the parity of a log segment, so that damage to it loses records.
pub fn erase_parity(segment: &Path) {
    let mut bytes = std::fs::read(segment).expect("the segment can be read");
    for word in bytes.chunks_mut(8).filter(|word| *word == b"PAXOSPAR") {
        word.fill(0);
    }
    std::fs::write(segment, bytes).expect("the segment can be written");
}
