//! Partitions: the state machine on real files, and the handlers in real brokers.

mod handlers;
mod producers;
mod reads;
mod recovery;
mod repair;
mod retention;
mod sizes;

use std::path::PathBuf;
use std::{fs, io};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use paxos::types::cluster::{LogClock, Slot};
use paxos::types::codec::{CommandCodec, Encoded};
use paxos::types::machine::{SnapshotError, SnapshotStream};
use paxos::{StateDir, StateMachine};
use tempfile::TempDir;
use topics::kafka::ErrorCode;
use topics::partition::{Append, Codec, Command, Disk, Expiry, Log, Partition, Reply, Rolling};
use topics::timeline::Timeline;

use crate::batch::{Batch, values};

struct Fixture {
    partition: Partition,
    dir: TempDir,
    rolling: Rolling,
    timeline: Timeline,
    clock: u64,
}

impl Fixture {
    fn new(segment_bytes: u64) -> Self {
        let rolling = Rolling { bytes: segment_bytes, ms: u64::MAX };
        Self::open(TempDir::new().unwrap(), rolling).unwrap()
    }

    fn open(dir: TempDir, rolling: Rolling) -> io::Result<Self> {
        let partition = Partition::open(&StateDir::unmanaged(dir.path()), Disk::new(2))?;
        Ok(Self { partition, dir, rolling, timeline: Timeline { cluster: 1, group: 2 }, clock: 0 })
    }

    /// Opens a copy of the files as they are now. `alter` may change each one, or drop it.
    fn crash(&self, mut alter: impl FnMut(&str, Vec<u8>) -> Option<Vec<u8>>) -> io::Result<Self> {
        let dir = TempDir::new().unwrap();
        for name in self.files() {
            if let Some(bytes) = alter(&name, fs::read(self.path(&name)).unwrap()) {
                fs::write(dir.path().join(name), bytes).unwrap();
            }
        }
        Self::open(dir, self.rolling)
    }

    fn restart(&self) -> Self {
        self.crash(|_, bytes| Some(bytes)).unwrap()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn files(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.dir).unwrap().map(Result::unwrap);
        let mut names: Vec<_> =
            entries.map(|entry| entry.file_name().into_string().unwrap()).collect();
        names.retain(|name| !name.starts_with("paxos-"));
        names.sort();
        names
    }

    fn segments(&self) -> Vec<String> {
        self.files().into_iter().filter(|name| !name.starts_with("manifest")).collect()
    }

    fn log(&self) -> Log {
        self.partition.watch().borrow().log.clone()
    }

    async fn apply(&mut self, command: Command) -> Reply {
        let command = Codec.decode(Encoded::new(&Codec.encode(&command).unwrap())).unwrap();
        let slot = self.partition.applied().next();
        let clock = LogClock::from_millis(self.clock);
        self.partition
            .apply(paxos::types::machine::Batch { slot, clock, commands: vec![command] })
            .await
            .remove(0)
    }

    fn command(&self, batches: impl IntoIterator<Item = Bytes>) -> Append {
        Append {
            end_offset: self.log().bounds.end_offset,
            timeline: self.timeline,
            rolling: self.rolling,
            inherited_producers_below: 0,
            batches: batches.into_iter().collect(),
        }
    }

    async fn append(
        &mut self,
        batches: impl IntoIterator<Item = Bytes>,
    ) -> Vec<Result<i64, ErrorCode>> {
        let reply = self.apply(Command::Append(self.command(batches))).await;
        let Reply::Appended(outcomes) = reply else { panic!("{reply:?}") };
        outcomes
    }

    async fn expire(&mut self, expiry: Expiry) -> i64 {
        self.apply(Command::Expire(self.timeline, expiry)).await;
        self.log().bounds.start_offset
    }

    async fn sync(&mut self) {
        self.partition.sync_state(self.partition.applied()).unwrap().await.unwrap();
    }

    async fn image(&self) -> io::Result<Vec<u8>> {
        collect(self.partition.snapshot().await.unwrap()).await
    }

    async fn restore(&mut self, slot: u64, image: &[u8]) -> Result<(), SnapshotError> {
        let chunks: Vec<_> = image.chunks(7).map(Bytes::copy_from_slice).collect();
        self.partition.restore(Slot::new(slot), stream::iter(chunks).map(Ok).boxed()).await
    }

    fn read_all(&self) -> io::Result<Vec<(i64, Vec<u8>)>> {
        let log = self.log();
        let mut offset = log.bounds.start_offset;
        let mut records = Vec::new();
        while offset < log.bounds.end_offset {
            let (batches, next_offset) = log.read(offset, 1000, usize::MAX)?;
            assert!(next_offset > offset);
            records.extend(values(&batches));
            offset = next_offset;
        }
        Ok(records)
    }
}

async fn collect(image: SnapshotStream) -> io::Result<Vec<u8>> {
    Ok(image.try_collect::<Vec<_>>().await?.concat())
}

/// Returns a batch of 100 bytes: one record, with `number` as its value and sequence number.
fn numbered(number: i32) -> Bytes {
    Batch::new().producer(1, 0, number).record(-1, format!("{number:032}")).build()
}

/// Returns what a consumer reads if each [`numbered`] batch is at its own offset.
fn expected(offsets: std::ops::Range<i64>) -> Vec<(i64, Vec<u8>)> {
    offsets.map(|offset| (offset, format!("{offset:032}").into_bytes())).collect()
}
