//! The checks of one group's log on fixed histories.

use super::contract::{NO_FAILURES, NO_FILL, NO_POWER_CUTS};
use super::harness::{
    MakeTestbed, OpenStorage, ballot, difference, expected, expected_load, history, range, value,
    vote,
};
use super::{Checked, Outcome};
use crate::durable::Write;
use crate::ids::{Incarnation, ReplicaId, Slot};
use crate::port::{DiskSpace, Loaded, Start, StorageError};

/// Number of power cut points to try per call: enough for a write, an fsync and a new file.
const CUTS: u64 = 14;
/// Number of 8 KiB votes within which a storage must report a full disk.
const VOTES_MAX: u64 = 20_000;

fn compare(found: &OpenStorage, writes: &[Write], when: &str) -> Result<(), String> {
    match difference(&found.recovered, &expected(writes)) {
        None => Ok(()),
        Some(what) => Err(format!("{when}, {what}")),
    }
}

pub(super) fn incarnations(make_testbed: MakeTestbed<'_>) -> Outcome {
    let mut testbed = make_testbed();
    let mut last: Option<Incarnation> = None;
    for start in 1..=5_u32 {
        let opened = OpenStorage::begin(&mut *testbed)?;
        let told = opened.recovered.start;
        let now = opened.recovered.incarnation;
        let due = if last.is_none() { Start::First } else { Start::Again };
        if told != due {
            return Err(format!("start {start} was reported as {told:?}, expected {due:?}"));
        }

        if now.boot() != start || last.is_some_and(|last| !now.succeeds(last)) {
            return Err(format!(
                "start {start} is incarnation {now} after {last:?}: peers would see \
                 the same incarnation or another replica"
            ));
        }

        last = Some(now);
        if start % 2 == 0 {
            testbed.crash(u64::from(start));
        }
        compare(&opened, &[], "on an empty device")?;
    }
    Ok(Checked::Yes)
}

pub(super) fn proofs(make_testbed: MakeTestbed<'_>) -> Outcome {
    let mut testbed = make_testbed();
    let mut opened = OpenStorage::begin(&mut *testbed)?;
    for count in [0, 1, 2, 7] {
        let writes = |at| vec![vote(at + 1, 1, value(at, 5))];
        let batches: Vec<_> = (0..count).map(|at| opened.batches.batch(writes(at))).collect();
        let due: Vec<_> = batches.iter().map(|batch| batch.sequence().number()).collect();
        let proofs = opened.storage.persist(batches);
        let proofs = proofs.map_err(|error| format!("a write failed: {error}"))?;
        let got: Vec<_> = proofs.iter().map(|proof| proof.through().number()).collect();
        if got != due {
            return Err(format!("batches {due:?} were written, but proofs came for {got:?}"));
        }
    }
    Ok(Checked::Yes)
}

/// Checks that all durable writes are recovered after each call, both after a clean shutdown and
/// after a power failure.
pub(super) fn memory(make_testbed: MakeTestbed<'_>) -> Outcome {
    let history = history();
    for (count, seed) in (1..=history.len()).flat_map(|count| (0..3).map(move |seed| (count, seed)))
    {
        let mut testbed = make_testbed();
        let mut opened = OpenStorage::begin(&mut *testbed)?;
        for writes in &history[..count] {
            opened.write(writes.clone())?;
        }

        let when = if seed == 0 {
            drop(opened);
            "after a clean shutdown"
        } else {
            testbed.crash(seed);
            drop(opened);
            "after a power failure"
        };

        let written = history[..count].concat();
        let opened = OpenStorage::begin(&mut *testbed)?;
        compare(&opened, &written, &format!("{when} and call {count}"))?;
        // Recovered state must itself be durable.
        testbed.crash(seed);
        drop(opened);

        let opened = OpenStorage::begin(&mut *testbed)?;
        compare(&opened, &written, "after two power failures")?;
    }
    Ok(Checked::Yes)
}

fn slots_of(loaded: &Loaded, from: u64) -> String {
    match loaded.values.len() as u64 {
        0 => "nothing".to_owned(),
        count => format!("slots {from} to {}", from + count - 1),
    }
}

/// Compares loads of every range, at several byte limits, with the in-memory reference.
fn compare_loads(opened: &mut OpenStorage, writes: &[Write], last: u64) -> Result<(), String> {
    for from in 1..=last + 2 {
        for through in from..=last + 2 {
            for bytes_max in [0, 100, 5000, usize::MAX] {
                let range = range(from, through, bytes_max);
                let found = opened.load(range)?;
                let due = expected_load(writes, range);
                let asked = format!("of slots {from} to {through}, at most {bytes_max} bytes");
                if found.trimmed != due.trimmed {
                    let found = found.trimmed;
                    let due = due.trimmed;
                    return Err(format!("a load reports {found} as trimmed, expected {due}"));
                }

                if found.values.len() != due.values.len() {
                    let trimmed = due.trimmed.number();
                    let gone = if from <= trimmed && !found.values.is_empty() {
                        format!(": everything up to slot {trimmed} was trimmed")
                    } else {
                        String::new()
                    };
                    return Err(format!(
                        "{asked}, a load returned {}, expected {}{gone}",
                        slots_of(&found, from),
                        slots_of(&due, from)
                    ));
                }

                if let Some(at) =
                    (0..due.values.len()).find(|at| found.values[*at] != due.values[*at])
                {
                    return Err(format!(
                        "the value of slot {} is neither the one recorded as chosen nor, \
                         without that, the one last accepted",
                        from + at as u64
                    ));
                }
            }
        }
    }
    Ok(())
}

