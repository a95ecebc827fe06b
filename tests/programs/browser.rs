//! Runs headless Chromium on pages served from loopback.

use std::env;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

fn find_on_path() -> Option<PathBuf> {
    let path = env::var_os("PATH")?;
    let candidates = |dir: PathBuf| ["chromium", "chromium-browser"].map(|name| dir.join(name));
    env::split_paths(&path).flat_map(candidates).find(|program| program.is_file())
}

/// Returns a command that prints the DOM of `url`. `profile` is a new, empty directory.
pub(crate) fn dump_dom(url: &str, profile: &Path) -> Command {
    let program = env::var_os("CHROMIUM").map(PathBuf::from).or_else(find_on_path);
    let is_root = profile.metadata().expect("the profile exists").uid() == 0;

    let mut command = Command::new(program.expect("install chromium, or set CHROMIUM"));
    command
        .args(["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-sync"])
        .args(["--disable-background-networking", "--disable-component-update"])
        .arg("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
        .arg(format!("--user-data-dir={}", profile.display()))
        // Chromium refuses to start as root with its sandbox.
        .args(is_root.then_some("--no-sandbox"))
        .args(["--dump-dom", url]);
    command
}
