//! Tests that the clean-up process removes the run's resources and nothing else.

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::Stdio;

use testkit::{Process, send_signal, wait_for};

use super::program::binary;
use crate::guard::{DIR_PREFIX, clean_up_after, servers};

#[test]
fn cleanup_removes_only_the_runs_servers_and_directories() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join(format!("{DIR_PREFIX}test"));
    let other = scratch.path().join("precious");
    fs::create_dir_all(dir.join("1")).unwrap();
    fs::create_dir_all(&other).unwrap();
    // A process that blocks on stdin and has the arguments of a server.
    let start = |home: &std::path::Path| {
        let mut shell = testkit::command("sh");
        shell.args(["-c", "read -r line", "serve"]).arg(home);
        // `sh -c` takes its first argument as the program name, so repeat the arguments.
        shell.args(["serve"]).arg(home).stdin(Stdio::piped()).spawn().unwrap()
    };
    let mut ours = start(&dir.join("1"));
    let mut foreign = start(&other);
    while servers(&dir).is_empty() || servers(&other).is_empty() {
        std::thread::yield_now();
    }
    assert_eq!(servers(&dir), [ours.id().to_string()]);
    let announced = format!(
        "directory {}\ndirectory {}\nservers {}\nnonsense\n",
        dir.display(),
        other.display(),
        dir.display()
    );
    // Reap the child here. In a real run, the main process's exit takes care of that.
    let input = ours.stdin.take();
    let waiting = std::thread::spawn(move || ours.wait().unwrap());
    clean_up_after(announced.as_bytes());
    assert_eq!(waiting.join().unwrap().code(), None, "the process was killed");
    drop(input);
    assert!(!dir.exists());
    assert!(other.exists(), "a directory without the run prefix must stay");
    assert!(foreign.try_wait().unwrap().is_none(), "it serves another directory");
    foreign.stdin.take().unwrap().write_all(b"\n").unwrap();
    assert!(foreign.wait().unwrap().success());
}

#[test]
fn cleanup_spares_a_kept_directory() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join(format!("{DIR_PREFIX}kept"));
    fs::create_dir(&dir).unwrap();
    let announced = format!("directory {0}\nkept {0}\n", dir.display());
    clean_up_after(announced.as_bytes());
    assert!(dir.exists());
}

/// Waits until the run's replicas have started, and returns its directory.
fn directory_of(id: u32, replicas: usize) -> PathBuf {
    let prefix = format!("{DIR_PREFIX}{id}-");
    wait_for("the start of the run", || {
        let mut entries = fs::read_dir(std::env::temp_dir()).unwrap().flatten();
        let entry =
            entries.find(|entry| entry.file_name().to_string_lossy().starts_with(&prefix))?;
        Some(entry.path()).filter(|dir| servers(dir).len() >= replicas)
    })
}

/// Returns the pids of the `chaos` children of process `id`.
fn children(id: u32) -> Vec<String> {
    let parent = format!("PPid:\t{id}");
    let numbers = fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.file_name());
    let numbers = numbers.map(|name| name.to_string_lossy().into_owned());
    let is_child = |number: &String| {
        let status = fs::read_to_string(format!("/proc/{number}/status")).unwrap_or_default();
        status.starts_with("Name:\tchaos\n") && status.lines().any(|line| line == parent)
    };
    numbers.filter(is_child).collect()
}

#[test]
fn nothing_is_left_behind_by_kill_9_or_by_ctrl_c() {
    for (signal, code) in [("KILL", -1), ("INT", 130), ("TERM", 130)] {
        let mut chaos =
            Process::spawn(testkit::command(binary()).args(["--smoke", "--faults", "kill"]));
        let dir = directory_of(chaos.id(), 3);

        if signal == "INT" {
            // Signal the clean-up process too, as signalling by process name would.
            let children = children(chaos.id());
            assert_eq!(children.len(), 1, "the clean-up process");
            send_signal(children[0].parse().unwrap(), signal).unwrap();
        }
        chaos.signal(signal);

        assert_eq!(chaos.wait(), code, "{signal}");
        wait_for("the clean-up", || (!dir.exists() && servers(&dir).is_empty()).then_some(()));
    }
}
