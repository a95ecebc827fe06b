//! A map of records in memory, whose snapshots are synced to a file.

use std::collections::HashMap;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::{Stream, TryStreamExt as _};
use openraft::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use serde::{Deserialize, Serialize};

use crate::{Types, wire};

/// The record of `bench --app record`.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Record {
    owner: String,
    pub(crate) text: String,
    version: u64,
}

/// The record is shared, because openraft copies an entry for each follower and for `apply`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Put {
    key: u64,
    pub(crate) record: Arc<Record>,
}

impl Put {
    pub(crate) fn new(key: u64, version: u64, text_len: usize) -> Self {
        let text = "x".repeat(text_len);
        Self { key, record: Arc::new(Record { owner: "accounting".to_owned(), text, version }) }
    }
}

impl fmt::Display for Put {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "put {}", self.key)
    }
}

/// The encoded records of a snapshot.
pub(crate) type Image = Arc<Vec<u8>>;
pub(crate) type Snapshot = SnapshotOf<Types, Image>;
type Records = HashMap<u64, Arc<Record>>;

#[derive(Default)]
struct State {
    meta: SnapshotMetaOf<Types>,
    records: Records,
    snapshot: Option<Snapshot>,
}

#[derive(Clone)]
pub(crate) struct Machine {
    state: Arc<Mutex<State>>,
    dir: PathBuf,
}

impl Machine {
    pub(crate) fn new(dir: PathBuf) -> Self {
        Self { state: Arc::default(), dir }
    }

    pub(crate) fn get(&self, key: u64) -> Option<Arc<Record>> {
        self.state().records.get(&key).cloned()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the snapshot on disk, since openraft then deletes the log that it covers. Blocks.
    fn save(&self, snapshot: Snapshot) -> io::Result<Snapshot> {
        let last = snapshot.meta.last_log_id;
        let unfinished = self.dir.join(format!("snapshot-{}", last.map_or(0, |last| last.index)));
        let mut file = File::create(&unfinished)?;
        file.write_all(&wire::encode(&snapshot.meta)?)?;
        file.write_all(&snapshot.snapshot)?;
        file.sync_data()?;
        fs::rename(unfinished, self.dir.join("snapshot"))?;
        File::open(&self.dir)?.sync_all()?;

        self.state().snapshot = Some(snapshot.clone());
        Ok(snapshot)
    }
}

/// A copy of the map that shares its records, so that commands continue during a snapshot.
pub(crate) struct Fork {
    machine: Machine,
    meta: SnapshotMetaOf<Types>,
    records: Arc<Records>,
}

impl RaftSnapshotBuilder<Types> for Fork {
    type SnapshotData = Image;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let machine = self.machine.clone();
        let meta = self.meta.clone();
        let records = Arc::clone(&self.records);
        let save =
            move || machine.save(Snapshot { meta, snapshot: wire::encode(&records)?.into() });
        tokio::task::spawn_blocking(save).await?
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Image;
    type SnapshotBuilder = Fork;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let meta = self.state().meta.clone();
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let mut state = self.state();
            state.meta.last_log_id = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(Put { key, record }) => {
                    state.records.insert(key, record);
                }
                EntryPayload::Membership(members) => {
                    let stored = StoredMembershipOf::<Types>::new(Some(entry.log_id), members);
                    state.meta.last_membership = stored;
                }
            }
            drop(state);

            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Fork {
        let state = self.state();
        let records = Arc::new(state.records.clone());
        Fork { machine: self.clone(), meta: state.meta.clone(), records }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        image: Image,
    ) -> io::Result<()> {
        let records = wire::decode(&image)?;
        let snapshot = Snapshot { meta: meta.clone(), snapshot: image };
        tokio::task::block_in_place(|| self.save(snapshot))?;

        let mut state = self.state();
        state.meta = meta.clone();
        state.records = records;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.state().snapshot.clone())
    }
}
