//! A state machine that streams its copies. It keeps its newest blocks, one in each file.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use futures::{AsyncReadExt as _, FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use paxos_env::fs;
use paxos_storage::atomic::{Access, Fsync, write_atomically};

use crate::{Batch, Slot, SnapshotError, SnapshotStream, StateDir, StateMachine, async_trait};

pub(super) const BLOCKS: u8 = 32;
const PROGRESS: &str = "progress";

/// A file that stays for as long as the state or a view has it.
struct Block {
    number: u8,
    path: PathBuf,
    is_obsolete: AtomicBool,
}

impl Drop for Block {
    fn drop(&mut self) {
        if self.is_obsolete.load(Ordering::Relaxed) {
            let _removed = fs::remove_file(&self.path);
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub(super) block_bytes: usize,
    pub(super) streams: bool,
    pub(super) has_holdings: bool,
}

pub(super) struct Ring {
    dir: StateDir,
    shape: Shape,
    applied: Slot,
    /// The number of blocks ever written.
    count: u8,
    blocks: VecDeque<Arc<Block>>,
}

impl Ring {
    pub(super) fn open(dir: &StateDir, shape: Shape) -> io::Result<Self> {
        let progress = fs::read(dir.join(PROGRESS)).unwrap_or_else(|_| b"[0, 0]".to_vec());
        let (applied, count) = serde_json::from_slice(&progress)?;

        let mut ring = Self { dir: dir.clone(), shape, applied, count, blocks: VecDeque::new() };
        ring.list_blocks();
        Ok(ring)
    }

    fn block(&self, number: u8) -> Arc<Block> {
        let path = self.dir.join(number.to_string());
        Arc::new(Block { number, path, is_obsolete: false.into() })
    }

    fn list_blocks(&mut self) {
        let numbers = self.count.saturating_sub(BLOCKS)..self.count;
        self.blocks = numbers.map(|number| self.block(number)).collect();
    }

    fn has(&self, number: u8) -> bool {
        let read = fs::read(&self.block(number).path);
        read.is_ok_and(|bytes| bytes == vec![number; self.shape.block_bytes])
    }

    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let path = self.dir.join(name);
        let temporary = self.dir.join("new");
        write_atomically(&path, &temporary, &[bytes], Access::Private, Fsync::FileAndDirectory)
    }

    fn save(&mut self, slot: Slot) -> io::Result<()> {
        self.applied = slot;
        self.write(PROGRESS, &serde_json::to_vec(&(slot, self.count))?)
    }

    async fn read_from(&mut self, from: SnapshotStream, is_in_place: bool) -> io::Result<()> {
        let mut input = from.into_async_read();
        input.read_exact(core::slice::from_mut(&mut self.count)).await?;
        self.list_blocks();
        for number in (0..self.count.saturating_sub(BLOCKS)).filter(|_| is_in_place) {
            self.block(number).is_obsolete.store(true, Ordering::Relaxed);
        }

        let mut bytes = vec![0; self.shape.block_bytes];
        while input.read(&mut bytes[..1]).await? > 0 {
            input.read_exact(&mut bytes[1..]).await?;
            self.write(&bytes[0].to_string(), &bytes)?;
        }
        Ok(())
    }
}

#[async_trait]
impl StateMachine for Ring {
    type Command = ();
    type Reply = ();
    type Query = ();
    /// The count, if all blocks are intact.
    type Answer = Option<u8>;

    async fn apply(&mut self, batch: Batch<()>) -> Vec<()> {
        for () in &batch.commands {
            let bytes = vec![self.count; self.shape.block_bytes];
            self.write(&self.count.to_string(), &bytes).unwrap();
            self.blocks.push_back(self.block(self.count));
            self.count += 1;
        }

        self.save(batch.slot).unwrap();
        for old in self.blocks.drain(..self.blocks.len().saturating_sub(BLOCKS.into())) {
            old.is_obsolete.store(true, Ordering::Relaxed);
        }
        batch.commands
    }

    async fn query(&self, (): ()) -> Option<u8> {
        self.blocks.iter().all(|block| self.has(block.number)).then_some(self.count)
    }

    fn applied(&self) -> Slot {
        self.applied
    }

    fn sync_state(&mut self, slot: Slot) -> Option<BoxFuture<'static, io::Result<()>>> {
        Some(ready(self.save(slot.max(self.applied))).boxed())
    }

    fn state_bytes(&self) -> u64 {
        (self.blocks.len() * self.shape.block_bytes) as u64
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        self.snapshot_for(Bytes::new()).await
    }

    async fn restore(&mut self, slot: Slot, from: SnapshotStream) -> Result<(), SnapshotError> {
        self.read_from(from, false).await.and_then(|()| self.save(slot)).map_err(SnapshotError::Io)
    }

    fn streams_copies(&self) -> bool {
        self.shape.streams
    }

    async fn holdings(&self) -> Bytes {
        (0..u8::MAX).filter(|number| self.shape.has_holdings && self.has(*number)).collect()
    }

    async fn snapshot_for(&self, holdings: Bytes) -> Result<SnapshotStream, SnapshotError> {
        let mut lacking = self.blocks.clone();
        lacking.retain(|block| !holdings.contains(&block.number));

        // The node must also cope with a stream that waits.
        let blocks = stream::iter(lacking).then(|block| async move {
            tokio::time::sleep(core::time::Duration::from_millis(1)).await;
            fs::read(&block.path)
        });
        Ok(stream::iter([Ok(vec![self.count])]).chain(blocks).map_ok(Bytes::from).boxed())
    }

    async fn restore_in_place(
        &mut self,
        _: Slot,
        from: SnapshotStream,
    ) -> Result<(), SnapshotError> {
        self.read_from(from, true).await.map_err(SnapshotError::Io)
    }
}
