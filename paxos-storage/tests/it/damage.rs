//! Truncates a log at every byte and flips every bit. Recovery must return a prefix, report slots
//! as lost, or fail as corrupt.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use paxos_core::durable::Write;
use paxos_core::ids::Slot;
use paxos_core::port::{Recovered, StorageError};
use paxos_core::value::Value;
use paxos_storage::MemoryStorage;
use paxos_storage::sim::SimFs;
use testkit::few_or_all;

use crate::support::{
    Open, accepted, ballot, facts, format, hidden_loss, newest_segment, open, value, with_slashes,
};

/// Returns the expected recovery result for each prefix of `writes`, from empty to complete.
fn prefixes(writes: &[Write]) -> Vec<(Recovered, Vec<Value>)> {
    (0..=writes.len())
        .map(|count| {
            let mut model = Open::recover(MemoryStorage::formatted(format())).unwrap();
            model.write(writes[..count].to_vec()).unwrap();
            let storage = model.storage.clone();
            let mut model = Open::recover(storage).unwrap();
            let values = model.load(1, 99).values;
            (facts(&model.recovered), values)
        })
        .collect()
}

fn small_writes() -> Vec<Write> {
    vec![
        Write::Promised(ballot(1)),
        accepted(1, 1, value(1, 5)),
        accepted(2, 1, value(2, 70)),
        Write::Committed(Slot::FIRST),
        accepted(2, 2, value(3, 9)),
        Write::Promised(ballot(7)),
        accepted(3, 7, Value::Noop),
    ]
}

/// Writes each record in a separate call and then kills the process.
fn small_log(writes: &[Write]) -> SimFs {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    for write in writes {
        log.write(vec![write.clone()]).unwrap();
    }
    fs.kill();
    fs
}

/// The outcome of recovering a damaged log.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Found {
    /// This many writes survive.
    Prefix(usize),
    /// Everything survives except this many slots, which are reported as lost.
    Lost(usize),
    Corrupt,
}

/// Recovers a copy of the log whose newest segment is replaced by `damaged`.
fn survivors(
    fs: &SimFs,
    damaged: Vec<u8>,
    prefixes: &[(Recovered, Vec<Value>)],
    what: &str,
) -> Found {
    let path = newest_segment(fs);
    let before: Vec<_> =
        fs.files().into_iter().map(|path| (path.clone(), fs.contents(&path).unwrap())).collect();
    let copy = SimFs::new();
    for dir in ["/data", "/data/wal"] {
        paxos_storage::fs::FileSystem::create_dir(&copy, dir.as_ref()).unwrap();
    }
    for (path, bytes) in before {
        copy.replace(path, bytes);
    }
    copy.replace(&path, damaged);
    match open(&copy) {
        Ok(mut log) => {
            let found = (facts(&log.recovered), log.load(1, 99).values);
            if let Some(count) = prefixes.iter().rposition(|prefix| *prefix == found) {
                return Found::Prefix(count);
            }
            let lost = log.recovered.lost.len();
            assert!(lost > 0, "{what}: no prefix: {found:?}");
            let full = prefixes.last().unwrap();
            let slots = |log: &mut Open<_>| -> Vec<(u64, Value)> {
                (1..9).filter_map(|at| Some((at, log.load(at, at).values.pop()?))).collect()
            };
            let found = (found.0, slots(&mut log));
            let whole = (full.0.clone(), (1..).zip(full.1.iter().cloned()).collect());
            assert_eq!(hidden_loss(&found, &whole, &whole), None, "{what}: {found:?}");
            Found::Lost(lost)
        }
        Err(StorageError::Corrupt { what: message }) => {
            assert!(message.contains(".wal"), "no file name in: {message}");
            Found::Corrupt
        }
        Err(error) => panic!("{what}: {error}"),
    }
}

