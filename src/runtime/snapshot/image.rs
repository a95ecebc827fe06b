//! The snapshot image format: a [`Head`] followed by the state machine's bytes.
//!
//! See docs/formats/snapshot.md for the layout.
//!
//! # Invariants
//!
//! - Equal states at one slot have equal images on all replicas, so cached replies are left out
//!   (S5).
//! - Nothing is allocated based on a length field.
//! - A [`stream`] that ends without an error yielded exactly the snapshot's bytes.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::stream::{self, StreamExt};
use paxos_core::ids::{LogClock, Slot};
use paxos_core::port::{SnapshotReader, StorageError};
use paxos_core::session::{Bounds, SessionTable};
use paxos_core::snapshot::{ImageHasher, SnapshotMeta};
use paxos_core::value::Level;

use crate::base::blocking::spawn_blocking;
use crate::base::long_work::LongWork;
use crate::types::machine::{SnapshotError, SnapshotStream, catalog};

const MAGIC: [u8; 8] = *b"PAXIMAGE";
const VERSION: u16 = 1;
/// Starts the catalog of groups. No session table starts with these bytes.
const CATALOG_MAGIC: [u8; 8] = *b"PAXCATLG";
/// Length of the fixed header: magic, version, level, slot, clock and session table length.
const HEAD_LEN: usize = 40;
/// Bytes per read. Kept small because consuming them can block other tasks on the same thread.
const PIECE_BYTES: usize = 64 << 10;

/// The part of an image that precedes the state machine's bytes.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Head {
    pub(crate) slot: Slot,
    pub(crate) clock: LogClock,
    /// The level needed to read the log up to `slot`.
    pub(crate) level: Level,
    /// The catalog of groups, if there is one, and the encoded session table, without replies.
    pub(crate) table: Bytes,
}

impl Head {
    /// Builds the head for the state after `slot`.
    pub(crate) fn of(slot: Slot, table: &SessionTable, level: Level) -> Self {
        Self { slot, clock: table.clock(), level, table: table.encode_without_replies() }
    }

    pub(crate) fn with_catalog(self, catalog: &[u8]) -> Self {
        let len = (catalog.len() as u64).to_le_bytes();
        Self { table: [&CATALOG_MAGIC, &len, catalog, &self.table].concat().into(), ..self }
    }

    /// Returns the bytes of the catalog, if there is one, and those of the session table.
    pub(crate) fn split(&self) -> Result<(Option<Bytes>, Bytes), SnapshotError> {
        let Some(rest) = self.table.strip_prefix(&CATALOG_MAGIC) else {
            return Ok((None, self.table.clone()));
        };

        let (len, rest) = rest.split_first_chunk().ok_or_else(ends)?;
        let len = u64::from_le_bytes(*len) as usize;
        let (catalog, table) = rest.split_at_checked(len).ok_or_else(ends)?;
        Ok((Some(self.table.slice_ref(catalog)), self.table.slice_ref(table)))
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(HEAD_LEN + self.table.len());
        out.put_slice(&MAGIC);
        out.put_u16_le(VERSION);
        out.put_u16_le(self.level.library);
        out.put_u32_le(self.level.machine);
        out.put_u64_le(self.slot.number());
        out.put_u64_le(self.clock.millis());
        out.put_u64_le(self.table.len() as u64);
        out.put_slice(&self.table);
        out.freeze()
    }

    /// Returns the level that the first bytes of an image name.
    #[cfg(feature = "service")]
    pub(crate) fn level_in(start: &[u8]) -> Option<Level> {
        let mut rest = start.get(MAGIC.len() + size_of_val(&VERSION)..HEAD_LEN)?;
        Some(Level { library: rest.get_u16_le(), machine: rest.get_u32_le() })
    }

