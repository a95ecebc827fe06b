//! Checks the creation, retirement and return of groups, and the reports of their sizes.

use super::contract::{NO_GROUPS, NO_RETIREMENT};
use super::harness::{GROUP, MakeTestbed, format, history};
use super::images::failed;
use super::model::{Image, OTHERS, Subject, ensure};
use super::{Checked, Outcome};
use crate::durable::Write;
use crate::ids::{GroupId, Incarnation, ReplicaId, Slot};
use crate::port::StorageError;

const OTHER: GroupId = OTHERS[0];
const ABSENT: GroupId = GroupId::new(77);

pub(super) fn creation(make_testbed: MakeTestbed<'_>) -> Outcome {
    let mut subject = Subject::with_groups(make_testbed)?;
    // No write has followed that could make the groups durable.
    subject.restart()?;
    let is_created = subject.create(&[ABSENT])?;
    subject.commit(3)?;
    subject.restart()?;

    if !is_created {
        return Ok(NO_GROUPS);
    }
    if !subject.create(&[])? {
        return Ok(Checked::Lacks("create_groups to accept an empty list, as `open` does"));
    }
    Ok(Checked::Yes)
}

pub(super) fn duplicates(make_testbed: MakeTestbed<'_>) -> Outcome {
    let mut subject = Subject::new(make_testbed)?;
    if !subject.create(&[OTHER])? {
        return Ok(NO_GROUPS);
    }

    for _ in 0..2 {
        for ids in [&[GROUP][..], &[OTHER], &[ABSENT, OTHER], &[OTHER, ABSENT]] {
            subject.create(ids)?;
        }
        subject.commit(2)?;
        subject.restart()?;
    }

    // A node splits a refused list, and tries its parts.
    subject.create(&[ABSENT, OTHER])?;
    let is_blocked = !subject.create(&[ABSENT])? && subject.create(&[OTHERS[1]])?;
    ensure!(!is_blocked, "{ABSENT} cannot be created after a refused call named it");
    Ok(Checked::Yes)
}

/// Gives [`OTHER`] every kind of record, a snapshot, a note and a partly received image.
fn populate(subject: &mut Subject) -> Result<Image, String> {
    let partial = Image::new(OTHER, 90, 9000);
    subject.snapshot(&Image::new(OTHER, 3, 100))?;
    subject.write(OTHER, history().concat())?;
    subject.save_note(OTHER, 10)?;
    if subject.has_snapshots() {
        let mut writer = subject.receive(&partial)?;
        writer.write(&partial.bytes[..8500]).map_err(failed("writing an image"))?;
    }
    Ok(partial)
}

pub(super) fn retirement(make_testbed: MakeTestbed<'_>) -> Outcome {
    let mut subject = Subject::with_groups(make_testbed)?;
    if !subject.ids().contains(&OTHER) {
        return Ok(NO_RETIREMENT);
    }
    populate(&mut subject)?;
    ensure!(!subject.storage().is_retired(ABSENT), "is_retired is true for an unused id");

    let ids = [ABSENT, OTHER, OTHERS[2]];
    if !subject.retire(&ids)? {
        ensure!(!subject.retire(&ids[1..])?, "an id that does not exist here cannot be retired");
        subject.commit(1)?;
        subject.restart()?;
        return Ok(NO_RETIREMENT);
    }

    for _ in 0..3 {
        for id in ids {
            ensure!(!subject.create(&[id])?, "the retired {id} was created again");
        }
        subject.restart()?;
        // A store may also refuse a group that it does not have.
        let listed = subject.store(GROUP).ok().and_then(|store| store.list(OTHER).ok());
        ensure!(listed.unwrap_or_default().is_empty(), "the retired {OTHER} still has snapshots");
        subject.commit(1)?;
        subject.retire(&[OTHERS[1]])?;
    }
    Ok(Checked::Yes)
}

