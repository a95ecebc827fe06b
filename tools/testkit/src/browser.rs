//! Runs headless Chromium on pages served from loopback.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use crate::programs::{command, find_program};

/// Returns a command that prints the DOM of `url`. `profile` is a new, empty directory.
pub fn dump_dom(url: &str, profile: &Path) -> Command {
    let program = find_program("CHROMIUM", &["chromium", "chromium-browser"]);
    let is_root = profile.metadata().expect("the profile exists").uid() == 0;

    let mut command = command(program);
    command
        .env("HOME", profile)
        .args(["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-sync"])
        .args(["--disable-background-networking", "--disable-component-update"])
        .arg("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
        .arg(format!("--user-data-dir={}", profile.display()))
        // Chromium refuses to start as root with its sandbox.
        .args(is_root.then_some("--no-sandbox"))
        .args(["--dump-dom", url]);
    command
}