    /// Returns the metadata and the bytes of the snapshot that consists of this head.
    pub(crate) fn to_shallow(&self, meta: SnapshotMeta) -> (SnapshotMeta, Bytes) {
        let bytes = self.encode();
        let mut hasher = ImageHasher::new();
        hasher.update(&bytes);
        (SnapshotMeta { bytes: hasher.len(), digest: hasher.finish(), ..meta }, bytes)
    }

    /// Fails unless a state machine of the level `machine` can read the image.
    pub(crate) fn check_level(&self, machine: u32) -> Result<(), SnapshotError> {
        // The caller checks whether it runs the catalog.
        let known = Level { library: self.level.library.min(catalog::LEVEL), machine };
        if !known.covers(self.level) {
            return Err(SnapshotError::Level { needed: self.level, known });
        }
        Ok(())
    }

    /// Decodes the session table and checks it against `bounds`.
    pub(crate) fn table(&self, bounds: Bounds) -> Result<SessionTable, SnapshotError> {
        let (_, table) = self.split()?;
        SessionTable::decode(table, bounds).map_err(|error| wrong(error.to_string()))
    }
}

/// Returns the error for an invalid or unexpected image.
fn wrong(what: impl Into<String>) -> SnapshotError {
    SnapshotError::Io(io::Error::new(io::ErrorKind::InvalidData, what.into()))
}

/// Returns the error for a truncated image.
fn ends() -> SnapshotError {
    wrong("the image ends too early")
}

/// Splits an image into its head and a stream of the state machine's bytes.
pub(crate) async fn open(
    mut image: SnapshotStream,
    meta: &SnapshotMeta,
) -> Result<(Head, SnapshotStream), SnapshotError> {
    let mut held = BytesMut::new();
    fill(&mut held, &mut image, HEAD_LEN).await?;
    let (level, len) = fixed_part(held.split_to(HEAD_LEN), meta)?;
    fill(&mut held, &mut image, len).await?;

    let table = held.split_to(len).freeze();
    let first = stream::iter((!held.is_empty()).then(|| Ok(held.freeze())));
    let slot = meta.slot;
    let clock = meta.clock;
    Ok((Head { slot, clock, level, table }, first.chain(image).boxed()))
}

/// Checks the fixed header against `meta`. Returns the level and the session table's length.
fn fixed_part(mut fixed: BytesMut, meta: &SnapshotMeta) -> Result<(Level, usize), SnapshotError> {
    let mut magic = [0; 8];
    fixed.copy_to_slice(&mut magic);

    let version = fixed.get_u16_le();
    if magic != MAGIC {
        return Err(wrong("not a snapshot image: wrong magic number"));
    }

    if version != VERSION {
        return Err(wrong(format!(
            "snapshot image has version {version}, but this release reads {VERSION}"
        )));
    }

    let level = Level { library: fixed.get_u16_le(), machine: fixed.get_u32_le() };
    let slot = Slot::new(fixed.get_u64_le());
    let clock = LogClock::from_millis(fixed.get_u64_le());
    let len = fixed.get_u64_le();
    if (slot, clock) != (meta.slot, meta.clock) || len > meta.bytes {
        return Err(wrong("snapshot image header does not match the snapshot's metadata"));
    }
    Ok((level, len as usize))
}

/// Parses the head of an image that is fed in pieces, and discards the rest.
pub(crate) struct HeadReader {
    meta: SnapshotMeta,
    held: BytesMut,
    /// The result of [`fixed_part`], once enough bytes have arrived.
    fixed: Option<Result<(Level, usize), SnapshotError>>,
}

impl HeadReader {
    pub(crate) fn new(meta: &SnapshotMeta) -> Self {
        Self { meta: meta.clone(), held: BytesMut::new(), fixed: None }
    }

