//! A partition's full image, for a peer or a backup: its state, followed by its segment files.

use std::io::{self, IoSlice};
use std::iter;
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use futures::TryStreamExt;
use paxos::SnapshotStream;

use super::WRITE_BACK_BYTES;
use super::files::damage;
use super::log::Log;
use super::manifest::{self, State};
use super::segment::Segment;

const CHUNK_BYTES: usize = 1 << 20;
const SOURCE: &str = "the partition's image";

/// Returns an image's chunks. Each is read and verified when it is asked for.
pub(super) fn chunks(state: State, log: &Log) -> impl Iterator<Item = io::Result<Bytes>> + use<> {
    let header = iter::once_with(move || {
        let state = manifest::encode(&state);
        Ok([&(state.len() as u64).to_le_bytes()[..], &state].concat())
    });

    let segments: Vec<_> = log.segments().cloned().collect();
    let directory = Arc::clone(&log.directory);
    header
        .chain(segments.into_iter().flat_map(file_chunks))
        .map(move |chunk| chunk.map(Bytes::from).inspect_err(|error| directory.report_read(error)))
}

fn file_chunks(segment: Segment) -> impl Iterator<Item = io::Result<Vec<u8>>> {
    let mut next = Some(segment.start());
    iter::from_fn(move || {
        let mut cursor = next.take()?;
        if cursor.position == segment.summary.bytes {
            return Some(segment.read_footer());
        }
        Some(segment.read(&mut cursor, CHUNK_BYTES).inspect(|_| next = Some(cursor)))
    })
}

/// Reads an image, however it is cut into chunks.
pub(super) struct Receiver {
    stream: SnapshotStream,
    chunk: Bytes,
}

impl Receiver {
    pub(super) fn new(stream: SnapshotStream) -> Self {
        Self { stream, chunk: Bytes::new() }
    }

    pub(super) async fn read_state(&mut self) -> io::Result<State> {
        let length = self.read(8).await?.as_slice().get_u64_le();
        manifest::decode(&self.read(length as usize).await?, Path::new(SOURCE))
    }

    /// Writes the rest of the image to the files of `log`, and makes them and their names durable.
    pub(super) async fn write_files(mut self, log: &Log) -> io::Result<()> {
        let pool = &log.directory.disk.syncs;
        for segment in log.segments() {
            let mut position = 0;
            while position < segment.file_bytes() {
                let end = segment.file_bytes().min(position + WRITE_BACK_BYTES);
                let bytes = self.read((end - position) as usize).await?;

                let directory = Arc::clone(&log.directory);
                let file = Arc::clone(&segment.file);
                let write = move || {
                    directory.change(|| file.append(position, &mut [IoSlice::new(&bytes)]))?;
                    file.sync(end)
                };
                pool.run(write).await?;
                position = end;
            }
        }

        // The library reports a wrong checksum of the whole image at the end of the stream.
        if self.has_more().await? {
            return Err(damage(Path::new(SOURCE), "bytes follow its last segment"));
        }

        let directory = Arc::clone(&log.directory);
        pool.run(move || directory.sync()).await
    }

    async fn has_more(&mut self) -> io::Result<bool> {
        while self.chunk.is_empty() {
            let Some(chunk) = self.stream.try_next().await? else { return Ok(false) };
            self.chunk = chunk;
        }
        Ok(true)
    }

    async fn read(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(length.min(WRITE_BACK_BYTES as usize));
        while bytes.len() < length {
            if !self.has_more().await? {
                return Err(damage(Path::new(SOURCE), "it ends early"));
            }
            let count = self.chunk.len().min(length - bytes.len());
            bytes.extend_from_slice(&self.chunk.split_to(count));
        }
        Ok(bytes)
    }
}
