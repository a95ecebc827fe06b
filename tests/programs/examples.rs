//! Helpers to build example programs and wait for their effects.
//!
//! Cargo does not rebuild examples when it runs a single test target, so tests build them here to
//! avoid running stale binaries.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

/// Timeout for every wait. Generous, because other tests may be loading the machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// Polling interval.
const GLANCE: Duration = Duration::from_millis(10);

/// Polls `look` until it returns a value.
pub(crate) fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(start.elapsed() < PATIENCE, "timed out waiting for {what}");
        thread::sleep(GLANCE);
    }
}

/// Builds examples with the running test's profile and returns their directory.
pub(crate) fn built(names: &[&str]) -> PathBuf {
    let tests = std::env::current_exe().unwrap();
    let profile = tests.parent().and_then(Path::parent).unwrap();
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["build", "--quiet", "--manifest-path"]);
    cargo.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml"));
    cargo.arg("--target-dir").arg(profile.parent().unwrap());
    for name in names {
        cargo.args(["--example", name]);
    }
    if profile.ends_with("release") {
        cargo.arg("--release");
    }
    // Inheriting these variables would make build scripts rerun.
    for (name, _) in std::env::vars()
        .filter(|(name, _)| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_"))
    {
        cargo.env_remove(name);
    }
    assert!(cargo.status().unwrap().success(), "the examples do not build: {names:?}");
    profile.join("examples")
}
