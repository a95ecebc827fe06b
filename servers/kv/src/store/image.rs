//! The snapshot format of the map: versioned and little-endian.
//!
//! ```text
//! magic "KVIMAGE" u8 x 7 · version u8 · writes u64 · keys u64
//! version 2: the metadata's length u32 · the metadata, in postcard
//! each key: its length u32 · its value's length u32 · key · value
//!           version 2: deadline u64 · version u64
//! ```
//!
//! # Invariants
//!
//! - The version is 1 until the store has applied a command of level 1.
//! - Equal stores produce equal bytes.
//! - A declared length causes no allocation before its bytes arrive.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::store::Store;
use crate::store::keyspace::{Entry, Keyspace};

const MAGIC: [u8; 7] = *b"KVIMAGE";
const HEAD_LEN: usize = 24;
const ENTRY_HEAD_LEN: usize = 8;
const ENTRY_TAIL_LEN: usize = 16;
/// Target size of one chunk of the image.
const PIECE_BYTES: usize = 128 << 10;

/// Encodes a copy of the keyspace as a sequence of chunks.
pub(crate) fn write(keyspace: &Keyspace) -> impl Iterator<Item = Bytes> + Send + use<> {
    let is_upgraded = keyspace.metadata.is_upgraded;
    let mut head = BytesMut::with_capacity(HEAD_LEN);
    head.put_slice(&MAGIC);
    head.put_u8(1 + u8::from(is_upgraded));
    head.put_u64_le(keyspace.writes);
    head.put_u64_le(keyspace.entries.len() as u64);

    let metadata = is_upgraded.then(|| keyspace.metadata.clone()).into_iter().map(|metadata| {
        let encoded = postcard::to_vec(&metadata).expect("the metadata can be encoded");
        Bytes::from([&(encoded.len() as u32).to_le_bytes()[..], &encoded].concat())
    });

    let mut entries = keyspace.entries.clone().into_entries();
    let pieces = std::iter::from_fn(move || {
        let mut piece = BytesMut::new();
        while piece.len() < PIECE_BYTES
            && let Some((key, Entry { value, deadline, version })) = entries.next()
        {
            piece.reserve(ENTRY_HEAD_LEN + key.len() + value.len() + ENTRY_TAIL_LEN);
            piece.put_u32_le(key.len() as u32);
            piece.put_u32_le(value.len() as u32);
            piece.put_slice(&key);
            piece.put_slice(&value);
            if is_upgraded {
                piece.put_u64_le(deadline);
                piece.put_u64_le(version);
            }
        }
        (!piece.is_empty()).then(|| piece.freeze())
    });
    std::iter::once(head.freeze()).chain(metadata).chain(pieces)
}

/// An incremental decoder of an image.
#[derive(Debug, Default)]
pub struct Reader {
    rest: BytesMut,
    /// The key count, once the header is read.
    keys: Option<u64>,
    keyspace: Keyspace,
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("invalid kv snapshot: {what}"))
}

impl Reader {
    /// Consumes a chunk.
    pub fn take(&mut self, piece: &[u8]) -> io::Result<()> {
        self.rest.extend_from_slice(piece);
        if self.keys.is_none() && self.rest.len() >= HEAD_LEN {
            self.take_head()?;
        }

        let tail_len = if self.keyspace.metadata.is_upgraded { ENTRY_TAIL_LEN } else { 0 };
        while self.keys.is_some()
            && let Some(mut head) = self.rest.get(..ENTRY_HEAD_LEN)
        {
            let key_len = head.get_u32_le() as usize;
            let value_len = head.get_u32_le() as usize;
            if self.rest.len() < ENTRY_HEAD_LEN + key_len + value_len + tail_len {
                break;
            }

            self.rest.advance(ENTRY_HEAD_LEN);

            // Copy, so that a long-lived entry does not keep its whole chunk alive.
            let key = Bytes::copy_from_slice(&self.rest.split_to(key_len));
            let mut entry = Entry::plain(Bytes::copy_from_slice(&self.rest.split_to(value_len)));
            if tail_len > 0 {
                entry.deadline = self.rest.get_u64_le();
                entry.version = self.rest.get_u64_le();
            }
            self.keyspace.insert(&key, entry);
        }
        Ok(())
    }

    /// Consumes the header and the metadata, if all of that has arrived.
    fn take_head(&mut self) -> io::Result<()> {
        let Some([version @ (1 | 2), rest @ ..]) = self.rest.strip_prefix(&MAGIC) else {
            return Err(invalid("invalid magic bytes or version"));
        };
        let mut rest = rest;
        self.keyspace.writes = rest.get_u64_le();
        let keys = rest.get_u64_le();

        if *version == 2 {
            let length = rest.try_get_u32_le().ok();
            let Some(encoded) = length.and_then(|length| rest.split_off(..length as usize)) else {
                return Ok(());
            };
            self.keyspace.metadata =
                postcard::from_bytes(encoded).map_err(|_| invalid("invalid metadata"))?;
        }

        self.keys = Some(keys);
        self.rest.advance(self.rest.len() - rest.len());
        Ok(())
    }

    /// Returns the store, or an error if the image is incomplete.
    pub fn finish(self) -> io::Result<Store> {
        let store = Store(self.keyspace);
        match self.keys {
            Some(keys) if keys == store.keys() && self.rest.is_empty() => Ok(store),
            Some(_) => Err(invalid("the entries do not match the key count in the header")),
            None => Err(invalid("truncated header")),
        }
    }
}
