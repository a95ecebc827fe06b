//! The on-disk state machine that the tests replicate.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};

use futures::future::{BoxFuture, ready};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use paxos::service::Machine;
use paxos::{
    Batch, Bytes, Group, GroupId, Kinds, Opener, Service, ServiceError, Settings, Slot,
    SnapshotError, SnapshotStream, StateDir, StateMachine, async_trait,
};

use crate::waiting::{PATIENCE, retry};

pub const CREATED: GroupId = GroupId::new(7);
const FILE: &str = "journal";

/// A text that commands append to. Its file is written only at a sync or a restore, so later
/// commands exist only in the log.
pub struct Journal {
    dir: StateDir,
    applied: Slot,
    text: String,
}

impl Journal {
    pub fn open(dir: &StateDir) -> io::Result<Self> {
        let stored = match fs::read_to_string(dir.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => "0\n".to_owned(),
            result => result?,
        };

        let (slot, text) = stored.split_once('\n').ok_or(ErrorKind::InvalidData)?;
        let applied = Slot::new(slot.parse().map_err(|_| ErrorKind::InvalidData)?);
        Ok(Self { dir: dir.clone(), applied, text: text.to_owned() })
    }

    fn store(&self) -> io::Result<()> {
        let staged = self.dir.join("staged");
        let mut file = File::create(&staged)?;
        write!(file, "{}\n{}", self.applied.number(), self.text)?;
        file.sync_all()?;

        fs::rename(staged, self.dir.join(FILE))?;
        File::open(&self.dir)?.sync_all()
    }
}

#[async_trait]
impl StateMachine for Journal {
    type Command = String;
    type Reply = String;
    type Query = ();
    type Answer = String;

    async fn apply(&mut self, batch: Batch<String>) -> Vec<String> {
        self.applied = batch.slot;
        let append = |command: String| {
            self.text += &command;
            self.text.clone()
        };
        batch.commands.into_iter().map(append).collect()
    }

    async fn query(&self, (): ()) -> String {
        self.text.clone()
    }

    fn applied(&self) -> Slot {
        self.applied
    }

    fn sync_state(&mut self, slot: Slot) -> Option<BoxFuture<'static, io::Result<()>>> {
        self.applied = self.applied.max(slot);
        Some(ready(self.store()).boxed())
    }

    fn state_bytes(&self) -> u64 {
        self.text.len() as u64
    }

    fn is_in_memory(&self) -> bool {
        false
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        Ok(stream::iter([Ok(Bytes::from(self.text.clone()))]).boxed())
    }

    async fn restore(&mut self, slot: Slot, from: SnapshotStream) -> Result<(), SnapshotError> {
        let chunks: Vec<Bytes> = from.try_collect().await.map_err(SnapshotError::Io)?;
        self.text = String::from_utf8(chunks.concat()).unwrap();
        self.applied = slot;
        self.store().map_err(SnapshotError::Io)
    }
}

/// Opens a node whose main group and created groups are journals.
pub async fn open(mut settings: Settings) -> Result<Service<Journal>, ServiceError> {
    settings.application = Some("journal".into());
    settings.node.request_timeout = PATIENCE;
    settings.wal.segment_bytes = 256 << 10;

    let kinds = Kinds::new().on_disk("journal", |_, dir| Journal::open(dir));
    Opener::new(settings).kinds(kinds.machine_queries::<Journal>()).on_disk(Journal::open).await
}

/// Returns the main group and the created one.
pub async fn groups(service: &Service<Journal>) -> [Group<Machine<Journal>>; 2] {
    [service.group(), retry(async || service.host().group(CREATED).await).await]
}
