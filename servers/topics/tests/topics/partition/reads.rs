//! Lookups by offset and by time, and reads of damaged files.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;

use paxos::StateMachine as _;
use topics::partition::Command;
use topics::records::Compression;

use super::{Fixture, expected, numbered};
use crate::batch::{Batch, values};

/// Timestamps rise on the whole, but not from one record to the next.
fn timestamp_of(offset: i64) -> i64 {
    offset * 2 + offset * 37 % 50
}

/// Returns 300 records in batches of three. Each segment has several index entries.
async fn indexed() -> Fixture {
    let mut fixture = Fixture::new(200_000);
    let batches = (0..300).step_by(3).map(|base| {
        let compression = if base % 5 == 0 { Compression::Lz4 } else { Compression::None };
        let add = |batch: Batch, offset| batch.record(timestamp_of(offset), [7; 2200]);
        (base..base + 3).fold(Batch::new().compression(compression), add).build()
    });

    fixture.append(batches).await;
    assert_eq!(fixture.segments().len(), 3);
    fixture.sync().await;
    fixture.restart()
}

#[tokio::test]
async fn every_offset_is_found_in_sealed_and_active_segments() {
    let fixture = indexed().await;
    for offset in 0..300 {
        let (batch, next_offset) = fixture.log().read(offset, 0, usize::MAX).unwrap();
        let base = offset - offset % 3;
        assert_eq!((values(&batch)[0].0, next_offset), (base, base + 3));
    }
}

#[tokio::test]
async fn time_lookups_are_exact_and_skip_deleted_records() {
    let mut fixture = indexed().await;
    for start in [0, 151] {
        fixture.apply(Command::DeleteBelow(start)).await;
        for time in (0..670).step_by(7) {
            let mut records = (start..300).map(|offset| (offset, timestamp_of(offset)));
            let first = records.find(|(_, timestamp)| *timestamp >= time);
            assert_eq!(fixture.log().find_timestamp(time).unwrap(), first, "{time}");
        }
    }
}

#[tokio::test]
async fn reads_return_whole_batches_within_their_limits() {
    let mut fixture = Fixture::new(1000);
    fixture.append((0..5).map(numbered)).await;
    let log = fixture.log();
    fixture.append((5..25).map(numbered)).await;

    for (limit, first_limit, end) in [(99, 0, 1), (99, 100, 2), (299, 0, 3), (9999, 0, 5)] {
        assert_eq!(values(&log.read(1, limit, first_limit).unwrap().0), expected(1..end));
    }
}

#[tokio::test]
async fn no_flipped_byte_reaches_a_consumer_or_an_image() {
    let mut fixture = Fixture::new(200);
    fixture.append((0..4).map(numbered)).await;

    for name in fixture.segments() {
        let file = File::options().write(true).open(fixture.path(&name)).unwrap();
        for (position, byte) in (0..).zip(fs::read(fixture.path(&name)).unwrap()) {
            for mask in [0x01, 0x80] {
                file.write_all_at(&[byte ^ mask], position).unwrap();
                assert_eq!(fixture.image().await.unwrap_err().kind(), ErrorKind::InvalidData);
                if position < 200 {
                    assert_eq!(fixture.read_all().unwrap_err().kind(), ErrorKind::InvalidData);
                }
                if let Ok((batch, _)) = fixture.log().read(1, 100, 0) {
                    assert!(batch.is_empty() || values(&batch) == expected(1..2));
                }
            }
            file.write_all_at(&[byte], position).unwrap();
        }
    }
    assert_eq!(fixture.read_all().unwrap(), expected(0..4));
}

#[tokio::test]
async fn damaged_index_is_reported() {
    let fixture = indexed().await;
    let path = fixture.path(&fixture.segments()[0]);
    let mut bytes = fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(path, bytes).unwrap();

    assert_eq!(fixture.read_all().unwrap_err().kind(), ErrorKind::InvalidData);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn open_files_stay_within_the_cache() {
    let mut fixture = Fixture::new(100);
    fixture.append((0..50).map(numbered)).await;
    assert_eq!(fixture.read_all().unwrap(), expected(0..50));

    let dir = fixture.dir.path().canonicalize().unwrap();
    let descriptors = fs::read_dir("/proc/self/fd").unwrap().flatten();
    let paths = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok());
    assert_eq!(paths.filter(|path| path.starts_with(&dir)).count(), 2);
}

#[tokio::test]
async fn read_in_the_gap_below_a_floor_gets_the_marker_and_then_every_later_record() {
    const FLOOR: i64 = 1 << 40;
    let mut fixture = Fixture::new(1000);
    fixture.append((0..3).map(numbered)).await;
    fixture.partition.raise_floor(FLOOR.cast_unsigned());
    assert_eq!(fixture.append([numbered(3)]).await, [Ok(FLOOR)]);
    fixture.sync().await;

    let mut copy = Fixture::new(1000);
    copy.restore(9, &fixture.image().await.unwrap()).await.unwrap();
    for replica in [fixture.restart(), copy, fixture] {
        let offsets: Vec<_> = replica.read_all().unwrap().iter().map(|record| record.0).collect();
        assert_eq!(offsets, [0, 1, 2, FLOOR - 1, FLOOR]);
        for lost in [3, 50, FLOOR - 1] {
            let (batches, next) = replica.log().read(lost, 1000, usize::MAX).unwrap();
            assert_eq!((values(&batches).len(), next), (2, FLOOR + 1));
        }
    }
}
