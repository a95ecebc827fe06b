//! Fills freshly formatted storage with an old cluster's snapshot and log (protocol.md §17).
//!
//! # Invariants
//!
//! - The snapshot is durable before the log records its slots as trimmed.
//! - Everything is durable when [`found`] succeeds.

use std::hash::{BuildHasher, RandomState};

use paxos_core::bootstrap::{Bootstrap, rebase_snapshot};
use paxos_core::ids::{ClusterId, Slot};
use paxos_core::port::{Recovered, SnapshotStore, SnapshotWriter, Storage, StorageError};
use paxos_core::session::{Bounds, SessionTable};
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::value::Value;

use crate::backup::error::BackupError;
use crate::backup::sink::Sink;
use crate::snapshot::image::HeadReader;
use crate::snapshot::status::SnapshotInfo;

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

/// Bootstraps `storage` with the data that `copy` supplies, which comes from the cluster `old`.
pub(crate) fn found<S: Storage>(
    storage: &mut S,
    old: ClusterId,
    copy: impl FnOnce(&mut Bootstrapper<'_, S>) -> Result<(), BackupError>,
) -> Result<Founded, BackupError> {
    // The nonce distinguishes the incarnations of copies of a directory.
    let nonce = RandomState::new().hash_one(0_u64) as u32;
    let recovered: [Recovered; 1] = storage.recover(nonce)?.try_into().map_err(|_| {
        let what = "cannot restore into a directory that holds several groups".to_owned();
        StorageError::Mismatch { what }
    })?;
    let [recovered] = recovered;
    let cluster = recovered.format.cluster;
    if cluster == old {
        return Err(BackupError::SameCluster(cluster));
    }

    let mut bootstrapper = Bootstrapper {
        storage,
        recovered: Some(recovered),
        image: None,
        store: None,
        snapshot: None,
        bootstrap: None,
    };
    copy(&mut bootstrapper)?;

    let snapshot = bootstrapper.snapshot;
    let last = bootstrapper.end()?;
    Ok(Founded { cluster, snapshot, last })
}

/// A [`Sink`] that writes to the storage being bootstrapped.
pub(crate) struct Bootstrapper<'a, S> {
    storage: &'a mut S,
    /// The storage's initial state, until `begin` consumes it.
    recovered: Option<Recovered>,
    image: Option<PendingImage>,
    /// Kept alive for the snapshot writer.
    store: Option<Box<dyn SnapshotStore>>,
    snapshot: Option<SnapshotInfo>,
    bootstrap: Option<Bootstrap>,
}

/// An image that is being written.
struct PendingImage {
    meta: SnapshotMeta,
    writer: Box<dyn SnapshotWriter>,
    head: HeadReader,
}

impl<S: Storage> Bootstrapper<'_, S> {
    fn begin(
        &mut self,
        snapshot: Option<(&SnapshotMeta, &SessionTable)>,
    ) -> Result<(), BackupError> {
        let recovered = self.recovered.take().expect("bootstrapping begins only once");
        self.bootstrap =
            Some(Bootstrap::begin(recovered, snapshot).map_err(BackupError::Founding)?);
        Ok(())
    }

    fn bootstrap(&mut self) -> Result<&mut Bootstrap, BackupError> {
        if self.bootstrap.is_none() {
            self.begin(None)?;
        }
        Ok(self.bootstrap.as_mut().expect("bootstrapping has begun"))
    }

    fn end(mut self) -> Result<Slot, BackupError> {
        self.bootstrap()?;
        let bootstrap = self.bootstrap.take().expect("bootstrapping has begun");
        let (last, batch) = bootstrap.finish();
        if let Some(batch) = batch {
            let _durable = self.storage.persist(vec![batch])?;
        }
        Ok(last)
    }
}

impl<S: Storage> Sink for Bootstrapper<'_, S> {
    fn snapshot_meta(&mut self, meta: &SnapshotMeta) -> Result<(), BackupError> {
        let format = &self.recovered.as_ref().expect("the snapshot comes first").format;
        let meta = rebase_snapshot(meta, format.group, &format.membership);
        let mut store = self.storage.snapshots().ok_or(BackupError::NoSnapshots)?;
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
        let table = head.finish().and_then(|head| head.table(Bounds::default()));
        let table = table.map_err(|why| BackupError::Damaged {
            what: format!("the image of the snapshot of {}: {why}", meta.slot),
        })?;
        writer.finish(&meta)?;
        self.snapshot = Some(SnapshotInfo::of(&meta));
        self.begin(Some((&meta, &table)))
    }

    fn value(&mut self, slot: Slot, value: Value) -> Result<(), BackupError> {
        let bootstrap = self.bootstrap()?;
        assert_eq!(slot, bootstrap.next(), "values arrive in slot order");
        bootstrap.fill(value);

        if bootstrap.gathered_bytes() >= BATCH_BYTES
            && let Some(batch) = bootstrap.take_batch()
        {
            let _durable = self.storage.persist(vec![batch])?;
        }
        Ok(())
    }
}