    /// Consumes the next bytes of the image, and returns those that are the state machine's.
    pub(crate) fn feed<'a>(&mut self, mut bytes: &'a [u8]) -> &'a [u8] {
        if self.fixed.is_none() {
            let taken = bytes.len().min(HEAD_LEN - self.held.len());
            self.held.extend_from_slice(&bytes[..taken]);
            bytes = &bytes[taken..];
            if self.held.len() < HEAD_LEN {
                return &[];
            }
            self.fixed = Some(fixed_part(self.held.split(), &self.meta));
        }

        let Some(Ok((_, len))) = self.fixed else { return &[] };
        let (head, state) = bytes.split_at(bytes.len().min(len - self.held.len()));
        self.held.extend_from_slice(head);
        state
    }

    /// Returns the head. Call it after feeding the whole image.
    pub(crate) fn finish(self) -> Result<Head, SnapshotError> {
        let (level, len) = self.fixed.unwrap_or_else(|| Err(ends()))?;
        if self.held.len() != len {
            return Err(ends());
        }
        let slot = self.meta.slot;
        let clock = self.meta.clock;
        Ok(Head { slot, clock, level, table: self.held.freeze() })
    }
}

/// Reads from `image` until `held` has at least `bytes` bytes.
async fn fill(
    held: &mut BytesMut,
    image: &mut SnapshotStream,
    bytes: usize,
) -> Result<(), SnapshotError> {
    while held.len() < bytes {
        let Some(piece) = image.next().await else {
            return Err(ends());
        };
        held.extend_from_slice(&piece.map_err(SnapshotError::Io)?);
    }
    Ok(())
}

/// The thread on which an image is read.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ReadMode {
    /// The thread that polls the stream. Reads must not block.
    Inline,
    /// Tokio's blocking pool.
    BlockingPool,
}

struct Reading {
    reader: Box<dyn SnapshotReader>,
    meta: SnapshotMeta,
    offset: u64,
    hasher: ImageHasher,
    over: bool,
    work: LongWork,
}

impl Reading {
    /// Returns the next piece, or `None` at the end.
    fn next(&mut self) -> Option<io::Result<Bytes>> {
        if self.over {
            return None;
        }

        let left = self.meta.bytes - self.offset;
        if left == 0 {
            self.over = true;
            let whole = self.hasher.finish() == self.meta.digest;
            return (!whole)
                .then(|| Err(io::Error::other("snapshot image does not match its digest")));
        }

        if self.work.is_report_due() {
            let slot = self.meta.slot.number();
            tracing::info!(slot, done = self.offset, total = self.meta.bytes, "reading a snapshot");
        }

        let most = left.min(PIECE_BYTES as u64) as usize;
        let read = self.reader.read_at(self.offset, most);
        let piece = match read {
            Ok(piece) if (1..=most).contains(&piece.len()) => piece,
            Ok(_) => {
                self.over = true;
                return Some(Err(io::Error::other("the image ends too early")));
            }
            // A view in a simulated process has nothing yet.
            Err(StorageError::Io { source, .. })
                if source.kind() == io::ErrorKind::WouldBlock && paxos_env::is_simulated() =>
            {
                Bytes::new()
            }
            Err(error) => {
                self.over = true;
                return Some(Err(io::Error::other(error)));
            }
        };

        self.offset += piece.len() as u64;
        self.hasher.update(&piece);
        Some(Ok(piece))
    }
}