/// Returns writes that commit ten slots: voted once, voted twice, chosen without a vote, and chosen
/// over another vote.
fn committed() -> Vec<Write> {
    let mut writes: Vec<_> = (1..=10)
        .filter(|slot| *slot != 4)
        .map(|slot| vote(slot, 1, value(slot, slot as usize * 60)))
        .collect();
    writes.push(vote(6, 2, value(60, 10)));

    let chosen = |slot, seed| Write::Chosen { slot: Slot::new(slot), value: value(seed, 99) };
    writes.extend([chosen(4, 40), chosen(7, 70), Write::Committed(Slot::new(10))]);
    writes
}

pub(super) fn loads(make_testbed: MakeTestbed<'_>) -> Outcome {
    let mut testbed = make_testbed();
    let mut opened = OpenStorage::begin(&mut *testbed)?;
    let writes = committed();
    opened.write(writes.clone())?;
    compare_loads(&mut opened, &writes, 10)?;
    testbed.crash(1);
    drop(opened);
    compare_loads(&mut OpenStorage::begin(&mut *testbed)?, &writes, 10)?;
    Ok(Checked::Yes)
}

pub(super) fn trims(make_testbed: MakeTestbed<'_>) -> Outcome {
    let mut writes = committed();
    writes.push(Write::Promised(ballot(8)));
    writes.push(vote(12, 8, value(12, 12)));

    for (trim, seed) in [1, 5, 9, 10].into_iter().zip(0..) {
        let mut testbed = make_testbed();
        let mut opened = OpenStorage::begin(&mut *testbed)?;
        opened.write(writes.clone())?;

        let trimmed = Write::Trimmed(Slot::new(trim));
        opened.write(vec![trimmed.clone()])?;

        let all = [&writes[..], &[trimmed]].concat();
        compare_loads(&mut opened, &all, 10)?;
        testbed.crash(seed);
        drop(opened);

        let mut opened = OpenStorage::begin(&mut *testbed)?;
        compare(&opened, &all, &format!("after slots up to {trim} were trimmed"))?;
        compare_loads(&mut opened, &all, 10)?;
    }
    Ok(Checked::Yes)
}

/// Returns the length of the prefix of `writes` that was recovered, which must be at least `least`.
fn surviving_prefix(opened: &OpenStorage, writes: &[Write], least: usize) -> Result<usize, String> {
    let is = |count: &usize| difference(&opened.recovered, &expected(&writes[..*count])).is_none();
    (least..=writes.len()).rev().find(is).ok_or_else(|| {
        let what = difference(&opened.recovered, &expected(&writes[..least]));
        let what = what.unwrap_or_default();
        format!(
            "{what}; {least} of {} writes were durable, and the recovered state is not a prefix \
             that includes them",
            writes.len()
        )
    })
}

/// Cuts the power at every change to the device, in each call and again during the following
/// recovery.
pub(super) fn power(make_testbed: MakeTestbed<'_>) -> Outcome {
    let history = history();
    for (call, cut) in (0..history.len()).flat_map(|call| (0..CUTS).map(move |cut| (call, cut))) {
        let mut testbed = make_testbed();
        let mut opened = OpenStorage::begin(&mut *testbed)?;
        for writes in &history[..call] {
            opened.write(writes.clone())?;
        }

        if !testbed.cut_power_after(cut) {
            return Ok(NO_POWER_CUTS);
        }

        let mut proved = history[..call].concat().len();
        let mut given = proved;
        for writes in &history[call..] {
            given += writes.len();
            if opened.try_write(writes.clone()).is_err() {
                break;
            }
            proved = given;
        }

        let seed = cut * 31 + call as u64;
        testbed.crash(seed);
        drop(opened);

        let all = history.concat();
        // An interrupted recovery returns nothing and must lose nothing.
        testbed.cut_power_after(seed % CUTS);

        let cut_short = OpenStorage::try_begin(&mut *testbed).ok();
        let when = format!("the power failed {cut} changes after call {call}");
        if let Some(opened) = &cut_short {
            // Whatever a completed recovery returned counts as durable.
            proved = surviving_prefix(opened, &all[..given], proved)
                .map_err(|what| format!("{when}: {what}"))?;
        }

        testbed.crash(seed + 1);
        drop(cut_short);

        let opened = OpenStorage::begin(&mut *testbed).map_err(|what| format!("{when}: {what}"))?;
        surviving_prefix(&opened, &all[..given], proved)
            .map_err(|what| format!("{when}: {what}"))?;
    }
    Ok(Checked::Yes)
}

