#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use paxos_core::ids::{ClientId, ClusterId, GroupId, LogClock, ReplicaId, RequestNumber};
use paxos_core::membership::Membership;
use paxos_core::snapshot::{EffectiveMembership, ImageHasher};
use paxos_core::value::{Batch, Command};

use super::file::{Writer, read};

use super::*;

fn meta_of(slot: u64, image: &[u8]) -> SnapshotMeta {
    let mut hasher = ImageHasher::new();
    hasher.update(image);

    let membership = Membership::voters_only([1, 2].map(ReplicaId::new)).unwrap();
    SnapshotMeta {
        group: GroupId::new(3),
        slot: Slot::new(slot),
        clock: LogClock::from_millis(9),
        governs: vec![EffectiveMembership { from: Slot::FIRST, membership }],
        bytes: image.len() as u64,
        digest: hasher.finish(),
    }
}

fn value(number: u64) -> Value {
    let client = ClientId::new(1);
    let request = RequestNumber::new(number);
    let command = Command::apply(client, request, Bytes::from(vec![7; number as usize]));
    Value::Batch(Batch::new(LogClock::from_millis(number), vec![command]))
}

fn origin() -> BackupOrigin {
    BackupOrigin {
        source: BackupSource::Stopped,
        cluster: ClusterId::new(0xC1 << 100 | 5),
        group: GroupId::new(3),
        replica: ReplicaId::new(2),
    }
}

/// A sink that records each call as text.
#[derive(Clone, Default)]
struct Recorder(Rc<RefCell<Vec<String>>>);

impl Sink for Recorder {
    fn snapshot_meta(&mut self, meta: &SnapshotMeta) -> Result<(), BackupError> {
        self.0.borrow_mut().push(format!("{} {}", meta.slot, meta.digest));
        Ok(())
    }
    fn image(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        self.0.borrow_mut().push(format!("{} bytes", bytes.len()));
        Ok(())
    }
    fn image_end(&mut self) -> Result<(), BackupError> {
        self.0.borrow_mut().push("end of image".to_owned());
        Ok(())
    }
    fn value(&mut self, slot: Slot, value: Value) -> Result<(), BackupError> {
        self.0.borrow_mut().push(format!("{slot} {value:?}"));
        Ok(())
    }
}

/// Writes a backup with an optional snapshot and `values` slots after it.
fn written(image: Option<&[u8]>, values: u64) -> (tempfile::TempDir, PathBuf, BackupInfo) {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("b");
    let mut writer = Writer::create(&path, origin(), None).unwrap();
    let mut last = 0;
    if let Some(image) = image {
        last = 40;
        writer.snapshot_meta(&meta_of(last, image)).unwrap();
        writer.image(image).unwrap();
        writer.image_end().unwrap();
    }

    for number in 1..=values {
        writer.value(Slot::new(last + number), value(number)).unwrap();
    }

    assert!(!path.exists(), "the file appears only when it is complete");
    let info = writer.finish().unwrap();
    (scratch, path, info)
}

fn reading(bytes: &[u8]) -> Result<BackupInfo, BackupError> {
    read(Path::new("b"), bytes, &mut Recorder::default())
}

#[test]
fn written_values_round_trip() {
    let image = vec![5; PIECE_BYTES * 2 + 17];
    for (image, values) in [(None, 0), (None, 3), (Some(&image[..]), 0), (Some(&image[..]), 2)] {
        let (_scratch, path, info) = written(image, values);
        let bytes = std::fs::read(&path).unwrap();
        let recorder = Recorder::default();
        assert_eq!(read(&path, bytes.as_slice(), &mut recorder.clone()).unwrap(), info);
        assert_eq!(info.file_bytes, bytes.len() as u64);

        let first = if image.is_some() { 41 } else { 1 };
        assert_eq!((info.origin, info.values), (origin(), values));
        assert_eq!(info.last, Slot::new(first + values - 1));

        let mut expected = Vec::new();
        if let Some(image) = image {
            expected.push(format!("{} {}", Slot::new(40), meta_of(40, image).digest));
            expected
                .extend(image.chunks(PIECE_BYTES).map(|piece| format!("{} bytes", piece.len())));
            expected.push("end of image".to_owned());
        }

        expected
            .extend((0..values).map(|n| format!("{} {:?}", Slot::new(first + n), value(n + 1))));
        assert_eq!(*recorder.0.borrow(), expected);
    }
}

