//! Encodes a running node's backup for an admin client, which writes the file.

use futures::StreamExt as _;

use crate::low_level::node::NodeIdentity;
use crate::operations::backup::file::Encoder;
use crate::operations::backup::live::{self, Barrier};
use crate::operations::backup::{BackupError, BackupOrigin, BackupSource};
use crate::runtime::mailbox::OpenSnapshot;
use crate::runtime::shared::Shared;
use crate::runtime::snapshot::image::{self, ReadMode};
use crate::runtime::snapshot::status::SnapshotInfo;
use crate::types::machine::SnapshotStream;

pub(crate) struct ExportStream {
    pub(super) snapshot: SnapshotInfo,
    /// `None` after the last piece.
    pieces: Option<SnapshotStream>,
    encoder: Encoder,
}

impl ExportStream {
    /// Takes a snapshot, once the node has passed `barrier` if there is one.
    pub(super) async fn open(
        shared: &Shared,
        identity: NodeIdentity,
        barrier: Option<&Barrier>,
    ) -> Result<Self, BackupError> {
        let OpenSnapshot { meta, reader } = live::open_image(shared, barrier).await?;
        let NodeIdentity { cluster, group, replica } = identity;
        let origin = BackupOrigin { source: BackupSource::Running, cluster, group, replica };
        let mut encoder = Encoder::new(origin, shared.application().map(String::as_str));
        encoder.snapshot_meta(&meta);

        let pieces = Some(image::stream(reader, &meta, ReadMode::BlockingPool));
        Ok(Self { snapshot: SnapshotInfo::of(&meta), pieces, encoder })
    }

    /// Returns the file's next bytes, or `None` at its end or if the snapshot cannot be read.
    pub(super) async fn next(&mut self) -> Option<Vec<u8>> {
        match self.pieces.as_mut()?.next().await {
            Some(Ok(piece)) => self.encoder.image(&piece),
            Some(Err(error)) => {
                tracing::warn!(%error, "cannot read the snapshot for an export");
                return None;
            }
            None => {
                self.pieces = None;
                self.encoder.end();
            }
        }
        Some(self.encoder.take())
    }
}
