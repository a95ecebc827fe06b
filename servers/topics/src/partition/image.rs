//! A partition's image, for a peer or a backup: its state, followed by its segment files, less the
//! bytes that the peer holds.

use std::io::{self, ErrorKind, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use futures::{Stream, StreamExt, TryStreamExt, stream};
use paxos::types::machine::SnapshotStream;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::WRITE_BACK_BYTES;
use super::files::damage;
use super::holdings::Holdings;
use super::log::Log;
use super::manifest::{self, State};
use super::segment::{Cursor, Segment};

const CHUNK_BYTES: usize = 1 << 20;
const SOURCE: &str = "the partition's image";
/// Begins an image that leaves out a peer's holdings. No header has this length.
const PARTIAL: u64 = 0;

/// Returns an image. Each chunk is read and verified when it is asked for, and each segment is
/// released after its last chunk. `holdings` are a peer's, or empty.
pub(super) fn chunks(state: State, log: &Log, holdings: &[u8]) -> SnapshotStream {
    let holdings = manifest::decode::<Holdings>(holdings, Path::new(SOURCE)).ok();
    let holdings = holdings.filter(|holdings| holdings.overlap(log));
    let header = stream::once(async move {
        let prefix = holdings.map(|held| [&PARTIAL.to_le_bytes()[..], &framed(&held)].concat());
        Ok([prefix.unwrap_or_default(), framed(&state)].concat().into())
    });

    let sender = |segment: &Segment| {
        let position = holdings.unwrap_or_default().bytes_of(segment);
        let cursor = (position == 0).then(|| segment.start());
        (position < segment.file_bytes()).then(|| Sender {
            segment: segment.clone(),
            position,
            cursor,
        })
    };
    let senders: Vec<_> = log.segments().filter_map(sender).collect();
    header.chain(stream::iter(senders).flat_map(Sender::into_stream)).boxed()
}

fn framed(value: &impl Serialize) -> Vec<u8> {
    let bytes = manifest::encode(value);
    [&(bytes.len() as u64).to_le_bytes()[..], &bytes].concat()
}

/// Reads one segment's file for an image.
struct Sender {
    segment: Segment,
    /// The next byte to send.
    position: u64,
    /// The next batch to read, which may start before that byte. `None` until it has been looked up.
    cursor: Option<Cursor>,
}

impl Sender {
    fn into_stream(self) -> impl Stream<Item = io::Result<Bytes>> {
        stream::try_unfold(self, Self::next)
    }

    async fn next(mut self) -> io::Result<Option<(Bytes, Self)>> {
        if self.position == self.segment.file_bytes() {
            return Ok(None);
        }

        let chunk = match self.read() {
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                self.segment.file.report_read(&error);
                self.segment.file.await_repair().await;
                self.read()?
            }
            chunk => chunk?,
        };
        Ok(Some((chunk, self)))
    }

    fn read(&mut self) -> io::Result<Bytes> {
        let mut cursor =
            self.cursor.map_or_else(|| self.segment.locate_position(self.position), Ok)?;
        let held = (self.position - cursor.position) as usize;
        let bytes = Bytes::from(self.segment.read_file(&mut cursor, CHUNK_BYTES)?);

        self.cursor = Some(cursor);
        self.position = self.position.max(cursor.position);
        Ok(bytes.slice(held.min(bytes.len())..))
    }
}

/// Divides a segment's file, from `start` on, into the ranges that are written at once.
pub(super) fn ranges(segment: &Segment, start: u64) -> impl Iterator<Item = Range<u64>> + use<> {
    let end = segment.file_bytes();
    (start..end)
        .step_by(WRITE_BACK_BYTES as usize)
        .map(move |at| at..end.min(at + WRITE_BACK_BYTES))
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

    /// Reads the state, and the holdings that the image leaves out, which are none or `own`.
    pub(super) async fn read_header(
        &mut self,
        own: Option<Holdings>,
    ) -> io::Result<(State, Holdings)> {
        let length = self.read_length().await?;
        if length != PARTIAL {
            return Ok((self.read_value(length).await?, Holdings::default()));
        }

        let length = self.read_length().await?;
        let holdings = self.read_value(length).await?;
        if Some(holdings) != own {
            return Err(damage(Path::new(SOURCE), "it leaves out records that this replica lacks"));
        }

        let length = self.read_length().await?;
        Ok((self.read_value(length).await?, holdings))
    }

    async fn read_length(&mut self) -> io::Result<u64> {
        Ok(self.read(8).await?.as_slice().get_u64_le())
    }

    async fn read_value<T: DeserializeOwned>(&mut self, length: u64) -> io::Result<T> {
        manifest::decode(&self.read(length as usize).await?, Path::new(SOURCE))
    }

    /// Appends the image's next bytes to a segment of `log`.
    pub(super) async fn write(
        &mut self,
        log: &Log,
        segment: &Segment,
        range: Range<u64>,
    ) -> io::Result<()> {
        let bytes = self.read((range.end - range.start) as usize).await?;
        let directory = Arc::clone(&log.directory);
        let file = Arc::clone(&segment.file);
        let write =
            move || directory.change(|| file.append(range.start, &mut [IoSlice::new(&bytes)]));
        log.directory.disk.syncs.run(write).await
    }

    /// Writes the rest of the image to the files of `log`, and makes them and their names durable.
    pub(super) async fn write_files(mut self, log: &Log) -> io::Result<()> {
        let pool = &log.directory.disk.syncs;
        for segment in log.segments() {
            for range in ranges(segment, 0) {
                self.write(log, segment, range.clone()).await?;
                let file = Arc::clone(&segment.file);
                pool.run(move || file.sync(range.end)).await?;
            }
        }
        self.finish().await?;

        let directory = Arc::clone(&log.directory);
        pool.run(move || directory.sync()).await
    }

    /// Reads the end of the stream, where the library reports a wrong checksum of the whole image.
    pub(super) async fn finish(mut self) -> io::Result<()> {
        if self.has_more().await? {
            return Err(damage(Path::new(SOURCE), "bytes follow its last segment"));
        }
        Ok(())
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
