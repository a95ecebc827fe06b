//! Runs scenario scripts on the real log. The core's scripts must give the same transcripts, and
//! those in tests/scripts cover disk faults.
//!
//! `REGENERATE=1 cargo test -p paxos-storage-tests --test it scripts` regenerates the transcripts of the
//! latter.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::fs;
use std::path::{Path, PathBuf};

use paxos_core::sim::play_on;
use paxos_storage::sim::SimWal;
use testkit::few_or_all;

/// Removes incarnation numbers. On the real log, a power failure during a start can skip one.
fn without_lives(text: &str) -> String {
    let mut parts = text.split("life ");
    let mut rest = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        rest.push_str("life ");
        rest.push_str(part.trim_start_matches(|c: char| c.is_ascii_digit()));
    }
    rest
}

/// Returns a script's text and the transcript of running it on the log.
fn played(path: &Path) -> (String, String) {
    let script = fs::read_to_string(path).unwrap();
    let told = play_on(&script, &mut |format| Box::new(SimWal::new(format)));
    (script, told.unwrap_or_else(|error| panic!("{}: {error}", path.display())))
}

#[test]
fn every_core_script_matches_its_transcript_on_the_real_log() {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../paxos-core/tests/scripts");
    let mut paths: Vec<_> =
        fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()).collect();
    paths.sort();

    let mut count = 0;
    for path in paths.into_iter().step_by(few_or_all(12, 1)) {
        let (script, told) = played(&path);
        let (told, script) = (without_lives(&told), without_lives(&script));
        let differs = told.lines().zip(script.lines()).find(|(told, expected)| told != expected);
        assert_eq!(differs, None, "{}: left is the real log", path.display());
        assert_eq!(told.len(), script.len(), "{}", path.display());
        count += 1;
    }
    assert!(count > 0, "no scripts found");
}

#[test]
fn every_disk_script_matches_its_transcript() {
    let write = testkit::should_regenerate();
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("scripts");
    let scripts: Vec<_> = fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()).collect();
    assert!(!scripts.is_empty(), "no scripts found");
    for path in scripts {
        let (script, told) = played(&path);
        if write {
            fs::write(&path, told).unwrap();
        } else {
            assert!(told == script, "the transcript of {} changed:\n{told}", path.display());
        }
    }
}
