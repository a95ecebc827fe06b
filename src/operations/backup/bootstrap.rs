//! Fills freshly formatted storage with an old cluster's snapshot and log (protocol.md §17).
//!
//! # Invariants
//!
//! - The snapshot is durable before the log records its slots as trimmed.
//! - Everything is durable when [`found`] succeeds.

use paxos_core::bootstrap::{Bootstrap, rebase_snapshot};
use paxos_core::durable::WriteBatch;
use paxos_core::ids::{ClusterId, Slot};
use paxos_core::port::{Recovered, SnapshotStore, SnapshotWriter, Storage, StorageError};
use paxos_core::session::{Bounds, SessionTable};
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::value::Value;

use crate::operations::backup::error::BackupError;
use crate::operations::backup::sink::Sink;
use crate::runtime::snapshot::image::HeadReader;
use crate::runtime::snapshot::status::SnapshotInfo;

/// The size at which a batch of values is persisted.
const BATCH_BYTES: usize = 1 << 20;

/// The initial contents of a bootstrapped directory.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Founded {
    /// The new cluster.
    pub cluster: ClusterId,
    /// The snapshot, if any. Its digest is unchanged.
    pub snapshot: Option<SnapshotInfo>,
    /// The last filled slot. The final slots close the old cluster's sessions.
    pub last: Slot,
}

/// The part of a storage that a bootstrap writes to.
pub(crate) trait LogWriter {
    fn snapshot_store(&mut self) -> Option<Box<dyn SnapshotStore>>;
    fn write(&mut self, batch: WriteBatch) -> Result<(), StorageError>;
}

impl LogWriter for &mut (dyn Storage + '_) {
    fn snapshot_store(&mut self) -> Option<Box<dyn SnapshotStore>> {
        self.snapshots()
    }

    fn write(&mut self, batch: WriteBatch) -> Result<(), StorageError> {
        self.persist(vec![batch]).map(drop)
    }
}

/// Bootstraps `storage` with the data that `copy` supplies, which comes from the cluster `old`.
pub(crate) fn found(
    mut storage: &mut dyn Storage,
    old: ClusterId,
    copy: impl FnOnce(&mut Bootstrapper<'_>) -> Result<(), BackupError>,
) -> Result<Founded, BackupError> {
    // The nonce distinguishes the incarnations of copies of a directory.
    let nonce = paxos_env::random::next_u64() as u32;
    let recovered: [Recovered; 1] = storage.recover(nonce)?.try_into().map_err(|_| {
        let what = "cannot restore into a directory that holds several groups".to_owned();
        StorageError::Mismatch { what }
    })?;
    let [recovered] = recovered;
    let cluster = recovered.format.cluster;
    if cluster == old {
        return Err(BackupError::SameCluster(cluster));
    }

    // The snapshot is written before the log, and must not end up in a storage that is in use.
    Bootstrap::begin(recovered.clone(), None).map_err(BackupError::Founding)?;

    let filled = fill(&mut storage, recovered, copy)?;
    let snapshot = filled.snapshot.as_ref().map(SnapshotInfo::of);
    Ok(Founded { cluster, snapshot, last: filled.committed })
}

/// Fills an empty replica with the data that `copy` supplies. Returns its state, as the storage
/// would recover it.
pub(crate) fn fill(
    storage: &mut dyn LogWriter,
    empty: Recovered,
    copy: impl FnOnce(&mut Bootstrapper<'_>) -> Result<(), BackupError>,
) -> Result<Recovered, BackupError> {
    let mut bootstrapper = Bootstrapper {
        storage,
        filled: empty.clone(),
        recovered: Some(empty),
        image: None,
        store: None,
        bootstrap: None,
    };
    copy(&mut bootstrapper)?;
    bootstrapper.end()
}

/// A [`Sink`] that writes to the storage being bootstrapped.
pub(crate) struct Bootstrapper<'a> {
    storage: &'a mut dyn LogWriter,
    filled: Recovered,
    /// The storage's initial state, until `begin` consumes it.
    recovered: Option<Recovered>,
    image: Option<PendingImage>,
    /// Kept alive for the snapshot writer.
    store: Option<Box<dyn SnapshotStore>>,
    bootstrap: Option<Bootstrap>,
}

/// An image that is being written.
struct PendingImage {
    meta: SnapshotMeta,
    writer: Box<dyn SnapshotWriter>,
    head: HeadReader,
}

impl Bootstrapper<'_> {
    fn begin(
        &mut self,
        snapshot: Option<(&SnapshotMeta, &SessionTable)>,
    ) -> Result<(), BackupError> {
        let recovered = self.recovered.take().expect("bootstrapping begins only once");
        self.bootstrap =
            Some(Bootstrap::begin(recovered, snapshot).map_err(BackupError::Founding)?);
        Ok(())
    }

    fn begin_after(
        &mut self,
        meta: &SnapshotMeta,
        table: &SessionTable,
    ) -> Result<(), BackupError> {
        self.filled.trimmed = meta.slot;
        self.filled.clock = meta.clock;
        self.filled.snapshot = Some(meta.clone());
        self.begin(Some((meta, table)))
    }

    fn bootstrap(&mut self) -> Result<&mut Bootstrap, BackupError> {
        if self.bootstrap.is_none() {
            self.begin(None)?;
        }
        Ok(self.bootstrap.as_mut().expect("bootstrapping has begun"))
    }

    fn end(mut self) -> Result<Recovered, BackupError> {
        self.bootstrap()?;
        let mut bootstrap = self.bootstrap.take().expect("bootstrapping has begun");
        // Without a slot, the replica would pass for a new one, and take no floor (B13).
        if bootstrap.next() == Slot::FIRST {
            bootstrap.fill(Value::Noop);
        }

        let (last, batch) = bootstrap.finish();
        if let Some(batch) = batch {
            self.storage.write(batch)?;
        }
        Ok(Recovered { committed: last, ..self.filled })
    }
}

