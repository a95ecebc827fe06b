//! Checks each method of the snapshot store and of its writers and readers.

use super::contract::NO_SNAPSHOTS;
use super::harness::{GROUP, MakeTestbed};
use super::images::failed;
use super::model::{Image, OTHERS, Subject, ensure};
use super::{Checked, Outcome};
use crate::ids::Slot;
use crate::port::{NOTE_BYTES_MAX, SnapshotWriter, StorageError};
use crate::snapshot::SnapshotMeta;

/// Runs a case on two groups if possible, and then checks that their logs still work.
fn with_store(make_testbed: MakeTestbed<'_>, case: fn(&mut Subject) -> Outcome) -> Outcome {
    let mut subject = Subject::new(make_testbed)?;
    if !subject.has_snapshots() {
        return Ok(NO_SNAPSHOTS);
    }
    subject.create(&OTHERS[..1])?;

    let checked = case(&mut subject)?;
    subject.restart()?;
    subject.commit(1)?;
    Ok(checked)
}

fn write_half(
    mut writer: Box<dyn SnapshotWriter>,
    image: &Image,
) -> Result<Box<dyn SnapshotWriter>, String> {
    writer.write(&image.bytes[..image.bytes.len() / 2]).map_err(failed("writing an image"))?;
    Ok(writer)
}

fn expect_mismatch(result: &Result<(), StorageError>, what: &str) -> Result<(), String> {
    let is_right = matches!(result, Err(StorageError::Mismatch { .. }));
    ensure!(is_right, "{what} gave {result:?}, expected Mismatch");
    Ok(())
}

fn expect_corrupt(result: &Result<(), StorageError>, what: &str) -> Result<(), String> {
    let is_right = matches!(result, Err(StorageError::Corrupt { .. }));
    ensure!(is_right, "{what} gave {result:?}, expected Corrupt");
    Ok(())
}

pub(super) fn listing(make_testbed: MakeTestbed<'_>) -> Outcome {
    with_store(make_testbed, |subject| {
        // The order of these slots differs as text, and as little-endian bytes.
        for (slot, len) in [(9, 50), (256, 5000), (1 << 32, 60), (256, 70), (10, 80)] {
            for group in subject.ids() {
                subject.snapshot(&Image::new(group, slot, len))?;
            }
            subject.check()?;
        }

        let replaced = subject.store(GROUP)?.open(&Image::new(GROUP, 256, 5000).meta);
        ensure!(!matches!(replaced, Ok(Some(_))), "a replaced snapshot can still be opened");
        Ok(Checked::Yes)
    })
}

pub(super) fn removal(make_testbed: MakeTestbed<'_>) -> Outcome {
    with_store(make_testbed, |subject| {
        subject.remove_below(GROUP, Slot::MAX)?;
        let oldest = Image::new(GROUP, 5, (1 << 20) + 9);
        subject.snapshot(&oldest)?;
        for group in subject.ids() {
            for slot in [10, 20, 30] {
                subject.snapshot(&Image::new(group, slot, 100))?;
            }
        }

        let reader =
            subject.store(GROUP)?.open(&oldest.meta).map_err(failed("opening an image"))?;
        let mut reader = reader.ok_or("a finished snapshot cannot be opened")?;
        for slot in [20, 31] {
            subject.remove_below(GROUP, Slot::new(slot))?;
            subject.check()?;
        }
        let removed = subject.store(GROUP)?.open(&oldest.meta);
        ensure!(matches!(removed, Ok(None)), "open does not return None for a removed snapshot");

        subject.snapshot(&Image::new(GROUP, 40, 100))?;
        let read = reader.read_at(0, oldest.bytes.len());
        ensure!(read.is_ok_and(|read| read == oldest.bytes), "an open reader lost its image");
        Ok(Checked::Yes)
    })
}

