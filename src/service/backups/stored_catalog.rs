//! Rebuilds the catalog from a stopped host's copy of group 0.

use core::time::Duration;
use std::sync::PoisonError;

use paxos_core::ids::{ClusterId, ReplicaId, Slot};
use paxos_core::port::Recovered;
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::value::Value;
use paxos_storage::MemoryStorage;

use super::layout::founder_format;
use super::{GROUP_ZERO, text};
use crate::low_level::memory_transport::MemoryNetwork;
use crate::operations::backup::BackupError;
use crate::operations::backup::bootstrap::found;
use crate::operations::backup::sink::Sink;
use crate::operations::backup::stopped::{StoppedLog, copy_directory};
use crate::runtime::snapshot::image::HeadReader;
use crate::service::groups::launch::Launch;
use crate::service::groups::{Catalog, EmbeddedCatalog, Kinds};
use crate::settings::Settings;
use crate::types::machine::catalog::{self, CatalogMachine as _};

const REPLAY_TIMEOUT: Duration = Duration::from_secs(600);

/// Reads the catalog that shares its log with a main group.
pub(super) fn read_embedded(
    inspection: &mut dyn StoppedLog,
    recovered: &Recovered,
) -> Result<Catalog, String> {
    let catalog = EmbeddedCatalog::new(recovered.format.cluster);
    let mut reader = EmbeddedReader { catalog, head: None };
    copy_directory(inspection, recovered, &mut reader).map_err(text)?;

    let mut catalog = reader.catalog.state.write().unwrap_or_else(PoisonError::into_inner);
    Ok(core::mem::take(&mut catalog))
}

/// Reads the catalog that is group 0's state machine, and that group's level, by replaying the
/// group on a host in memory.
pub(super) async fn read_dedicated(
    inspection: &mut dyn StoppedLog,
    recovered: &Recovered,
) -> Result<(Catalog, u32), String> {
    let old = recovered.format.cluster;
    let replica = ReplicaId::new(1);
    let format = founder_format(ClusterId::new(!old.bits()), GROUP_ZERO, replica);
    let storage = MemoryStorage::formatted(format);
    found(&mut storage.clone(), old, |sink| copy_directory(inspection, recovered, sink))
        .map_err(text)?;

    // The replica runs in memory, and never uses its directory.
    let mut settings = Settings { dir: Some("unused".into()), ..Settings::default() };
    settings.node.request_timeout = REPLAY_TIMEOUT;
    let launch = Launch::without_main(Kinds::new().level(u32::MAX));
    let transport = Box::new(MemoryNetwork::new().transport(replica));
    let started = launch.start(&settings, Box::new(storage), transport).await;
    let (running, groups) = started.map_err(text)?;

    let replayed = running.barrier().await;
    groups.host.shutdown().await;
    replayed.map_err(text)?;
    Ok((groups.into_catalog(), running.access().level().machine))
}

struct EmbeddedReader {
    catalog: EmbeddedCatalog,
    head: Option<HeadReader>,
}

fn damaged(reason: impl ToString) -> BackupError {
    BackupError::Damaged { what: text(reason) }
}

impl Sink for EmbeddedReader {
    fn snapshot_meta(&mut self, meta: &SnapshotMeta) -> Result<(), BackupError> {
        self.head = Some(HeadReader::new(meta));
        Ok(())
    }

    fn image(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        self.head.as_mut().expect("the metadata precedes the image").feed(bytes);
        Ok(())
    }

    fn image_end(&mut self) -> Result<(), BackupError> {
        let head = self.head.take().expect("the metadata precedes the image").finish();
        let (image, _) = head.and_then(|head| head.split()).map_err(damaged)?;
        image.map_or(Ok(()), |image| self.catalog.restore(&image)).map_err(damaged)
    }

    fn shallow(&mut self, meta: &SnapshotMeta, head: bytes::Bytes) -> Result<(), BackupError> {
        self.snapshot_meta(meta)?;
        self.image(&head)?;
        self.image_end()
    }

    fn value(&mut self, _: Slot, value: Value) -> Result<(), BackupError> {
        let Value::Batch(batch) = value else { return Ok(()) };
        for command in batch.commands() {
            if command.kind == catalog::ENTRY {
                self.catalog.apply(&command.payload).map_err(damaged)?;
            }
        }
        Ok(())
    }
}