fn sessions(meta: &SnapshotMeta, head: HeadReader) -> Result<SessionTable, BackupError> {
    let table = head.finish().and_then(|head| head.table(Bounds::default()));
    table.map_err(|error| BackupError::Damaged {
        what: format!("the image of the snapshot of {}: {error}", meta.slot),
    })
}

impl Sink for Bootstrapper<'_> {
    fn snapshot_meta(&mut self, meta: &SnapshotMeta) -> Result<(), BackupError> {
        let format = &self.recovered.as_ref().expect("the snapshot comes first").format;
        let meta = rebase_snapshot(meta, format.group, &format.membership);
        let mut store = self.storage.snapshot_store().ok_or(BackupError::NoSnapshots)?;
        let writer = store.create(meta.group)?;
        self.image = Some(PendingImage { head: HeadReader::new(&meta), meta, writer });
        self.store = Some(store);
        Ok(())
    }

    fn image(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        let image = self.image.as_mut().expect("the metadata precedes the image");
        image.head.feed(bytes);
        Ok(image.writer.write(bytes)?)
    }

    fn image_end(&mut self) -> Result<(), BackupError> {
        let PendingImage { meta, writer, head } =
            self.image.take().expect("the metadata precedes the image");
        let table = sessions(&meta, head)?;
        writer.finish(&meta)?;
        self.begin_after(&meta, &table)
    }

    #[cfg(feature = "wal")]
    fn shallow(&mut self, meta: &SnapshotMeta, head: bytes::Bytes) -> Result<(), BackupError> {
        let format = &self.filled.format;
        let meta = rebase_snapshot(meta, format.group, &format.membership);
        let mut reader = HeadReader::new(&meta);
        reader.feed(&head);
        let table = sessions(&meta, reader)?;

        self.storage.snapshot_store().ok_or(BackupError::NoSnapshots)?.save_shallow(&meta, head)?;
        self.begin_after(&meta, &table)
    }

    fn value(&mut self, slot: Slot, value: Value) -> Result<(), BackupError> {
        if let Value::Batch(batch) = &value {
            self.filled.clock = self.filled.clock.max(batch.clock());
        }

        let bootstrap = self.bootstrap()?;
        assert_eq!(slot, bootstrap.next(), "values arrive in slot order");
        bootstrap.fill(value);

        if bootstrap.gathered_bytes() >= BATCH_BYTES
            && let Some(batch) = bootstrap.take_batch()
        {
            self.storage.write(batch)?;
        }
        Ok(())
    }
}
