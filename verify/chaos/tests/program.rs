//! End-to-end tests of the `chaos` binary.

use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::OnceLock;

use testkit::{built, cargo_build, profile};

use super::anomalies::sound_history;
use crate::history;

pub(super) fn binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| {
        let kv = cargo_build(&profile()).args(["--bin", "kv"]).status();
        assert!(kv.unwrap().success(), "cannot build kv");
        built(&["chaos"]).join("chaos")
    })
}

fn run<A: AsRef<std::ffi::OsStr>>(arguments: &[A]) -> (Output, String) {
    let output = testkit::command(binary()).args(arguments).output().unwrap();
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
