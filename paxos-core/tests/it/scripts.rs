//! Runs the scenario scripts in tests/scripts and compares the output with their transcripts.
//!
//! `REGENERATE=1 cargo test -p paxos-core-tests --test it scripts` regenerates the transcripts. Review
//! the diff before committing it: it shows a change in the library's behaviour.

use std::fs;
use std::path::PathBuf;

use paxos_core::sim::play;

/// Minimum number of scripts, so that the test fails if the collection goes missing.
const SCRIPTS_MIN: usize = 25;

fn scripts() -> Vec<PathBuf> {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("scripts");
    let files = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let mut scripts: Vec<PathBuf> =
        files.filter(|path| path.extension().is_some_and(|kind| kind == "txt")).collect();
    scripts.sort();
    scripts
}

/// Describes the first line that differs.
fn difference(expected: &str, told: &str) -> String {
    let pairs = expected.lines().map(Some).chain([None]).zip(told.lines().map(Some).chain([None]));
    let first = pairs.enumerate().find(|(_, (one, other))| one != other);
    first.map_or(String::new(), |(place, (expected, told))| {
        format!("line {}: the script says {expected:?}, it happened {told:?}", place + 1)
    })
}

#[test]
fn every_script_matches_its_transcript() {
    let write = testkit::should_regenerate();
    let scripts = scripts();
    let mut faults = Vec::new();
    for path in &scripts {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        let expected = fs::read_to_string(path).unwrap();
        match play(&expected) {
            Err(error) => faults.push(format!("{name}: {error}")),
            Ok(told) if told == expected => {}
            Ok(told) if write => fs::write(path, told).unwrap(),
            Ok(told) => faults.push(format!("{name}: {}", difference(&expected, &told))),
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert!(scripts.len() >= SCRIPTS_MIN, "{} scripts", scripts.len());
}

#[test]
fn every_script_header_has_its_ids_and_a_source() {
    for path in scripts() {
        let text = fs::read_to_string(&path).unwrap();
        let name = path.file_stem().unwrap().to_string_lossy().into_owned();
        let header: Vec<&str> = text.lines().take_while(|line| line.starts_with('#')).collect();
        assert!(header.len() >= 2, "{name} needs a header of at least two lines");
        let source = header.last().unwrap();
        assert!(source.starts_with("# Source: "), "{name}: {source}");
        // The file name starts with scenario ids, each of which must appear in the header.
        for id in name.split('_').take_while(|word| is_id(word)) {
            assert!(header.iter().any(|line| line.contains(id)), "{name}: the header lacks {id}");
        }
        assert!(is_id(name.split('_').next().unwrap()), "{name} must begin with a case id");
    }
}

fn is_id(word: &str) -> bool {
    let mut chars = word.chars();
    chars.next().is_some_and(|list| "prnt".contains(list))
        && word.len() == 3
        && chars.all(|digit| digit.is_ascii_digit())
}

#[test]
fn wrong_transcript_or_invalid_script_is_detected() {
    let told = play("cluster 1\nelect 1\npropose 1 A\nrun 5ms\nlog\n").unwrap();
    assert!(told.contains("log: 1 = A\n"), "{told}");
    assert_eq!(play(&told).unwrap(), told);
    let lie = told.replace("1 = A", "1 = B");
    assert_eq!(play(&lie).unwrap(), told);
    assert!(difference(&lie, &told).contains('B'), "{}", difference(&lie, &told));
    for (script, why) in [
        ("propose 1 A\n", "must begin with `cluster`"),
        ("cluster 3\npropose 4 A\n", "no replica 4"),
        ("cluster 3\nisolate 1\nrun until leader 1\n", "timed out waiting for: leader 1"),
        ("cluster 3\nfly 1\n", "unknown command `fly`"),
        ("cluster 3\ndisk 1 is full\n", "does not support this fault"),
        ("cluster 3\nrelease Accept\n", "no held message matches"),
        ("cluster 3\nhold Accpt\n", "unknown message kind `Accpt`"),
    ] {
        let error = play(script).unwrap_err();
        assert!(error.why.contains(why), "{script}: {error}");
    }
}
