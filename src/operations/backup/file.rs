//! Reads and writes the backup file format (docs/formats/backup.md).
//!
//! # Invariants
//!
//! - Each piece's checksum covers the previous checksum, so missing, duplicated and reordered
//!   pieces are detected.
//! - The reader never allocates according to an unverified length.
//! - A file gets its final name only when it is complete and durable. Only its owner can read it.

use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut, Bytes};
use paxos_core::codec::{
    decode_snapshot_meta, decode_value, encode_snapshot_meta, encode_value, value_kind,
};
use paxos_core::ids::{ClusterId, GroupId, ReplicaId, Slot};
#[cfg(feature = "service")]
use paxos_core::port::{SnapshotReader, StorageError};
use paxos_core::snapshot::{ImageHasher, SnapshotMeta};
use paxos_core::value::Value;
use paxos_env::fs::{self, File, TryLockError};

use crate::operations::backup::error::{BackupError, failed};
use crate::operations::backup::info::{
    BackupInfo, BackupOrigin, BackupSource, PIECE_BYTES, UNNAMED_VERSION, VERSION,
};
use crate::operations::backup::sink::Sink;
use crate::runtime::snapshot::status::SnapshotInfo;

/// The first bytes of a backup file.
#[doc(hidden)]
pub const MAGIC: [u8; 8] = *b"PAXBAKUP";
const HEAD_LEN: usize = 64;
const PIECE_HEAD_LEN: usize = 32;
/// The header of a value: its kind, padded with zeros.
const VALUE_HEAD_LEN: usize = 8;

const SNAPSHOT_META: u8 = 1;
const IMAGE: u8 = 2;
const VALUE: u8 = 3;
const END: u8 = 4;
const APPLICATION: u8 = 5;

fn check_of(parts: &[&[u8]]) -> u128 {
    let mut hasher = ImageHasher::new();
    for part in parts {
        hasher.update(part);
    }
    hasher.finish().0
}

fn encode_head(origin: BackupOrigin, version: u16) -> [u8; HEAD_LEN] {
    let mut out = Vec::with_capacity(HEAD_LEN);
    out.put_slice(&MAGIC);
    out.put_u16_le(version);
    out.put_u8(match origin.source {
        BackupSource::Running => 1,
        BackupSource::Stopped => 2,
    });

    out.put_bytes(0, 1);
    out.put_u16_le(origin.replica.number());
    out.put_bytes(0, 2);
    out.put_u128_le(origin.cluster.bits());
    out.put_u64_le(origin.group.number());
    out.put_bytes(0, 8);

    let check = check_of(&[&out]);
    out.put_u128_le(check);
    out.try_into().expect("the header has a fixed length")
}

/// Encodes a backup into a buffer, which its owner empties.
#[derive(Debug)]
pub(crate) struct Encoder {
    out: Vec<u8>,
    info: BackupInfo,
    image_bytes: u64,
    check: u128,
}

impl Encoder {
    pub(crate) fn new(origin: BackupOrigin, application: Option<&str>) -> Self {
        let version = if application.is_some() { VERSION } else { UNNAMED_VERSION };
        let head = encode_head(origin, version);
        let check = head.last_chunk().expect("the header ends with its checksum");
        let mut encoder = Self {
            out: head.to_vec(),
            info: BackupInfo { origin, snapshot: None, values: 0, last: Slot::ZERO, file_bytes: 0 },
            image_bytes: 0,
            check: u128::from_le_bytes(*check),
        };

        if let Some(application) = application {
            encoder.piece(APPLICATION, 0, application.as_bytes());
        }
        encoder
    }

    pub(crate) fn snapshot_meta(&mut self, meta: &SnapshotMeta) {
        self.info.snapshot = Some(SnapshotInfo::of(meta));
        self.info.last = meta.slot;
        self.piece(SNAPSHOT_META, 0, &encode_snapshot_meta(meta));
    }

    pub(crate) fn image(&mut self, bytes: &[u8]) {
        for piece in bytes.chunks(PIECE_BYTES) {
            self.piece(IMAGE, self.image_bytes, piece);
            self.image_bytes += piece.len() as u64;
        }
    }

    fn value(&mut self, slot: Slot, value: &Value) {
        let encoded = encode_value(value);
        let mut payload = Vec::with_capacity(VALUE_HEAD_LEN + encoded.len());
        payload.put_u8(value_kind(value));
        payload.put_bytes(0, VALUE_HEAD_LEN - 1);
        payload.put_slice(&encoded);

        self.piece(VALUE, slot.number(), &payload);
        self.info.values += 1;
        self.info.last = slot;
    }