/// The teaching WAL in <https://github.com/unmeshjoshi/replicate> has no checksum: it reads a torn
/// payload back as a valid zero-padded entry, and throws at startup on a torn header.
#[test]
fn t14_n13_a_log_cut_at_any_byte_is_a_prefix_or_corrupt() {
    let writes = small_writes();
    let (fs, prefixes) = (small_log(&writes), prefixes(&writes));
    let bytes = fs.contents(newest_segment(&fs)).unwrap();
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    let mut last = 0;
    let mut corrupt = 0;
    // A record may itself end in zeros.
    for len in (0..=used + 24).step_by(few_or_all(23, 1)) {
        let found = survivors(&fs, bytes[..len].to_vec(), &prefixes, &format!("cut at {len}"));
        match found {
            Found::Prefix(count) => {
                assert!(count >= last, "a longer log recovers less: {len}");
                last = count;
            }
            Found::Lost(slots) => panic!("{slots} slots wrongly reported lost: {len}"),
            Found::Corrupt => {
                assert_eq!(last, 0, "only a cut in the header is corrupt: {len}");
                corrupt += 1;
            }
        }
    }
    assert_eq!(last, writes.len(), "the full log recovers every write");
    assert!(corrupt > few_or_all(4096 / 23, 4096), "a truncated header is corrupt: {corrupt}");
}

/// A flipped bit among acknowledged records must never be treated as the end of the log, as etcd's
/// zero-sector heuristic did.
///
/// - <https://github.com/etcd-io/etcd/issues/5230>
/// - <https://github.com/etcd-io/etcd/issues/6515>
/// - <https://github.com/etcd-io/etcd/issues/11488>
#[test]
fn t14_a_log_with_any_bit_flipped_is_a_prefix_or_says_what_is_lost() {
    let writes = small_writes();
    let (fs, prefixes) = (small_log(&writes), prefixes(&writes));
    let bytes = fs.contents(newest_segment(&fs)).unwrap();
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    // One checksum covers the header's fields and padding, so testing part of the padding is
    // enough.
    let places = (0..128).chain(4000..used + 16);
    let (mut lost, mut whole, mut prefix) = (0, 0, 0);
    for (byte, bit) in
        places.flat_map(|byte| (0..8).map(move |bit| (byte, bit))).step_by(few_or_all(149, 1))
    {
        let mut damaged = bytes.clone();
        damaged[byte] ^= 1 << bit;
        match survivors(&fs, damaged, &prefixes, &format!("byte {byte} bit {bit}")) {
            Found::Prefix(count) if count == writes.len() => whole += 1,
            Found::Prefix(count) => {
                // Only the last record has no later record that proves it was durable.
                assert!(count + 1 == writes.len(), "{count} survive byte {byte}");
                prefix += 1;
            }
            Found::Lost(slots) => {
                assert_eq!(slots, 1, "one record is lost: byte {byte}");
                lost += 1;
            }
            Found::Corrupt => panic!("byte {byte} bit {bit}: one flip must not be fatal"),
        }
    }
    assert!(
        lost > few_or_all(6, 1000) && prefix > few_or_all(0, 100) && whole > few_or_all(6, 1000),
        "{lost} {prefix} {whole}"
    );
}

/// After a clean close, a later record proves that even the last write was durable.
#[test]
fn t14_after_a_clean_close_no_flip_in_a_record_goes_unnoticed() {
    let writes = small_writes();
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    log.write(writes.clone()).unwrap();
    drop(log);
    let bytes = fs.contents(newest_segment(&fs)).unwrap();
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    let prefixes = prefixes(&writes);
    let mut lost = 0;
    for byte in (4096..used.next_multiple_of(8) - 104).step_by(few_or_all(23, 1)) {
        let mut damaged = bytes.clone();
        damaged[byte] ^= 1;
        match survivors(&fs, damaged, &prefixes, &format!("byte {byte}")) {
            Found::Prefix(count) => assert_eq!(count, writes.len(), "byte {byte}"),
            Found::Lost(slots) => lost += slots,
            Found::Corrupt => panic!("byte {byte}: one flip must not be fatal"),
        }
    }
    assert!(lost > few_or_all(13, 300), "{lost}");
}