pub(super) fn returns(make_testbed: MakeTestbed<'_>) -> Outcome {
    let mut subject = Subject::new(make_testbed)?;
    if !subject.create(&[OTHER])? {
        return Ok(NO_RETIREMENT);
    }

    let mut used = vec![format().replica];
    for number in [40_000, 40_002, 40_004] {
        let partial = populate(&mut subject)?;
        if !subject.retire(&[OTHER])? {
            return Ok(NO_RETIREMENT);
        }
        if number == 40_002 {
            // A node may repeat a retirement.
            subject.retire(&[OTHER])?;
            subject.restart()?;
        }
        for replica in &used {
            ensure!(!subject.create_as(&[OTHER], *replica)?, "{OTHER} returned as {replica}");
        }

        if !subject.create_as(&[OTHER], ReplicaId::new(number))? {
            return Ok(Checked::Lacks("create_groups to accept a higher replica id"));
        }
        used.extend([number, number - 1].map(ReplicaId::new));
        subject.create_as(&[OTHER], ReplicaId::new(number + 1))?;
        subject.restart()?;
        if subject.has_snapshots() {
            ensure!(subject.receive(&partial)?.held() == 0, "an earlier download was kept");
        }
    }

    subject.commit(4)?;
    subject.restart()?;
    Ok(Checked::Yes)
}

pub(super) fn many(make_testbed: MakeTestbed<'_>) -> Outcome {
    let mut subject = Subject::new(make_testbed)?;
    if !subject.create(&(1000..1300).map(GroupId::new).collect::<Vec<_>>())? {
        return Ok(NO_GROUPS);
    }
    subject.commit(1)?;
    subject.restart()?;
    Ok(Checked::Yes)
}

pub(super) fn refusal(make_testbed: MakeTestbed<'_>) -> Outcome {
    for retires in [false, true] {
        let mut subject = Subject::new(make_testbed)?;
        let group = if subject.create(&[OTHER])? { OTHER } else { GROUP };
        subject.commit(2)?;
        let refused = Write::Refused { by: ReplicaId::new(1), remembered: Incarnation::new(8, 8) };
        subject.write(group, vec![refused])?;

        // A refused storage may fail these calls.
        drop(subject.write(group, vec![Write::Trimmed(Slot::new(2))]));
        if retires {
            drop(subject.retire(&[OTHER]));
        }

        subject.crash();
        let is_refused = matches!(subject.start(), Err(StorageError::Refused { .. }));
        let change = if retires { "retired" } else { "trimmed" };
        ensure!(is_refused, "recover ignores the refusal of {group}, which was then {change}");
    }
    Ok(Checked::Yes)
}

pub(super) fn log_bytes(make_testbed: MakeTestbed<'_>) -> Outcome {
    let mut subject = Subject::new(make_testbed)?;
    subject.commit(40)?;
    subject.write(GROUP, vec![Write::Trimmed(Slot::new(10))])?;
    let has_other = subject.create(&[OTHER])?;
    subject.restart()?;

    for step in [1, 1000] {
        let marks = subject.storage().log_bytes(GROUP, step);
        if marks.is_empty() {
            return Ok(Checked::Lacks("Storage::log_bytes"));
        }
        for (slot, bytes) in &marks {
            let is_held = slot.number() <= 40 && (slot.number() > 10 || *bytes == 0);
            ensure!(is_held, "log_bytes counts {slot}, which is trimmed or not committed");
        }
        for (at, pair) in marks.windows(2).enumerate() {
            let least = if at + 2 == marks.len() { 0 } else { step };
            let ascends = pair[0].0 <= pair[1].0 && pair[0].1 + least <= pair[1].1;
            ensure!(ascends, "log_bytes returns {pair:?} for a step of {step}");
        }
    }

    if has_other {
        let marks = subject.storage().log_bytes(OTHER, 1);
        ensure!(marks.iter().all(|(_, bytes)| *bytes == 0), "an empty group has {marks:?}");
    }
    Ok(Checked::Yes)
}

pub(super) fn groups_to_trim(make_testbed: MakeTestbed<'_>) -> Outcome {
    let mut subject = Subject::with_groups(make_testbed)?;
    subject.commit(20)?;
    subject.retire(&[OTHER])?;
    let is_supported = !subject.storage().groups_to_trim(0).is_empty();

    for _ in 0..2 {
        let named = subject.storage().groups_to_trim(1 << 50);
        ensure!(named.is_empty(), "the log is below the limit, but {named:?} are to be trimmed");
        if !is_supported {
            return Ok(Checked::Lacks("Storage::groups_to_trim"));
        }

        let named = subject.storage().groups_to_trim(0);
        let ids = subject.ids();
        ensure!(ids.iter().all(|id| named.contains(id)), "size 0 names only {named:?} of {ids:?}");
        ensure!(ids.contains(&OTHER) || !named.contains(&OTHER), "the retired {OTHER} is named");
        subject.restart()?;
    }
    Ok(Checked::Yes)
}