/// Streams a snapshot's image. The stream ends with an error if the image does not match `meta`.
pub(crate) fn stream(
    reader: Box<dyn SnapshotReader>,
    meta: &SnapshotMeta,
    read_mode: ReadMode,
) -> SnapshotStream {
    let meta = meta.clone();
    let hasher = ImageHasher::new();
    let reading = Reading { reader, meta, offset: 0, hasher, over: false, work: LongWork::begin() };
    stream::unfold(Some(reading), move |state| async move {
        let mut reading = state?;
        if read_mode == ReadMode::Inline {
            let piece = reading.next()?;
            return Some((piece, Some(reading)));
        }

        let read = spawn_blocking(move || (reading.next(), reading)).await;
        match read {
            Ok((piece, reading)) => Some((piece?, Some(reading))),
            // The task panicked or the runtime is shutting down. Nothing else cancels it.
            Err(error) => Some((Err(io::Error::other(error)), None)),
        }
    })
    .boxed()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;
    use futures::FutureExt;
    use paxos_core::ids::{GroupId, ReplicaId, RequestNumber, SessionId, SessionTtl};
    use paxos_core::membership::Membership;
    use paxos_core::port::StorageError;
    use paxos_core::snapshot::EffectiveMembership;

    struct Held(Bytes, usize);

    impl SnapshotReader for Held {
        fn read_at(&mut self, offset: u64, bytes_max: usize) -> Result<Bytes, StorageError> {
            let offset = (offset as usize).min(self.0.len());
            let end = self.0.len().min(offset + bytes_max.min(self.1));
            Ok(self.0.slice(offset..end))
        }
    }

    fn head() -> Head {
        let table = SessionTable::new(Bounds::default());
        Head::of(Slot::new(9), &table, Level { library: 1, machine: 7 })
    }

    fn meta_of(image: &[u8]) -> SnapshotMeta {
        let mut hasher = ImageHasher::new();
        hasher.update(image);

        let membership = Membership::voters_only([ReplicaId::new(1)]).unwrap();
        SnapshotMeta {
            group: GroupId::default(),
            slot: Slot::new(9),
            clock: LogClock::default(),
            governs: vec![EffectiveMembership { from: Slot::FIRST, membership }],
            bytes: image.len() as u64,
            digest: hasher.finish(),
        }
    }

    fn read(image: &Bytes, meta: &SnapshotMeta, piece: usize) -> Result<(Head, Vec<u8>), String> {
        let reader = Box::new(Held(image.clone(), piece));
        let whole = async {
            let (head, mut rest) = open(stream(reader, meta, ReadMode::Inline), meta).await?;
            let mut bytes = Vec::new();
            while let Some(piece) = rest.next().await {
                bytes.extend_from_slice(&piece.map_err(SnapshotError::Io)?);
            }
            Ok((head, bytes))
        };
        let read: Result<_, SnapshotError> = whole.now_or_never().unwrap();
        read.map_err(|error| error.to_string())
    }

    /// S5: images are equal whether a replica has cached a reply, evicted it, or was restored.
    #[test]
    fn s5_image_excludes_cached_replies() {
        let session = SessionId::new(3);
        let request = RequestNumber::new(1);
        let mut table = SessionTable::new(Bounds::default());
        table.open(session, SessionTtl::from_millis(1000));
        table.decide(session, request, request);

        let before = Head::of(Slot::new(9), &table, Level { library: 1, machine: 7 }).encode();
        table.keep(session, request, b"a reply");
        assert_eq!(
            Head::of(Slot::new(9), &table, Level { library: 1, machine: 7 }).encode(),
            before
        );
    }

    #[test]
    fn image_round_trips_with_any_read_size() {
        for state in [&b""[..], b"x", b"a state of some length"] {
            let image = Bytes::from([&head().encode()[..], state].concat());
            let meta = meta_of(&image);
            for piece in 1..=image.len() {
                let (read_head, read_state) = read(&image, &meta, piece).unwrap();
                assert_eq!((read_head, &read_state[..]), (head(), state));
            }
            let table = head().table(Bounds::default()).unwrap();
            assert_eq!(table, SessionTable::new(Bounds::default()));
        }
    }

    #[test]
    fn rejects_corrupt_or_truncated_image() {
        let image = Bytes::from([&head().encode()[..], b"state"].concat());
        let meta = meta_of(&image);
        for read_mode in 0..image.len() {
            let mut other = image.to_vec();
            other[read_mode] ^= 1 << (read_mode % 8);
            assert!(read(&other.into(), &meta, 7).is_err(), "byte {read_mode}");
        }

        for len in 0..image.len() {
            let words = read(&image.slice(..len), &meta, 7).unwrap_err();
            assert!(words.contains("too early"), "{words}");
        }
    }
}