pub(super) fn writers(make_testbed: MakeTestbed<'_>) -> Outcome {
    with_store(make_testbed, |subject| {
        let mut writers = Vec::new();
        for group in subject.ids() {
            for (slot, is_local) in [(10, true), (20, false)] {
                let mut begin = |image: &Image| {
                    if is_local { subject.begin(group) } else { subject.receive(image) }
                };
                let earlier = Image::new(group, slot - 1, 9000);
                let mut complete = begin(&earlier)?;
                complete.write(&earlier.bytes).map_err(failed("writing an image"))?;
                let second = Image::new(group, slot - 2, 9000);
                let mut empty = begin(&second)?;
                let image = Image::new(group, slot, 6000);
                writers.push((write_half(begin(&image)?, &image)?, image));

                expect_mismatch(&complete.finish(&earlier.meta), "finishing a replaced writer")?;
                // A writer that buffers may notice only when it finishes.
                let written = empty.write(&second.bytes).and_then(|()| empty.finish(&second.meta));
                expect_mismatch(&written, "using a replaced writer")?;
            }
        }

        subject.commit(1)?;
        subject.remove_below(GROUP, Slot::FIRST)?;
        subject.check()?;
        for (writer, image) in writers {
            subject.finish(writer, &image)?;
        }
        drop(write_half(subject.begin(GROUP)?, &Image::new(GROUP, 30, 100))?);
        subject.begin(GROUP)?;
        Ok(Checked::Yes)
    })
}

pub(super) fn errors(make_testbed: MakeTestbed<'_>) -> Outcome {
    with_store(make_testbed, |subject| {
        subject.snapshot(&Image::new(GROUP, 10, 100))?;
        let finish = |mut writer: Box<dyn SnapshotWriter>, bytes: &[u8], meta: &SnapshotMeta| {
            writer.write(bytes).and_then(|()| writer.finish(meta))
        };

        let Image { meta, bytes, .. } = Image::new(GROUP, 10, 500);
        expect_corrupt(&finish(subject.begin(GROUP)?, &[0; 500], &meta), "a wrong digest")?;
        let longer = SnapshotMeta { bytes: 501, ..meta.clone() };
        expect_corrupt(&finish(subject.begin(GROUP)?, &bytes, &longer), "a wrong length")?;
        let invalid = SnapshotMeta { governs: Vec::new(), ..meta };
        expect_mismatch(&finish(subject.begin(GROUP)?, &bytes, &invalid), "invalid metadata")?;

        let image = Image::new(GROUP, 20, 9000);
        let mut afresh = || {
            let writer = subject.receive(&image)?;
            ensure!(writer.held() == 0, "a refused image was kept, and is resumed");
            Ok(writer)
        };
        expect_corrupt(&finish(afresh()?, &[0; 9000], &image.meta), "a wrong download")?;
        expect_corrupt(&finish(afresh()?, &image.bytes[..8999], &image.meta), "a short download")?;
        let excess = write_half(afresh()?, &image)?.write(&[0; 4501]);
        expect_corrupt(&excess, "writing more than was offered")?;
        let other = SnapshotMeta { slot: Slot::new(21), ..image.meta.clone() };
        expect_mismatch(&finish(afresh()?, &image.bytes, &other), "another image's metadata")?;

        subject.commit(1)?;
        subject.check()?;
        subject.download(&image)?;
        Ok(Checked::Yes)
    })
}

pub(super) fn resumption(make_testbed: MakeTestbed<'_>) -> Outcome {
    with_store(make_testbed, |subject| {
        let image = Image::new(GROUP, 10, 600_002);
        let mut twin = Image::new(GROUP, 11, 600_002);
        twin.meta = SnapshotMeta { digest: twin.meta.digest, ..image.meta.clone() };
        for image in [&image, &twin, &image] {
            let writer = subject.receive(image)?;
            ensure!(writer.held() == 0, "a download keeps bytes from before another one began");
            write_half(writer, image)?;
        }
        subject.download(&image)?;

        let image = Image::new(GROUP, 20, 600_002);
        write_half(subject.receive(&image)?, &image)?;
        subject.stop();
        subject.resume()?;
        let writer = subject.receive(&image)?;
        let held = writer.held();
        subject.finish(writer, &image)?;
        Ok(if held > 0 { Checked::Yes } else { Checked::Lacks("a store that keeps 300 kB of it") })
    })
}

