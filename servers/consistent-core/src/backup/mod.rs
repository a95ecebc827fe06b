//! The file that `etcdctl snapshot save` receives. It is not an etcd database.
//!
//! ```text
//! magic "CCBACKUP" · version u64, 1 · image length u64 · the store's image
//!     · zeros up to a multiple of 512 bytes · SHA-256 of all of that
//! ```
//!
//! Numbers are little-endian. The padding and the hash are as in etcd, because `etcdctl` checks the
//! file's length for them.

pub(crate) mod import;
pub(crate) mod restore;

use std::io::{self, Read};

use bytes::{Buf as _, BufMut as _, Bytes};
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

use crate::store::Store;
use crate::store::image::{Reader, Writer};

pub(crate) const MAGIC: [u8; 8] = *b"CCBACKUP";
const VERSION: u64 = 1;
const HEAD_LEN: usize = 24;
const BLOCK_BYTES: u64 = 512;
/// The most bytes in one piece, which is well below gRPC's default message limit.
const PIECE_BYTES: usize = 256 << 10;

/// Returns the number of zeros that follow an image of this length.
fn padding(image_len: u64) -> usize {
    let end = (image_len % BLOCK_BYTES + HEAD_LEN as u64) % BLOCK_BYTES;
    ((BLOCK_BYTES - end) % BLOCK_BYTES) as usize
}

/// Encodes a backup of `store`. Calls `emit` with each piece and the number of bytes after it.
pub(crate) fn write(
    store: &Store,
    mut emit: impl FnMut(Bytes, u64) -> io::Result<()>,
) -> io::Result<()> {
    // Clients read until nothing remains, so the length must be known from the first piece on.
    let image_len = Writer::image_len(store)?;
    let mut head = MAGIC.to_vec();
    head.put_u64_le(VERSION);
    head.put_u64_le(image_len);

    let zeros = vec![0; padding(image_len)];
    let mut remaining = image_len + (HEAD_LEN + zeros.len() + SHA256_OUTPUT_LEN) as u64;
    let mut hash = Context::new(&SHA256);
    for part in [Ok(head.into())].into_iter().chain(Writer::new(store)).chain([Ok(zeros.into())]) {
        let mut part: Bytes = part?;
        hash.update(&part);
        while !part.is_empty() {
            let piece = part.split_to(part.len().min(PIECE_BYTES));
            remaining -= piece.len() as u64;
            emit(piece, remaining)?;
        }
    }
    emit(Bytes::copy_from_slice(hash.finish().as_ref()), 0)
}

/// Decodes a backup. Fails unless the whole file is intact.
pub(crate) fn read(mut file: impl Read) -> io::Result<Store> {
    let invalid = |why: &str| io::Error::new(io::ErrorKind::InvalidData, why);
    let mut hash = Context::new(&SHA256);
    let mut next = |len: usize| {
        let mut bytes = vec![0; len];
        file.read_exact(&mut bytes).map_err(|error| {
            let is_short = error.kind() == io::ErrorKind::UnexpectedEof;
            if is_short { invalid("the file is truncated") } else { error }
        })?;
        io::Result::Ok(Bytes::from(bytes))
    };

    let mut head = next(HEAD_LEN)?;
    hash.update(&head);
    if head.split_to(MAGIC.len()) != MAGIC[..] || head.get_u64_le() != VERSION {
        return Err(invalid("the file is damaged, or was written by a newer release"));
    }

    let image_len = head.get_u64_le();
    let mut image = Reader::default();
    let mut remaining = image_len;
    while remaining > 0 {
        let piece = next(remaining.min(PIECE_BYTES as u64) as usize)?;
        hash.update(&piece);
        image.take(&piece)?;
        remaining -= piece.len() as u64;
    }

    hash.update(&next(padding(image_len))?);
    if next(SHA256_OUTPUT_LEN)? != hash.finish().as_ref() || file.read(&mut [0])? != 0 {
        return Err(invalid("the file is damaged: its checksum does not match"));
    }
    image.finish()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;
    use crate::store::entry::{KeyValue, LeaseId, Revision};

    fn encoded(value_len: usize) -> (Store, Vec<u8>) {
        let key = "k".into();
        let value = vec![7; value_len].into();
        let at = Revision(5);
        let entry =
            KeyValue { key, value, created: at, modified: at, version: 1, lease: LeaseId(3) };
        let store = Store::imported(Revision(9), [(LeaseId(3), 60)], [entry]).unwrap();
        let mut file = Vec::new();
        let mut total = None;

        let collect = |piece: Bytes, remaining| {
            file.extend_from_slice(&piece);
            let announced = file.len() as u64 + remaining;
            assert_eq!(*total.get_or_insert(announced), announced);
            Ok(())
        };
        write(&store, collect).unwrap();
        (store, file)
    }

    #[test]
    fn backup_of_any_length_is_read_back_and_passes_the_length_check_of_etcdctl() {
        for value_len in (0..600).chain([3 * PIECE_BYTES]) {
            let (store, file) = encoded(value_len);
            assert_eq!(file.len() % 512, 32);
            assert_eq!(read(&file[..]).unwrap().digest(), store.digest());
        }
    }

    #[test]
    fn damaged_truncated_or_extended_backup_is_refused() {
        let (_, file) = encoded(10);
        for at in 0..file.len() {
            let mut damaged = file.clone();
            damaged[at] ^= 0x40;
            assert!(read(&damaged[..]).is_err(), "byte {at}");
            assert!(read(&file[..at]).is_err(), "{at} bytes");
        }
        assert!(read(&[&file[..], &[0]].concat()[..]).is_err());
    }
}
