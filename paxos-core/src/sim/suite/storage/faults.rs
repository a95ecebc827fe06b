//! Checks groups and snapshots under power failures, device errors, a full disk and damage.

use super::contract::{NO_DAMAGE, NO_FAILURES, NO_FILL, NO_POWER_CUTS, NO_SNAPSHOTS};
use super::harness::{GROUP, MakeTestbed, format, range, value, vote};
use super::images::{failed, image};
use super::model::{Image, Model, OTHERS, Subject, ensure, format_of};
use super::workload::{batch, next_call};
use super::{Checked, Outcome, Testbed};
use crate::durable::Write;
use crate::ids::Slot;
use crate::port::{DiskSpace, StorageError};
use crate::sim::Rng;
use crate::snapshot::SnapshotMeta;

/// The most changes to the device after which the power is cut in one call.
const CUTS_MAX: u64 = 48;

type Change = fn(&mut Subject) -> Result<(), String>;

/// The calls that must be atomic. Each does nothing on a storage that lacks it.
const CHANGES: [(&str, Change); 7] = [
    ("create_groups", |subject| subject.create(&OTHERS[1..3]).map(drop)),
    ("retire_groups", |subject| subject.retire(&OTHERS[..1]).map(drop)),
    ("a download", |subject| subject.download(&Image::new(GROUP, 9, 2000))),
    ("a snapshot's replacement", |subject| subject.snapshot(&Image::new(GROUP, 2, 2000))),
    ("save_note", |subject| subject.save_note(GROUP, 2000).map(drop)),
    ("save_shallow", |subject| subject.save_shallow(Image::new(GROUP, 2, 50)).map(drop)),
    ("remove_below", |subject| subject.remove_below(GROUP, Slot::MAX)),
];

/// Returns a storage with two groups if possible, each with a log, snapshots and a note.
fn prepare(make_testbed: MakeTestbed<'_>, seed: u64) -> Result<Subject, String> {
    let mut subject = Subject::new(make_testbed)?;
    subject.create(&OTHERS[..1])?;
    subject.commit(2)?;
    subject.snapshot(&Image::new(GROUP, 1, 100))?;
    for group in subject.ids() {
        subject.snapshot(&Image::new(group, 2, 100))?;
        subject.save_note(group, 10)?;
    }
    subject.rng = Rng::new(seed);
    Ok(subject)
}

/// Drops the writes since `before` from the model, as far as the recovery lacks them.
fn keep_survivors(subject: &mut Subject, before: &Model) -> Result<(), String> {
    for (id, proved) in &before.groups {
        let found = subject.found(*id)?;
        let group = subject.group(*id);
        while let Err(what) = group.compare(&found) {
            ensure!(group.writes.len() > proved.writes.len(), "no prefix was recovered: {what}");
            group.writes.pop();
        }
    }
    Ok(())
}

pub(super) fn torn_call(make_testbed: MakeTestbed<'_>) -> Outcome {
    for seed in 0..CUTS_MAX {
        let mut subject = prepare(make_testbed, seed)?;
        let before = subject.model.clone();
        let call = next_call(&mut subject, 6);
        if !subject.testbed.cut_power_after(seed % 12) {
            return Ok(NO_POWER_CUTS);
        }
        let is_proved = subject.persist(call).is_ok();
        subject.crash();

        subject.start().map_err(failed("a restart"))?;
        if !is_proved {
            keep_survivors(&mut subject, &before)?;
        }
        subject.check_recovery()?;
        // The remains of the torn write must not hide later ones.
        subject.commit(1)?;
        subject.restart()?;
    }
    Ok(Checked::Yes)
}

/// Makes each change under the faults `0..faults`, until it succeeds. It must take effect whole, or
/// fail and have no effect. Returns false if the testbed lacks the fault.
fn interrupt_changes(
    make_testbed: MakeTestbed<'_>,
    faults: u64,
    inject: fn(&mut dyn Testbed, u64) -> bool,
) -> Result<bool, String> {
    for (name, change) in CHANGES {
        let after = {
            let mut subject = prepare(make_testbed, 0)?;
            change(&mut subject)?;
            subject.model
        };

        for fault in 0..faults {
            let mut subject = prepare(make_testbed, fault)?;
            if !inject(&mut *subject.testbed, fault) {
                return Ok(false);
            }
            let is_done = change(&mut subject).is_ok();
            subject.crash();
            // A fault that the change did not reach may hit the first start.
            if subject.start().is_err() {
                subject.crash();
                subject.start().map_err(|error| format!("after a fault in {name}: {error}"))?;
            }

            if !is_done && subject.check_recovery().is_err() {
                subject.model = after.clone();
            }
            subject.check_recovery().map_err(|what| format!("after a fault in {name}, {what}"))?;
            if is_done {
                break;
            }
        }
    }
    Ok(true)
}

pub(super) fn power_in_changes(make_testbed: MakeTestbed<'_>) -> Outcome {
    let has_run = interrupt_changes(make_testbed, CUTS_MAX, |bed, cut| bed.cut_power_after(cut))?;
    Ok(if has_run { Checked::Yes } else { NO_POWER_CUTS })
}

pub(super) fn failure_in_changes(make_testbed: MakeTestbed<'_>) -> Outcome {
    let has_run = interrupt_changes(make_testbed, 2, |testbed, _| testbed.fail_once())?;
    Ok(if has_run { Checked::Yes } else { NO_FAILURES })
}

