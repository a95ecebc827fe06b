//! The minimal state machine used in all measurements.

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use paxos::{Batch, Slot, SnapshotError, SnapshotStream, StateMachine, async_trait};

/// Counts commands and discards their bytes. Supports snapshots, so long runs trim the log as
/// usual.
#[derive(Debug, Default)]
pub struct Sink(u64);

#[async_trait]
impl StateMachine for Sink {
    type Command = Bytes;
    type Reply = ();
    type Query = ();
    type Answer = u64;

    async fn apply(&mut self, batch: Batch<Bytes>) -> Vec<()> {
        self.0 += batch.commands.len() as u64;
        vec![(); batch.commands.len()]
    }

    async fn query(&self, (): ()) -> u64 {
        self.0
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        let image = Bytes::copy_from_slice(&self.0.to_le_bytes());
        Ok(stream::iter([Ok(image)]).boxed())
    }

    async fn restore(&mut self, _: Slot, mut from: SnapshotStream) -> Result<(), SnapshotError> {
        let mut image = Vec::new();
        while let Some(piece) = from.next().await {
            image.extend_from_slice(&piece.map_err(SnapshotError::Io)?);
        }
        let other = || SnapshotError::Io(std::io::ErrorKind::InvalidData.into());
        self.0 = u64::from_le_bytes(image.try_into().map_err(|_| other())?);
        Ok(())
    }
}