#[test]
fn detects_bit_flips_truncation_and_trailing_data() {
    let (_scratch, path, _) = written(Some(&[9; 300]), 2);
    let good = std::fs::read(&path).unwrap();
    reading(&good).unwrap();

    for at in 0..good.len() {
        for bit in 0..8 {
            let mut bad = good.clone();
            bad[at] ^= 1 << bit;
            assert!(reading(&bad).is_err(), "bit {bit} of byte {at}");
        }
        assert!(reading(&good[..at]).is_err(), "cut at {at}");
        let zeroed: Vec<_> = good[..at].iter().copied().chain(vec![0; good.len() - at]).collect();
        assert!(zeroed == good || reading(&zeroed).is_err(), "zeros from {at} on");
    }

    let mut longer = good.clone();
    longer.push(0);
    let error = reading(&longer).unwrap_err().to_string();
    assert!(error.contains("data after the end marker"), "{error}");

    let error = reading(b"something else that is long enough to be the head of a file of ours!!!");
    assert!(error.unwrap_err().to_string().contains("is not a backup"));
    let mut later = good.clone();
    later[8] = 9;

    let error = reading(&later).unwrap_err();
    assert!(matches!(error, BackupError::Version { version: 9, .. }), "{error}");
}

/// Splits the part of a file after its header into pieces.
fn pieces(file: &[u8]) -> Vec<&[u8]> {
    let mut rest = &file[64..];
    let mut pieces = Vec::new();
    while !rest.is_empty() {
        let len = u32::from_le_bytes(rest[4..8].try_into().unwrap());
        let (piece, after) = rest.split_at(32 + len as usize);
        pieces.push(piece);
        rest = after;
    }
    pieces
}

/// Each piece is intact, but is in the wrong position or comes from another file.
#[test]
fn detects_missing_duplicated_and_swapped_pieces() {
    let (_scratch, path, _) = written(None, 3);
    let good = std::fs::read(&path).unwrap();
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("b");
    let mut writer = Writer::create(&path, origin(), None).unwrap();
    for slot in 1..=3 {
        writer.value(Slot::new(slot), value(slot + 1)).unwrap();
    }

    writer.finish().unwrap();
    let other = std::fs::read(&path).unwrap();
    let known = [pieces(&good), pieces(&other)].concat();
    assert_eq!(known.len(), 8, "three values and the end, twice");

    let in_order = |order: &[usize]| {
        let chosen = order.iter().flat_map(|at| known[*at]).copied();
        reading(&good[..64].iter().copied().chain(chosen).collect::<Vec<_>>())
    };
    in_order(&[0, 1, 2, 3]).unwrap();

    for order in [&[0, 1, 2][..], &[0, 2, 3], &[0, 1, 1, 2, 3], &[1, 0, 2, 3], &[3]] {
        assert!(in_order(order).is_err(), "{order:?}");
    }
    assert!(in_order(&[0, 5, 2, 3]).is_err(), "the second slot is that of the other file");

    // An image that does not match its metadata.
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("b");
    let mut writer = Writer::create(&path, origin(), None).unwrap();
    writer.snapshot_meta(&meta_of(40, &[1; 10])).unwrap();
    writer.image(&[2; 10]).unwrap();
    writer.image_end().unwrap();
    writer.finish().unwrap();

    let error = Backup::open(&path).unwrap_err().to_string();
    assert!(error.contains("does not match its digest"), "{error}");
}

/// An abandoned export keeps running, so a second export to the same path must not share its file.
#[test]
fn second_writer_to_the_same_path_is_refused() {
    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("b");
    let mut first = Writer::create(&path, origin(), None).unwrap();
    first.value(Slot::new(1), value(1)).unwrap();
    assert!(matches!(Writer::create(&path, origin(), None), Err(BackupError::Io { .. })));
    first.value(Slot::new(2), value(2)).unwrap();

    let info = first.finish().unwrap();
    assert_eq!(*Backup::open(&path).unwrap().info(), info);
}

#[test]
fn never_overwrites_a_file_or_publishes_an_unfinished_one() {
    let (scratch, path, _) = written(None, 1);
    let before = std::fs::read(&path).unwrap();
    assert!(matches!(Writer::create(&path, origin(), None), Err(BackupError::Exists { .. })));

    let other = scratch.path().join("other");
    let writer = Writer::create(&other, origin(), None).unwrap();
    std::fs::write(&other, "of somebody else").unwrap();
    assert!(matches!(writer.finish(), Err(BackupError::Exists { .. })));
    assert_eq!(std::fs::read(&other).unwrap(), b"of somebody else");
    drop(Writer::create(&scratch.path().join("third"), origin(), None).unwrap());

    let names = std::fs::read_dir(scratch.path()).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(names.count(), 2, "abandoned files are removed");
    assert_eq!(std::fs::read(&path).unwrap(), before);

    let missing = Writer::create(&scratch.path().join("no/such"), origin(), None);
    assert!(matches!(missing, Err(BackupError::Io { .. })));

    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt as _;
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "a backup holds all of the cluster's data");
    }
}
