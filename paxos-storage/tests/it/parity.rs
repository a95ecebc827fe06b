//! One bad block, anywhere in a directory, loses nothing.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::path::{Path, PathBuf};

use paxos_core::durable::Write;
use paxos_core::ids::{GroupId, Incarnation, ReplicaId, Slot};
use paxos_core::port::{Format, LoadRange, Recovered, Storage, StorageError};
use paxos_core::value::Value;
use paxos_storage::inspect::Inspection;
use paxos_storage::report::verify_on;
use paxos_storage::scrub::{Outcome, Scrubber};
use paxos_storage::sim::{SECTOR_LEN, SimFs};
use paxos_storage::{Wal, WalOptions};
use testkit::few_or_all;

use crate::support::images::{image, make, paths, read, store_of};
use crate::support::{
    DIR, GROUP, Open, accepted, ballot, batches_of, facts, format, newest_segment, open, scrub,
    small, value,
};

const BLOCK_LEN: usize = 4096;
const GROUPS: u64 = 12;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Zeros,
    Noise,
    Unreadable,
}

const FAULTS: [Fault; 3] = [Fault::Zeros, Fault::Noise, Fault::Unreadable];

fn damage(fs: &SimFs, path: &Path, offset: usize, fault: Fault) {
    match fault {
        Fault::Zeros => fs.overwrite(path, offset, &[0; BLOCK_LEN]),
        Fault::Noise => fs.overwrite(path, offset + 3, &image(999, BLOCK_LEN)),
        Fault::Unreadable => fs.wear_out(path, offset),
    }
}

fn disk() -> SimFs {
    let fs = SimFs::new();
    fs.set_parity(true);
    fs
}

/// Opens a log whose segments hold more than one stripe.
fn open_groups(fs: &SimFs) -> Result<(Wal<SimFs>, Vec<Recovered>), StorageError> {
    let options = WalOptions { segment_bytes: 160 << 10, ..small() };
    let mut wal = Wal::open_or_format_on(fs.clone(), DIR, &format(), options)?;
    for group in (0..GROUPS).map(GroupId::new) {
        wal.add(&Format { group, ..format() })?;
    }
    let recovered = wal.recover(7)?;
    Ok((wal, recovered))
}

/// Runs an incarnation in which the first group is busy and the others fall silent one by one. The
/// log ends with their promises.
fn run(fs: &SimFs, round: u64, busy_bytes: usize) -> Wal<SimFs> {
    let (mut wal, recovered) = open_groups(fs).unwrap();
    let mut batches: Vec<_> = recovered.iter().map(batches_of).collect();
    let mut slot = recovered[0].committed.number();
    for idle in 1..batches.len() {
        slot += 1;
        let vote = accepted(slot, round, value(slot % 2 * slot, busy_bytes));
        let busy = batches[0].batch(vec![vote, Write::Committed(Slot::new(slot))]);
        let incarnation = Incarnation::new(round as u32, 1);
        let peer = Write::Peer { peer: ReplicaId::new(1), incarnation };
        let last = batches[idle].batch(vec![peer, accepted(1, round, value(slot, 50))]);
        wal.persist(vec![busy, last]).unwrap();
    }

    for group in batches.iter_mut().step_by(2) {
        wal.persist(vec![group.batch(vec![Write::Promised(ballot(round + 1))])]).unwrap();
    }
    wal
}

fn all_slots() -> LoadRange {
    LoadRange { group: GROUP, from: Slot::new(1), through: Slot::MAX, bytes_max: usize::MAX }
}

fn contents(fs: &SimFs) -> Result<(Vec<Recovered>, Vec<Value>), StorageError> {
    let (mut wal, recovered) = open_groups(fs)?;
    Ok((recovered.iter().map(facts).collect(), wal.load(all_slots())?.values))
}

fn segments(fs: &SimFs) -> Vec<PathBuf> {
    fs.files().into_iter().filter(|path| path.extension().is_some_and(|it| it == "wal")).collect()
}

/// Returns a disk after a power loss, with a cut segment, a sealed one and an open one.
fn written() -> SimFs {
    let fs = disk();
    drop(run(&fs, 1, 100));
    let _wal = run(&fs, 3, 15_000);
    fs.crash_keeping(|_| true);
    assert_eq!(segments(&fs).len(), 3);
    fs
}

