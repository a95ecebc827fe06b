//! Checks that snapshot images are complete or absent, whatever happens while they are written.

use super::Checked;
use super::contract::NO_SNAPSHOTS;
use super::harness::{GROUP, MakeTestbed, OpenStorage, format};
use crate::ids::{LogClock, Slot};
use crate::port::{SnapshotStore, StorageError};
use crate::snapshot::{EffectiveMembership, ImageHasher, SnapshotMeta};

pub(super) type Store = Box<dyn SnapshotStore>;

/// Returns test data in which no two words are equal.
pub(super) fn image(seed: u64, len: usize) -> Vec<u8> {
    let words =
        (0..len.div_ceil(8) as u64).map(|at| (seed << 40 | at).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    words.flat_map(u64::to_le_bytes).take(len).collect()
}

pub(super) fn meta(slot: u64, image: &[u8]) -> SnapshotMeta {
    let mut hasher = ImageHasher::new();
    hasher.update(image);
    SnapshotMeta {
        group: GROUP,
        slot: Slot::new(slot),
        clock: LogClock::from_millis(slot),
        governs: vec![EffectiveMembership {
            from: Slot::new(slot + 1),
            membership: format().membership,
        }],
        bytes: image.len() as u64,
        digest: hasher.finish(),
    }
}

pub(super) fn failed(what: &'static str) -> impl Fn(StorageError) -> String {
    move |error| format!("{what} failed: {error}")
}

fn make(store: &mut Store, slot: u64, bytes: &[u8]) -> Result<SnapshotMeta, String> {
    let mut writer = store.create(GROUP).map_err(failed("beginning an image"))?;
    for piece in bytes.chunks(1000) {
        writer.write(piece).map_err(failed("writing an image"))?;
    }

    let meta = meta(slot, bytes);
    if writer.image() != (meta.bytes, meta.digest) {
        return Err("a writer reports the wrong length or digest for its image".to_owned());
    }

    writer.finish(&meta).map_err(failed("finishing an image"))?;
    Ok(meta)
}

/// Reads an image in unaligned chunks.
pub(super) fn read(store: &mut Store, meta: &SnapshotMeta) -> Result<Option<Vec<u8>>, String> {
    let Some(mut reader) = store.open(meta).map_err(failed("opening an image"))? else {
        return Ok(None);
    };

    let step = 777 + meta.bytes as usize / 5;
    let mut bytes = Vec::new();
    loop {
        let piece = reader.read_at(bytes.len() as u64, step).map_err(failed("reading an image"))?;
        let due = step.min(meta.bytes as usize - bytes.len());
        if piece.len() != due {
            return Err(format!("read_at returned {} bytes, expected {due}", piece.len()));
        }
        if piece.is_empty() {
            return Ok(Some(bytes));
        }
        bytes.extend_from_slice(&piece);
    }
}

fn listed(store: &mut Store, due: &[&SnapshotMeta], when: &str) -> Result<(), String> {
    let found = store.list(GROUP).map_err(failed("listing images"))?;
    if found.iter().eq(due.iter().copied()) {
        return Ok(());
    }

    let slots = |metas: &mut dyn Iterator<Item = &SnapshotMeta>| {
        metas.map(|meta| meta.slot.number().to_string()).collect::<Vec<_>>().join(", ")
    };
    let found = slots(&mut found.iter());
    let due = slots(&mut due.iter().copied());
    Err(format!("{when}, the snapshots of slots [{found}] are listed, expected [{due}]"))
}

pub(super) fn snapshots(make_testbed: MakeTestbed<'_>) -> Result<Checked, String> {
    for seed in 0..8 {
        let mut testbed = make_testbed();
        let mut opened = OpenStorage::begin(&mut *testbed)?;
        let Some(mut store) = opened.storage.snapshots() else { return Ok(NO_SNAPSHOTS) };
        let first = image(1, 10_000);
        let second = image(2, 70_001);
        let older = make(&mut store, 10, &first)?;
        let newer = make(&mut store, 20, &second)?;
        listed(&mut store, &[&older, &newer], "after two were made")?;
        reject(&mut store)?;
        listed(&mut store, &[&older, &newer], "after one that was refused")?;
        // Interrupt one local and one incoming image.
        let mut own = store.create(GROUP).map_err(failed("beginning an image"))?;
        own.write(&first[..5000]).map_err(failed("writing an image"))?;
        let third = image(3, 300_000);
        let newest = meta(30, &third);
        let mut theirs = store.receive(&newest).map_err(failed("receiving an image"))?;
        theirs.write(&third[..200_000]).map_err(failed("writing an image"))?;
        testbed.crash(seed);
        drop((own, theirs, store, opened));

        let mut opened = OpenStorage::begin(&mut *testbed)?;
        if opened.recovered.snapshot.as_ref() != Some(&newer) {
            let told = opened.recovered.snapshot.map(|meta| meta.slot);
            return Err(format!(
                "recovery reports that the newest snapshot is {told:?}, expected slot 20"
            ));
        }
        let mut store =
            opened.storage.snapshots().ok_or("no snapshot store after the first restart")?;
        listed(&mut store, &[&older, &newer], "after a power failure")?;
        for (meta, bytes) in [(&older, &first), (&newer, &second)] {
            if read(&mut store, meta)?.as_ref() != Some(bytes) {
                return Err(format!("the image of {} is missing or wrong", meta.slot));
            }
        }
        let mut theirs = store.receive(&newest).map_err(failed("receiving an image"))?;
        let held = theirs.held() as usize;
        if held > 200_000 {
            return Err(format!(
                "a partial image holds {held} bytes, but only 200000 were received"
            ));
        }
        theirs.write(&third[held..]).map_err(failed("writing an image"))?;
        theirs.finish(&newest).map_err(failed("finishing an image received across a restart"))?;
        store.remove_below(GROUP, Slot::MAX).map_err(failed("removing images"))?;
        listed(&mut store, &[&newest], "after all but the newest were removed")?;
        testbed.crash(seed + 1);
        drop((store, opened));
        let mut opened = OpenStorage::begin(&mut *testbed)?;
        let mut store =
            opened.storage.snapshots().ok_or("no snapshot store after the second restart")?;
        if read(&mut store, &newest)?.as_ref() != Some(&third) {
            return Err("an image received across a restart is missing or wrong".to_owned());
        }
    }
    Ok(Checked::Yes)
}

/// Checks that an image which does not match its metadata is rejected.
fn reject(store: &mut Store) -> Result<(), String> {
    let mut writer = store.create(GROUP).map_err(failed("beginning an image"))?;
    writer.write(&image(4, 500)).map_err(failed("writing an image"))?;
    match writer.finish(&meta(25, &image(5, 500))) {
        Err(_) => Ok(()),
        Ok(()) => Err("an image with the wrong digest became a snapshot".to_owned()),
    }
}