pub(super) fn poison(make_testbed: MakeTestbed<'_>) -> Outcome {
    let write: Change = |subject| subject.commit(1);
    for (name, change) in [("persist", write), CHANGES[0], CHANGES[1]] {
        let mut subject = prepare(make_testbed, 0)?;
        if !subject.testbed.fail_once() {
            return Ok(NO_FAILURES);
        }
        if change(&mut subject).is_ok() {
            continue;
        }

        ensure!(subject.commit(1).is_err(), "persist works after {name} failed");
        let storage = subject.storage();
        let is_poisoned = matches!(storage.load(range(1, 1, 0)), Err(StorageError::Poisoned));
        ensure!(is_poisoned, "load does not return Poisoned after {name} failed");
        let created = storage.create_groups(&[format_of(OTHERS[3], format().replica)]);
        ensure!(created.is_err(), "create_groups works after {name} failed");
        let retired = storage.retire_groups(&OTHERS[..1]);
        ensure!(retired.is_err(), "retire_groups works after {name} failed");
    }
    Ok(Checked::Yes)
}

/// Restarts the process after a failed write, and cuts the power only after that.
pub(super) fn page_cache(make_testbed: MakeTestbed<'_>) -> Outcome {
    for seed in 0..8 {
        let mut subject = prepare(make_testbed, seed)?;
        let before = subject.model.clone();
        if !subject.testbed.fail_once() {
            return Ok(NO_FAILURES);
        }
        drop(subject.commit(2));
        subject.stop();
        if subject.start().is_err() {
            return Ok(Checked::Lacks("a start after Testbed::fail_once without a crash"));
        }

        keep_survivors(&mut subject, &before)?;
        subject.crash();
        subject.resume()?;
    }
    Ok(Checked::Yes)
}

pub(super) fn full_disk(make_testbed: MakeTestbed<'_>) -> Outcome {
    let mut subject = prepare(make_testbed, 0)?;
    let before = subject.storage().room();
    ensure!(before == DiskSpace::Ample, "room calls an almost empty device full");
    if !subject.testbed.fill() {
        return Ok(NO_FILL);
    }
    ensure!(subject.storage().room() == before, "room changed without a call of persist");

    let large = value(1, 8192);
    for slot in 4..20_000 {
        if subject.storage().room() == DiskSpace::Full {
            break;
        }
        subject.write(GROUP, vec![vote(slot, 1, large.clone())])?;
    }
    subject.write(GROUP, vec![Write::Trimmed(Slot::new(2))])?;

    subject.testbed.make_space();
    subject.restart()?;
    Ok(Checked::Yes)
}

pub(super) fn damaged_log(make_testbed: MakeTestbed<'_>) -> Outcome {
    for is_committed in [false, true] {
        let mut subject = Subject::new(make_testbed)?;
        // The later writes show that the first one is not a torn write.
        for slot in 1..=4 {
            subject.write(GROUP, vec![vote(slot, 1, batch(slot, 5000))])?;
        }
        if is_committed {
            subject.write(GROUP, vec![Write::Committed(Slot::new(4))])?;
        }
        subject.stop();
        if !subject.testbed.damage(&image(1, 5000)[96..112]) {
            return Ok(NO_DAMAGE);
        }

        match subject.start() {
            Err(StorageError::Corrupt { .. }) => continue,
            other => {
                other.map_err(|error| format!("damage is not reported as Corrupt: {error}"))?;
            }
        }
        let found = subject.found(GROUP)?;
        if found.lost.contains(&Slot::FIRST) {
            continue;
        }
        subject.group(GROUP).compare(&found)?;

        if is_committed {
            let is_right = match subject.storage().load(range(1, 1, 0)) {
                Ok(loaded) if loaded.values.is_empty() => loaded.trimmed >= Slot::FIRST,
                Ok(loaded) => loaded.values == [batch(1, 5000)],
                Err(error) => matches!(error, StorageError::Corrupt { .. }),
            };
            ensure!(is_right, "load does not report a damaged value");
        }
    }
    Ok(Checked::Yes)
}

pub(super) fn damaged_image(make_testbed: MakeTestbed<'_>) -> Outcome {
    let images = [Image::new(GROUP, 2, 3000), Image::new(GROUP, 4, 3000)];
    for (damaged, trimmed) in [(&images[0], 2), (&images[1], 2), (&images[1], 4)] {
        let mut subject = Subject::new(make_testbed)?;
        if !subject.has_snapshots() {
            return Ok(NO_SNAPSHOTS);
        }
        subject.commit(5)?;
        images.iter().try_for_each(|image| subject.snapshot(image))?;
        subject.write(GROUP, vec![Write::Trimmed(Slot::new(trimmed))])?;
        subject.stop();
        if !subject.testbed.damage(&damaged.bytes[96..112]) {
            return Ok(NO_DAMAGE);
        }

        let usable = |meta: &&SnapshotMeta| **meta != damaged.meta && meta.slot.number() >= trimmed;
        let due = images.iter().map(|image| &image.meta).find(usable);
        match subject.start() {
            Err(StorageError::Corrupt { .. }) if due.is_none() => continue,
            other => other.map_err(failed("a start with one damaged image"))?,
        }
        ensure!(due.is_some(), "recover succeeds, but the log continues from no intact snapshot");
        let found = subject.found(GROUP)?.snapshot;
        ensure!(found.as_ref() == due, "recover does not return the newest intact snapshot");

        if let Ok(Some(mut reader)) = subject.store(GROUP)?.open(&damaged.meta) {
            let is_reported = matches!(reader.read_at(0, 3000), Err(StorageError::Corrupt { .. }));
            ensure!(is_reported, "read_at does not report damage as Corrupt");
        }
    }
    Ok(Checked::Yes)
}
