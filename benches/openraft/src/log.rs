//! Keeps openraft's log in the crate raft-log, whose thread writes and syncs in the background.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use openraft::alias::{EntryOf, LogIdOf, PayloadOf, VoteOf};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use raft_log::RaftLog;
use raft_log::api::raft_log_writer::RaftLogWriter as _;
use raft_log::codeq::{Decode, Encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

use crate::{Types, wire};

/// A value that the log stores in postcard.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Stored<T>(T);

impl<T: Serialize> Encode for Stored<T> {
    fn encode<W: io::Write>(&self, writer: W) -> io::Result<usize> {
        wire::encode(&self.0)?.encode(writer)
    }
}

impl<T: DeserializeOwned> Decode for Stored<T> {
    fn decode<R: io::Read>(reader: R) -> io::Result<Self> {
        wire::decode(&Vec::<u8>::decode(reader)?).map(Self)
    }
}

struct AfterSync(Box<dyn FnOnce(io::Result<()>) + Send>);

impl raft_log::Callback for AfterSync {
    fn send(self, outcome: io::Result<()>) {
        self.0(outcome);
    }
}

#[derive(Clone, Debug, Default, Eq, PartialEq)]
struct Records;

impl raft_log::Types for Records {
    type LogId = Stored<LogIdOf<Types>>;
    type LogPayload = Stored<PayloadOf<Types>>;
    type Vote = Stored<VoteOf<Types>>;
    type Callback = AfterSync;
    type UserData = ();

    fn log_index(id: &Self::LogId) -> u64 {
        id.0.index
    }

    fn payload_size(payload: &Self::LogPayload) -> u64 {
        match &payload.0 {
            EntryPayload::Normal(put) => put.record.text.len() as u64,
            _ => 0,
        }
    }
}

#[derive(Clone)]
pub(crate) struct Log(Arc<RwLock<RaftLog<Records>>>);

impl Log {
    /// Before each sync, the log collects further appends for `sync_wait`.
    pub(crate) fn create(dir: &Path, sync_wait: Duration) -> io::Result<Self> {
        std::fs::create_dir(dir)?;
        let mut config = raft_log::Config::new(dir.display());
        config.wal.flush_batch_wait = Some(sync_wait);
        Ok(Self(Arc::new(RwLock::new(RaftLog::open(Arc::new(config))?))))
    }

    fn read(&self) -> RwLockReadGuard<'_, RaftLog<Records>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, RaftLog<Records>> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts an fdatasync of all that was written.
    fn sync(&self, then: impl FnOnce(io::Result<()>) + Send + 'static) -> io::Result<()> {
        self.write().flush(true, Some(AfterSync(Box::new(then))))
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<EntryOf<Types>>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let begin = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index + 1,
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        let entry = |(Stored(log_id), Stored(payload))| EntryOf::<Types> { log_id, payload };
        self.read().read(begin, end.max(begin)).map(|record| record.map(entry)).collect()
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.read().log_state().vote().map(|vote| vote.0))
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let log = self.read();
        Ok(LogState {
            last_purged_log_id: log.log_state().purged().map(|id| id.0),
            last_log_id: log.log_state().last().map(|id| id.0),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        let (synced_tx, synced_rx) = oneshot::channel();
        self.write().save_vote(Stored(*vote))?;
        self.sync(|outcome| drop(synced_tx.send(outcome)))?;
        synced_rx.await.map_err(io::Error::other)?
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let records = entries.into_iter().map(|each| (Stored(each.log_id), Stored(each.payload)));
        self.write().append(records)?;
        self.sync(|outcome| flushed.io_completed(outcome))
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.write().truncate(last.map_or(0, |last| last.index + 1)).map(drop)
    }

    async fn purge(&mut self, through: LogIdOf<Types>) -> io::Result<()> {
        self.write().purge(Stored(through)).map(drop)
    }
}
