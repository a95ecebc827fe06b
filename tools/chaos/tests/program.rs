//! End-to-end tests of the `chaos` binary.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

use super::anomalies::sound_history;
use super::examples::built;
use crate::guard::{DIR_PREFIX, servers};
use crate::history;

const TIMEOUT: Duration = Duration::from_secs(60);

fn binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| built(&["chaos", "kv"]).join("chaos"))
}

fn run<A: AsRef<std::ffi::OsStr>>(arguments: &[A]) -> (Output, String) {
    let output = Command::new(binary()).args(arguments).stdin(Stdio::null()).output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout.as_slice(), &output.stderr].concat()).into();
    (output, text)
}

#[test]
fn check_flag_verifies_a_saved_history() {
    let scratch = tempfile::tempdir().unwrap();
    let file = scratch.path().join("history.txt");
    let check = || run(&["--check".as_ref(), file.as_os_str()]);
    let mut planted = sound_history(5, 1_000);
    history::write(&file, &[], &planted).unwrap();
    let (output, text) = check();
    assert_eq!(output.status.code(), Some(0), "{text}");
    // Remove the last element from the final read of a list.
    let reading =
        planted.iter_mut().rev().find(|operation| operation.key.starts_with('l')).unwrap();
    let history::Outcome::Value(Some(list)) = &mut reading.outcome else {
        panic!("the last operation on a list is a read");
    };
    let parts = list.trim_end_matches(';').rsplit_once(';').unwrap();
    *list = format!("{};", parts.0);
    history::write(&file, &[], &planted).unwrap();
    let (output, text) = check();
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("VIOLATION"), "{text}");
}

#[test]
fn usage_errors_print_one_line_and_exit_with_2() {
    for arguments in [
        &["--minutes", "0"][..],
        &["--minutes"],
        &["--nodes", "4", "--smoke"],
        &["--faults", "flood", "--smoke"],
        &["--preset", "netsplit"],
        &["--preset", "howard"],
        &["--smoke", "--actions", "wipe"],
        &["--smoke", "--operator", "hosts", "--actions", "restore"],
        &["--frobnicate"],
        &[],
    ] {
        let (output, text) = run(arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {text}");
        assert_eq!(text.lines().count(), 1, "{arguments:?}: {text}");
    }
    let (output, text) = run(&["--check", "/nonexistent"]);
    assert_eq!(output.status.code(), Some(4), "{text}");
}

/// Waits until the run's replicas have started, and returns its directory.
fn directory_of(id: u32, replicas: usize) -> PathBuf {
    let start = Instant::now();
    loop {
        let mine = format!("{DIR_PREFIX}{id}-");
        let found = fs::read_dir(std::env::temp_dir())
            .unwrap()
            .flatten()
            .find(|entry| entry.file_name().to_string_lossy().starts_with(&mine));
        if let Some(found) = found
            && servers(&found.path()).len() >= replicas
        {
            return found.path();
        }
        assert!(start.elapsed() < TIMEOUT, "the run never began");
        thread::sleep(Duration::from_millis(10));
    }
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

fn wait_until_gone(dir: &Path) {
    let start = Instant::now();
    while dir.exists() || !servers(dir).is_empty() {
        assert!(start.elapsed() < TIMEOUT, "{} is left behind", dir.display());
        thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn nothing_is_left_behind_by_kill_9_or_by_ctrl_c() {
    for (signal, code) in [("-KILL", None), ("-INT", Some(130)), ("-TERM", Some(130))] {
        let mut command = Command::new(binary());
        command.args(["--smoke", "--faults", "kill"]).stdin(Stdio::null()).stdout(Stdio::null());
        let mut child = command.spawn().unwrap();
        let dir = directory_of(child.id(), 3);
        let mut kill = Command::new("kill");
        kill.args([signal, &child.id().to_string()]);
        if signal == "-INT" {
            // Signal the clean-up process too, as signalling by process name would.
            let children = children(child.id());
            assert_eq!(children.len(), 1, "the clean-up process");
            kill.args(children);
        }
        assert!(kill.status().unwrap().success());
        let status = child.wait().unwrap();
        assert_eq!(status.code(), code, "{signal}");
        wait_until_gone(&dir);
    }
}