    pub(crate) fn end(&mut self) {
        self.piece(END, self.info.last.number(), &[]);
    }

    /// Returns the bytes that were encoded since the last call.
    pub(crate) fn take(&mut self) -> Vec<u8> {
        self.info.file_bytes += self.out.len() as u64;
        core::mem::take(&mut self.out)
    }

    fn piece(&mut self, kind: u8, at: u64, payload: &[u8]) {
        let start = self.out.len();
        self.out.put_u8(kind);
        self.out.put_bytes(0, 3);
        self.out.put_u32_le(u32::try_from(payload.len()).expect("a value is far below 4 GiB"));
        self.out.put_u64_le(at);

        self.check = check_of(&[&self.check.to_le_bytes(), &self.out[start..], payload]);
        self.out.put_u128_le(self.check);
        self.out.put_slice(payload);
    }
}

/// A writer of a backup file.
#[derive(Debug)]
pub(crate) struct Writer {
    path: PathBuf,
    unfinished: PathBuf,
    out: Option<BufWriter<File>>,
    encoder: Encoder,
}

impl Writer {
    /// Creates a temporary file beside `path`, which must not exist.
    pub(crate) fn create(
        path: &Path,
        origin: BackupOrigin,
        application: Option<&str>,
    ) -> Result<Self, BackupError> {
        if fs::symlink_metadata(path).is_ok() {
            return Err(BackupError::Exists { path: path.to_owned() });
        }

        let unfinished = unfinished(path)?;
        let file = create_locked(&unfinished).map_err(failed("cannot create", &unfinished))?;
        let writer = Self {
            path: path.to_owned(),
            unfinished,
            out: Some(BufWriter::with_capacity(PIECE_BYTES, file)),
            encoder: Encoder::new(origin, application),
        };

        // Another writer may have finished since the first check.
        if fs::symlink_metadata(path).is_ok() {
            return Err(BackupError::Exists { path: path.to_owned() });
        }
        Ok(writer)
    }

    /// Returns the path of the temporary file.
    #[cfg(feature = "wal")]
    pub(crate) fn unfinished_path(&self) -> &Path {
        &self.unfinished
    }

    /// Writes the end marker, fsyncs the file, and durably renames it to its final path.
    pub(crate) fn finish(mut self) -> Result<BackupInfo, BackupError> {
        self.encoder.end();
        self.write_encoded()?;

        let out = self.out.take().expect("only `finish` takes the file");
        let file = out.into_inner().map_err(io::IntoInnerError::into_error);
        let synced = file.and_then(|file| file.sync_all().map(|()| file));
        // Keep the file open, and so locked, until it is renamed.
        let file = synced.map_err(failed("cannot write", &self.unfinished))?;
        if fs::symlink_metadata(&self.path).is_ok() {
            return Err(BackupError::Exists { path: self.path.clone() });
        }

        fs::rename(&self.unfinished, &self.path)
            .map_err(failed("cannot rename the backup to", &self.path))?;
        // Frees a descriptor for the directory.
        drop(file);

        let parent = self.path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let parent = parent.unwrap_or(Path::new("."));
        fs::sync_dir(parent).map_err(failed("cannot fsync", parent))?;
        Ok(self.encoder.info)
    }

    fn write_encoded(&mut self) -> Result<(), BackupError> {
        let out = self.out.as_mut().expect("only `finish` takes the file");
        out.write_all(&self.encoder.take()).map_err(failed("cannot write", &self.unfinished))
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // After `finish` the file is already gone. If removal fails, the next export retries it.
        let _removed = fs::remove_file(&self.unfinished);
    }
}

impl Sink for Writer {
    fn application(&mut self, name: &str) {
        assert_eq!(self.encoder.info.file_bytes, 0, "the name precedes all else");
        self.encoder = Encoder::new(self.encoder.info.origin, Some(name));
    }

    fn snapshot_meta(&mut self, meta: &SnapshotMeta) -> Result<(), BackupError> {
        self.encoder.snapshot_meta(meta);
        self.write_encoded()
    }

    fn image(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        self.encoder.image(bytes);
        self.write_encoded()
    }

    fn image_end(&mut self) -> Result<(), BackupError> {
        Ok(())
    }

    fn value(&mut self, slot: Slot, value: Value) -> Result<(), BackupError> {
        self.encoder.value(slot, &value);
        self.write_encoded()
    }
}

