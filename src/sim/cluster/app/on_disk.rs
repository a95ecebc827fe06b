//! Runs an app as a state machine that keeps its state in a file of its [`StateDir`].

use std::io::{self, ErrorKind};

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use futures::{FutureExt as _, StreamExt as _, stream};
use paxos_core::ids::{LogClock, Slot};
use paxos_env::fs;
use paxos_storage::atomic::{Access, Fsync, write_atomically};

use super::costs::SlowQuery;
use super::tracked::{Look, Sample, Tracked, Write};
use super::{LARGE_STATE_BYTES, Layout, StateSize};
use crate::app::{App, Context, Query as _, due_clock, image};
use crate::service::StateDir;
use crate::sim::digest_of;
use crate::types::machine::{Batch, SnapshotError, SnapshotStream, StateDigest, StateMachine};

/// Holds the applied slot, the state's image and a checksum.
pub(super) const STATE_FILE: &str = "app.state";

/// A file that never changes and has a recorded checksum, like an old segment of a message log.
pub(crate) const SEGMENT_FILE: &str = "app.segment";
pub(crate) const SEGMENT: &[u8] = b"These bytes are the same on every replica.\n";

/// A batch in every slot that is a multiple of this is stored without a request from the node.
const STORE_SLOTS: u64 = 3;

pub(super) struct OnDisk<A> {
    dir: StateDir,
    state: Tracked<A>,
    applied: Slot,
    clock: LogClock,
    level: u32,
    size: StateSize,
    has_segment: bool,
    is_segment_stored: bool,
}

impl<A: App> OnDisk<A> {
    pub(super) fn open(dir: &StateDir, initial: A, layout: Layout) -> io::Result<Self> {
        let mut machine = Self {
            dir: dir.clone(),
            state: Tracked::new(initial),
            applied: Slot::ZERO,
            clock: LogClock::default(),
            level: 0,
            size: layout.size,
            has_segment: layout.has_segments,
            is_segment_stored: false,
        };
        let bytes = match fs::read(dir.join(STATE_FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(machine),
            read => read?,
        };

        let checked = bytes
            .split_last_chunk()
            .filter(|(body, check)| crc32c::crc32c(body).to_le_bytes() == **check);
        let (slot, image) =
            checked.and_then(|(body, _)| body.split_first_chunk()).ok_or(ErrorKind::InvalidData)?;
        machine.load(Slot::new(u64::from_le_bytes(*slot)), image)?;
        dir.require(&dir.join(STATE_FILE));

        if machine.has_segment && fs::read(dir.join(SEGMENT_FILE))? != SEGMENT {
            return Err(ErrorKind::InvalidData.into());
        }
        machine.is_segment_stored = true;
        Ok(machine)
    }

    fn load(&mut self, slot: Slot, image: &[u8]) -> io::Result<()> {
        (self.state, self.clock) = image::decode(image, &[])?;
        self.applied = slot;
        Ok(())
    }

    fn store(&mut self) -> io::Result<()> {
        if self.has_segment {
            self.store_segment()?;
        }

        let mut body = self.applied.number().to_le_bytes().to_vec();
        body.extend(image::encode(&self.state, self.clock)?);
        let check = crc32c::crc32c(&body).to_le_bytes();
        self.write_file(STATE_FILE, &[&body, &check])
    }

    fn store_segment(&mut self) -> io::Result<()> {
        if !self.is_segment_stored {
            self.write_file(SEGMENT_FILE, &[SEGMENT])?;
            self.is_segment_stored = true;
        }

        let path = self.dir.join(SEGMENT_FILE);
        self.dir.record_checksums([(&*path, SEGMENT.len() as u64)]);
        Ok(())
    }

    fn write_file(&self, name: &str, parts: &[&[u8]]) -> io::Result<()> {
        let path = self.dir.join(name);
        let temporary = path.with_extension("tmp");
        write_atomically(&path, &temporary, parts, Access::Private, Fsync::FileAndDirectory)?;
        self.dir.require(&path);
        Ok(())
    }
}

#[async_trait]
impl<A: App> StateMachine for OnDisk<A> {
    type Command = Write<A::Command>;
    type Reply = Sample;
    type Query = Option<SlowQuery>;
    type Answer = Sample;

    fn removed_fields() -> &'static [&'static str] {
        A::REMOVED_FIELDS
    }

    async fn apply(&mut self, batch: Batch<Self::Command>) -> Vec<Sample> {
        self.applied = batch.slot;
        self.clock = self.clock.max(batch.clock);
        let cx = Context::at_millis(batch.slot, self.clock.millis()).with_level(self.level);
        let replies =
            batch.commands.into_iter().map(|write| self.state.apply(&cx, write).sample).collect();

        if batch.slot.number().is_multiple_of(STORE_SLOTS)
            && let Err(error) = self.store()
        {
            self.dir.report(&error);
        }
        replies
    }

    async fn query(&self, slow: Option<SlowQuery>) -> Sample {
        Look(slow).answer(&self.state)
    }

    fn next_timer(&self) -> Option<(LogClock, Self::Command)> {
        self.state.next_timer().map(|(due, write)| (due_clock(due), write))
    }

    fn level(&self) -> u32 {
        self.state.level()
    }

    fn level_of(write: &Self::Command) -> u32 {
        A::level_of(&write.command)
    }

    fn raised(&mut self, level: u32) {
        self.level = level;
    }

    fn applied(&self) -> Slot {
        self.applied
    }

    fn sync_state(&mut self, slot: Slot) -> Option<BoxFuture<'static, io::Result<()>>> {
        self.applied = self.applied.max(slot);
        Some(ready(self.store()).boxed())
    }

    fn state_bytes(&self) -> u64 {
        if self.size == StateSize::Small { 0 } else { LARGE_STATE_BYTES }
    }

    fn streams_copies(&self) -> bool {
        self.size != StateSize::Small
    }

    async fn holdings(&self) -> Bytes {
        if self.size == StateSize::LargeWithHoldings { "some".into() } else { Bytes::new() }
    }

    fn digest(&self) -> Option<StateDigest> {
        Some(StateDigest(digest_of(&(self.state.head, self.state.corruption)).into()))
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        let image = image::encode(&self.state, self.clock).map_err(SnapshotError::Io)?;
        Ok(stream::iter([Ok(image.into())]).boxed())
    }

    async fn restore(&mut self, slot: Slot, mut from: SnapshotStream) -> Result<(), SnapshotError> {
        let mut image = Vec::new();
        while let Some(chunk) = from.next().await {
            image.extend_from_slice(&chunk.map_err(SnapshotError::Io)?);
        }

        self.is_segment_stored = false;
        self.load(slot, &image).and_then(|()| self.store()).map_err(SnapshotError::Io)
    }
}
