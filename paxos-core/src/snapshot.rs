//! Snapshot metadata and image digests.
//!
//! A snapshot replaces the log up to its slot. Its bytes, the *image*, are kept by a
//! [`crate::port::SnapshotStore`]. See protocol.md §14 and Ongaro, "Consensus: Bridging Theory and
//! Practice", §5.
//!
//! # Invariants
//!
//! - An image includes every slot up to its own and none above.
//! - Length and digest identify an image. Replicas' images of one slot may differ in their bytes, as
//!   those of a hash map do, so parts of two images are combined only if the digests are equal.

use core::fmt;
use core::hash::Hasher;

use crate::digest::Digest;
use crate::ids::{Epoch, GroupId, LogClock, Slot};
use crate::membership::Membership;

/// A 128-bit digest of a snapshot image. Not cryptographic.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct ImageDigest(pub u128);

impl fmt::Display for ImageDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Computes an [`ImageDigest`] incrementally. The result does not depend on how the input is split.
#[derive(Clone, Debug)]
pub struct ImageHasher {
    digest: Digest,
    /// Trailing bytes that do not yet fill a word.
    rest: [u8; 8],
    bytes: u64,
}

impl ImageHasher {
    /// Creates a hasher with no input.
    pub const fn new() -> Self {
        Self { digest: Digest::new(), rest: [0; 8], bytes: 0 }
    }

    /// Hashes the next bytes.
    pub fn update(&mut self, mut bytes: &[u8]) {
        let held = (self.bytes % 8) as usize;
        self.bytes += bytes.len() as u64;
        if held > 0 {
            let take = bytes.len().min(8 - held);
            self.rest[held..held + take].copy_from_slice(&bytes[..take]);
            bytes = &bytes[take..];
            if held + take < 8 {
                return;
            }
            self.digest.word(u64::from_le_bytes(self.rest));
        }

        let whole = bytes.len() / 8 * 8;
        self.digest.write(&bytes[..whole]);
        self.rest[..bytes.len() - whole].copy_from_slice(&bytes[whole..]);
    }

    /// Returns the number of bytes hashed.
    pub const fn len(&self) -> u64 {
        self.bytes
    }

    /// Returns whether no bytes have been hashed.
    pub const fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Returns the digest of all bytes so far.
    pub fn finish(&self) -> ImageDigest {
        let mut digest = self.digest;
        let held = (self.bytes % 8) as usize;
        let mut rest = [0; 8];
        rest[..held].copy_from_slice(&self.rest[..held]);
        digest.word(u64::from_le_bytes(rest));
        digest.word(self.bytes);
        ImageDigest(digest.value())
    }
}

impl Default for ImageHasher {
    fn default() -> Self {
        Self::new()
    }
}

/// A membership and the first slot for which it is in effect.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct EffectiveMembership {
    /// The first slot.
    pub from: Slot,
    /// The membership, in effect until the next one takes over.
    pub membership: Membership,
}

/// The metadata of a snapshot.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct SnapshotMeta {
    /// The replicated log.
    pub group: GroupId,
    /// The last slot included.
    pub slot: Slot,
    /// The highest batch clock in the included slots (V1).
    pub clock: LogClock,
    /// The memberships that were chosen up to `slot` and are in effect above it, oldest first.
    /// Never empty: the first covers the slot after `slot`.
    pub governs: Vec<EffectiveMembership>,
    /// The length of the image.
    pub bytes: u64,
    /// The digest of the image.
    pub digest: ImageDigest,
}

impl SnapshotMeta {
    /// Returns the epoch of the snapshot's newest membership.
    pub fn epoch(&self) -> Epoch {
        let newest = self.governs.last().expect("every slot has a membership");
        newest.membership.epoch()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn image_digest_is_independent_of_chunking() {
        let image: Vec<u8> = (0..100_u8).map(|byte| byte.wrapping_mul(37)).collect();
        let digest = |image: &[u8]| {
            let mut hasher = ImageHasher::new();
            hasher.update(image);
            hasher.finish()
        };
        for first in 0..image.len() {
            for second in [first, first + 1, first + 7, first + 8, image.len()] {
                let second = second.min(image.len());
                let mut hasher = ImageHasher::new();
                hasher.update(&image[..first]);
                assert_eq!(hasher.is_empty(), first == 0);
                hasher.update(&image[first..second]);
                hasher.update(&image[second..]);
                assert_eq!((hasher.finish(), hasher.len()), (digest(&image), 100));
            }
        }

        let lengths: BTreeSet<_> = (0..40).map(|length| digest(&vec![0; length])).collect();
        assert_eq!(lengths.len(), 40, "zeros at the end count");
        assert_ne!(digest(&image[1..]), digest(&image[..99]));
    }
}