/// Damages every copy of the payload made from `seed`.
fn damage_value(fs: &SimFs, seed: u8) {
    let segments =
        fs.files().into_iter().filter(|path| path.extension().is_some_and(|e| e == "wal"));
    let place = segments.filter_map(|path| {
        let bytes = fs.contents(&path)?;
        let at = bytes.windows(9).position(|window| window == [seed; 9])?;
        Some((path, at))
    });
    for (path, at) in place {
        let mut bytes = fs.contents(&path).unwrap();
        bytes[at] ^= 8;
        fs.replace(&path, bytes);
    }
}

/// **X1** For each slot above the trimmed prefix, storage returns the last thing recorded or
/// reports the slot as lost. It returns the promise, the recorded prefix and its records of peers
/// and memberships, or it fails.
#[test]
fn x1_value_replaced_by_a_lost_record_is_not_returned() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    log.write(vec![accepted(1, 1, value(0x71, 20)), accepted(2, 1, value(0x72, 20))]).unwrap();
    log.write(vec![accepted(1, 2, value(0x73, 20))]).unwrap();
    log.write(vec![Write::Promised(ballot(5)), Write::Committed(Slot::FIRST)]).unwrap();
    drop(log);
    damage_value(&fs, 0x73);
    let mut log = open(&fs).unwrap();
    assert_eq!(
        (log.recovered.lost.as_slice(), log.recovered.committed),
        (&[Slot::FIRST][..], Slot::FIRST)
    );
    assert_eq!(log.recovered.promised, Some(ballot(5)));
    let loaded = log.load(1, 1);
    assert_eq!(
        (loaded.values.len(), loaded.trimmed),
        (0, Slot::FIRST),
        "the first vote is outdated"
    );
    assert_eq!(log.load(2, 2).values, [value(0x72, 20)]);
}

/// Regression: the search for a record that proves a damaged one was durable stopped too early in a
/// full segment. Damage in the segment's last third was treated as the end of the log, and every
/// later vote was dropped.
#[test]
fn two_distant_damaged_records_lose_one_slot_each() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    let last = 400;
    for slot in 1..=last {
        let payload = if slot == 10 || slot == 300 { value(slot, 20) } else { Value::Noop };
        log.write(vec![accepted(slot, 1, payload)]).unwrap();
    }
    drop(log);
    damage_value(&fs, 10);
    damage_value(&fs, 300_u64 as u8);
    let log = open(&fs).unwrap();
    assert_eq!(log.recovered.lost, [Slot::new(10), Slot::new(300)]);
    assert_eq!(log.recovered.votes.len() as u64, last - 2);
}

/// The record that proves durability may come after a long write, so the search continues to the
/// end of the segment.
#[test]
fn x1_damage_early_in_a_long_write_loses_only_one_slot() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    let payload = |slot| if slot == 10 { value(10, 20) } else { Value::Noop };
    log.write((1..=400).map(|slot| accepted(slot, 1, payload(slot))).collect()).unwrap();
    log.write(vec![accepted(401, 1, Value::Noop)]).unwrap();
    drop(log);
    damage_value(&fs, 10);
    let log = open(&fs).unwrap();
    assert_eq!(log.recovered.lost, [Slot::new(10)]);
    assert_eq!(log.recovered.votes.len(), 400);
}

/// Regression: damage to the last record of one write and the first of the next left intact records
/// with no later proof of durability. They were discarded as a torn write, along with acknowledged
/// votes and a promise.
#[test]
fn x1_intact_records_after_damage_are_kept() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    log.write(vec![accepted(1, 1, value(0x71, 20))]).unwrap();
    log.write(vec![accepted(2, 1, value(0x72, 20))]).unwrap();
    let more = vec![
        accepted(3, 1, value(0x73, 20)),
        accepted(4, 1, value(0x74, 20)),
        Write::Promised(ballot(9)),
    ];
    log.write(more).unwrap();
    fs.kill();
    drop(log);
    damage_value(&fs, 0x72);
    damage_value(&fs, 0x73);
    fs.crash_keeping(|_| true);
    let mut log = open(&fs).unwrap();
    // The slots of two adjacent damaged records are unknown, so one of them may have replaced the
    // vote in slot 1 (formats/log.md, "Damage"). Slot 4 was recorded after them.
    assert_eq!(log.recovered.lost, [1, 2, 3].map(Slot::new));
    assert_eq!(log.recovered.promised, Some(ballot(9)));
    assert_eq!(log.load(4, 4).values, [value(0x74, 20)]);
}