/// Checks that a failure poisons the storage. A failed fsync may have lost its data, so a later
/// successful one proves nothing.
pub(super) fn failure(make_testbed: MakeTestbed<'_>) -> Outcome {
    for seed in 0..8 {
        let mut testbed = make_testbed();
        let mut opened = OpenStorage::begin(&mut *testbed)?;
        let all: Vec<_> = (1..=4).map(|slot| vote(slot, slot, value(slot, 40))).collect();
        opened.write(vec![all[0].clone()])?;

        if !testbed.fail_once() {
            return Ok(NO_FAILURES);
        }
        if opened.try_write(vec![all[1].clone()]).is_ok() {
            return Err("a write was reported durable although the device failed".to_owned());
        }

        for write in &all[2..] {
            if opened.try_write(vec![write.clone()]).is_ok() {
                return Err(
                    "a write was reported durable after an earlier one had failed".to_owned()
                );
            }
        }

        testbed.crash(seed);
        drop(opened);
        let opened = OpenStorage::begin(&mut *testbed)?;
        surviving_prefix(&opened, &all, 1)?;
    }
    Ok(Checked::Yes)
}

pub(super) fn refusal(make_testbed: MakeTestbed<'_>) -> Outcome {
    let mut testbed = make_testbed();
    let mut opened = OpenStorage::begin(&mut *testbed)?;
    let by = ReplicaId::new(3);
    let remembered = Incarnation::new(8, 8);
    opened.write(vec![Write::Refused { by, remembered }])?;
    testbed.crash(3);
    drop(opened);

    for start in 1..=2 {
        match OpenStorage::try_begin(&mut *testbed) {
            Err(StorageError::Refused { by: who, remembered: what })
                if (who, what) == (by, remembered) => {}
            Err(error) => return Err(format!("start {start} failed for another reason: {error}")),
            Ok(_) => {
                return Err(format!(
                    "start {start} succeeded though {by} had refused the directory"
                ));
            }
        }
    }
    Ok(Checked::Yes)
}

pub(super) fn sizes(make_testbed: MakeTestbed<'_>) -> Outcome {
    let mut testbed = make_testbed();
    let mut opened = OpenStorage::begin(&mut *testbed)?;
    let large = vec![vote(1, 1, value(1, 3 << 20)), vote(2, 1, value(2, 1 << 20))];
    opened.write(large.clone())?;

    let many: Vec<_> = (3..700).map(|slot| vote(slot, 1, value(slot, 20))).collect();
    let batches = many.iter().map(|write| opened.batches.batch(vec![write.clone()])).collect();
    let proofs = opened.storage.persist(batches);
    let proofs = proofs.map_err(|error| format!("a call of many batches failed: {error}"))?;
    if proofs.len() != many.len() {
        return Err(format!(
            "{} batches were written, but {} proofs came",
            many.len(),
            proofs.len()
        ));
    }

    testbed.crash(5);
    drop(opened);
    compare(&OpenStorage::begin(&mut *testbed)?, &[large, many].concat(), "after large calls")?;
    Ok(Checked::Yes)
}

pub(super) fn space(make_testbed: MakeTestbed<'_>) -> Outcome {
    let mut testbed = make_testbed();
    let mut opened = OpenStorage::begin(&mut *testbed)?;
    if !testbed.fill() {
        return Ok(NO_FILL);
    }

    let mut writes = Vec::new();
    let mut slot = 0;
    let large = value(1, 8192);
    while opened.storage.room() == DiskSpace::Ample {
        slot += 1;
        if slot > VOTES_MAX {
            return Err("the device is full, but the storage never reported it".to_owned());
        }
        writes.push(vote(slot, 1, large.clone()));
        let last = writes.last().cloned().into_iter().collect();
        let failed =
            |error| format!("a write failed before the storage reported a full disk: {error}");
        opened.try_write(last).map_err(failed)?;
    }

    for write in [Write::Promised(ballot(7)), vote(slot + 1, 7, value(1, 100))] {
        writes.push(write.clone());
        let failed =
            |error| format!("a full storage must accept promises and in-flight votes: {error}");
        opened.try_write(vec![write]).map_err(failed)?;
    }

    testbed.make_space();
    let looked = (0..100).any(|_| {
        let looked = opened.storage.persist(Vec::new()).is_ok();
        looked && opened.storage.room() == DiskSpace::Ample
    });
    if !looked {
        return Err("space was freed, but an empty call of persist does not notice".to_owned());
    }

    testbed.crash(1);
    drop(opened);
    compare(&OpenStorage::begin(&mut *testbed)?, &writes, "after the device was full")?;
    Ok(Checked::Yes)
}
