//! A `StateMachine` in memory, with or without a digest.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use paxos::{
    Batch, Bytes, Slot, SnapshotError, SnapshotStream, StateDigest, StateMachine, async_trait,
};

/// A text to which each command appends a line. The reply is the whole text.
pub struct Lines {
    text: String,
    has_digest: bool,
}

impl Lines {
    pub fn without_digest() -> Self {
        Self { text: String::new(), has_digest: false }
    }

    pub fn with_digest() -> Self {
        Self { text: String::new(), has_digest: true }
    }
}

#[async_trait]
impl StateMachine for Lines {
    type Command = String;
    type Reply = String;
    type Query = ();
    type Answer = String;

    async fn apply(&mut self, batch: Batch<String>) -> Vec<String> {
        let append = |line: String| {
            self.text += &format!("{line}\n");
            self.text.clone()
        };
        batch.commands.into_iter().map(append).collect()
    }

    async fn query(&self, (): ()) -> String {
        self.text.clone()
    }

    fn digest(&self) -> Option<StateDigest> {
        let mix = |sum: u128, byte: u8| sum.wrapping_mul(257).wrapping_add(byte.into());
        self.has_digest.then(|| StateDigest(self.text.bytes().fold(0, mix)))
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        Ok(stream::iter([Ok(Bytes::from(self.text.clone()))]).boxed())
    }

    async fn restore(&mut self, _: Slot, from: SnapshotStream) -> Result<(), SnapshotError> {
        let pieces: Vec<Bytes> = from.try_collect().await.map_err(SnapshotError::Io)?;
        self.text = String::from_utf8(pieces.concat()).unwrap();
        Ok(())
    }
}