/// Regression: the newest record, stored twice, said that older segments were freed. A bit flipped
/// in its first copy and both copies were discarded as a torn write. The log then reported the
/// freed segments as missing and never started again (seed 702226 at depth `log`).
#[test]
fn x1_flip_in_the_records_of_a_start_does_not_prevent_the_next() {
    let fs = SimFs::new();
    let log = open(&fs).unwrap();
    assert_eq!(segments(&fs).len(), 1, "the initial segment is freed");
    fs.kill();
    drop(log);
    let newest = newest_segment(&fs);
    let bytes = fs.contents(&newest).unwrap();
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    for byte in (4096..used).step_by(few_or_all(11, 1)) {
        let copy = fs.fork();
        copy.rot(&newest, byte, 3);
        let log = open(&copy);
        assert!(log.is_ok(), "byte {byte} of {used}: {:?}", log.err());
        assert_eq!(log.unwrap().recovered.lost, []);
    }
}

/// **X4** A loss is reported again at every start, until a later record repairs it.
#[test]
fn x4_loss_is_reported_at_each_start_until_repaired() {
    for last in [false, true] {
        let fs = SimFs::new();
        let mut log = open(&fs).unwrap();
        log.write(vec![accepted(1, 1, value(0x71, 20))]).unwrap();
        if !last {
            log.write(vec![Write::Promised(ballot(5))]).unwrap();
        }
        drop(log);
        damage_value(&fs, 0x71);
        for start in 0..4 {
            let mut log = open(&fs).unwrap();
            assert_eq!(log.recovered.lost, [Slot::FIRST], "start {start}, {last}");
            // Other segments are created and freed, while the damaged one stays.
            log.write((2..80).map(|slot| accepted(slot, 5, value(slot, 1000))).collect()).unwrap();
        }
        let mut log = open(&fs).unwrap();
        log.write(vec![Write::Chosen { slot: Slot::FIRST, value: value(0x74, 20) }]).unwrap();
        drop(log);
        let mut log = open(&fs).unwrap();
        assert_eq!(log.recovered.lost, []);
        assert_eq!(log.load(1, 1).values, [value(0x74, 20)]);
    }
}

/// Returns the segment files, oldest first.
fn segments(fs: &SimFs) -> Vec<std::path::PathBuf> {
    let files = fs.files().into_iter();
    files.filter(|path| path.extension().is_some_and(|e| e == "wal")).collect()
}

/// Regression: a refetched value below the committed prefix was destroyed along with the adjacent
/// record. The slot was neither present nor reported as lost.
#[test]
fn x1_committed_slots_without_a_value_are_lost() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    log.write(vec![accepted(1, 1, value(0x71, 20)), accepted(2, 1, value(0x72, 20))]).unwrap();
    log.write(vec![Write::Committed(Slot::new(2))]).unwrap();
    drop(log);
    let mut log = open(&fs).unwrap();
    let again = [(1, 0x73), (2, 0x74)]
        .map(|(at, seed)| Write::Chosen { slot: Slot::new(at), value: value(seed, 20) });
    log.write(again.into()).unwrap();
    log.write(vec![Write::Promised(ballot(5))]).unwrap();
    drop(log);
    assert_eq!(segments(&fs).len(), 1, "nothing in the first one is needed");
    damage_value(&fs, 0x73);
    damage_value(&fs, 0x74);
    let mut log = open(&fs).unwrap();
    assert_eq!(log.recovered.lost, [1, 2].map(Slot::new));
    assert_eq!(log.load(2, 2).trimmed, Slot::new(2), "a load reports the trim");
}

