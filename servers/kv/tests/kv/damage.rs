//! Bit flips in a replica's log: it reports the loss, repairs it from its peers, and can lead
//! again.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use paxos::storage::inspect::Inspection;
use paxos::storage::report::verify;
use testkit::wait_for;

use crate::paxosctl::{ask, everybody};
use crate::support::client::Answer;
use crate::support::cluster::Cluster;

/// Returns the next pseudo-random number.
fn scatter(state: &mut u64) -> u64 {
    *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    *state >> 33
}

/// Flips one bit in a stopped replica's log, either in any record or in a written key, and returns
/// its location. The parity is erased, so that only the peers can repair it.
fn flip(data: &Path, is_any: bool, state: &mut u64) -> String {
    let segments = Inspection::open(data).unwrap().segments();
    let mut places = Vec::new();
    for segment in segments {
        let path = data.join(format!("wal/{:016x}.wal", segment.sequence));
        let bytes = fs::read(&path).unwrap();
        let records = 4096..segment.used_bytes as usize;
        let found = records.filter(|at| is_any || bytes[*at..].starts_with(b"key-"));
        places.extend(found.map(|at| (path.clone(), at)));
    }
    let (path, byte) = &places[scatter(state) as usize % places.len()];
    let mut bytes = fs::read(path).unwrap();
    let bit = scatter(state) % 8;
    bytes[*byte] ^= 1 << bit;
    fs::write(path, bytes).unwrap();
    testkit::erase_parity(path);
    format!("{}, byte {byte}, bit {bit}", path.display())
}

/// Repeatedly stops a replica, flips a bit in its log and restarts it, making it the leader every
/// other time. In the end, every replica has every acknowledged write.
fn flipped(times: u64, is_any: bool) {
    let mut cluster = Cluster::started(3);
    cluster.leader();
    let mut state = 0x5eed_0006;
    let mut told = BTreeMap::new();
    let mut lost = 0;
    let mut led = 0;
    for turn in 0..times {
        let id = 1 + (turn % 3) as u16;
        let mut client = cluster.client(1 + ((turn + 1) % 3) as u16);
        for number in 0..20 {
            let key = format!("key-{}", scatter(&mut state) % 500);
            let value = format!("{turn}-{number}");
            wait_for("an acknowledged write", || {
                (client.call(&["SET", &key, &value]).unwrap() == Answer::ok()).then_some(())
            });
            told.insert(key, value);
        }
        cluster.servers[id].stop();
        let data = cluster.home(id).join("replica/data");
        // Damage from earlier flips is still in the file, but has been repaired.
        let before = verify(&data).unwrap();
        assert_eq!(before.lost, []);
        let place = flip(&data, is_any, &mut state);
        let found = verify(&data).unwrap();
        assert!(found.damage != before.damage && found.start.is_ok(), "{place}: {found}");
        cluster.start(id);
        if !found.lost.is_empty() {
            lost += 1;
            wait_for("a word about it", || {
                cluster.servers[id].output().contains("repair").then_some(())
            });
        }
        if turn % 2 == 0 {
            wait_for("it to lead", || {
                let leads = cluster.info(id, "role").as_deref() == Some("leader");
                if !leads {
                    let to = id.to_string();
                    let _moved = ask("transfer-leader", &everybody(&cluster), &["--to", &to]);
                }
                leads.then_some(())
            });
            led += 1;
        }
    }
    cluster.wait_until_equal();
    for id in cluster.ids() {
        let mut client = cluster.client(id);
        for (key, value) in &told {
            assert_eq!(client.call(&["GET", key]).unwrap(), Answer::bulk(value), "{key} at {id}");
        }
    }
    assert!(lost > 0, "no flip of {times} lost anything");
    println!(
        "{times} bits flipped, {lost} times a slot was lost, {led} times that replica led next"
    );
}

/// A replica with a damaged log rejoins under its own id.
#[test]
fn p20_a_flipped_bit_is_repaired_by_the_next_start() {
    flipped(4, false);
}

#[test]
#[ignore = "long: takes minutes"]
fn p20_fifty_flipped_bits_are_repaired() {
    flipped(50, true);
}