pub(super) fn unfinished(make_testbed: MakeTestbed<'_>) -> Outcome {
    with_store(make_testbed, |subject| {
        let named = |subject: &mut Subject, group| {
            subject.store(group)?.unfinished(group).map_err(failed("unfinished"))
        };
        for (slot, finished) in [(10, 10), (20, 21)] {
            let image = Image::new(GROUP, slot, 20_000);
            write_half(subject.receive(&image)?, &image)?;
            if named(subject, GROUP)?.is_none() {
                return Ok(Checked::Lacks("SnapshotStore::unfinished"));
            }

            subject.snapshot(&Image::new(GROUP, slot - 1, 10))?;
            for group in subject.ids() {
                let due = (group == GROUP).then(|| image.meta.clone());
                ensure!(named(subject, group)? == due, "unfinished is wrong for {group}");
            }
            subject.snapshot(&Image::new(GROUP, finished, 10))?;
            ensure!(named(subject, GROUP)?.is_none(), "an obsolete download is still named");
        }

        let image = Image::new(GROUP, 30, 20_000);
        write_half(subject.receive(&image)?, &image)?;
        subject.restart()?;
        let is_named = named(subject, GROUP)?.as_ref() == Some(&image.meta);
        ensure!(is_named || subject.receive(&image)?.held() == 0, "a restart hides a download");
        subject.download(&image)?;
        ensure!(named(subject, GROUP)?.is_none(), "a finished download is still named");
        Ok(Checked::Yes)
    })
}

pub(super) fn notes(make_testbed: MakeTestbed<'_>) -> Outcome {
    with_store(make_testbed, |subject| {
        for len in [100, NOTE_BYTES_MAX, 1] {
            for group in subject.ids() {
                if !subject.save_note(group, len)? {
                    return Ok(Checked::Lacks("SnapshotStore::save_note and load_note"));
                }
            }
            subject.restart()?;
        }

        subject.snapshot(&Image::new(GROUP, 10, 10))?;
        subject.remove_below(GROUP, Slot::MAX)?;
        Ok(Checked::Yes)
    })
}

pub(super) fn shallow(make_testbed: MakeTestbed<'_>) -> Outcome {
    with_store(make_testbed, |subject| {
        for group in subject.ids() {
            subject.snapshot(&Image::new(group, 5, 100))?;
            subject.snapshot(&Image::new(group, 10, 100))?;
            if !subject.save_shallow(Image::new(group, 10, 50))? {
                return Ok(Checked::Lacks("SnapshotStore::supports_shallow"));
            }
        }
        subject.restart()?;

        let image = Image::new(GROUP, 20, 9000);
        let writer = write_half(subject.begin(GROUP)?, &image)?;
        subject.save_shallow(Image::new(GROUP, 20, 70_000))?;
        subject.check()?;
        subject.finish(writer, &image)?;
        subject.check()?;

        subject.save_shallow(Image::new(GROUP, 30, 50))?;
        subject.remove_below(GROUP, Slot::MAX)?;
        subject.restart()?;
        subject.snapshot(&Image::new(GROUP, 40, 100))?;
        subject.remove_below(GROUP, Slot::MAX)?;
        Ok(Checked::Yes)
    })
}

pub(super) fn reads(make_testbed: MakeTestbed<'_>) -> Outcome {
    with_store(make_testbed, |subject| {
        for (slot, len) in (1..).zip([0, 1, 1 << 16, 1 << 20, (9 << 20) + 1]) {
            let image = Image::new(GROUP, slot, len);
            subject.download(&image)?;
            let reader = subject.store(GROUP)?.open(&image.meta).map_err(failed("open"))?;
            let mut reader = reader.ok_or("a finished snapshot cannot be opened")?;
            for (offset, count) in [(len / 2, 70_000), (0, 1), (len, 10), (len / 3, 1 << 20)] {
                let read = reader.read_at(offset as u64, count).map_err(failed("read_at"))?;
                let due = &image.bytes[offset..len.min(offset + count)];
                ensure!(read == due, "read_at({offset}, {count}) is wrong in {len} bytes");
            }
        }
        Ok(Checked::Yes)
    })
}
