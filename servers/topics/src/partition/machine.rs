//! The state machine of a partition. docs/storage.md has the safety argument.
//!
//! # Invariants
//!
//! - Records are published to readers after they are written, and before their producer's reply.
//! - Checkpoints run one at a time, in order. After one has failed, all later ones fail.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures::future::{self, BoxFuture, Shared};
use futures::{FutureExt, TryFutureExt};
use parking_lot::Mutex;
use paxos::types::cluster::Slot;
use paxos::types::machine::{Batch, SnapshotError, SnapshotStream, StateDigest, StateFiles};
use paxos::{StateDir, StateMachine, async_trait};
use tokio::sync::watch;

use super::command::{Append, Command, Reply};
use super::disk::Disk;
use super::expiry::Expiry;
use super::files::Directory;
use super::holdings::Holdings;
use super::log::Log;
use super::manifest::{self, Manifest, State};
use super::producers::Producers;
use super::repair::Files;
use super::segment::Segment;
use super::{WRITE_BACK_BYTES, image};
use crate::records::Header;
use crate::timeline::{Timeline, Timelines};

/// What a replica has applied, for tasks other than its apply task.
#[derive(Clone, Debug)]
pub struct View {
    /// The records.
    pub log: Log,
    pub(super) timelines: Timelines,
    producers: Arc<Mutex<Producers>>,
    /// The greatest log time so far, and the moment at which this replica learned it.
    clock: u64,
    clock_seen_at: Instant,
}

impl View {
    fn new(log: Log, timelines: Timelines, producers: Producers, clock: u64) -> Self {
        let producers = Arc::new(Mutex::new(producers));
        Self { log, timelines, producers, clock, clock_seen_at: Instant::now() }
    }

    /// Returns whether [`Command::Expire`] would delete anything now, if log time is at least
    /// `clock_min`.
    pub fn is_due(&self, expiry: &Expiry, clock_min: u64) -> bool {
        let elapsed = self.clock_seen_at.elapsed().as_millis() as u64;
        let clock = clock_min.max(self.clock.saturating_add(elapsed));
        self.log.retained_from(expiry, clock) > self.log.bounds.start_offset
            || self.producers.lock().has_expired(expiry, clock)
    }
}

/// One replica's copy of a partition, in a directory of its own.
#[derive(Debug)]
pub struct Partition {
    view: View,
    view_tx: watch::Sender<View>,
    /// A hash of the offset and checksum of every batch that was ever appended.
    records_hash: u128,
    applied: Slot,
    /// Deleted segments that the last checkpoint may still list.
    deleted: Vec<Segment>,
    /// The last checkpoint, which may be running, with its slot and the bytes appended before it.
    checkpoint: Shared<BoxFuture<'static, Result<(), Arc<io::Error>>>>,
    checkpoint_slot: Slot,
    checkpoint_bytes: u64,
}

impl Partition {
    /// Opens the partition in an existing directory, as of its last checkpoint. Blocks.
    ///
    /// A damaged manifest gives [`io::ErrorKind::InvalidData`]. Missing or short segments are repaired
    /// later.
    pub fn open(dir: &StateDir, disk: Arc<Disk>) -> io::Result<Self> {
        let directory = Directory::new(dir.clone(), disk);
        let Manifest { slot, generation, state } = Manifest::load(&directory)?;
        let log = Log::new(directory, generation, state.layout);
        manifest::discard_unlisted(&log)?;

        let view = View::new(log, state.timelines, state.producers, state.clock);
        Ok(Self {
            view_tx: watch::Sender::new(view.clone()),
            records_hash: state.records_hash,
            applied: Slot::new(slot),
            deleted: Vec::new(),
            checkpoint: future::ok(()).boxed().shared(),
            checkpoint_slot: Slot::new(slot),
            checkpoint_bytes: view.log.bounds.appended_bytes,
            view,
        })
    }

    /// Watches what is applied. The channel closes when the partition is dropped.
    pub fn watch(&self) -> watch::Receiver<View> {
        self.view_tx.subscribe()
    }

    fn state(&self) -> State {
        State {
            layout: self.view.log.layout(),
            producers: self.view.producers.lock().clone(),
            timelines: self.view.timelines.clone(),
            clock: self.view.clock,
            records_hash: self.records_hash,
        }
    }

    async fn try_apply(&mut self, batch: Batch<Command>) -> io::Result<Vec<Reply>> {
        self.view.clock = self.view.clock.max(batch.clock.millis());
        self.view.clock_seen_at = Instant::now();

        let mut replies = Vec::with_capacity(batch.commands.len());
        for command in batch.commands {
            replies.push(match command {
                Command::Append(append) => self.append(append).await?,
                Command::Expire(timeline, expiry) => {
                    self.enter(timeline);
                    self.view.producers.lock().expire(&expiry, self.view.clock);
                    self.delete_below(self.view.log.retained_from(&expiry, self.view.clock))
                }
                Command::DeleteBelow(offset) => self.delete_below(offset),
            });
        }
        self.applied = batch.slot;
        self.view_tx.send_replace(self.view.clone());

        self.checkpoint_if_due().await?;
        Ok(replies)
    }

