//! The format of a dump: frames, each of which is its length (8 bytes, little-endian) and its bytes.
//!
//! The first is [`MAGIC`] and the postcard encoding of the shards' spans. Each shard follows, as
//! frames with chunks of its row records, and then an empty frame.

use bytes::{Bytes, BytesMut};
use futures::TryStreamExt as _;
use futures::stream::BoxStream;
use paxos::service::DumpError;
use paxos::sharding::placement::Span;

/// Includes the version.
const MAGIC: &[u8] = b"shard-store dump 1\n";
const FRAME_BYTES_MAX: u64 = 256 << 20;

pub(super) fn frame(bytes: &[u8]) -> Bytes {
    [&(bytes.len() as u64).to_le_bytes(), bytes].concat().into()
}

pub(super) fn header(spans: &[&Span]) -> Bytes {
    let mut header = MAGIC.to_vec();
    postcard::to_extend(spans, &mut header).expect("spans can be encoded");
    frame(&header)
}

pub(super) struct Reader<'a> {
    input: BoxStream<'a, Result<Bytes, DumpError>>,
    buffer: BytesMut,
}

impl<'a> Reader<'a> {
    pub(super) fn new(input: BoxStream<'a, Result<Bytes, DumpError>>) -> Self {
        Self { input, buffer: BytesMut::new() }
    }

    pub(super) async fn header(&mut self) -> Result<Vec<Span>, DumpError> {
        let frame = self.frame().await?;
        let spans = frame.strip_prefix(MAGIC).ok_or("the dump needs the release that wrote it")?;
        Ok(postcard::from_bytes(spans)?)
    }

    /// Returns the chunks of the next shard.
    pub(super) async fn shard(&mut self) -> Result<Vec<Bytes>, DumpError> {
        let mut chunks = Vec::new();
        loop {
            let chunk = self.frame().await?;
            if chunk.is_empty() {
                return Ok(chunks);
            }
            chunks.push(chunk);
        }
    }

    /// Reads the end of the input, which is where a download reports a wrong digest.
    pub(super) async fn finish(mut self) -> Result<(), DumpError> {
        if !self.buffer.is_empty() || self.input.try_next().await?.is_some() {
            return Err("the dump continues after its last shard".into());
        }
        Ok(())
    }

    async fn frame(&mut self) -> Result<Bytes, DumpError> {
        let length = u64::from_le_bytes(self.take(8).await?[..].try_into()?);
        if length > FRAME_BYTES_MAX {
            return Err("the dump has a frame that is too long".into());
        }
        self.take(length as usize).await
    }

    async fn take(&mut self, count: usize) -> Result<Bytes, DumpError> {
        while self.buffer.len() < count {
            let bytes = self.input.try_next().await?.ok_or("the dump is truncated")?;
            self.buffer.extend_from_slice(&bytes);
        }
        Ok(self.buffer.split_to(count).freeze())
    }
}