/// Regression: the trim position was stored at the start of the oldest segment. When that was
/// damaged, every slot from the first was listed as lost, which exhausted memory.
#[test]
fn damaged_oldest_segment_does_not_undo_the_trim() {
    const MANY: u64 = 1 << 40;
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    let begins = [Write::Trimmed(Slot::new(MANY)), Write::Committed(Slot::new(MANY))];
    log.write(begins.into()).unwrap();
    log.write(vec![accepted(MANY + 1, 1, value(0x71, 900))]).unwrap();
    log.write(vec![accepted(MANY + 2, 1, value(0x72, 900))]).unwrap();
    drop(log);
    drop(open(&fs).unwrap());
    let oldest = segments(&fs).remove(0);
    fs.overwrite(&oldest, 4096, &[0; 1024]);
    let log = open(&fs).unwrap();
    assert_eq!(
        (log.recovered.trimmed, log.recovered.lost),
        (Slot::new(MANY), vec![Slot::new(MANY + 1)])
    );
}

/// After a restore, a snapshot skips trillions of slots. Listing them as lost would exhaust memory.
#[test]
fn lost_record_of_a_long_skip_loses_no_more_slots_than_the_log_had_records() {
    const MANY: u64 = 1 << 22;
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    let skip = [Write::Trimmed(Slot::new(MANY)), Write::Committed(Slot::new(MANY))];
    log.write([accepted(1, 1, value(0x71, 20))].into_iter().chain(skip).collect()).unwrap();
    log.write(vec![accepted(MANY + 1, 1, value(0x72, 20))]).unwrap();
    log.write(vec![accepted(MANY + 2, 1, value(0x73, 20))]).unwrap();
    drop(log);

    let path = newest_segment(&fs);
    let bytes = fs.contents(&path).unwrap();
    let find = |seed| bytes.windows(9).position(|window| window == [seed; 9]).unwrap();
    fs.overwrite(&path, find(0x71), &vec![0xee; find(0x72) - find(0x71)]);

    let Recovered { trimmed, committed, lost, .. } = open(&fs).unwrap().recovered;
    assert_eq!(committed, Slot::new(MANY));
    assert!(trimmed < committed && lost.len() < 20, "{trimmed}, and {} lost", lost.len());
}

/// Regression: on a full disk, a start reclaims space from the end of the log, which may hold the
/// only evidence of a loss. A crash before the start wrote its own segment left a log that had
/// silently lost a vote.
#[test]
fn x4_a_loss_at_the_end_outlives_a_start_on_a_full_disk() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    log.write(vec![accepted(1, 1, value(0x71, 20))]).unwrap();
    log.write(vec![accepted(2, 1, value(0x72, 20))]).unwrap();
    // An unacknowledged write whose last record reached the disk but whose first did not.
    log.write(vec![accepted(3, 1, value(0x73, 20)), accepted(4, 1, value(0x74, 20))]).unwrap();
    fs.kill();
    drop(log);
    damage_value(&fs, 0x72);
    damage_value(&fs, 0x73);
    fs.crash_keeping(|_| true);
    let spares = fs.files().into_iter().filter(|path| path.to_string_lossy().contains("spare"));
    for spare in spares.collect::<Vec<_>>() {
        paxos_storage::fs::FileSystem::remove(&fs, &spare).unwrap();
    }
    fs.crash_keeping(|_| true);
    for changes in 0..12 {
        let copy = fs.fork();
        copy.set_capacity(Some(copy.used()));
        copy.cut_power_after(changes);
        drop(open(&copy));
        copy.crash_keeping(|_| true);
        copy.set_capacity(None);
        let lost = open(&copy).unwrap().recovered.lost;
        assert!(lost.contains(&Slot::new(2)), "cut after {changes} changes: {lost:?}");
    }
}

/// An unreadable sector must not prevent a start: the data around it is read separately. If the
/// sector is at the end of the log, its contents are unknown and the start fails.
#[test]
fn x1_an_unreadable_sector_loses_the_slots_in_it_and_no_more() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    for slot in 1..=20 {
        let before = Write::Committed(Slot::new(slot - 1));
        log.write(vec![before, accepted(slot, 1, value(slot, 1000))]).unwrap();
    }
    drop(log);
    let segment = newest_segment(&fs);
    let (_, end) = fs.last_write(&segment).unwrap();
    let worn = fs.fork();
    worn.wear_out(&segment, 12_300);
    let mut log = open(&worn).unwrap();
    let lost = log.recovered.lost.clone();
    assert!((3..9).contains(&lost.len()), "the records in one block: {lost:?}");
    for at in 1..=20 {
        let found = log.load(at, at).values;
        assert_eq!(found.is_empty(), lost.contains(&Slot::new(at)), "slot {at}");
        assert!(found.iter().all(|found| *found == value(at, 1000)), "slot {at}");
    }
    let worn = fs.fork();
    worn.wear_out(&segment, end - 200);
    let Err(error) = open(&worn) else {
        panic!("an unidentifiable last record must fail the open")
    };
    assert!(matches!(error, StorageError::Io { .. }), "{error}");
}