    async fn checkpoint_if_due(&mut self) -> io::Result<()> {
        // The library asks for a sync only to trim its log. That is too late to free disk space,
        // and a large fsync would delay those of the log.
        let unsynced_bytes = self.view.log.bounds.appended_bytes - self.checkpoint_bytes;
        if unsynced_bytes >= WRITE_BACK_BYTES || !self.deleted.is_empty() {
            self.await_checkpoint().await?;
            self.start_checkpoint();
        }
        Ok(())
    }

    /// Records the leader's timeline. Any but the first follows a restore or a forced recovery.
    fn enter(&mut self, timeline: Timeline) {
        let View { log, timelines, producers, clock, .. } = &mut self.view;
        if timelines.is_new(timeline) && *timelines != Timelines::default() {
            log.reset_age(*clock);
            producers.lock().allow_gaps(*clock);
        }
        timelines.enter(timeline, log.bounds.end_offset);
    }

    async fn append(&mut self, append: Append) -> io::Result<Reply> {
        let mut end_offset = self.view.log.bounds.end_offset;
        if append.end_offset != end_offset {
            return Ok(Reply::WrongOffset);
        }
        self.enter(append.timeline);
        self.view.producers.lock().inherit(append.inherited_producers_below);

        let clock = self.view.clock;
        let mut outcomes = Vec::with_capacity(append.batches.len());
        let mut new_batches = Vec::with_capacity(append.batches.len());
        for batch in append.batches {
            let mut header = Header::parse(&batch).expect("the codec has parsed it");
            header.base_offset = end_offset;

            let outcome = self.view.producers.lock().admit(&header, clock);
            if outcome == Ok(end_offset) {
                let words = [end_offset.cast_unsigned(), header.checksum.into()];
                self.records_hash = hash(self.records_hash, &words);
                end_offset = header.next_offset();
                new_batches.push((header, batch));
            }
            outcomes.push(outcome);
        }

        let mut log = self.view.log.clone();
        let write = move || {
            let directory = Arc::clone(&log.directory);
            directory.change(|| log.append(&new_batches, append.rolling, clock)).map(|()| log)
        };
        self.view.log = self.view.log.directory.disk.writes.run(write).await?;
        Ok(Reply::Appended(outcomes))
    }

    fn delete_below(&mut self, offset: i64) -> Reply {
        let log = &mut self.view.log;
        if !(0..=log.bounds.end_offset).contains(&offset) {
            return Reply::WrongOffset;
        }

        self.deleted.extend(log.delete_below(offset));
        Reply::StartsAt(log.bounds.start_offset)
    }

    /// Makes the current state durable in the background, and then releases the deleted segments.
    fn start_checkpoint(&mut self) {
        let log = self.view.log.clone();
        let disk = Arc::clone(&log.directory.disk);
        let deleted = std::mem::take(&mut self.deleted);
        let slot = self.applied.number();
        let manifest = Manifest { slot, generation: log.generation, state: self.state() };
        self.checkpoint_slot = self.applied;
        self.checkpoint_bytes = log.bounds.appended_bytes;

        let store = move || {
            manifest.store(&log).inspect_err(|error| log.directory.report(error))?;
            for segment in deleted {
                segment.file.mark_obsolete();
            }
            Ok(())
        };

        let previous = self.checkpoint.clone();
        let checkpoint = previous.and_then(async move |()| disk.syncs.run(store).await);
        self.checkpoint = checkpoint.boxed().shared();
        tokio::spawn(self.checkpoint.clone());
    }

