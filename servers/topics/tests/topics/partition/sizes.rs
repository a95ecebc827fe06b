//! Batches whose sizes lie close to those at which a partition acts differently, against a model.

use std::fs;

use bytes::Bytes;
use paxos::StateMachine;
use paxos::types::cluster::Slot;
use testkit::Rng;
use topics::partition::{BATCH_BYTES_MAX, Command};
use topics::records::{self, HEADER_BYTES};

use super::Fixture;
use super::repair::{alter, contents, image_for, overwrite, repair, scrub};
use crate::batch::Batch;

const INDEX_INTERVAL: usize = 32 << 10;
const INDEX_ENTRY_BYTES: usize = 28;
/// The most that a step of the scrub or of a repair reads, and that a chunk of an image holds.
const STEP_BYTES: usize = 512 << 10;
const CHUNK_BYTES: usize = 1 << 20;
/// A copy is written, and made durable, in parts of this size.
const WRITE_BACK_BYTES: usize = 8 << 20;

/// Returns a batch with these timestamps. Its size is `size`, or the closest that is possible.
fn sized(size: usize, timestamps: &[i64]) -> Bytes {
    let (last, others) = timestamps.split_last().unwrap();
    let start = others.iter().fold(Batch::new(), |batch, timestamp| batch.record(*timestamp, ""));
    let with_value = |length| start.clone().record(*last, vec![last.unsigned_abs() as u8; length]);

    let mut length = size;
    for _ in 0..2 {
        length = (length + size).saturating_sub(HEADER_BYTES + with_value(length).records.len());
    }
    with_value(length).build()
}

struct StoredBatch {
    offsets: std::ops::Range<i64>,
    segment: usize,
    bytes: Vec<u8>,
}

/// A partition, and what it must hold.
struct Subject {
    fixture: Fixture,
    rng: Rng,
    batches: Vec<StoredBatch>,
    /// By offset.
    timestamps: Vec<i64>,
    start_offset: i64,
    /// The size of the last segment, and the position of its last batch that has an index entry.
    segment_bytes: usize,
    indexed_at: usize,
}

impl Subject {
    fn new(seed: u64, segment_bytes_max: usize) -> Self {
        Self {
            fixture: Fixture::new(segment_bytes_max as u64),
            rng: Rng::new(seed, 0),
            batches: Vec::new(),
            timestamps: Vec::new(),
            start_offset: 0,
            segment_bytes: 0,
            indexed_at: 0,
        }
    }

    fn near(&mut self, size: usize) -> usize {
        (size + self.rng.below(5) as usize).saturating_sub(2)
    }

    /// Returns a size with which the next batch ends near an index entry or the segment's limit.
    fn draw_size(&mut self) -> usize {
        let to_entry = (self.indexed_at + INDEX_INTERVAL).saturating_sub(self.segment_bytes);
        let to_limit = (self.fixture.rolling.bytes as usize).saturating_sub(self.segment_bytes);
        let before_entry = to_entry.saturating_sub(HEADER_BYTES);
        let size = self.rng.pick(&[0, 0, 200, before_entry, to_entry, to_entry, to_limit]);
        self.near(size)
    }

    /// Adds a batch to the model, and returns it as a producer sends it.
    fn model_batch(&mut self, size: usize) -> Bytes {
        let base_offset = i64::try_from(self.timestamps.len()).unwrap();
        let timestamps: Vec<_> = (0..=self.rng.below(3))
            .map(|_| base_offset + self.rng.below(9).cast_signed())
            .collect();
        let batch = sized(size, &timestamps);

        let mut segment = self.batches.last().map_or(0, |last| last.segment);
        if (self.segment_bytes + batch.len()) as u64 > self.fixture.rolling.bytes {
            segment += 1;
            self.segment_bytes = 0;
            self.indexed_at = 0;
        }
        if self.segment_bytes >= self.indexed_at + INDEX_INTERVAL {
            self.indexed_at = self.segment_bytes;
        }
        self.segment_bytes += batch.len();

        let mut bytes = batch.to_vec();
        records::set_base_offset(&mut bytes, base_offset);
        self.timestamps.extend(timestamps);
        let offsets = base_offset..i64::try_from(self.timestamps.len()).unwrap();
        self.batches.push(StoredBatch { offsets, segment, bytes });
        batch
    }

    async fn append(&mut self, sizes: impl IntoIterator<Item = usize>) -> Vec<Bytes> {
        let batches: Vec<_> = sizes.into_iter().map(|size| self.model_batch(size)).collect();
        self.fixture.append(batches.clone()).await;
        batches
    }

    /// Reads from the batch with this number, with a limit close to the end of it or of the next.
    fn check_read(&mut self, number: usize, case: &str) {
        let count = 1 + self.rng.below(2) as usize;
        let size = self.batches[number..].iter().take(count).map(|batch| batch.bytes.len()).sum();
        let bytes_max = self.near(size);

        let first = &self.batches[number];
        let mut expected = (first.bytes.clone(), first.offsets.end);
        for batch in &self.batches[number + 1..] {
            if batch.segment != first.segment || expected.0.len() + batch.bytes.len() > bytes_max {
                break;
            }
            expected.0.extend(&batch.bytes);
            expected.1 = batch.offsets.end;
        }

        for offset in first.offsets.clone().filter(|offset| *offset >= self.start_offset) {
            let found = self.fixture.log().read(offset, bytes_max, usize::MAX).expect(case);
            assert!(found == expected, "{case}: {bytes_max} bytes at offset {offset}");
        }
    }