/// Verifies a backup as it arrives from `source`, and writes it to a new file. Blocks.
///
/// The file appears only once it is complete and durable. Only its owner can read it.
#[doc(hidden)]
pub fn receive(
    source: &Path,
    mut input: impl Read,
    file: &Path,
) -> Result<BackupInfo, BackupError> {
    let head = Reader { path: source, input: &mut input, offset: 0, check: 0 }.take(HEAD_LEN)?;
    let origin = Reader { path: source, input: &head[..], offset: 0, check: 0 }.head()?;

    let mut writer = Writer::create(file, origin, None)?;
    read(source, Read::chain(&head[..], input), &mut writer)?;
    writer.finish()
}

/// Creates and locks a private file. A leftover of that name is removed rather than reused: it may
/// have a wider mode, another owner, or be a link.
fn create_locked(path: &Path) -> io::Result<File> {
    if let Ok(leftover) = fs::symlink_metadata(path) {
        let _lock = leftover.is_file().then(|| lock(File::open(path)?, path)).transpose()?;
        fs::remove_file(path)?;
    }

    lock(File::options().write(true).create_new(true).mode(0o600).open(path)?, path)
}

/// Fails if another writer has locked the file, or has replaced it at `path`.
fn lock(file: File, path: &Path) -> io::Result<File> {
    // On a file system without locks, assume that there is no other writer.
    let is_taken = matches!(file.try_lock(), Err(TryLockError::WouldBlock));
    let inode = file.metadata()?.ino();
    let is_named = fs::symlink_metadata(path).is_ok_and(|named| named.ino() == inode);

    if is_taken || !is_named {
        let why = "another export is writing to it";
        return Err(io::Error::new(io::ErrorKind::ResourceBusy, why));
    }
    Ok(file)
}

/// Returns the temporary path for `path`.
fn unfinished(path: &Path) -> Result<PathBuf, BackupError> {
    let Some(name) = path.file_name() else {
        let source = io::Error::new(io::ErrorKind::InvalidInput, "the path has no file name");
        return Err(failed("cannot create", path)(source));
    };

    let mut unfinished = std::ffi::OsString::from(".");
    unfinished.push(name);
    unfinished.push(".unfinished");
    Ok(path.with_file_name(unfinished))
}

/// A checksummed record of the file.
struct Piece {
    kind: u8,
    at: u64,
    payload: Bytes,
}

/// A reader of a backup file.
struct Reader<'a, R> {
    path: &'a Path,
    input: R,
    offset: u64,
    check: u128,
}

impl<R: Read> Reader<'_, R> {
    fn damaged(&self, why: &str) -> BackupError {
        let path = self.path.display();
        let offset = self.offset;
        BackupError::Damaged { what: format!("{path}, before byte {offset}: {why}") }
    }

    /// Reads exactly `len` bytes.
    fn take(&mut self, len: usize) -> Result<Bytes, BackupError> {
        let mut bytes = Vec::with_capacity(len.min(PIECE_BYTES));
        let read = (&mut self.input).take(len as u64).read_to_end(&mut bytes);
        self.offset += read.map_err(failed("cannot read", self.path))? as u64;
        if bytes.len() < len {
            return Err(self.damaged("the file is truncated"));
        }
        Ok(bytes.into())
    }

    fn head(&mut self) -> Result<BackupOrigin, BackupError> {
        let bytes = self.take(HEAD_LEN)?;
        let mut head = bytes.clone();
        if head.split_to(MAGIC.len()) != MAGIC.as_slice() {
            return Err(self.damaged("the file is not a backup"));
        }

        let version = head.get_u16_le();
        if version != VERSION && version != UNNAMED_VERSION {
            return Err(BackupError::Version { path: self.path.to_owned(), version });
        }

        let source = head.get_u8();
        head.advance(1);
        let replica = ReplicaId::new(head.get_u16_le());
        head.advance(2);

        let cluster = ClusterId::new(head.get_u128_le());
        let group = GroupId::new(head.get_u64_le());
        head.advance(8);
        self.check = head.get_u128_le();

        let source = match source {
            1 => BackupSource::Running,
            2 => BackupSource::Stopped,
            _ => return Err(self.damaged("the header names an unknown kind of source")),
        };
        let origin = BackupOrigin { source, cluster, group, replica };
        if encode_head(origin, version) != bytes.as_ref() {
            return Err(self.damaged("the header does not match its checksum"));
        }
        Ok(origin)
    }

    fn piece(&mut self) -> Result<Piece, BackupError> {
        let mut head = self.take(PIECE_HEAD_LEN)?;
        let fixed = head.split_to(PIECE_HEAD_LEN - 16);
        let kind = fixed[0];
        let mut rest = fixed.slice(4..);
        let len = rest.get_u32_le() as usize;
        let at = rest.get_u64_le();
        let payload = self.take(len)?;
        let check = check_of(&[&self.check.to_le_bytes(), &fixed, &payload]);
        if check != head.get_u128_le() {
            return Err(self.damaged("a piece does not match its checksum"));
        }

        self.check = check;
        Ok(Piece { kind, at, payload })
    }
}