#[test]
fn any_block_of_the_log_is_repaired_with_every_promise_and_vote() {
    let original = written();
    let expected = contents(&original.fork()).unwrap();
    assert_eq!(expected.1.len(), 22);

    for path in segments(&original).into_iter().chain([Path::new(DIR).join("META")]) {
        let bytes = original.contents(&path).unwrap();
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        for offset in
            (0..bytes.len().min(used + 2 * BLOCK_LEN)).step_by(few_or_all(83, 1) * SECTOR_LEN)
        {
            for fault in FAULTS {
                let fs = original.fork();
                damage(&fs, &path, offset, fault);

                let place = format!("{fault:?} at {offset} of {}", path.display());
                assert!(contents(&fs).expect(&place) == expected, "{place}");
            }
        }
    }
}

#[test]
fn repairs_are_durable_so_damage_does_not_add_up() {
    let fs = written();
    let expected = contents(&fs.fork()).unwrap();
    let paths = segments(&fs);
    for (block, fault) in FAULTS.into_iter().enumerate() {
        for path in &paths {
            damage(&fs, path, block * BLOCK_LEN, fault);
        }
        assert!(contents(&fs).unwrap() == expected, "{fault:?}");
        fs.crash_keeping(|_| false);
    }
}

#[test]
fn power_loss_during_a_repair_loses_nothing() {
    let original = written();
    let expected = contents(&original.fork()).unwrap();
    damage(&original, &newest_segment(&original), 3 * SECTOR_LEN, Fault::Zeros);

    for seed in (0..120).step_by(few_or_all(23, 1)) {
        let fs = original.fork();
        fs.cut_power_after(seed % 30);
        let _interrupted = open_groups(&fs);
        fs.crash(seed);
        assert!(contents(&fs).unwrap() == expected, "seed {seed}");
    }
}

#[test]
fn running_log_repairs_the_block_that_it_reads() {
    for (block, fault) in FAULTS.into_iter().cycle().take(36).enumerate() {
        let fs = disk();
        let mut wal = run(&fs, 1, 15_000);
        let expected = wal.load(all_slots()).unwrap().values;

        damage(&fs, &segments(&fs)[0], block * BLOCK_LEN, fault);
        assert!(wal.load(all_slots()).unwrap().values == expected, "block {block}");
    }
}

#[test]
fn scrub_restores_the_last_trailer_of_a_cut_a_sealed_and_an_open_segment() {
    let fs = disk();
    drop(run(&fs, 1, 100));
    let (_storage, scrubber) = Scrubber::attach(run(&fs, 3, 15_000));
    assert_eq!(scrub(&scrubber), []);

    for path in segments(&fs) {
        let intact = fs.contents(&path).unwrap();
        let descriptor = intact.windows(8).rposition(|word| word == b"PAXOSPAR").unwrap();
        let end = intact.iter().rposition(|byte| *byte != 0).unwrap() + 1;
        let assert_restored = |case: &str| {
            let found = scrub(&scrubber);
            let place = format!("{case} of {}: {found:?}", path.display());
            assert!(
                !found.is_empty() && found.iter().all(|it| *it == Outcome::Repaired),
                "{place}"
            );
            assert!(fs.contents(&path).unwrap()[..end] == intact[..end], "{place}");
            assert_eq!(scrub(&scrubber), [], "{place}");
        };

        for offset in
            (descriptor - 2 * BLOCK_LEN..=descriptor).step_by(few_or_all(2 * BLOCK_LEN, SECTOR_LEN))
        {
            fs.overwrite(&path, offset, &image(7, BLOCK_LEN.min(end - offset)));
            assert_restored(&format!("noise at {offset}"));
            // The simulated disk heals only whole sectors, and a cut file ends within one.
            fs.wear_out(&path, offset.min(intact.len() - SECTOR_LEN));
            assert_restored(&format!("a read error at {offset}"));
        }

        let start = descriptor - BLOCK_LEN - 8;
        fs.overwrite(&path, start, &image(7, end - start));
        assert_restored("the whole trailer");
    }
}

#[test]
fn scrub_writes_no_trailer_where_an_earlier_release_wrote_none() {
    let fs = SimFs::new();
    drop(run(&fs, 1, 15_000));
    drop(run(&fs, 3, 15_000));
    fs.set_parity(true);

    let (_storage, scrubber) = Scrubber::attach(run(&fs, 5, 100));
    assert_eq!(scrub(&scrubber), []);
}

