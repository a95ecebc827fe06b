//! The state machine: what the library needs from any database.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{AsyncReadExt as _, FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use paxos::types::cluster::Slot;
use paxos::types::machine::{Batch, SnapshotError, SnapshotStream, StateDigest};
use paxos::{StateDir, StateMachine, async_trait};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

use crate::store::{self, Store, io_error};

const FILE: &str = "ledger.redb";
/// Every this many slots a batch is fsynced, which shortens the replay after a crash.
const SYNC_SLOTS: u64 = 4096;

/// Adds an amount to an account, and returns the new balance.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Deposit {
    /// A unique id.
    pub(crate) number: u64,
    pub(crate) account: u64,
    pub(crate) amount: u64,
    /// A document to keep with it, unless it is empty.
    pub(crate) receipt: Bytes,
}

impl Deposit {
    pub(crate) fn new(number: u64, account: u64, amount: u64) -> Self {
        Self { number, account, amount, receipt: Bytes::new() }
    }
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) enum Query {
    /// The number of times that this deposit was applied.
    Times(u64),
    /// The number of deposits.
    Count,
    /// The sum of all accounts.
    Total,
}

pub(crate) struct Ledger {
    dir: StateDir,
    store: Arc<Store>,
    applied: Slot,
    digest: u128,
}

impl Ledger {
    pub(crate) fn open(dir: &StateDir) -> io::Result<Self> {
        let store = Store::open(&dir.join(FILE)).map_err(io_error)?;
        // A new file's name must be durable too.
        std::fs::File::open(dir)?.sync_all()?;
        dir.require(&dir.join(FILE));

        let (applied, digest) = store.progress().map_err(io_error)?;
        Ok(Self { dir: dir.clone(), store: Arc::new(store), applied, digest })
    }

    /// Runs database work off the runtime's threads.
    fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> store::Result<T> + Send + 'static,
    ) -> BoxFuture<'static, io::Result<T>> {
        let store = Arc::clone(&self.store);
        async { spawn_blocking(move || work(&store)).await?.map_err(io_error) }.boxed()
    }
}

#[async_trait]
impl StateMachine for Ledger {
    type Command = Deposit;
    type Reply = u64;
    type Query = Query;
    type Answer = u64;

    async fn apply(&mut self, batch: Batch<Deposit>) -> Vec<u64> {
        let Batch { slot, commands, .. } = batch;
        let is_durable = slot.number().is_multiple_of(SYNC_SLOTS);
        let written = self.run(move |store| store.deposit(slot, &commands, is_durable)).await;

        let (balances, digest) = self.dir.or_stop(written);
        self.applied = slot;
        self.digest = digest;
        balances
    }

    async fn query(&self, query: Query) -> u64 {
        self.dir.or_stop(self.run(move |store| store.answer(query)).await)
    }

    fn applied(&self) -> Slot {
        self.applied
    }

    fn sync_state(&mut self, slot: Slot) -> Option<BoxFuture<'static, io::Result<()>>> {
        self.applied = self.applied.max(slot);
        Some(self.run(move |store| store.sync(slot)))
    }

    fn state_bytes(&self) -> u64 {
        // redb's file is sparse.
        self.dir.join(FILE).metadata().map_or(0, |file| file.blocks() * 512)
    }

    fn digest(&self) -> Option<StateDigest> {
        Some(StateDigest(self.digest))
    }

    fn streams_copies(&self) -> bool {
        true
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        let dir = self.dir.clone();
        let rows = self.run(Store::export).await.map_err(SnapshotError::Io)?;
        // The node reads the stream on a thread that may block.
        Ok(stream::iter(rows).map_err(io_error).inspect_err(move |error| dir.report(error)).boxed())
    }

    async fn restore(&mut self, slot: Slot, from: SnapshotStream) -> Result<(), SnapshotError> {
        let image = BlockingReader(from.into_async_read());
        let imported = self.run(move |store| store.import(slot, io::BufReader::new(image))).await;

        self.digest = imported.map_err(SnapshotError::Io)?;
        self.applied = slot;
        Ok(())
    }
}

/// Reads a snapshot inside `spawn_blocking`.
struct BlockingReader(stream::IntoAsyncRead<SnapshotStream>);

impl io::Read for BlockingReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Handle::current().block_on(self.0.read(buffer))
    }
}