/// `RocksDB` could not recycle its log for years, because stale records looked like damage
/// (<https://github.com/facebook/rocksdb/issues/6351>).
#[test]
fn t15_recycled_segment_yields_none_of_its_old_records() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    let mut slot = 0;
    // Write until every file has been reused several times.
    while !newest_segment(&fs).to_string_lossy().contains("00a.wal") {
        slot += 1;
        log.write(vec![accepted(slot, slot, value(slot, 900))]).unwrap();
        log.write(vec![Write::Committed(Slot::new(slot)), Write::Trimmed(Slot::new(slot - 1))])
            .unwrap();
    }
    let bytes = fs.contents(newest_segment(&fs)).unwrap();
    let filled = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    assert!(filled > bytes.len() - 4096, "the file is full of old records");
    fs.crash(1);
    let mut log = open(&fs).unwrap();
    assert_eq!(log.recovered.promised, Some(ballot(slot)));
    assert_eq!(log.recovered.committed, Slot::new(slot));
    assert_eq!(log.recovered.votes, []);
    assert_eq!(log.load(slot, 99_999).values, [value(slot, 900)]);
}

/// An interrupted start leaves its records in a spare. The next start reuses that sequence number
/// with fewer records, and the leftovers must not be read as their continuation.
#[test]
fn t15_records_left_in_a_spare_by_an_interrupted_start_are_ignored() {
    let mut reused = 0;
    for (changes, seed) in
        (0..12).flat_map(|changes| (0..few_or_all(2, 16)).map(move |seed| (changes, seed)))
    {
        let fs = SimFs::new();
        let mut log = open(&fs).unwrap();
        // Killed between the write and the fsync, so the records are only in the page cache.
        fs.cut_power_after(1);
        // The vote's record is as long as the two records that the next start writes in its place.
        let vote = accepted(1, 5, value(1, 20));
        let rest = [6, 7].map(|round| Write::Promised(ballot(round)));
        assert!(log.write([vec![vote], rest.into()].concat()).is_err());
        fs.kill();
        fs.cut_power_after(changes);
        drop(open(&fs));
        fs.crash(seed);
        let next = open(&fs).unwrap();
        let told = next.recovered.promised;
        reused += u64::from(told < Some(ballot(7)));
        // Power fails before this incarnation writes anything.
        fs.crash(seed);
        drop(next);
        let again = open(&fs).unwrap().recovered.promised;
        assert_eq!(again, told, "cut after {changes}, seed {seed}");
    }
    assert!(reused > few_or_all(2, 20), "the next start found fewer records: {reused}");
}

/// Pebble's watermark silently stayed at zero, which disabled its corruption detection
/// (<https://github.com/cockroachdb/pebble/issues/6031>).
#[test]
fn t16_the_watermark_advances_with_every_call() {
    let fs = small_log(&small_writes());
    let bytes = fs.contents(newest_segment(&fs)).unwrap();
    let mut at = 4096;
    let mut seen = Vec::new();
    let word = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap());
    while bytes[at + 10] != 0 {
        seen.push(word(at + 24));
        at += (104 + word(at + 4) as usize).next_multiple_of(8);
    }
    // The log holds a checkpoint and the record that frees the first segment, each with a copy, and
    // then one record per write. Each number is the distance back to the last record known to be
    // fsynced.
    assert_eq!(seen[..4], [1, 2, 1, 2]);
    assert_eq!(seen[4..], [1].repeat(small_writes().len()), "each call is fsynced before the next");
}