#[test]
fn scrub_writes_no_trailer_over_records_that_were_added_during_its_pass() {
    let fs = disk();
    let (wal, recovered) = open_groups(&fs).unwrap();
    let (mut storage, scrubber) = Scrubber::attach(wal);
    let mut batches = batches_of(&recovered[0]);

    for slot in 1..=20 {
        let mut cursor = scrubber.step(None).unwrap().next;
        storage.persist(vec![batches.batch(vec![accepted(slot, 1, value(slot, 15_000))])]).unwrap();
        while cursor.is_some() {
            let step = scrubber.step(cursor).unwrap();
            assert_eq!(step.damage, None, "slot {slot}");
            cursor = step.next;
        }
    }
}

#[test]
fn larger_damage_that_may_hide_a_promise_is_still_refused() {
    let fs = disk();
    drop(run(&fs, 1, 2000));
    fs.overwrite(newest_segment(&fs), 3 * BLOCK_LEN, &[0xff; 2 * BLOCK_LEN]);
    assert!(matches!(contents(&fs), Err(StorageError::Corrupt { .. })));
}

#[test]
fn offline_tools_see_the_repair_and_change_nothing() {
    for offset in [0, 3 * BLOCK_LEN] {
        let fs = written();
        let (_, expected) = contents(&fs.fork()).unwrap();
        let path = &segments(&fs)[1];
        damage(&fs, path, offset, Fault::Noise);
        let damaged = fs.contents(path);

        let report = verify_on(fs.clone(), DIR).unwrap();
        assert!(report.damage.len() == 1 && report.lost.is_empty(), "{report}");
        assert!(report.start.is_ok(), "{report}");

        let loaded = Inspection::open_on(fs.clone(), DIR).unwrap().load(all_slots()).unwrap();
        assert!(loaded.values == expected && fs.contents(path) == damaged);
    }
}

#[test]
fn any_block_of_the_only_snapshot_is_restored() {
    let cases = [
        (20_001, SECTOR_LEN, false),
        (20_001, SECTOR_LEN, true),
        (4_300_000, (4 << 20) - SECTOR_LEN, false),
    ];
    for (len, step, compress_snapshots) in cases.into_iter().take(few_or_all(2, cases.len())) {
        let original = disk();
        let options = WalOptions { compress_snapshots, snapshot_block_bytes: 8192, ..small() };
        let wal = Wal::format_on(original.clone(), DIR, &format(), options).unwrap();
        let mut log = Open::recover(wal).unwrap();
        let mut bytes = image(1, len);
        bytes[5000..19_000].fill(7);
        let meta = make(&mut store_of(&mut log), 5, &bytes).unwrap();
        log.write(vec![Write::Trimmed(Slot::new(5))]).unwrap();
        drop(log);

        for path in paths(&original) {
            let offsets =
                (0..original.contents(&path).unwrap().len()).step_by(few_or_all(19, 1) * step);
            for (offset, fault) in offsets.flat_map(|offset| FAULTS.map(|fault| (offset, fault))) {
                let fs = original.fork();
                damage(&fs, &path, offset, fault);

                let place = format!("{fault:?} at {offset} of {}", path.display());
                let mut log = open(&fs).expect(&place);
                let found = read(&mut store_of(&mut log), &meta).expect(&place);
                assert!(found.as_ref() == Some(&bytes), "{place}");
            }
        }
    }
}

#[test]
fn parity_adds_no_write_and_no_fsync() {
    let changes = [SimFs::new(), disk()].map(|fs| {
        let options = WalOptions { segment_bytes: 1 << 20, ..small() };
        let wal = Wal::format_on(fs.clone(), DIR, &format(), options).unwrap();
        let mut log = Open::recover(wal).unwrap();

        let before = fs.changes();
        for slot in 1..=100 {
            log.write(vec![accepted(slot, 1, value(slot, 5000))]).unwrap();
        }
        fs.changes() - before
    });
    assert_eq!(changes, [200, 200]);
}

#[test]
fn trailer_format_is_pinned() {
    let fs = written();
    let sums: Vec<_> = segments(&fs)
        .iter()
        .map(|path| crate::support::images::meta(1, &fs.contents(path).unwrap()).digest.to_string())
        .collect();
    assert_eq!(
        sums,
        [
            "20ecfc92c4c1c0b70b4f5370cfaed8a3",
            "0743b64b58897d2864e037affe4be4cc",
            "f02bf30c72df0ad9d32859d60d977dc8"
        ]
    );
}
