//! Runs the `paxos-wal` binary and checks its output and exit codes.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]

#[allow(dead_code, reason = "most of it serves the other tests")]
#[path = "it/support/mod.rs"]
mod support;

use std::fs;
use std::path::Path;
use std::process::Output;

use paxos_core::durable::Write;
use paxos_core::ids::Slot;
use paxos_env::platform::fs::FileExt;
use paxos_storage::Wal;
use serde_json::Value;

use crate::support::{Open, accepted, format, small, value};

fn paxos_wal(arguments: &[&str]) -> Output {
    let mut command = testkit::command(env!("CARGO_BIN_EXE_paxos-wal"));
    command.args(arguments).output().unwrap()
}

fn text(output: &Output, code: i32) -> String {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    String::from_utf8(output.stdout.clone()).unwrap()
}

/// Returns the single error line on standard error.
fn complaint(output: &Output, code: i32) -> String {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    let line = String::from_utf8(output.stderr.clone()).unwrap();
    assert!(line.starts_with("paxos-wal: ") && line.lines().count() == 1, "{line}");
    line
}

fn open(dir: &Path) -> Open<Wal> {
    Open::recover(Wal::open_or_format(dir, &format(), small()).unwrap()).unwrap()
}

#[test]
fn paxos_wal_reads_a_stopped_replica_and_refuses_a_running_one() {
    let scratch = tempfile::tempdir().unwrap();
    let home = scratch.path();
    let data = scratch.path().join("data");
    let home = home.to_str().unwrap();
    assert!(complaint(&paxos_wal(&["verify", home]), 1).contains("not a data directory"));

    let mut log = open(&data);
    for slot in 1..50 {
        log.write(vec![accepted(slot, 1, value(slot, 9))]).unwrap();
    }
    log.write(vec![Write::Committed(Slot::new(40))]).unwrap();
    for verb in ["inspect", "verify", "export"] {
        let words = complaint(&paxos_wal(&[verb, home]), 1);
        assert!(
            words.contains("a replica runs in") && words.contains("paxosctl status"),
            "{words}"
        );
    }
    drop(log);

    let before = fs::read_dir(data.join("wal")).unwrap().count();
    let words = text(&paxos_wal(&["verify", home]), 0);
    assert!(words.contains("Nothing is damaged. A replica can start here."), "{words}");
    let words = text(&paxos_wal(&["inspect", home]), 0);
    assert!(words.contains("committed through slot 40"), "{words}");
    let seen: Value =
        serde_json::from_str(&text(&paxos_wal(&["inspect", "--json", home]), 0)).unwrap();
    assert_eq!((&seen["replica"], &seen["last"]), (&2.into(), &49.into()));
    let lines = text(&paxos_wal(&["export", "--json", "--from", "7", "--through", "9", home]), 0);
    let slots =
        lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["slot"].clone());
    assert_eq!(slots.collect::<Vec<_>>(), [7, 8, 9]);
    let table = text(&paxos_wal(&["export", home]), 0);
    assert!(table.lines().count() > 50 && table.contains("accepted"), "{table}");
    assert_eq!(fs::read_dir(data.join("wal")).unwrap().count(), before);

    // Flip one bit of an old vote.
    let line = lines.lines().next().unwrap();
    let entry: Value = serde_json::from_str(line).unwrap();
    let path = entry["file"].as_str().unwrap();
    let at = entry["offset"].as_u64().unwrap() + 70;
    let file = fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 16], at).unwrap();
    assert!(text(&paxos_wal(&["verify", home]), 3).contains("repairs from its parity"));

    testkit::erase_parity(path.as_ref());
    let words = text(&paxos_wal(&["verify", home]), 3);
    let place = format!("the vote for slot 7 at ballot 1.1 (one bit is wrong: byte {at} is");
    let lost = "DAMAGED: the data of slot 7 is lost here. A start repairs it.";
    for told in [path, &place, "what to do:\n  1. Start the replica.", lost] {
        assert!(words.contains(told), "{told}: {words}");
    }
    let seen: Value =
        serde_json::from_str(&text(&paxos_wal(&["verify", "--json", home]), 3)).unwrap();
    assert_eq!((&seen["whole"], &seen["damage"][0]["bit"]["offset"]), (&false.into(), &at.into()));
    assert_eq!((&seen["starts"], &seen["lost"][0]), (&true.into(), &7.into()));
    assert!(
        text(&paxos_wal(&["inspect", home]), 0).contains("! damaged slots: 1, the first slot 7:")
    );
    assert!(complaint(&paxos_wal(&["export", home]), 3).contains("damaged locations: 1"));
}

#[test]
fn help_has_examples_and_bad_usage_is_an_error() {
    let help = text(&paxos_wal(&["--help"]), 0);
    assert!(help.contains("Examples:\n  paxos-wal verify c/1\n") && help.contains("Exit codes:"));
    assert!(complaint(&paxos_wal(&["repair", "x"]), 2).contains("inspect, verify, export"));
}