    fn await_checkpoint(&self) -> BoxFuture<'static, io::Result<()>> {
        self.checkpoint.clone().map_err(|error| io::Error::new(error.kind(), error)).boxed()
    }

    async fn try_restore(&mut self, slot: Slot, stream: SnapshotStream) -> io::Result<()> {
        let mut receiver = image::Receiver::new(stream);
        let (mut state, _) = receiver.read_header(None).await?;
        let layout = std::mem::take(&mut state.layout);
        let old = &self.view.log;
        let log = Log::new(Arc::clone(&old.directory), old.generation + 1, layout);
        receiver.write_files(&log).await?;

        self.deleted.extend(old.segments().cloned());
        self.install(slot, log, state).await
    }

    /// Keeps the bytes that the image leaves out, deletes the others, and then writes the image.
    /// Checkpoints record the progress, so that the next attempt continues from there.
    async fn try_restore_in_place(&mut self, slot: Slot, stream: SnapshotStream) -> io::Result<()> {
        let mut receiver = image::Receiver::new(stream);
        let (mut state, holdings) = receiver.read_header(Holdings::of(&self.view.log)).await?;
        let (log, unused) = self.view.log.begin_copy(std::mem::take(&mut state.layout), holdings);

        self.deleted.extend(unused);
        self.publish_and_sync().await?;
        let kept = self.view.log.clone();
        let cut = move || {
            let recover = |segment: &Segment| segment.file.recover(segment.file_bytes());
            kept.directory.change(|| kept.segments().try_for_each(recover))
        };
        log.directory.disk.syncs.run(cut).await?;

        for segment in log.segments() {
            for range in image::ranges(segment, holdings.bytes_of(segment)) {
                receiver.write(&log, segment, range.clone()).await?;
                self.view.log.extend_copy(segment, range);
                self.checkpoint_if_due().await?;
            }
        }
        receiver.finish().await?;
        self.install(slot, log, state).await?;

        // A segment that was kept may be known to be damaged.
        self.view.log.directory.path.request_repair();
        Ok(())
    }

    async fn install(&mut self, slot: Slot, log: Log, state: State) -> io::Result<()> {
        self.view = View::new(log, state.timelines, state.producers, state.clock);
        self.records_hash = state.records_hash;
        self.applied = slot;
        self.publish_and_sync().await
    }

    async fn publish_and_sync(&mut self) -> io::Result<()> {
        self.view_tx.send_replace(self.view.clone());
        self.start_checkpoint();
        self.await_checkpoint().await
    }
}

#[async_trait]
impl StateMachine for Partition {
    type Command = Command;
    type Reply = Reply;
    type Query = ();
    type Answer = watch::Receiver<View>;

    async fn apply(&mut self, batch: Batch<Command>) -> Vec<Reply> {
        let replies = self.try_apply(batch).await;
        self.view.log.directory.path.or_stop(replies)
    }

    async fn query(&self, (): ()) -> Self::Answer {
        self.watch()
    }

    fn raise_floor(&mut self, floor: u64) {
        let View { log, clock, .. } = &mut self.view;
        let directory = Arc::clone(&log.directory);
        directory.path.or_stop(directory.change(|| log.skip_to(floor.cast_signed(), *clock)));
        self.view_tx.send_replace(self.view.clone());
    }

    fn applied(&self) -> Slot {
        self.applied
    }

    fn sync_state(&mut self, slot: Slot) -> Option<BoxFuture<'static, io::Result<()>>> {
        self.applied = self.applied.max(slot);
        if self.checkpoint_slot < slot {
            self.start_checkpoint();
        }
        Some(self.await_checkpoint())
    }

    fn state_bytes(&self) -> u64 {
        self.view.log.bytes()
    }

    fn digest(&self) -> Option<StateDigest> {
        let View { log, producers, clock, .. } = &self.view;
        let start_offset = log.bounds.start_offset.cast_unsigned();
        let words = [start_offset, log.bytes(), producers.lock().len() as u64, *clock];
        Some(StateDigest(hash(self.records_hash, &words)))
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        self.snapshot_for(Bytes::new()).await
    }

    async fn restore(&mut self, slot: Slot, from: SnapshotStream) -> Result<(), SnapshotError> {
        self.try_restore(slot, from).await.map_err(SnapshotError::Io)
    }

    fn streams_copies(&self) -> bool {
        true
    }

    async fn holdings(&self) -> Bytes {
        // Even an empty list tells the peer that a copy deletes only expired records.
        manifest::encode(&Holdings::of(&self.view.log).unwrap_or_default()).into()
    }

    async fn snapshot_for(&self, holdings: Bytes) -> Result<SnapshotStream, SnapshotError> {
        Ok(image::chunks(self.state(), &self.view.log, &holdings))
    }

    async fn restore_in_place(
        &mut self,
        slot: Slot,
        from: SnapshotStream,
    ) -> Result<(), SnapshotError> {
        self.try_restore_in_place(slot, from).await.map_err(SnapshotError::Io)
    }

    fn files(&self) -> Option<Arc<dyn StateFiles>> {
        Some(Arc::new(Files::new(self.watch())))
    }
}

impl Drop for Partition {
    fn drop(&mut self) {
        self.view.log.directory.close();
    }
}

/// Continues a hash in the manner of FNV-1a, a word at a time.
fn hash(start: u128, words: &[u64]) -> u128 {
    const PRIME: u128 = (1 << 88) + 0x13b;
    words.iter().fold(start, |hash, word| (hash ^ u128::from(*word)).wrapping_mul(PRIME))
}