    fn check(&mut self, case: &str) {
        for number in 0..self.batches.len() {
            self.check_read(number, case);

            let timestamp =
                self.timestamps[self.batches[number].offsets.start.unsigned_abs() as usize];
            let mut records = (0..).zip(self.timestamps.iter().copied());
            let first =
                records.find(|record| record.0 >= self.start_offset && record.1 >= timestamp);
            assert_eq!(self.fixture.log().find_timestamp(timestamp).unwrap(), first, "{case}");
        }
    }

    /// Completes `follower`, which holds a prefix, from an image. Then flips a bit of it, which the
    /// scrub must find and a repair must undo.
    async fn check_copy_and_repair(&mut self, mut follower: Fixture, case: &str) {
        let image = image_for(&self.fixture, &follower).await;
        overwrite(&mut follower, &image).await.expect(case);
        let intact = contents(&follower);
        assert!(segment_files(&follower) == segment_files(&self.fixture), "{case}");

        let files = follower.partition.files().unwrap();
        assert_eq!(scrub(&*files), 0, "{case}");
        let names = follower.segments();
        let name = &names[self.rng.below(names.len() as u64) as usize];
        let position = self.rng.below(fs::metadata(follower.path(name)).unwrap().len()) as usize;
        alter(&follower, name, |bytes| bytes[position] ^= 1);
        assert_eq!(scrub(&*files), 1, "{case}");

        let source = self.fixture.partition.files().unwrap();
        assert!(repair(&*files, |request| source.serve(request)), "{case}");
        assert!(contents(&follower) == intact, "{case}");
    }
}

fn segment_files(fixture: &Fixture) -> Vec<Vec<u8>> {
    fixture.segments().iter().map(|name| fs::read(fixture.path(name)).unwrap()).collect()
}

#[tokio::test]
async fn batches_may_end_anywhere_near_an_index_entry_or_the_limit_of_a_segment() {
    for seed in 0..24 {
        let case = format!("seed {seed}");
        let segment_bytes_max = [1, 2, 5][seed as usize % 3] * INDEX_INTERVAL;
        let mut subject = Subject::new(seed, segment_bytes_max);
        let mut follower = Fixture::new(segment_bytes_max as u64);

        let commands_followed = subject.rng.below(12);
        for command in 0..12 {
            let mut batches = Vec::new();
            for _ in 0..=subject.rng.below(3) {
                let size = subject.draw_size();
                batches.push(subject.model_batch(size));
            }
            if command < commands_followed {
                follower.append(batches.clone()).await;
            }
            subject.fixture.append(batches).await;
        }
        subject.check(&case);

        subject.start_offset = subject.rng.below(subject.timestamps.len() as u64).cast_signed();
        subject.fixture.apply(Command::DeleteBelow(subject.start_offset)).await;
        subject.fixture.sync().await;
        subject.fixture = subject.fixture.restart();
        subject.check(&case);
        subject.check_copy_and_repair(follower, &case).await;
    }
}

#[tokio::test]
async fn batches_may_be_as_long_as_a_step_a_chunk_or_a_command() {
    for (seed, threshold) in (0..).zip([STEP_BYTES, CHUNK_BYTES, BATCH_BYTES_MAX - 1]) {
        let case = format!("threshold {threshold}");
        let mut subject = Subject::new(seed, 2 * threshold);
        let mut follower = Fixture::new(2 * threshold as u64);

        follower.append(subject.append([threshold - 1]).await).await;
        subject.append([threshold + 1, 100, threshold]).await;
        subject.check(&case);
        subject.check_copy_and_repair(follower, &case).await;
    }
}

/// A batch takes two of the 1,024 buffers that one write may have.
#[tokio::test]
async fn command_may_have_more_batches_than_one_write_takes() {
    for count in [511, 512, 513] {
        let mut subject = Subject::new(count as u64, CHUNK_BYTES);
        subject.append(vec![0; count]).await;

        let expected: Vec<_> = subject.batches.iter().map(|batch| &batch.bytes[..]).collect();
        assert!(segment_files(&subject.fixture) == [expected.concat()], "{count} batches");
    }
}

#[tokio::test]
async fn interrupted_copy_continues_from_within_a_batch_or_an_index() {
    // The part that was written ends in the last batch, before the index, or in its second entry.
    let written_index_bytes = INDEX_ENTRY_BYTES + 1;
    for size in [WRITE_BACK_BYTES + 1, WRITE_BACK_BYTES, WRITE_BACK_BYTES - written_index_bytes] {
        let mut subject = Subject::new(0, size);
        subject.append([CHUNK_BYTES; 7]).await;
        subject.append([size - 7 * CHUNK_BYTES, 100]).await;

        let mut follower = Fixture::new(size as u64);
        let whole = image_for(&subject.fixture, &follower).await;
        overwrite(&mut follower, &whole[..whole.len() - 101]).await.unwrap_err();
        follower.partition.sync_state(Slot::new(1)).unwrap().await.unwrap();

        let mut follower = follower.restart();
        let rest = image_for(&subject.fixture, &follower).await;
        assert!(rest.len() < 1000, "{size}: {} bytes are sent again", rest.len());
        overwrite(&mut follower, &rest).await.unwrap();
        assert!(segment_files(&follower) == segment_files(&subject.fixture), "{size}");
    }
}
