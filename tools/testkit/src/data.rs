//! Test data that is kept in the repository.

use std::env;
use std::path::Path;

use tempfile::TempDir;

use crate::programs::command;

/// Returns whether a test should rewrite its expected data, because `REGENERATE` is `1`.
pub fn should_regenerate() -> bool {
    env::var_os("REGENERATE").is_some_and(|value| value == "1")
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
