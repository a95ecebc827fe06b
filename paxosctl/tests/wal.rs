//! Runs the `paxos-wal` binary and checks its output and exit codes.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]

use std::fs;
use std::path::Path;
use std::process::Output;

use bytes::Bytes;
use paxos_core::agreement::MembershipDigest;
use paxos_core::ballot::Ballot;
use paxos_core::durable::Write;
use paxos_core::ids::{
    ClientId, ClusterId, Epoch, GroupId, LogClock, ReplicaId, RequestNumber, Slot,
};
use paxos_core::membership::Membership;
use paxos_core::message::Origin;
use paxos_core::port::{Format, Storage as _};
use paxos_core::sim::Batches;
use paxos_core::value::{self, Batch, Command};
use paxos_env::platform::fs::FileExt;
use paxos_storage::{SEGMENT_BYTES_MIN, Wal, WalOptions};
use serde_json::Value;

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

fn vote(slot: u64) -> Write {
    let payload = Bytes::from(vec![slot as u8; 9]);
    let command = Command::apply(ClientId::new(slot), RequestNumber::default(), payload);
    Write::Accepted {
        slot: Slot::new(slot),
        ballot: Ballot::new(1, ReplicaId::new(1)),
        value: value::Value::Batch(Batch::new(LogClock::from_millis(slot), vec![command])),
    }
}

/// Returns the open log of replica 2, with votes in slots 1 to 49, of which 40 are committed.
fn written_log(dir: &Path) -> Wal {
    let format = Format {
        cluster: ClusterId::new(0xc1),
        group: GroupId::new(3),
        replica: ReplicaId::new(2),
        membership: Membership::voters_only([1, 2, 3].map(ReplicaId::new)).unwrap(),
    };
    let options = WalOptions {
        segment_bytes: SEGMENT_BYTES_MIN,
        spares: 1,
        recycled_bytes_max: 0,
        prewrite: true,
        ..WalOptions::default()
    };
    let mut log = Wal::open_or_format(dir, &format, options).unwrap();

    let mut batches = Batches::new(Origin {
        cluster: format.cluster,
        group: format.group,
        epoch: Epoch::FIRST,
        membership: MembershipDigest::default(),
        replica: format.replica,
        incarnation: log.recover(0xabcd).unwrap()[0].incarnation,
    });
    for write in (1..50).map(vote).chain([Write::Committed(Slot::new(40))]) {
        assert_eq!(log.persist(vec![batches.batch(vec![write])]).unwrap().len(), 1);
    }
    log
}

#[test]
fn paxos_wal_reads_a_stopped_replica_and_refuses_a_running_one() {
    let scratch = tempfile::tempdir().unwrap();
    let home = scratch.path();
    let data = scratch.path().join("data");
    let home = home.to_str().unwrap();
    assert!(complaint(&paxos_wal(&["verify", home]), 1).contains("not a data directory"));

    let log = written_log(&data);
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