/// A missing segment is detected in the middle or at either end. If it is the newest, the error
/// names it.
#[test]
fn a_missing_segment_is_corruption() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    for slot in 1..200 {
        log.write(vec![accepted(slot, 1, value(slot, 2000))]).unwrap();
    }
    drop(log);
    let segments: Vec<_> = fs
        .files()
        .into_iter()
        .filter(|path| path.extension().is_some_and(|e| e == "wal"))
        .collect();
    assert!(segments.len() > 4);
    for missing in &segments {
        let copy = SimFs::new();
        paxos_storage::fs::FileSystem::create_dir(&copy, "/data/wal".as_ref()).unwrap();
        for path in fs.files().iter().filter(|path| *path != missing) {
            copy.replace(path, fs.contents(path).unwrap());
        }
        let newest = missing == segments.last().unwrap();
        match open(&copy) {
            Err(StorageError::Corrupt { what }) => {
                let name = missing.file_name().unwrap().to_str().unwrap();
                assert!(!newest || what.contains(name), "{name} is missing: {what}");
            }
            other => panic!("{}: {:?}", missing.display(), other.map(|log| log.recovered)),
        }
    }
}

/// An incarnation may have written only one segment. If that is removed, the error names it, and
/// the log is not treated as having ended earlier.
#[test]
fn missing_only_segment_of_an_incarnation_is_named() {
    for lives in 1..4 {
        let fs = SimFs::new();
        for life in 0..lives {
            let mut log = open(&fs).unwrap();
            log.write(vec![accepted(life + 1, 1, value(life, 10))]).unwrap();
        }
        let missing = newest_segment(&fs);
        paxos_storage::fs::FileSystem::remove(&fs, &missing).unwrap();
        let Err(StorageError::Corrupt { what }) = open(&fs).map(|log| log.recovered) else {
            panic!("opened without {} after {lives} restarts", missing.display());
        };
        let name = missing.file_name().unwrap().to_str().unwrap();
        assert!(what.contains(&format!("segment {name}")), "{name}: {what}");
    }
}

/// A full disk delays recording the newest segment in META, but writes continue.
#[test]
fn full_disk_defers_the_meta_update() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    let before = fs.contents("/data/META").unwrap();
    let first = newest_segment(&fs);
    // A directory from an earlier release, or one whose disk has long been full, has no space
    // reserved for this update.
    paxos_storage::fs::FileSystem::remove(&fs, "/data/META.tmp".as_ref()).unwrap();
    fs.set_capacity(Some(fs.used()));
    let mut slot = 0;
    while newest_segment(&fs) == first {
        slot += 1;
        log.write(vec![accepted(slot, 1, value(slot, 1000))]).unwrap();
    }
    assert_eq!(fs.contents("/data/META").unwrap(), before, "no space to rewrite META");
    fs.set_capacity(None);
    log.write(vec![Write::Committed(Slot::new(slot))]).unwrap();
    assert_ne!(fs.contents("/data/META").unwrap(), before, "the next call updates META");
}

/// If only META is missing, the log is reported as damaged instead of being reformatted.
#[test]
fn a_log_without_its_meta_is_damaged_and_not_new() {
    use paxos_storage::Wal;
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    log.write(vec![accepted(1, 1, value(1, 10))]).unwrap();
    drop(log);
    paxos_storage::fs::FileSystem::remove(&fs, "/data/META".as_ref()).unwrap();
    let contents = || -> Vec<_> {
        fs.files().into_iter().map(|path| (path.clone(), fs.contents(path))).collect()
    };
    let before = contents();
    let (dir, format, options) = (crate::support::DIR, format(), crate::support::small());
    let attempts = [
        Wal::open_on(fs.clone(), dir, &format, options.clone()),
        Wal::open_or_format_on(fs.clone(), dir, &format, options.clone()),
        Wal::format_on(fs.clone(), dir, &format, options.clone()),
    ];
    for attempt in attempts {
        let Err(StorageError::Corrupt { what }) = attempt.map(|_| ()) else {
            panic!("expected a corruption error");
        };
        assert!(with_slashes(&what).contains("/data/META") && what.contains("missing"), "{what}");
        assert!(what.contains("keep the directory as it is"), "{what}");
    }
    assert_eq!(contents(), before);
}
