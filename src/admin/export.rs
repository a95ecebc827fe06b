//! Encodes a running node's backup for an admin client, which writes the file.

use futures::StreamExt as _;

use crate::backup::file::Encoder;
use crate::backup::{BackupOrigin, BackupSource};
use crate::error::MakeSnapshotError;
use crate::machine::SnapshotStream;
use crate::mailbox::OpenSnapshot;
use crate::node::{NodeIdentity, control};
use crate::shared::Shared;
use crate::snapshot::image::{self, ReadMode};
use crate::snapshot::status::SnapshotInfo;

pub(crate) struct ExportStream {
    pub(super) snapshot: SnapshotInfo,
    /// `None` after the last piece.
    pieces: Option<SnapshotStream>,
    encoder: Encoder,
}

impl ExportStream {
    /// Takes a snapshot of everything that the node knows to be committed.
    pub(super) async fn open(
        shared: &Shared,
        identity: NodeIdentity,
    ) -> Result<Self, MakeSnapshotError> {
        let OpenSnapshot { meta, reader } = control::open_image(shared).await?;
        let NodeIdentity { cluster, group, replica } = identity;
        let origin = BackupOrigin { source: BackupSource::Running, cluster, group, replica };
        let mut encoder = Encoder::new(origin, shared.application.get().map(String::as_str));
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