/// Reads the image of a backup, in order.
#[cfg(feature = "service")]
pub(super) struct ImageReader<R> {
    reader: Reader<'static, R>,
    rest: Bytes,
}

#[cfg(feature = "service")]
impl<R: Read> ImageReader<R> {
    pub(super) fn open(input: R) -> Result<(SnapshotMeta, Self), BackupError> {
        let mut reader = Reader { path: Path::new("the backup"), input, offset: 0, check: 0 };
        reader.head()?;
        let mut piece = reader.piece()?;
        if piece.kind == APPLICATION {
            piece = reader.piece()?;
        }

        let meta =
            decode_snapshot_meta(&piece.payload).ok().filter(|_| piece.kind == SNAPSHOT_META);
        let meta = meta.ok_or_else(|| reader.damaged("it has no snapshot"))?;
        Ok((meta, Self { reader, rest: Bytes::new() }))
    }
}

#[cfg(feature = "service")]
impl<R: Read + Send> SnapshotReader for ImageReader<R> {
    fn read_at(&mut self, _offset: u64, bytes_max: usize) -> Result<Bytes, StorageError> {
        if self.rest.is_empty() {
            let piece = self
                .reader
                .piece()
                .map_err(|error| StorageError::Corrupt { what: error.to_string() })?;
            self.rest = piece.payload;
        }
        Ok(self.rest.split_to(bytes_max.min(self.rest.len())))
    }
}

/// Reads a whole backup and streams its contents to `sink`. The contents are only known to be valid
/// once this returns `Ok`.
pub(crate) fn read(
    path: &Path,
    input: impl Read,
    sink: &mut impl Sink,
) -> Result<BackupInfo, BackupError> {
    let mut reader = Reader { path, input, offset: 0, check: 0 };
    let origin = reader.head()?;
    let mut piece = reader.piece()?;
    if piece.kind == APPLICATION {
        sink.application(&String::from_utf8_lossy(&piece.payload));
        piece = reader.piece()?;
    }

    let mut snapshot = None;
    let mut last = Slot::ZERO;

    if piece.kind == SNAPSHOT_META {
        let meta = decode_snapshot_meta(&piece.payload)
            .map_err(|error| reader.damaged(&format!("invalid snapshot metadata: {error}")))?;
        snapshot = Some(SnapshotInfo::of(&meta));
        last = meta.slot;
        sink.snapshot_meta(&meta)?;

        let mut at = 0;
        let mut hasher = ImageHasher::new();
        loop {
            piece = reader.piece()?;
            if piece.kind != IMAGE {
                break;
            }
            if piece.at != at {
                return Err(reader.damaged("the snapshot image has a gap"));
            }
            at += piece.payload.len() as u64;
            hasher.update(&piece.payload);
            sink.image(&piece.payload)?;
        }

        if (at, hasher.finish()) != (meta.bytes, meta.digest) {
            return Err(reader.damaged("the snapshot image does not match its digest"));
        }
        sink.image_end()?;
    }

    let mut values = 0;
    while piece.kind == VALUE {
        let slot = last.next();
        if piece.at != slot.number() || piece.payload.len() < VALUE_HEAD_LEN {
            return Err(reader.damaged("a slot is missing"));
        }

        let kind = piece.payload.split_to(VALUE_HEAD_LEN)[0];
        let value = decode_value(kind, piece.payload)
            .map_err(|error| reader.damaged(&format!("invalid value in {slot}: {error}")))?;
        sink.value(slot, value)?;
        last = slot;
        values += 1;
        piece = reader.piece()?;
    }

    if piece.kind != END || piece.at != last.number() {
        return Err(reader.damaged("the end marker does not match the contents"));
    }

    let file_bytes = reader.offset;
    let mut more = [0];
    let read = reader.input.read(&mut more).map_err(failed("cannot read", path))?;
    if read > 0 {
        return Err(reader.damaged("there is data after the end marker"));
    }
    Ok(BackupInfo { origin, snapshot, values, last, file_bytes })
}
